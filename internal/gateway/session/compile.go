package session

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/variables"
	"github.com/pelorusdb/pelorus/internal/schema/ddldriver"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// text is the SQL of one statement, with what follows from the SQL alone.
type text struct {
	sql   []byte
	slots []parse.Slot    // its literals and placeholders
	tree  parse.Statement // nil until a stage needs it; see Session.parse
	// onlyDescribed is true if servers get sql only after the rewrite stage has changed it.
	onlyDescribed bool
}

// query is a statement in the stages parse, rewrite, plan and authorize. It is the client's, or one
// that the gateway derived from it, such as an INSERT of LOAD DATA.
type query struct {
	*text
	snap *discovery.Snapshot
	// replayable is plan.Env.Replayable.
	replayable bool
	// isExpression is true if it evaluates a part of the client's SET or DO, and takes its locks.
	isExpression bool

	// The rewrite stage sets these three, so they are nil if a plan was reused.
	original *text // before the substitution
	values   *rewrite.Values
	uses     *rewrite.Result

	plan *plan.Plan
	// runsAsDefiner is ddl.Statement.RunsAsDefiner. The authorize stage sets it.
	runsAsDefiner bool
}

// parse sets t.tree unless t has one. It is the package's only call of the parser, so no text is
// parsed twice, however often it is planned or retried.
func (s *Session) parse(t *text) error {
	if t.tree != nil {
		return nil
	}
	// A failure is not remembered, because it normally ends the statement.
	s.shared.parses.Add(1)
	tree, err := parse.Parse(t.sql, s.back.Mode)
	if err != nil {
		return errcode.New(errcode.SyntaxError, parse.ErrorDetail(err))
	}
	t.tree = tree
	return nil
}

// parseDerived parses a statement that the gateway has produced.
func (s *Session) parseDerived(sql []byte) (*text, error) {
	t := &text{sql: sql}
	_, t.slots, _ = parse.Fingerprint(sql, s.back.Mode, []parse.Slot{}) // the parser reports any error
	return t, s.parse(t)
}

// compile takes a statement that the gateway has produced through the stages from parse to
// authorize. It gets no more privileges than the client's own statements.
func (s *Session) compile(snap *discovery.Snapshot, sql []byte) (*query, error) {
	return s.compileAs(query{snap: snap}, sql)
}

// compileAs is compile for a query that has its snapshot and options, but no text yet.
func (s *Session) compileAs(options query, sql []byte) (_ *query, err error) {
	q := &options
	if q.text, err = s.parseDerived(sql); err != nil {
		return nil, err
	}
	if err := s.rewrite(q); err != nil {
		return nil, err
	}
	if err := s.plan(q); err != nil {
		return nil, err
	}
	if err := cmp.Or(s.authorize(q.plan), codeHost{s}.checkDefinerStep(q)); err != nil {
		return nil, err
	}
	q.snap = s.meta.WithLoadedCatalog(q.snap)
	return q, nil
}

// rewrite is the rewrite stage. It substitutes session state, such as user variables and
// LAST_INSERT_ID(), into q.
func (s *Session) rewrite(q *query) error {
	if err := cmp.Or(variables.CheckStatementSet(q.tree), ddldriver.CheckPrefix(q.tree)); err != nil {
		return err
	}
	// The plan stage may repeat the substitution with fewer variables.
	q.original = q.text
	q.values = s.Values()
	return s.substitute(q)
}

// substitute derives the text of q from its original text and q.values.
func (s *Session) substitute(q *query) error {
	q.text = q.original // this undoes an earlier substitution
	q.uses = rewrite.Statement(q.tree, q.sql, s.back.Mode, q.values)
	if q.uses.SQL == nil || q.uses.Err != nil {
		return q.uses.Err
	}
	if err := (codeHost{s}).confineRewrite(q.uses); err != nil {
		return err
	}
	// This is a different statement, and needs its own tree. It has literals, by which the planner
	// can route, where the original has variables. Plans also refer to byte offsets in the text.
	t, err := s.parseDerived(q.uses.SQL)
	if err != nil {
		return err
	}
	q.text = t
	return nil
}

// plan is the plan stage. The caller must authorize q.plan.
func (s *Session) plan(q *query) error {
	if err := s.planWithVariables(q); err != nil {
		return err
	}
	if q.plan.Sizes != nil && !q.plan.Sizes.InRows {
		return s.planWithSizes(q)
	}
	return nil
}

// planWithVariables sets q.plan, and decides which user variables q has as literals.
func (s *Session) planWithVariables(q *query) (err error) {
	env := s.env(q.snap)
	env.Replayable = q.replayable
	env.FillsNewTable = s.stmt.newTable.insertsRows
	env.LocksInFunctions = env.LocksInFunctions || q.isExpression
	q.plan, err = s.buildPlan(q.text, env)
	if err != nil || len(q.uses.Replaced) == 0 || isInterpreted(q.plan) {
		return err
	}

	// A literal does not keep a variable's exact type. So variables go back into the text, and are
	// copied to the server, unless this plan shows that the gateway needs their values.
	p := q.plan
	readsMetadata := slices.ContainsFunc(p.Tables, func(table string) bool {
		return strings.HasSuffix(table, ".information_schema")
	})
	// The gateway tracks a named lock by its name, and routes a metadata query by its schema name.
	needsAllValues := q.uses.Locks == rewrite.AcquiresLock || readsMetadata
	routedByValue := needsAllValues || p.Fast == nil || p.Fast.Kind == plan.ByValue
	// A stored function may assign a variable before the statement reads it.
	valuesMayChange := p.Effects.Changes() && p.Uses&props.CallsStored != 0
	// So may a trigger, which runs after each row.
	isReplaced := func(name string) bool { return q.uses.Replaced[name] }
	triggerAssigns := p.Effects != nil && slices.ContainsFunc(p.Effects.Assigned, isReplaced)
	if triggerAssigns {
		q.values.Assigned = p.Effects.Assigned
	}
	if q.uses.UsesString && routedByValue && !needsAllValues {
		if q.values.Collation, err = s.mixedCollation(q); err != nil {
			return err
		}
	}
	losesCollation := (q.uses.LosesCollation || q.values.Collation != "") && !needsAllValues
	if losesCollation {
		q.values.HasCollation = hasCollation(s.meta.WithLoadedCatalog(q.snap).Catalog, p.Tables)
	}
	changesComparison := false
	if len(q.uses.Comparisons) > 0 && !needsAllValues {
		q.values.Tables = s.temporary.definitionsOf(s.meta.WithLoadedCatalog(q.snap).Catalog, p.Tables)
		changesComparison = slices.ContainsFunc(q.uses.Comparisons, func(c rewrite.Comparison) bool {
			return c.DependsOnLiteral(q.values.Tables)
		})
	}
	// CREATE TABLE ... SELECT derives columns from the types. Its INSERT gets a plan of its own.
	definesColumns := p.Class == plan.DDL && !needsAllValues
	switch {
	case !routedByValue, valuesMayChange, definesColumns:
		q.values.KeepVars = true
	case p.Class == plan.Read && !needsAllValues:
		q.values.KeyVarsOnly = true
	case !triggerAssigns && !losesCollation && !changesComparison:
		return nil
	}

	// The second plan, or its error, follows from the first, so the user must be allowed both.
	if err := s.authorize(p); err != nil {
		return err
	}
	if err := s.substitute(q); err != nil {
		return err
	}
	q.plan, err = s.buildPlan(q.text, env)
	// Another session's variable may have the column's collation, and allow a better plan.
	if err == nil && losesCollation {
		q.plan.NoCache = true
	}
	return err
}

// mixedCollation returns the connection's collation if a column that q names has another, and
// otherwise "". A literal would give way to that column's collation, but a variable does not.
func (s *Session) mixedCollation(q *query) (string, error) {
	agrees := hasCollation(s.meta.WithLoadedCatalog(q.snap).Catalog, q.plan.Tables)
	var textColumns []string
	parse.Walk(q.tree, func(n parse.Node) bool {
		// No text column has the empty collation.
		if ref, ok := n.(*parse.ColumnRef); ok && !agrees(ref.Name.Name, "") {
			textColumns = append(textColumns, ref.Name.Name)
		}
		return true
	})
	if textColumns == nil {
		return "", nil
	}
	dialect, err := s.vars.Dialect()
	differs := func(column string) bool { return !agrees(column, dialect.Collation) }
	if err != nil || !slices.ContainsFunc(textColumns, differs) {
		return "", err
	}
	return dialect.Collation, nil
}

// hasCollation returns rewrite.Values.HasCollation for a statement with the given plan.Plan.Tables.
// The function is true unless a text column of that name in one of them has another collation,
// with which a variable would compare differently from a literal.
func hasCollation(c *catalog.Catalog, tables []string) func(column, collation string) bool {
	return func(column, collation string) bool {
		return !slices.ContainsFunc(tables, func(name string) bool {
			database, table, _ := strings.Cut(name, ".")
			def := c.Table(database, table).Column(column)
			if def == nil || def.Collation == "" || def.Collation == collation {
				return false
			}
			// Within a character set, a binary collation prevails over any other.
			prevails := def.Collation == def.Charset+"_bin" && strings.HasPrefix(collation, def.Charset+"_")
			return !prevails || strings.HasSuffix(collation, "_bin")
		})
	}
}

// buildPlan plans a parsed statement, and records in the plan which privileges it needs. The caller
// must authorize the plan.
func (s *Session) buildPlan(t *text, env plan.Env) (*plan.Plan, error) {
	var err error
	if env.Temporary, err = s.temporary.forPlanning(t.tree, env); err != nil {
		return nil, err
	}
	// The named objects are checked first. Otherwise a planning error could reveal the existence or
	// the columns of a table that the user may not use.
	needs := planner.NeedsOf(t.tree, env)
	if err := cmp.Or(s.checkNeeds(needs), checkNotDropped(s.shared.Targets.Current(), needs)); err != nil {
		return nil, s.asMissingTable(err, t.tree, needs)
	}
	p, err := s.planWithCatalog(t, needs, env)
	if err != nil && s.back.Tx.HasCreatedTemporary() {
		defined, showErr := s.defineTemporary(t.tree, needs)
		if showErr != nil {
			return nil, showErr
		}
		if len(defined) > 0 {
			env.Temporary = append(env.Temporary, defined...) // the later of two entries counts
			p, err = s.planWithCatalog(t, needs, env)
		}
	}
	// Another session that found this plan in the cache would not look at the barrier.
	isFilling := s.stmt.newTable.insertsRows || s.stmt.newTable.filling != ""
	if isFilling && p != nil {
		p.NoCache = true
	}
	if err = cmp.Or(s.gate.AwaitNames(env, needs, p, s.stmt.newTable.filling), err); err != nil {
		return nil, s.asMissingTable(err, t.tree, needs)
	}
	// Planning may have loaded a newer catalog, in which a name denotes a view or another column.
	if current := s.shared.Targets.Current().Catalog; current != env.Catalog {
		env.Catalog = current
		needs = planner.NeedsOf(t.tree, env)
	}
	// MariaDB's SET STATEMENT tx_read_only = 0 would get past the connection's read-only mode.
	if _, isSet := t.tree.(*parse.SetStmt); isSet && liftsReadOnly(t.tree) {
		// This check needs the tree, so a read-only user must never find the plan in the cache.
		p.NoCache = true
		if s.user.readOnly {
			return nil, errcode.New(errcode.PrivilegeNeeded, "write")
		}
	}
	snap := s.back.Route.Snapshot()
	if err := checkSameSides(env.VSchema, snap); err != nil {
		return nil, err
	}
	sourceNeeds, err := s.guardSource(t, needs, p, snap)
	if err != nil {
		return nil, err
	}
	planner.Require(p, append(needs, sourceNeeds...))
	return p, nil
}

// authorizedPlan plans and authorizes t as it is, without the rewrite stage. It parses t if
// necessary.
func (s *Session) authorizedPlan(t *text, env plan.Env) (*plan.Plan, error) {
	if err := s.parse(t); err != nil {
		return nil, err
	}
	p, err := s.buildPlan(t, env)
	if err != nil {
		return nil, err
	}
	if err := s.authorize(p); err != nil {
		return nil, err
	}
	return p, nil
}

// env returns the session state that the planner needs.
func (s *Session) env(snap *discovery.Snapshot) plan.Env {
	scope := s.back.Route.Scope
	return plan.Env{
		VSchema:     snap.VSchema,
		Catalog:     snap.Catalog,
		Database:    scope.Database,
		ForcedShard: scope.Shard,
		TabletType:  scope.Type,
		Replica:     scope.Type != "" && scope.Type != "primary",
		Mode:        s.back.Mode,
		Variables:   s.vars.User(),
		Conversion:  s.vars.Conversion(),
		SelectLimit: s.vars.SelectLimit(),
		Visible:     s.visibleIn(snap),
		Privileges:  s.privilegesOn,
		Account:     &s.planning,

		SkipsGatewayTriggers: s.resp.step != nil && s.resp.step.SkipsTriggers,
		LocksInFunctions:     s.resp.step != nil && s.resp.step.LocksInFunctions,
	}
}

func (s *Session) privilegesOn(database, table string) grant.Privilege {
	return s.user.account.Grants.On(database, table)
}

// planWithSizes plans a query of information_schema.TABLES again, with the statistics that its
// first plan has asked for.
func (s *Session) planWithSizes(q *query) error {
	// A statement that will be refused must not query every shard.
	if err := s.authorize(q.plan); err != nil {
		return err
	}
	sizes, err := s.show.ReadSizes(q.snap, q.plan.Sizes)
	if err != nil {
		return err
	}
	env := s.env(q.snap)
	env.Sizes = sizes
	q.plan, err = s.buildPlan(q.text, env)
	return err
}
