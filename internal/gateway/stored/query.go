package stored

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// Only a server knows for which arguments a query calls a function. The gateway therefore replaces
// each call with a CASE expression that has the results so far. For any other arguments, the
// expression notes them in a user variable and returns NULL. The gateway then calls the function
// for those, and runs the query again, until it has noted none.

const (
	// maxResults limits the results of one call in the text of a query, and maxRounds the runs.
	maxResults, maxRounds = 20_000, 100
	// maxMissedBytes limits the arguments that one run notes.
	maxMissedBytes = 64 << 10
)

// site is a call of a function that the gateway evaluates. In a query that reads rows, it stands
// for all calls with the same text.
type site struct {
	call     *parse.FuncCall
	function *plan.Routine
	// isConstant is true if the arguments do not depend on a row. The only key is then "".
	isConstant bool
	// yields is true if the result may meet a column with another collation, which then applies.
	yields  bool
	keys    []string // of the results, in the order in which they were added
	results map[string]datum
	// failures has the errors, which count only if the query still needs those results at the end.
	failures map[string]error
	// nulls has the expression for NULL in the running query, for each use. GROUP BY must have the
	// same text as the item that it stands for.
	nulls map[program.Use]string
}

// caller evaluates the functions of one query.
type caller struct {
	*Runner
	st    Statement
	op    *plan.Interpret
	sql   *program.SQL
	sites []*site
	// hasOneRow is true if the query evaluates each call at most once.
	hasOneRow bool
	missed    string // the name of the user variable
}

// query runs a query that calls functions which no shard can run.
func (r *Runner) query(st Statement, op *plan.Interpret) (ok wire.OK, err error) {
	tree := props.Body(st.Tree)
	if sql, err := r.withoutViews(st.SQL, tree, op); sql != nil || err != nil {
		if err != nil {
			return ok, err
		}
		sink, err := r.withViewTypes(st.Sink, tree, op)
		if err != nil {
			return ok, err
		}
		out := r.run(Step{SQL: sql, Sink: sink})
		return out.OK, out.Err
	}
	c := &caller{Runner: r, st: st, op: op, sql: program.NewSQL(st.SQL, tree, noVariables)}
	if err := c.findSites(); err != nil {
		return ok, err
	}
	if c.missed, err = r.hide("''", "", ""); err != nil {
		return ok, err
	}
	var rows *rowSet
	writes := slices.ContainsFunc(c.sites, func(s *site) bool { return !s.function.IsPure })
	err = r.atomically(writes, func() (err error) {
		if rows != nil {
			rows.close()
		}
		rows, ok, err = c.runRounds()
		return err
	})
	if rows == nil {
		return ok, err
	}
	defer rows.close()
	if err != nil || rows.columns == nil || st.Sink == nil {
		return ok, err
	}
	return ok, c.send(rows, st.Sink)
}

func (c *caller) send(rows *rowSet, sink exec.Sink) error {
	sink = withDeclaredTypes(sink, c.sql.Tree, func(e parse.Expr) *catalog.Type {
		if f := c.functionOf(semantics.Unparen(e)); f != nil {
			return &f.Def.Returns
		}
		return nil
	})
	if err := sink.Columns(rows.columns); err != nil {
		return err
	}
	return rows.eachRaw(sink.Row)
}

// functionOf returns the function that a node calls, if the gateway evaluates it.
func (c *caller) functionOf(n parse.Node) *plan.Routine {
	call, ok := n.(*parse.FuncCall)
	if !ok || !props.IsStored(call, c.back.Mode) {
		return nil
	}
	return c.op.Functions[plan.FunctionKey(cmp.Or(call.Schema.Name, c.back.Route.Scope.Database), call.Name)]
}

func (c *caller) findSites() (err error) {
	query, _ := c.sql.Tree.(*parse.SelectStmt)
	c.hasOneRow = query != nil && len(query.From) == 0 && !c.hasCallInInnerQuery(query)
	if c.hasOneRow { // other clauses can name the items, and so repeat them
		isFiltered := query.Where != nil || query.Having != nil
		c.hasOneRow = !isFiltered && query.GroupBy == nil && query.OrderBy == nil
	}
	parse.Walk(c.sql.Tree, func(n parse.Node) bool {
		function := c.functionOf(n)
		if function == nil || err != nil {
			return err == nil
		}
		s := &site{call: n.(*parse.FuncCall), function: function, isConstant: c.hasOneRow}
		if !c.hasOneRow {
			err = c.classify(s)
		}
		err = cmp.Or(err, c.checkCollation(s), c.checkCharset(s), c.checkOrder(s))
		if c.hasOneRow || c.siteOf(s.call) == nil {
			c.sites = append(c.sites, s)
		}
		if c.meetsOtherCollation(s) {
			c.siteOf(s.call).yields = true
		}
		return !s.isConstant // evaluating constant arguments also evaluates the calls in them
	})
	if err == nil && len(c.sites) == 0 { // the session would come back here for ever
		err = refuse("a call of a function under a routing rule")
	}
	return err
}

// checkOrder refuses to sort by an ENUM or SET. A server sorts by its number, and the expression
// that stands for the call has only its text.
func (c *caller) checkOrder(s *site) error {
	query, isClause := parentOf(c.sql.Tree, s.call.Span).(*parse.SelectStmt)
	kind := s.function.Def.Returns.Kind
	if !isClause || kind != value.KindEnum && kind != value.KindSet {
		return nil
	}
	for _, order := range query.OrderBy {
		key := semantics.Unparen(order.Expr)
		name, isName := key.(*parse.ColumnRef)
		for i, item := range query.Items {
			hasAlias := isName && strings.EqualFold(item.Alias.Name, name.Name.Name)
			hasPosition := string(order.Expr.Range().Text(c.sql.Text)) == strconv.Itoa(i+1)
			if !item.Star && (hasAlias || hasPosition) {
				key = semantics.Unparen(item.Expr)
			}
		}
		if key == parse.Expr(s.call) {
			return refuse("ORDER BY the ENUM or SET that function " + s.function.Def.Name + " returns")
		}
	}
	return nil
}

func (c *caller) isCall(n parse.Node) bool { return c.functionOf(n) != nil }

// classify sets isConstant for a call in a query that reads rows.
func (c *caller) classify(s *site) error {
	name := s.function.Def.Name
	if !s.function.IsPure {
		return refuse("a call of function " + name + " for each row of a query, if it changes something or is random")
	}
	if len(s.call.Args) != len(s.function.Def.Params) {
		_, err := c.begin(s.function, len(s.call.Args))
		return err
	}
	s.isConstant = true
	varies := false
	parse.Walk(s.call, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.Binary:
			varies = varies || x.Op == ":="
		case *parse.Variable:
			s.isConstant = s.isConstant && (x.System || props.UsesOf(c.sql.Tree, c.back.Mode)&props.SetsUserVars == 0)
		case *parse.FuncCall:
			varies = varies || props.Call(x).Is(props.Nondeterministic)
			// It may be an aggregate, or a function that a server runs.
			s.isConstant = s.isConstant && (c.isCall(x) || x.Name == "CAST")
		case *parse.ColumnRef, *parse.RawExpr, *parse.Default, *parse.Subquery:
			s.isConstant = false
		}
		return true
	})
	if varies {
		return refuse("an argument of function " + name + " that differs each time it is evaluated")
	}
	return nil
}

func (c *caller) siteOf(call *parse.FuncCall) *site {
	for _, s := range c.sites {
		hasSameText := !c.hasOneRow && string(s.call.Text(c.sql.Text)) == string(call.Text(c.sql.Text))
		if s.call == call || hasSameText {
			return s
		}
	}
	return nil
}

// runRounds runs the query until it has all results that it needs.
func (c *caller) runRounds() (_ *rowSet, ok wire.OK, _ error) {
	for _, s := range c.sites {
		s.keys, s.results, s.failures = nil, map[string]datum{}, map[string]error{}
	}
	limit := semantics.ClausesOf(c.sql.Tree.(parse.Query)).Limit
	needsNoRow := limit != nil && limit.Count != nil && string(limit.Count.Range().Text(c.sql.Text)) == "0"
	for range maxRounds + len(c.sites) {
		if !needsNoRow {
			if err := c.callInAdvance(); err != nil {
				return nil, ok, err
			}
		}
		last, raised, restoreVariables := c.session.Last(), len(c.raised), c.vars.Checkpoint()
		rows := &rowSet{disk: &c.back.Disk}
		out, missed := c.runOnce(rows)
		if len(missed) == 0 || out.Err != nil && isFatal(out.Err) {
			return rows, out.OK, out.Err
		}
		rows.close()
		if out.Wrote {
			return nil, ok, refuse("a query that also calls a function which a server runs and which writes")
		}
		restoreVariables()
		c.session.SetLast(last)
		c.raised = c.raised[:raised]
		if err := c.callMissed(missed); err != nil {
			return nil, ok, err
		}
	}
	return nil, ok, errcode.New(errcode.StatementLimit, "runs of a query that calls a stored function", maxRounds)
}

// runOnce runs the query with the results so far, and returns the entries that it has noted.
func (c *caller) runOnce(rows *rowSet) (_ Outcome, missed []string) {
	defer c.unhide(len(c.hidden))
	for _, s := range c.sites {
		s.nulls = map[program.Use]string{}
		defer func() { s.nulls = nil }() // their user variables end with this run
	}
	var edits parse.Edits
	changed, err := c.replaceCalls(&edits, c.sql.Tree, nil)
	if err == nil {
		err = c.vars.SetUser(c.missed, "''")
	}
	if err != nil {
		return Outcome{Err: err}, nil
	}
	rewrite.KeepNames(&edits, c.sql.Tree, c.sql.Text, changed, c.back.Mode)
	// The session has applied a SET STATEMENT before it.
	sql := edits.Apply(nil, c.sql.Text)
	if c.sql.Tree != c.st.Tree {
		sql = sql[c.sql.Tree.Range().Start:]
	}
	out := c.run(Step{SQL: sql, Sink: rows})
	noted := rewrite.Unquote(c.vars.User()[c.missed], c.back.Mode)
	return out, strings.FieldsFunc(noted, func(r rune) bool { return r == ',' })
}

// replaceCalls adds edits for the outermost calls below root, and returns their spans.
func (c *caller) replaceCalls(edits *parse.Edits, root parse.Node, shift *int) (changed []parse.Span, err error) {
	size := growingText{runner: c.Runner}
	defer size.release()
	parse.Walk(root, func(n parse.Node) bool {
		if err != nil || !c.isCall(n) {
			return err == nil
		}
		var sql string
		sql, err = c.lookup(c.siteOf(n.(*parse.FuncCall)), n.Range())
		err = cmp.Or(err, size.add(len(sql)))
		span := n.Range()
		if shift != nil {
			span = parse.Span{Start: span.Start - *shift, End: span.End - *shift}
		}
		edits.Replace(span, " "+sql+" ")
		changed = append(changed, span)
		return false
	})
	return changed, err
}

// lookup returns the expression that stands for the call at a place.
func (c *caller) lookup(s *site, at parse.Span) (string, error) {
	isRead := c.readings > 0 // the gateway gets the result, and not the client
	use, err := c.memberUse(&s.function.Def.Returns, c.sql, at, environment{})
	if err != nil {
		return "", err
	}
	use = c.stringUse(&s.function.Def.Returns, c.sql, at, use)
	// The CASE below would give the result another type.
	if !s.isConstant && c.needsTypeInJSON(&s.function.Def.Returns, c.sql.Tree, at) {
		return "", refuse("a JSON document with the binary result of function " + s.function.Def.Name + " for each row")
	}
	null, err := c.nullSQL(s, use)
	inPlace := func(d datum) (datum, error) {
		d, err := c.asJSONElement(d, c.sql, at)
		if err != nil {
			return d, err
		}
		d = c.inContext(d, c.sql, at, !isRead)
		context := place{sql: c.sql, at: at, use: use, showsItems: !isRead}
		if err := c.checkNumericUse(d, context); err != nil {
			return d, err
		}
		c.noteDoubts(d, context)
		return c.withDateType(d, context)
	}
	compared := comparedValue{
		tree: c.sql.Tree, comparisons: rewrite.Comparisons(c.sql.Tree, c.isCall)[at],
		varies: !s.isConstant || !s.function.Def.Deterministic,
	}
	if d, isKnown := s.results[""]; isKnown && s.isConstant {
		if d, err = inPlace(d); err != nil {
			return "", err
		}
		sql, err := c.resultSQL(s, d, use)
		if err != nil {
			return "", err
		}
		compared.datum = d
		return c.comparedSQL(compared, sql)
	}
	key := "''"
	if !s.isConstant && err == nil {
		key, err = c.keySQL(s)
	}
	if err != nil {
		return "", err
	}
	variable := "@" + value.Ident(c.missed)
	entry := fmt.Sprintf("CONCAT(',%d:', %s, ',')", slices.Index(c.sites, s), key)
	miss := fmt.Sprintf("IF((%[1]s := IF(LENGTH(%[1]s) > %[2]d OR LOCATE(%[3]s, %[1]s), %[1]s, CONCAT(%[1]s, %[3]s))) "+
		"IS NULL, %[4]s, %[4]s)", variable, maxMissedBytes, entry, null)
	if len(s.keys) == 0 {
		return miss, nil
	}
	var sql strings.Builder
	sql.WriteString("CASE " + key)
	for _, known := range s.keys {
		d, err := inPlace(s.results[known])
		if err != nil {
			return "", err
		}
		// The NULL in the last branch gives strings the collation of the function.
		result, _, err := d.literal(use, nil, c.mariaDB)
		if err != nil {
			return "", err
		}
		sql.WriteString(" WHEN '" + known + "' THEN " + result)
	}
	// The empty text stands for all the results. It is neither a date nor a year.
	compared.datum = datum{typ: &s.function.Def.Returns, data: []byte{}}
	return c.comparedSQL(compared, sql.String()+" ELSE "+miss+" END")
}

// nullSQL is resultSQL for NULL.
func (c *caller) nullSQL(s *site, use program.Use) (string, error) {
	if sql, ok := s.nulls[use]; ok {
		return sql, nil
	}
	sql, err := c.resultSQL(s, datum{typ: &s.function.Def.Returns}, use)
	if err == nil && s.nulls != nil {
		s.nulls[use] = sql
	}
	return sql, err
}

// resultSQL returns a function's result with its type. A server gives it the function's collation,
// but the precedence of a literal. No other expression has both.
func (c *caller) resultSQL(s *site, d datum, use program.Use) (string, error) {
	sql, isExact, err := d.literal(use, nil, c.mariaDB)
	if err != nil || isExact || s.yields {
		return sql, err
	}
	variable, err := c.hideString(d)
	// MariaDB would read a user variable as a number without the warning that a strict mode needs.
	if c.mariaDB {
		return "CONCAT(" + variable + ")", err
	}
	return variable, err
}

// callInAdvance evaluates the calls that need no run of the query to be found.
func (c *caller) callInAdvance() error {
	for _, s := range c.sites {
		if _, isKnown := s.results[""]; isKnown || !s.isConstant || s.failures[""] != nil {
			continue
		}
		// A call that changes something must happen only if a server would make it, and in its
		// turn.
		isCertain := c.hasOneRow && c.isEvaluatedFirst(s)
		if c.hasOneRow && !isCertain {
			return nil
		}
		if err := c.call(s, ""); err != nil || isCertain && s.failures[""] != nil {
			return cmp.Or(err, s.failures[""])
		}
	}
	return nil
}

// isEvaluatedFirst reports whether a query without tables is certain to evaluate a call before
// anything else in its item, and has assigned no variable by then.
func (c *caller) isEvaluatedFirst(s *site) bool {
	for _, item := range c.sql.Tree.(*parse.SelectStmt).Items {
		if item.End > s.call.Start {
			return startsWith(item.Expr, s.call)
		}
		if contains(item.Expr, isAssignment) {
			return false
		}
	}
	return false
}

func isAssignment(n parse.Node) bool {
	x, ok := n.(*parse.Binary)
	return ok && x.Op == ":="
}

func startsWith(e parse.Expr, call *parse.FuncCall) bool {
	switch x := semantics.Unparen(e).(type) {
	case *parse.FuncCall:
		evaluatesFirstArgument := slices.Contains([]string{"CAST", "CONCAT", "COALESCE", "IFNULL", "IF"}, x.Name)
		isInFirstArgument := len(x.Args) > 0 && startsWith(x.Args[0], call)
		return x == call || evaluatesFirstArgument && isInFirstArgument
	case *parse.Binary:
		if x.Op == ":=" {
			return startsWith(x.Right, call)
		}
		return startsWith(x.Left, call)
	case *parse.Unary:
		return startsWith(x.Expr, call)
	case *parse.IsExpr:
		return startsWith(x.Expr, call)
	}
	return false
}

// callMissed evaluates the calls that a run has noted.
func (c *caller) callMissed(missed []string) error {
	// The later calls may depend on the NULL that stood for the first one's result.
	if c.hasOneRow {
		missed = missed[:1]
	}
	var failure error
	hasProgress := false
	for _, entry := range missed {
		number, key, _ := strings.Cut(entry, ":")
		i, err := strconv.Atoi(number)
		if err != nil || i < 0 || i >= len(c.sites) {
			return errcode.New(errcode.InternalFault, "a server has noted an unknown call of a stored function")
		}
		s := c.sites[i]
		if _, isKnown := s.results[key]; isKnown {
			continue
		}
		if s.failures[key] == nil {
			if err := c.call(s, key); err != nil {
				return err
			}
			hasProgress = hasProgress || s.failures[key] == nil
		}
		failure = cmp.Or(failure, s.failures[key])
	}
	if hasProgress {
		return nil
	}
	return cmp.Or(failure, error(errcode.New(errcode.InternalFault, "a query does not find a function's result")))
}

// call adds a result or a failure to a site. It returns only an error that ends the query in any
// case.
func (c *caller) call(s *site, key string) error {
	if len(s.keys)+len(s.failures) >= maxResults {
		return errcode.New(errcode.StatementLimit, "different arguments of function "+s.function.Def.Name, maxResults)
	}
	var arguments []datum
	var result datum
	var err error
	earlier, raised := c.variablesBefore(s), len(c.raised)
	if s.isConstant {
		types := make([]*catalog.Type, len(s.call.Args))
		for i := range min(len(types), len(s.function.Def.Params)) {
			types[i] = &s.function.Def.Params[i].Type
		}
		restore := c.keepLocksReads()
		arguments, err = c.evaluateParts(c.sql, s.call.Args, environment{}, types, c.ignoresArguments)
		restore()
	} else {
		arguments, err = s.argumentsOf(key)
	}
	if err == nil {
		result, err = c.callFunction(s.function, arguments, c.st.Plan.Tables)
	}
	// The arguments of one call can come from the NULL that has stood for the result of another.
	isCertainlyNeeded := len(c.sites) == 1 && !s.isConstant && c.callsForSameRows()
	if !c.hasOneRow && !isCertainlyNeeded {
		for i := raised; i < len(c.raised); i++ {
			c.raised[i].IsInDoubt = true
		}
	}
	if err != nil && !isFatal(err) && !c.callsForSameRows() {
		err = &doubtfulError{err}
	}
	canWait := s.function.IsPure && c.back.Tx.Open() // until the query turns out to need this result
	switch {
	case err != nil && (isFatal(err) || !canWait):
		return err
	case err != nil:
		s.failures[key] = err
		c.raised = c.raised[:raised]
	case earlier != c.variablesBefore(s):
		return refuse("a user variable before a call of function " + s.function.Def.Name + ", which assigns it")
	default:
		s.keys, s.results[key] = append(s.keys, key), result
		return c.back.TryReserveMemory(len(key) + result.size())
	}
	return nil
}

// callsForSameRows reports whether the shards are known to evaluate the calls for the same rows as
// one server. That server stops at a LIMIT, and skips the unused rows and columns of a view.
func (c *caller) callsForSameRows() bool {
	query, _ := c.sql.Tree.(*parse.SelectStmt)
	if query = unwrapped(query); c.hasOneRow || query == nil {
		return c.hasOneRow
	}
	readsOneTable := len(query.From) == 0
	if len(query.From) == 1 {
		_, readsOneTable = query.From[0].(*parse.TableRef)
	}
	dropsRowsLater := query.Having != nil || stopsEarly(query, c.sql.Text)
	return readsOneTable && !c.hasCallInInnerQuery(query) && !dropsRowsLater
}

func (c *caller) hasCallInInnerQuery(query *parse.SelectStmt) bool {
	return contains(query, func(n parse.Node) bool {
		inner, isQuery := n.(parse.Query)
		return isQuery && inner != parse.Query(query) && contains(inner, c.isCall)
	})
}

// keepLocksReads keeps the arguments of a function from being taken for an expression of a
// procedure.
func (r *Runner) keepLocksReads() (restore func()) {
	within := r.within
	r.within = cmp.Or(within, "stored function")
	return func() { r.within = within }
}

// variablesBefore returns the values of the user variables that the query reads before it makes a
// call. The query runs after the call, so it would see later values.
func (c *caller) variablesBefore(s *site) string {
	if s.function.IsPure {
		return ""
	}
	var values strings.Builder
	parse.Walk(c.sql.Tree, func(n parse.Node) bool {
		if v, ok := n.(*parse.Variable); ok && !v.System && v.End <= s.call.Start {
			values.WriteString(c.vars.User()[strings.ToLower(v.Name)] + "\x00")
		}
		return !c.isCall(n)
	})
	return values.String()
}

// dropDatabaseOfColumns changes shop.v.a to v.a, because the derived table that replaces view v has
// no database.
func (r *Runner) dropDatabaseOfColumns(edits *parse.Edits, tree parse.Statement, database, view string) error {
	hasQualifier, hasNamesake := false, false
	parse.Walk(tree, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.ColumnRef:
			if x.Table.Schema.Name != "" && x.Table.Name.Name == view {
				hasQualifier = true
				edits.Replace(x.Table.Span, value.Ident(view))
			}
		case *parse.TableRef:
			hasName := cmp.Or(x.Alias.Name, x.Table.Name.Name) == view
			hasNamesake = hasNamesake || hasName && r.databaseOf(x.Table) != database
		case *parse.Derived:
			hasNamesake = hasNamesake || x.Alias.Name == view
		case *parse.TableFunc:
			hasNamesake = hasNamesake || x.Alias.Name == view
		case parse.Query:
			isNamesake := func(cte parse.CTE) bool { return cte.Name.Name == view }
			with := semantics.ClausesOf(x).With
			hasNamesake = hasNamesake || with != nil && slices.ContainsFunc(with.CTEs, isNamesake)
		}
		return true
	})
	if hasQualifier && hasNamesake {
		return refuse("view " + view + " beside another table of the same name, without an alias")
	}
	return nil
}

// withoutViews returns a query in which derived tables replace the views that lead to functions, or
// nil if it names none. The planner then finds the views inside those.
func (r *Runner) withoutViews(sql []byte, tree parse.Statement, op *plan.Interpret) (_ []byte, err error) {
	var edits parse.Edits
	isUnqualified := map[string]bool{} // by the name of a view, which a query can use several times
	parse.Walk(tree, func(n parse.Node) bool {
		ref, ok := n.(*parse.TableRef)
		if !ok || err != nil {
			return err == nil
		}
		database := r.databaseOf(ref.Table)
		view := op.Views[database+"."+ref.Table.Name.Name]
		if view == nil {
			return true
		}
		name := cmp.Or(ref.Alias.Name, ref.Table.Name.Name)
		if !isUnqualified[name] {
			isUnqualified[name] = true
			if err = r.dropDatabaseOfColumns(&edits, tree, database, name); err != nil {
				return false
			}
		}
		var query string
		query, err = r.queryOfView(database, view)
		derived := "(" + query + ") AS " + value.Ident(name)
		if !r.mariaDB { // MariaDB has put the names of the columns into the query
			names := make([]string, len(view.Columns))
			for i := range view.Columns {
				names[i] = view.Columns[i].Name
			}
			derived += " (" + catalog.Idents(names) + ")"
		}
		edits.Replace(ref.Span, derived)
		return false
	})
	if err != nil || edits.Empty() {
		return nil, err
	}
	return edits.Apply(nil, sql)[tree.Range().Start:], nil
}

// withViewTypes gives the columns of a view their types. A function's BIT would be a number
// otherwise.
func (r *Runner) withViewTypes(sink exec.Sink, tree parse.Statement, op *plan.Interpret) (exec.Sink, error) {
	query, _ := tree.(*parse.SelectStmt)
	for name, view := range op.Views {
		isBit := func(c catalog.Column) bool { return c.Kind == value.KindBit }
		if sink == nil || !slices.ContainsFunc(view.Columns, isBit) {
			continue
		}
		var from *parse.TableRef
		if query != nil && len(query.From) == 1 {
			from, _ = query.From[0].(*parse.TableRef)
		}
		if from == nil || len(op.Views) > 1 || name != r.databaseOf(from.Table)+"."+from.Table.Name.Name {
			return nil, refuse("view " + view.Name + ", which has a BIT column, together with other tables")
		}
		var columns []*catalog.Column
		for _, item := range query.Items {
			if ref, ok := item.Expr.(*parse.ColumnRef); ok {
				columns = append(columns, view.Column(ref.Name.Name))
			} else if !item.Star {
				columns = append(columns, nil)
			}
			for i := 0; item.Star && i < len(view.Columns); i++ {
				columns = append(columns, &view.Columns[i])
			}
		}
		types := map[int]*catalog.Type{}
		for i, c := range columns {
			if c != nil && isBit(*c) {
				types[i] = &c.Type
			}
		}
		sink = &typedSink{sink, types}
	}
	return sink, nil
}

// queryOfView returns the query of a view as the session must write it.
func (r *Runner) queryOfView(database string, view *catalog.Table) (string, error) {
	dialect, err := r.vars.Dialect()
	if err != nil {
		return "", err
	}
	text, mode := []byte(view.View.Definition), r.back.Mode.WithSQLMode("")
	tree, err := catalog.ParseViewQuery(text, mode)
	if err != nil {
		return "", refuse("view " + view.Name + ", whose query the gateway cannot read")
	}
	var edits parse.Edits
	hasStrings := false
	parse.Walk(tree, func(n parse.Node) bool {
		if call, ok := n.(*parse.FuncCall); ok && call.Schema.Name == "" && props.IsStored(call, mode) {
			edits.Insert(call.Start, value.Ident(database)+".")
		}
		lit, ok := n.(*parse.Literal)
		hasStrings = hasStrings || ok && lit.Kind == parse.LitString
		return true
	})
	// The literals get the session's collation instead of the view's.
	comparesAlike := strings.HasSuffix(dialect.Collation, "_ci") == strings.HasSuffix(view.View.Collation, "_ci")
	changesLiterals := r.back.Mode.NoBackslashEscapes || dialect.HasMode("EMPTY_STRING_IS_NULL")
	readsAlike := (isASCII(text) || dialect.Client == "utf8mb4") && !changesLiterals
	if hasStrings && (!comparesAlike || !readsAlike) {
		return "", refuse("view " + view.Name + " in a session whose strings differ from those of its creator")
	}
	if db := r.back.Route.Snapshot().Catalog.Database(database); db != nil {
		useClientName(&edits, text, mode, db)
	}
	text = edits.Apply(nil, text)
	if tree, err = parse.Parse(text, mode); err != nil {
		return "", refuse("view " + view.Name + ", whose query the gateway cannot read")
	}
	if err := r.checkViewDefiner(database, view, tree); err != nil {
		return "", err
	}
	return string(text), r.checkViewNotHidden(view, tree)
}
