package stored

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// asExpression and asQuery set locksReads for a statement of that kind, until restore is called.
func (r *Runner) asExpression() (restore func()) { return r.setLocksReads(true) }
func (r *Runner) asQuery() (restore func())      { return r.setLocksReads(false) }

func (r *Runner) setLocksReads(locks bool) (restore func()) {
	outer := r.locksReads
	if r.within == "" { // otherwise the invoking statement decides
		r.locksReads = locks
	}
	return func() { r.locksReads = outer }
}

// keepCounts returns a function that restores ROW_COUNT() and FOUND_ROWS(). On a server, evaluating
// an expression changes neither.
func (r *Runner) keepCounts() (restore func()) {
	before := r.session.Last()
	return func() {
		last := r.session.Last()
		last.RowCount, last.FoundRows = before.RowCount, before.FoundRows
		r.session.SetLast(last)
	}
}

// noteFunctions must follow the evaluation of an expression. If a function in it has run
// a statement, a server's ROW_COUNT() now describes that one. The query that has evaluated the
// expression has overwritten the count, so the gateway cannot learn it.
func (r *Runner) noteFunctions(expression *program.SQL) {
	r.hasLostRowCount = r.hasLostRowCount || r.callsFunction(expression.Tree, props.Env.MayChangeRowCount)
}

func refuseLostRowCount() error {
	return refuse("reading ROW_COUNT after an expression with a stored function that runs statements")
}

// setFoundRows makes FOUND_ROWS() describe a query that the gateway has read.
func (r *Runner) setFoundRows(rows *rowSet) {
	last := r.session.Last()
	last.FoundRows = rows.found
	r.session.SetLast(last)
}

// variableAt returns the variable that an expression of s consists of, or nil.
func variableAt(s *program.SQL, e parse.Expr) *program.Variable {
	if e == nil {
		return nil
	}
	span := semantics.Unparen(e).Range()
	if i := slices.IndexFunc(s.Refs, func(ref program.Ref) bool { return ref.Span == span }); i >= 0 {
		return s.Refs[i].Variable
	}
	return nil
}

// derive returns a statement that consists of new text and of parts of s, whose variables it keeps.
// Each piece is a string, a parse.Span or a *program.Variable.
func (r *Runner) derive(s *program.SQL, pieces ...any) (*program.SQL, error) {
	var text []byte
	variables := map[int]*program.Variable{} // by offset
	for _, piece := range pieces {
		if v, isVariable := piece.(*program.Variable); isVariable {
			variables[len(text)] = v
			piece = "pelorus_variable"
		}
		span, isSpan := piece.(parse.Span)
		if !isSpan {
			text = append(text, piece.(string)...)
			continue
		}
		for _, ref := range s.Refs {
			if ref.Start >= span.Start && ref.End <= span.End {
				variables[len(text)+ref.Start-span.Start] = ref.Variable
			}
		}
		text = append(text, span.Text(s.Text)...)
	}
	tree, err := r.parseQuery(text)
	if err != nil {
		return nil, err
	}
	resolve := func(name *parse.ColumnRef) *program.Variable { return variables[name.Start] }
	return program.NewSQL(text, tree, resolve), nil
}

// known returns the value of an expression that is a variable or a literal.
func (r *Runner) known(s *program.SQL, e parse.Expr, env environment) (_ datum, ok bool) {
	if v := variableAt(s, e); v != nil {
		return env.load(v), true
	}
	dialect, err := r.vars.Dialect() // the caller meets an error again
	hasUTF8 := err == nil && dialect.Client == "utf8mb4" && strings.HasPrefix(dialect.Collation, "utf8mb4")
	return constant(semantics.Unparen(e), s.Text, r.back.Mode, hasUTF8)
}

// evaluate returns the value of an expression that is about to be assigned to a type.
func (r *Runner) evaluate(s *program.SQL, env environment, to *catalog.Type) (datum, error) {
	values, err := r.evaluateParts(s, []parse.Expr{s.Expr()}, env, []*catalog.Type{to}, false)
	if err != nil {
		return datum{}, err
	}
	return values[0], nil
}

// evaluateParts is like evaluate for some expressions of s. It needs at most one query. If ignores
// is true, their warnings do not become errors.
func (r *Runner) evaluateParts(
	s *program.SQL, list []parse.Expr, env environment, to []*catalog.Type, ignores bool,
) ([]datum, error) {
	values := make([]datum, len(list))
	var pieces []any
	var asked []int
	var types []*catalog.Type
	for i, e := range list {
		var isKnown bool
		if values[i], isKnown = r.known(s, e, env); !isKnown {
			pieces = append(pieces, ", ", e.Range())
			asked, types = append(asked, i), append(types, to[i])
		}
	}
	if asked == nil {
		return values, nil
	}
	pieces[0] = "SELECT "
	query, err := r.derive(s, pieces...)
	if err != nil {
		return nil, err
	}
	earlier := len(r.raised)
	row, err := r.readRow(query, env, types, ignores)
	// Without strict mode, the query cuts the text off with a warning.
	isRejection := func(w backend.Warning) bool { return w.Code == errno.IncorrectValue }
	hasRejectedText := errno.Is(err, errno.IncorrectValue) ||
		slices.ContainsFunc(r.raised[min(earlier, len(r.raised)):], isRejection)
	if hasRejectedText && mayAssignInvalidText(list, to) {
		return nil, refuse("a hexadecimal literal that becomes invalid text on its way to a binary variable")
	}
	if err != nil {
		return nil, err
	}
	for n, i := range asked {
		values[i] = r.asAssigned(list[i], row[n], to[i])
	}
	return values, nil
}

// mayAssignInvalidText reports whether an expression for a binary target may be text with invalid
// bytes, as IF(c, name, x'ff') is. A server copies those bytes, but a query rejects them on their
// way to the gateway. A handler must not catch that error, which the code would not have met.
func mayAssignInvalidText(list []parse.Expr, to []*catalog.Type) bool {
	isHex := func(n parse.Node) bool {
		literal, ok := n.(*parse.Literal)
		return ok && literal.Kind == parse.LitHex
	}
	for i, e := range list {
		if to[i] != nil && to[i].Kind == value.KindBytes && contains(e, isHex) {
			return true
		}
	}
	return false
}

// asAssigned returns the value of an expression for a type, which may be nil. MySQL assigns a time
// as a string unless it comes straight from a column or a function of times.
func (r *Runner) asAssigned(e parse.Expr, d datum, to *catalog.Type) datum {
	isTime := !d.isNull() && isTemporal(d.typ)
	keepsKind := to == nil || to.Kind == d.typ.Kind || to.Kind == value.KindJSON
	if r.mariaDB || !isTime || keepsKind {
		return d
	}
	e = semantics.Unparen(e)
	_, isSubquery := e.(*parse.Subquery)
	if choices, _ := resultsOf(e); choices != nil || isSubquery || r.isStoredCall(e) {
		return textDatum(string(d.data))
	}
	return d
}

// readRow returns the only row of a query that evaluates expressions.
func (r *Runner) readRow(query *program.SQL, env environment, to []*catalog.Type, ignores bool) ([]datum, error) {
	defer r.asExpression()()
	defer r.keepCounts()()
	defer r.noteFunctions(query)
	defer r.watchInsertID(query)()
	sql, err := r.bind(query, env, r.locksReads)
	if err != nil {
		return nil, err
	}
	dialect, err := r.vars.Dialect()
	if err != nil {
		return nil, err
	}
	isInOuterWrite := r.isInStrictWrite
	defer func() { r.isInStrictWrite = isInOuterWrite }()
	isStrict := !r.mariaDB && !ignores && dialect.IsStrict()
	r.isInStrictWrite = r.isInStrictWrite || isStrict
	raised := len(r.raised)
	rows, err := r.read(reading{sql: sql, targets: toTypes(to...), maxRows: 1, isDefault: env.isDefault})
	// MySQL rejects a constant that is no valid time while it prepares an assignment. Strict mode
	// applies only to the evaluation that follows.
	failedToPrepare := errno.Is(err, errno.WrongValue) && !isInOuterWrite
	// Otherwise, a strict server stops at the warning before the error.
	if r.mayFollowRows(err) && !ignores && !failedToPrepare {
		err = cmp.Or(r.strictError(r.raised[min(raised, len(r.raised)):]), err)
	}
	if err != nil {
		return nil, err
	}
	defer rows.close()
	if failure := r.strictError(r.raised[raised:]); failure != nil && !ignores {
		return nil, failure
	}
	row, err := rows.fetch()
	if err == nil && len(row) != len(to) {
		err = raise(errno.OperandColumns, "Operand should contain 1 column(s)")
	}
	return row, err
}

// watchInsertID returns a function that sets hasInsertIDArgument if query has meanwhile called
// LAST_INSERT_ID(x).
func (r *Runner) watchInsertID(query *program.SQL) (end func()) {
	uses := props.UsesOf(query.Tree, r.back.Mode)
	if uses&props.SetsLastInsertID == 0 {
		return func() {}
	}
	// The call may assign the value that the session has already. Unless the query reads that
	// value, it therefore starts with one that no table has.
	last := r.session.Last()
	earlier := last.InsertID
	isSystemVariable := func(n parse.Node) bool { // such as @@last_insert_id
		v, ok := n.(*parse.Variable)
		return ok && v.System
	}
	mayReadValue := uses&(props.UsesLastInsertID|props.CallsStored) != 0 || contains(query.Tree, isSystemVariable)
	if !mayReadValue {
		last.InsertID = math.MaxUint64 - 1
		r.session.SetLast(last)
	}
	return func() {
		after := r.session.Last()
		if mayReadValue || after.InsertID != last.InsertID {
			r.hasInsertIDArgument = true
			return
		}
		after.InsertID = earlier
		r.session.SetLast(after)
	}
}

// text returns the value of an expression as UTF-8. ok is false if it is NULL.
func (f *frame) text(s *program.SQL) (_ string, ok bool, _ error) {
	to := textType()
	d, err := f.evaluate(s, f.environment(), to)
	if err == nil {
		d, err = f.convert(d, destination{typ: to, ignores: true})
	}
	return string(d.data), !d.isNull(), err
}

// isTrue evaluates a condition.
func (f *frame) isTrue(s *program.SQL) (bool, error) {
	env := f.environment()
	d, isKnown := f.known(s, s.Expr(), env)
	isTruthValue := d.isNull() || d.typ != nil && isInteger(d.typ)
	if isKnown && isTruthValue {
		return strings.Trim(string(d.data), "0") != "", nil
	}
	return f.holds(s, env, "SELECT (", s.Expr().Range(), ") AND TRUE")
}

// holds reports whether a query returns 1. The pieces are as for derive.
func (f *frame) holds(s *program.SQL, env environment, pieces ...any) (bool, error) {
	defer f.asExpression()()
	defer f.keepCounts()()
	defer f.noteFunctions(s)
	query, err := f.derive(s, append(pieces, f.ownLimit())...)
	if err != nil {
		return false, err
	}
	sql, err := f.bind(query, env, f.locksReads)
	if err != nil {
		return false, err
	}
	rows, err := f.store(sql, 1)
	if err != nil {
		return false, err
	}
	defer rows.close()
	holds := false
	err = rows.eachRaw(func(fields [][]byte) error {
		holds = string(fields[0]) == "1"
		return nil
	})
	return holds, err
}

// ownLimit returns the clause that keeps sql_select_limit from hiding the value of an expression.
func (r *Runner) ownLimit() string {
	if r.vars.SelectLimit().Set {
		return " LIMIT 1"
	}
	return ""
}

// generalSQL returns d for a statement that has no other string.
func (r *Runner) generalSQL(d datum) (string, error) {
	sql, isExact, err := d.literal(program.General, nil, r.mariaDB)
	if err == nil && !isExact {
		sql = d.collatedSQL()
	}
	return sql, err
}

// setUserVariable lets a server assign d to a user variable, which has fewer types than a column.
func (r *Runner) setUserVariable(name string, d datum) error {
	sql, err := r.generalSQL(d)
	if d.typ != nil && d.typ.Kind == value.KindDecimal { // it may have more digits than its type shows
		sql = cmp.Or(string(d.data), sql)
	}
	if err != nil {
		return err
	}
	defer r.session.SetLast(r.session.Last())
	return r.runMasked(Step{SQL: []byte("SET @" + value.Ident(name) + " = " + sql)}).Err
}
