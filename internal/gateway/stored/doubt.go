package stored

import (
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// A condition is in doubt if the gateway cannot tell whether one server would have raised it.
// Stored code must not act on that condition, so the gateway refuses to start a handler for it or
// to let the code read it. These are the causes:
//
//   - MySQL converts some variables silently, but warns of or rejects the literals that replace
//     them. No expression has the silent conversion: user variables and subqueries warn too.
//   - A statement that the gateway takes apart can need more privileges than on one server.
//   - A statement can evaluate an expression, or call a function, for a row that one server skips.
//   - MariaDB excuses a missing value in an upsert, but not in the steps that stand for it.

// noteDoubts records which conditions of the running instruction may be due to the literal for d.
func (r *Runner) noteDoubts(d datum, c place) {
	hasValue := !d.isNull() && d.typ != nil
	// A column converts a variable as it converts a literal.
	if r.mariaDB || !hasValue || c.use == program.Stored {
		return
	}
	doubt := func(number uint16) {
		if !slices.Contains(r.doubts, number) {
			r.doubts = append(r.doubts, number)
		}
	}
	// MySQL rejects a constant that is no time, but only warns if it depends on a variable.
	doubt(errno.WrongValue)
	// Whether it warns of a string that it has converted to a column's type depends on the plan.
	meetsNumericColumn := c.use == program.Compared && takesNumber(c.column) && mayBeNoNumber(d)
	isSilentAsVariable := becomesNumberSilently(d) && r.mayBeReadAsNumber(c)
	if isIrregularDate(d) || meetsNumericColumn || isSilentAsVariable {
		doubt(errno.TruncatedValue)
	}
}

var (
	shortInteger   = regexp.MustCompile(`^-?\d{1,18}$`)
	leadingInteger = regexp.MustCompile(`^\s*[-+]?\d*`)
	leadingNumber  = regexp.MustCompile(`^\s*[-+]?\d*(\.\d*)?([eE][-+]?\d+)?`)
)

func mayBeNoNumber(d datum) bool {
	isString := d.typ.Kind == value.KindString || d.typ.Kind == value.KindBytes
	return isString && !shortInteger.Match(d.data)
}

// becomesNumberSilently reports whether d may be a string that MySQL cuts down to a number without
// warning 1292. It does that for every TEXT and BLOB. By a bug, it also does it for a VARCHAR or
// VARBINARY whose number is followed by twice as many bytes as the type uses to store its length.
func becomesNumberSilently(d datum) bool {
	if !mayBeNoNumber(d) {
		return false
	}
	// The variable can have other bytes than d, which may be in another character set.
	hasOwnBytes := d.typ.Kind == value.KindBytes || isASCII(d.data) && extendsASCII(d.typ.Charset)
	if maxBytes(d.typ) >= 0 || !hasOwnBytes {
		return true
	}
	// The length takes a second byte if a value can exceed 255 bytes.
	const maxCharacterBytes = 4
	mayUseOneByte, mayUseTwoBytes := d.typ.Length <= 255, d.typ.Length*maxCharacterBytes > 255
	isSilentRest := func(bytes int) bool {
		if bytes == 2 {
			return mayUseOneByte
		}
		return bytes == 4 && mayUseTwoBytes
	}
	// A server takes nothing, an integer or a floating-point number from the start of the string.
	taken := []int{0, len(leadingInteger.Find(d.data)), len(leadingNumber.Find(d.data))}
	return slices.ContainsFunc(taken, func(n int) bool { return isSilentRest(len(d.data) - n) })
}

// mayBeReadAsNumber is false for the places of a string that are known not to convert it silently.
func (r *Runner) mayBeReadAsNumber(c place) bool {
	if c.use == program.Compared && c.column != nil {
		return takesNumber(c.column)
	}
	if isNumber, _ := readsExactNumber(c.sql.Tree, c.at); isNumber {
		return true
	}
	// IF and CASE can ask their results for a number, so their own place decides.
	at, _ := outermostChoice(c.sql.Tree, c.at)
	switch x := parentOf(c.sql.Tree, at).(type) {
	case *parse.InsertStmt:
		return false
	case *parse.FuncCall:
		// Code often tests a string with these casts and a handler. They warn of a variable too.
		isCheckedCast := slices.Contains([]string{"SIGNED", "UNSIGNED", "DATE", "DATETIME", "TIME"}, x.CastType)
		readsString := slices.Contains([]string{
			"TRIM", "LTRIM", "RTRIM", "SUBSTRING_INDEX", "JSON_EXTRACT", "JSON_UNQUOTE", "DATE", "STR_TO_DATE",
		}, x.Name)
		if isCheckedCast || readsString {
			return false
		}
		if _, isStored := parentOf(c.sql.Tree, x.Span).(*parse.InsertStmt); isStored && x.Name == "NULLIF" {
			return slices.ContainsFunc(x.Args, func(e parse.Expr) bool { return !r.isString(c.sql, e) })
		}
	}
	return !r.isReadAsString(c.sql, at, c.showsItems)
}

// checkReadsOfConditions refuses a statement that lists or counts conditions, if one is in doubt.
func (r *Runner) checkReadsOfConditions(tree parse.Statement) error {
	conditions := r.session.Last().Warnings
	i := slices.IndexFunc(conditions, isConditionInDoubt)
	readsConditions := func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.ShowStmt:
			return showsConditions(x)
		case *parse.Variable:
			return x.System && x.Name == "warning_count"
		}
		return false
	}
	if i >= 0 && contains(tree, readsConditions) {
		return refuseDoubtful("SHOW WARNINGS or @@warning_count", conditions[i])
	}
	return nil
}

// doubtfulError is an error that is in doubt. It stays so for the handlers of the callers.
type doubtfulError struct{ error }

func (e *doubtfulError) Unwrap() error { return e.error }

func isErrorInDoubt(err error) bool {
	_, ok := errors.AsType[*doubtfulError](err)
	return ok
}

// markDoubtfulDenial returns the error of a step, as a *doubtfulError if it may report the lack of
// a privilege that only the gateway needs.
func (r *Runner) markDoubtfulDenial(out Outcome) error {
	_, isSignaled := errors.AsType[*signalError](out.Err)
	isDenial := slices.Contains([]uint16{
		errno.DatabaseAccessDenied, errno.TableAccessDenied, errno.ColumnAccessDenied, errno.RoutineAccessDenied,
		errno.InvalidView,
	}, numberOf(out.Err))
	// Each statement of a procedure that the gateway runs has been through this function itself.
	mayBeGateways := isDenial && !isSignaled && !isGatewayCall(out.Plan)
	if mayBeGateways && !r.back.IsDeniedOnOneServer(out.Plan) {
		return &doubtfulError{out.Err}
	}
	return out.Err
}

// markDoubtsOfShards marks the conditions of a step that may be due to its running on several
// shards. raised has all its conditions, and the result replaces out.Err.
func (r *Runner) markDoubtsOfShards(out Outcome, raised []backend.Warning) error {
	hasConditions := out.Err != nil || len(raised) > 0
	if !hasConditions || out.Plan == nil || out.Plan.Root == nil {
		return out.Err
	}
	if _, hasOwnSteps := out.Plan.Root.(*plan.Interpret); hasOwnSteps { // each of those was checked
		return out.Err
	}
	tree, err := parse.Parse(out.SQL, r.back.Mode)
	if err != nil { // the planner has parsed this text already
		return out.Err
	}
	mayReadMoreRows := contains(tree, func(n parse.Node) bool { return stopsEarly(n, out.SQL) })
	mayLackExcuse := r.mariaDB && updatesOmittedColumn(props.Body(tree))
	isInDoubt := func(w backend.Warning) bool {
		mayBeExcused := mayLackExcuse && w.Code == errno.NoDefault
		return mayBeExcused || mayReadMoreRows && mayComeFromExpression(w)
	}
	for i, w := range raised {
		raised[i].IsInDoubt = w.IsInDoubt || isInDoubt(w)
	}
	if out.Err != nil && !isFatal(out.Err) && isInDoubt(conditionOfError(out.Err)) {
		return &doubtfulError{out.Err}
	}
	return out.Err
}

// stopsEarly reports whether a node of the statement sql lets one server stop before it has read
// all rows. Each shard goes on until it has enough rows of its own.
func stopsEarly(n parse.Node, sql []byte) bool {
	switch x := n.(type) {
	case *parse.Subquery:
		return x.Kind == "EXISTS"
	case *parse.SelectStmt:
		return len(x.From) > 0 && leavesOutRows(x.Limit, sql)
	case parse.Query:
		return leavesOutRows(semantics.ClausesOf(x).Limit, sql)
	case *parse.UpdateStmt:
		return leavesOutRows(x.Limit, sql)
	case *parse.DeleteStmt:
		return leavesOutRows(x.Limit, sql)
	}
	return false
}

// leavesOutRows reports whether a clause of sql, which may be nil, can keep some rows but not all.
func leavesOutRows(limit *parse.Limit, sql []byte) bool {
	if limit == nil || limit.Count == nil {
		return limit != nil
	}
	count, err := strconv.ParseUint(string(limit.Count.Range().Text(sql)), 10, 64)
	return err != nil || count != 0 && count != allRows
}

// mayComeFromExpression is false for the conditions that are known not to arise while a server
// evaluates an expression for a row.
func mayComeFromExpression(w backend.Warning) bool {
	isOfStatement := slices.Contains([]uint16{
		errno.NoData, errno.TooManyRows, errno.OperandColumns, errno.ValueCount, errno.ReadOnlyTransaction,
		errno.MixOfTwoCollations, errno.MixOfThreeCollations, errno.MixOfCollations,
		errno.Deadlock, errno.LockWaitTimeout, errno.LockNoWait,
	}, w.Code)
	isOfStoredRow := slices.Contains([]uint16{
		errno.DataTooLong, errno.DataTruncated, errno.ColumnOutOfRange, errno.IncorrectValue, errno.NoDefault,
		errno.CheckViolated,
	}, w.Code)
	hasClass := func(class errno.Class) bool { return strings.HasPrefix(w.State, string(class)) }
	isOfSchema := hasClass(errno.ClassConstraint) || hasClass(errno.ClassSyntaxOrAccess)
	return !isOfStatement && !isOfStoredRow && !isOfSchema
}

// updatesOmittedColumn reports whether a statement is an upsert of VALUES whose UPDATE clause
// assigns a column that its rows omit; see inserter.isExcusedByUpdate.
func updatesOmittedColumn(tree parse.Statement) bool {
	insert, _ := tree.(*parse.InsertStmt)
	if insert == nil || insert.Query != nil {
		return false
	}
	isGiven := map[string]bool{}
	for _, column := range insert.Columns {
		isGiven[strings.ToLower(column.Name)] = true
	}
	for _, a := range insert.Set {
		isGiven[strings.ToLower(a.Column.Name.Name)] = true
	}
	return slices.ContainsFunc(insert.OnDuplicate, func(a parse.Assignment) bool {
		return !isGiven[strings.ToLower(a.Column.Name.Name)]
	})
}

// runWithDoubts runs an instruction, and marks those of its conditions that are in doubt.
func (r *Runner) runWithDoubts(run func() error) error {
	outer := r.doubts
	r.doubts = nil
	defer func() { r.doubts = outer }()
	err := run()
	for i, w := range r.raised {
		r.raised[i].IsInDoubt = w.IsInDoubt || slices.Contains(r.doubts, w.Code)
	}
	_, isSignaled := errors.AsType[*signalError](err)
	if err != nil && !isSignaled && slices.Contains(r.doubts, numberOf(err)) {
		return &doubtfulError{err}
	}
	return err
}

func isConditionInDoubt(w backend.Warning) bool { return w.IsInDoubt }

// refuseDoubtful returns the refusal of a use, such as "a handler", of a condition in doubt.
func refuseDoubtful(use string, w backend.Warning) error {
	return refuse(use + " for a condition that a single server may not raise (" + w.Text + ")")
}
