package stored

import (
	"cmp"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
)

// The session's warnings are the diagnostics area of the running code. MySQL empties the area
// before each instruction. MariaDB does so less often, so its area can have older conditions.

// areaChange is what an instruction does to the earlier conditions on MariaDB.
type areaChange uint8

const (
	replacesIfRaised areaChange = iota // they stay unless it raises others
	replaces                           // it uses a table, or is RETURN
	continues                          // FETCH and CLOSE count as a part of the instruction before
	extends                            // RESIGNAL adds to them
)

func isError(w backend.Warning) bool { return w.Level == "Error" }

func conditionOfError(err error) backend.Warning {
	my := backend.ToMySQLError(err)
	return backend.Warning{
		Level: "Error", Code: my.Errno, Text: my.Message, State: my.State, IsInDoubt: isErrorInDoubt(err),
	}
}

func showsConditions(x *parse.ShowStmt) bool {
	return strings.HasSuffix(x.What, "WARNINGS") || strings.HasSuffix(x.What, "ERRORS")
}

// changeOf returns the areaChange of a statement that a client could send.
func changeOf(tree parse.Statement) areaChange {
	switch tree.(type) {
	case parse.Query, *parse.SetStmt, *parse.DoStmt, *parse.CallStmt, *parse.TxnStmt, *parse.DeallocateStmt:
		usesTable := contains(tree, func(n parse.Node) bool {
			_, isTable := n.(*parse.TableRef)
			return isTable
		})
		if !usesTable {
			return replacesIfRaised
		}
	}
	return replaces
}

// recordConditions updates the area after an instruction. earlier is the area from before it, and
// err may be nil.
func (f *frame) recordConditions(earlier []backend.Warning, err error) Last {
	last := f.session.Last()
	if err != nil {
		f.addFailure(conditionOfError(err))
		last.RowCount, f.hasLostRowCount = -1, false
	}
	hasRaised := len(f.raised) > 0
	continuesRaising := f.change == continues && f.hasJustRaised
	keepsEarlier := f.change == extends || continuesRaising || !hasRaised
	if !f.mariaDB || f.change == replaces || !keepsEarlier {
		earlier, f.handled, f.hasNewConditions = nil, 0, true
	}
	f.hasJustRaised = hasRaised || continuesRaising
	f.hasNewConditions = f.hasNewConditions || hasRaised
	last.Warnings = slices.Concat(earlier, f.raised)
	last.Warnings = last.Warnings[:min(len(last.Warnings), backend.MaxWarnings)]
	f.session.SetLast(last)
	return last
}

// addFailure makes sure that the conditions of the running instruction have its error.
func (r *Runner) addFailure(failure backend.Warning) {
	for i, w := range slices.Backward(r.raised) {
		if isError(w) && w.Code == failure.Code {
			r.raised[i] = failure
			return
		}
	}
	// A query has only warned where a strict assignment fails; see strictError.
	first := slices.IndexFunc(r.raised, func(w backend.Warning) bool {
		return w.Code == failure.Code && w.Text == failure.Text
	})
	switch {
	case first < 0:
		r.raised = append(r.raised, failure)
	case r.mariaDB: // it evaluates the rest of the expression
		for i := first; i < len(r.raised); i++ {
			if r.raised[i].Level == "Warning" {
				r.raised[i].Level = "Error"
			}
		}
	default:
		r.raised = append(r.raised[:first], failure)
	}
}

// dropHandled removes the conditions for which a handler has begun, unless they are gone already.
func (f *frame) dropHandled() {
	last := f.session.Last()
	last.Warnings = last.Warnings[min(f.handled, len(last.Warnings)):]
	f.handled = 0
	f.session.SetLast(last)
}

// keepResignaled keeps the conditions that precede the one which RESIGNAL raises.
func (f *frame) keepResignaled(x *program.Signal, c caught) {
	addsCondition := x.State != ""
	if !f.mariaDB {
		f.raised = slices.Clone(c.area.Warnings)
		if i := slices.Index(f.raised, c.Warning); i >= 0 && !addsCondition {
			f.raised = slices.Delete(f.raised, i, i+1)
		}
		return
	}
	f.change = extends
	if !addsCondition {
		return
	}
	f.handled = 0
	if !slices.ContainsFunc(f.session.Last().Warnings, func(w backend.Warning) bool { return w.Text == c.Text }) {
		f.raised = append(f.raised, c.Warning)
	}
}

// passConditions adds the area of code that has ended to the conditions of the invoking
// instruction. name is that of the code, and err its error or nil.
func (f *frame) passConditions(name string, err error) {
	if !f.hasNewConditions {
		return
	}
	f.dropHandled()
	f.warn(f.session.Last().Warnings...)
	if f.mariaDB && err != nil {
		const stackTrace = 4094 // a server also has the line, which the catalog does not preserve
		f.warn(backend.Warning{Level: "Note", Code: stackTrace, Text: "In " + f.database.Name + "." + name})
	}
}

// signaled is a condition of SIGNAL, with the items that the protocol lacks.
type signaled struct {
	backend.Warning
	items map[string]string
}

func (r *Runner) noteSignal(w backend.Warning, items map[string]string) {
	r.signals = slices.DeleteFunc(r.signals, func(s signaled) bool { return s.Warning == w })
	r.signals = append(r.signals[max(len(r.signals)-backend.MaxWarnings, 0):], signaled{w, items})
}

// itemsOf returns the items of a condition besides its number, state and text. A missing one is
// empty. It returns nil after a SIGNAL on a server, which may have set any of them.
func (r *Runner) itemsOf(w backend.Warning) map[string]string {
	if i := slices.IndexFunc(r.signals, func(s signaled) bool { return s.Warning == w }); i >= 0 {
		return r.signals[i].items
	}
	defaults := []uint16{errno.Signaled, errno.SignaledWarning, errno.SignaledNotFound}
	switch {
	case slices.Contains(defaults, w.Code), strings.HasPrefix(w.State, string(errno.ClassSignal)):
		return nil
	case r.mariaDB:
		return map[string]string{}
	}
	return originsOf(w.State)
}

// originsOf returns CLASS_ORIGIN and SUBCLASS_ORIGIN for a condition that MySQL itself raises.
func originsOf(state string) map[string]string {
	const standard, standardClasses = "ISO 9075", "01234ABCDEFGH"
	class, subclass := "MySQL", "MySQL"
	if strings.IndexAny(state, standardClasses) == 0 {
		class = standard
	}
	if class == standard || strings.HasSuffix(state, "000") {
		subclass = standard
	}
	return map[string]string{"CLASS_ORIGIN": class, "SUBCLASS_ORIGIN": subclass}
}

// getDiagnostics runs GET DIAGNOSTICS, which leaves the conditions and the row count as they are.
func (f *frame) getDiagnostics(x *program.GetDiagnostics) (jump, error) {
	fail := func(failure error) (jump, error) {
		next, _, err := f.instruction(func() error { return failure })
		return next, err
	}
	current := f.session.Last()
	area := current
	if x.Stacked {
		if len(f.handling) == 0 {
			return fail(raise(errno.StackedWithoutHandler, "GET STACKED DIAGNOSTICS when handler not active"))
		}
		area = f.handling[len(f.handling)-1].area
	}
	values, err := f.diagnostics(x, area)
	for i := 0; err == nil && i < len(x.Items); i++ {
		d, isKnown := values[x.Items[i].Name]
		if !isKnown {
			err = refuse("the item " + x.Items[i].Name + " after a SIGNAL in code that a server has run")
			break
		}
		err = f.assignTarget(x.Items[i].Target, d)
	}
	if err != nil && isFatal(err) {
		return fail(err)
	}
	// The statement succeeds, and adds its own error to the conditions.
	if err != nil && len(current.Warnings) < backend.MaxWarnings {
		current.Warnings = append(current.Warnings, conditionOfError(err))
	}
	f.raised, f.hasJustRaised = nil, false
	f.session.SetLast(current)
	return jump{}, nil
}

// diagnostics returns the items that x can read, by name.
func (f *frame) diagnostics(x *program.GetDiagnostics, area Last) (map[string]datum, error) {
	isRowCount := func(item program.DiagnosticsItem) bool { return item.Name == "ROW_COUNT" }
	readsConditions := len(x.Items) > 1 || !slices.ContainsFunc(x.Items, isRowCount)
	if i := slices.IndexFunc(area.Warnings, isConditionInDoubt); i >= 0 && readsConditions {
		return nil, refuseDoubtful("GET DIAGNOSTICS", area.Warnings[i])
	}
	if x.Number == nil {
		if f.hasLostRowCount && !x.Stacked && slices.ContainsFunc(x.Items, isRowCount) {
			return nil, refuseLostRowCount()
		}
		count := int64(len(area.Warnings))
		return map[string]datum{"NUMBER": intDatum(count), "ROW_COUNT": intDatum(area.RowCount)}, nil
	}
	text, _, err := f.text(x.Number)
	if err != nil {
		return nil, err
	}
	n, _ := strconv.ParseFloat(text, 64) // 0 if it is no number
	i := int(math.Round(n)) - 1
	if i < 0 || i >= len(area.Warnings) {
		return nil, raise(errno.InvalidConditionNumber, "Invalid condition number")
	}
	w := area.Warnings[i]
	if orderChoosesItems(x, area.Warnings, w) {
		return nil, refuse("GET DIAGNOSTICS for one of the different warnings of a statement on several shards")
	}
	values := map[string]datum{
		"MYSQL_ERRNO": intDatum(int64(w.Code)), "MESSAGE_TEXT": textDatum(strings.ToValidUTF8(w.Text, "?")),
		"RETURNED_SQLSTATE": textDatum(cmp.Or(w.State, stateOf(w.Code))),
	}
	items := f.itemsOf(w)
	if items == nil {
		return values, nil
	}
	for _, name := range []string{
		"CONSTRAINT_CATALOG", "CONSTRAINT_SCHEMA", "CONSTRAINT_NAME", "CATALOG_NAME", "SCHEMA_NAME", "TABLE_NAME",
		"COLUMN_NAME", "CURSOR_NAME", "CLASS_ORIGIN", "SUBCLASS_ORIGIN",
	} {
		values[name] = textDatum(items[name])
	}
	return values, nil
}
