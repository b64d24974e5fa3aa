package planner

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// gatherer lowers a logical.Decomposition to a Gather.
type gatherer struct {
	*analysis
	parts    *logical.Decomposition
	op       *plan.Gather
	names    map[*semantics.Column]string    // in the temporary tables
	keyNames map[*logical.ComputedKey]string // likewise
	computed map[semantics.Expr]string       // replacements for the expressions that routes compute
	joined   map[*semantics.Column]bool      // columns by which the final query may look up rows
	// converting has the columns in whose index a lookup would convert the key; see noteKey.
	converting map[*semantics.Column]bool
	metadata   metadataDatabases
	sortItems  map[*logical.Route][]*plan.Text // the hidden columns of the routes that drive pages
	err        error
}

// decompose divides the statement into routes, and chooses the server for the final query.
func (a *analysis) decompose() (*gatherer, error) {
	g := &gatherer{
		analysis: a, op: &plan.Gather{CalcFound: a.CalcFound()}, names: map[*semantics.Column]string{},
		computed: map[semantics.Expr]string{}, joined: map[*semantics.Column]bool{},
		keyNames: map[*logical.ComputedKey]string{}, metadata: a.neededDatabases(),
		converting: map[*semantics.Column]bool{},
	}
	if limit := a.Root.Unparen().Limit; limit != nil && a.Located == nil {
		g.op.HasOffset = limit.Offset != nil || limit.Raw // the parser does not analyze a raw clause
	}
	if err := cmp.Or(g.chooseServer(), a.checkDefaults(), a.checkOptionalConstants()); err != nil {
		return nil, err
	}
	// The chosen server reads the session's temporary tables and server-wide system tables itself.
	needsRoute := func(s *semantics.Source) bool { return s.Stored() && !s.Open || databaseColumn(s) != "" }
	knowsDependencies := !a.b.env.Mode.MariaDB
	g.parts = a.Decompose(needsRoute, knowsDependencies)
	return g, nil
}

// checkDefaults refuses DEFAULT(column) if the copy of that column could have another default.
func (a *analysis) checkDefaults() (err error) {
	a.Walk(a.Root.Node, func(_ *semantics.Unit, n parse.Node) bool {
		x, isDefault := n.(*parse.Default)
		mayDiffer := func(s *semantics.Source) bool { return a.copyMayLackDefault(s, x.Column.Name) }
		if isDefault && slices.ContainsFunc(a.Sources, mayDiffer) {
			err = errcode.New(errcode.Unsupported, "DEFAULT("+x.Column.Name+") in this statement",
				"write the value itself")
		}
		return err == nil
	})
	return err
}

// copyMayLackDefault reports whether s has a column of that name, whose default the final query may
// not see. The parser drops the qualifier in DEFAULT(t.name), so the column of any source counts.
func (a *analysis) copyMayLackDefault(s *semantics.Source, name string) bool {
	// A route can compute a whole view or derived table, and its result has no defaults.
	if s.Kind == semantics.Derived {
		return s.Column(name) != nil
	}
	// The server that has the copy may have another copy of a sequence, too. One default can use
	// that of another column.
	column := s.Def.Column(name)
	return column != nil && (column.DefaultMayBeInexact() || props.DefaultUsesSequence(s.Def, a.b.env.Mode))
}

// gather plans any query or DO. Routes copy the rows that it needs into temporary tables on one
// server, which runs the rest of the statement.
func (a *analysis) gather() (*plan.Plan, error) {
	g, err := a.decompose()
	if err != nil {
		return nil, err
	}
	if g.b.env.Mode.MariaDB && slices.ContainsFunc(g.Blocks, g.correlatesHavingWithMerged) {
		return nil, errcode.New(errcode.Unsupported,
			"a subquery in HAVING that uses a column of an outer view or derived table, on MariaDB,",
			"use a derived table with a LIMIT, or put the subquery into WHERE")
	}
	g.findJoinColumns()
	g.allowReordering()
	g.writeQueries()
	if g.err != nil {
		return nil, g.err
	}
	if !a.Root.Open { // the server would describe the result with the names of the temporary tables
		for _, o := range a.Root.Outputs {
			g.op.Origins = append(g.op.Origins, originOf(o.Column))
		}
	} else {
		g.op.KnownOrigins = map[string]plan.Origin{}
		for _, o := range a.Root.Outputs {
			g.op.KnownOrigins[strings.ToLower(o.Name)] = originOf(o.Column)
		}
	}
	// The Gather is built in any case, because it is the fallback of a Join.
	if join := g.join(); join != nil {
		return &plan.Plan{Root: join, Reason: "the gateway pairs rows with equal integer keys"}, nil
	}
	if sorted := g.sortedJoin(); sorted != nil {
		return &plan.Plan{Root: sorted, Reason: "the gateway pairs and sorts a few rows"}, nil
	}
	g.op.Inline = g.inline()
	if page := g.page(); page != nil {
		return &plan.Plan{Root: page, Reason: "the first rows of one table can fill the LIMIT"}, nil
	}
	if g.op.Preferred, err = g.sending(); err != nil {
		return nil, err
	}
	return &plan.Plan{Root: g.op, Reason: "one server combines the rows of several shards"}, nil
}

// correlatesHavingWithMerged reports whether a subquery in the HAVING clause of a block uses a
// column of a derived table that the final query may merge into the block. MariaDB then gives the
// subquery the value of another group. A view that the client's server would get right also becomes
// a derived table there.
func (g *gatherer) correlatesHavingWithMerged(block *semantics.Block) (found bool) {
	if block.Having() == nil {
		return false
	}
	usesMerged := func(n parse.Node) bool {
		ref, _ := n.(*parse.ColumnRef)
		if c := block.Unit.Refs[ref].Column; c != nil && c.Source.Block == block && c.Source.Query != nil {
			found = found || g.parts.RouteOf[c.Source] == nil && mayBeMerged(c.Source.Query)
		}
		return !found
	}
	g.b.walk(block.Having(), func(n parse.Node) bool {
		_, isSubquery := n.(parse.Query)
		if isSubquery {
			g.b.walk(n, usesMerged)
		}
		return !isSubquery
	})
	return found
}

// mayBeMerged reports whether a server can merge a derived table into the query around it, instead
// of evaluating it first.
func mayBeMerged(q *semantics.Query) bool {
	block := q.Unparen().Block
	if block == nil || q.Limit != nil { // a UNION has no block
		return false
	}
	return !block.Grouped() && !block.Distinct()
}

// writeQueries sets the tables and the final query of the Gather.
func (g *gatherer) writeQueries() {
	// The tables come first, because they decide the names that the final query uses.
	for _, r := range g.parts.Routes {
		g.op.Tables = append(g.op.Tables, g.table(r))
	}
	if g.op.Reorders {
		g.writeReordering()
	}
	g.op.Final = g.finalEdits(g.Unit, g.Root.Node).compile(g.b.statementSpan())
}

// chooseServer selects the database that runs the final query, and the shard if that matters. It
// must have the stored functions, and the tables that the catalog lacks, which are the session's
// temporary tables.
func (g *gatherer) chooseServer() error {
	env := g.b.env
	required := map[string]bool{}
	preferred := "" // the session's database if the statement uses it, and else the first one used
	if calls := g.pinOfCalls(g.Root.Node); calls != nil {
		required[calls.database.Name] = true
		g.op.Pinned = calls.id
	}
	for _, s := range g.Sources {
		if !s.Stored() {
			continue
		}
		database := s.Table.Database
		if s.Block.View != nil && g.b.isTemporary(database.Name, s.Table.Name) {
			return errcode.New(errcode.HiddenByTemporary, s.Table.String())
		}
		if s.Open && database.Sharded {
			if database.Table(s.Table.Name) == s.Table { // a temporary table has no entry
				return errcode.New(errcode.MissingTable, database.Name, s.Table.Name)
			}
			g.op.Pinned = s.Table.Pinned
		}
		// A clone copies the definition of its table, which only that database has.
		if s.Open || slices.Contains(g.Whole, s) {
			required[database.Name] = true
		}
		if preferred == "" || database.Name == env.Database {
			preferred = database.Name
		}
	}
	hasTables := len(required) > 0
	g.Walk(g.Root.Node, func(u *semantics.Unit, n parse.Node) bool {
		f, ok := n.(*parse.FuncCall)
		if !ok {
			return true
		}
		qualifier, usesObject := objectQualifier(f, env.Mode)
		if !usesObject {
			return true
		}
		if u.View != nil { // a view calls the functions of its own database
			required[u.View.Table.Database.Name] = true
		} else if name := cmp.Or(qualifier, env.Database); g.b.database(name) != nil {
			required[name] = true
		}
		return true
	})
	names := slices.Sorted(maps.Keys(required))
	server := cmp.Or(names...)
	if len(names) > 1 {
		// The final query names the temporary tables and clones without their databases.
		if hasTables || !g.b.isServerOfAll(names) {
			return errcode.New(errcode.CrossKeyspace, strings.Join(names, ", "))
		}
		server = g.b.defaultAmong(names)
	}
	g.op.Database = cmp.Or(server, preferred)
	if g.op.Database == "" {
		g.op.Database = g.anyDatabase()
	}

	const connectionState = props.UsesUserVars | props.UsesLocks | props.SetsLastInsertID
	usesState := g.hasInto() || props.UsesOf(g.Root.Node, env.Mode)&connectionState != 0
	g.op.Session = len(names) > 0 || usesState
	return nil
}

// anyDatabase returns the database for a final query that can run in any, such as a query of
// information_schema alone. It prefers one that the statement or the session needs anyway.
func (g *gatherer) anyDatabase() string {
	candidates := g.metadata.all()
	if len(candidates) == 0 {
		candidates = g.b.databaseNames()
	}
	if slices.Contains(candidates, g.b.env.Database) {
		return g.b.env.Database
	}
	return cmp.Or(candidates...)
}

// originOf returns the names that a single server would report for a result column. c may be nil.
func originOf(c *semantics.Column) plan.Origin {
	if c == nil || c.Source.Table == nil {
		return plan.Origin{}
	}
	table := c.Source.Table
	return plan.Origin{Database: table.Database.Name, Table: c.Source.Name, OrgTable: table.Name, OrgName: c.Name}
}

// alias returns the name of r's temporary table in the final query. A table keeps its own name if
// that is unambiguous without a database name.
func (g *gatherer) alias(r *logical.Route) string {
	s := r.Inputs[0]
	g.Meter.Scan(4*len(g.Sources) + len(s.Name))
	// FROM shop.t, archive.t is valid, but two temporary tables cannot both be called t.
	// On MariaDB, shop.t.id also passes over a derived table t in a nearer subquery.
	derivedCounts := g.b.env.Mode.MariaDB && s.Table != nil
	ambiguous := slices.ContainsFunc(g.Sources, func(other *semantics.Source) bool {
		sameText := other.Block.View == s.Block.View
		sameName := (other.Table != nil || derivedCounts) && other.Name == s.Name
		return sameText && sameName && other.Schema != s.Schema
	})
	if len(r.Sources()) > 1 || ambiguous {
		return "`_t" + strconv.Itoa(slices.Index(g.parts.Routes, r)+1) + "`"
	}
	return value.Ident(s.Name)
}

// tableName returns the placeholder for r's temporary table, which the executor names.
func (g *gatherer) tableName(r *logical.Route) *plan.Text {
	return plan.TableText(slices.Index(g.parts.Routes, r))
}

// tableBuilder collects the columns of one temporary table and the select items that fill them.
type tableBuilder struct {
	*plan.GatherTable
	alias  string
	items  []*plan.Text
	values []*plan.Text // the items without their encoding for transfer
}

// maxName is the length in characters of the longest column name.
const maxName = 64

// add adds a column, which the shards fill with the value of e.
func (t *tableBuilder) add(c plan.GatherColumn, e *plan.Text) {
	t.Columns = append(t.Columns, c)
	t.values = append(t.values, e)
	t.items = append(t.items, transferText(e, &c.Type))
}

// compute adds a column for an expression and returns its qualified name.
func (t *tableBuilder) compute(kind string, typ catalog.Type, e *plan.Text) string {
	// The position makes the name unique. An aggregate over no rows can be NULL.
	name := "_" + strings.ToLower(kind) + strconv.Itoa(len(t.Columns)+1)
	t.add(plan.GatherColumn{Name: name, Type: typ, Nullable: true}, e)
	return t.alias + "." + name
}

// table returns the temporary table for the rows of a route, with the query that fills it.
func (g *gatherer) table(r *logical.Route) *plan.GatherTable {
	t := &tableBuilder{GatherTable: &plan.GatherTable{Number: len(g.op.Tables)}, alias: g.alias(r)}
	var labels []string
	for _, s := range r.Sources() {
		labels = append(labels, s.Name)
	}
	t.Label = strings.Join(labels, ", ")

	switch first := r.Inputs[0]; {
	case first.Kind == semantics.System:
		// The catalog lacks information_schema, so the server supplies the column definitions.
		query := "SELECT * FROM information_schema." + value.Ident(first.Ref.Table.Name.Name)
		// The UNION with remote keys turns MySQL's ENUM columns, such as DELETE_RULE, into strings.
		// Fetching those as the numbers of members would give 0 and a warning.
		if keys := g.b.remoteKeyRows(first, g.metadata[first]); len(keys) > 0 && !g.b.env.Mode.MariaDB {
			query = "SELECT * FROM (" + query + " UNION ALL " + keys[0] + ") AS described"
		}
		t.Like = query + " LIMIT 0"
		t.Input = g.fetch(r, []*plan.Text{plan.FixedText("*")}, false)
		return t.GatherTable
	case slices.Contains(g.Whole, first):
		g.clone(t, first)
		t.Input = g.fetch(r, t.items, false)
		return t.GatherTable
	}

	// The columns keep the order of their tables, so that a star in the final query can stay.
	stored := g.layoutOf(r)
	perKey := g.limitPerKey(r)
	if perKey != nil { // the shards sort for the window, and not for the table
		stored = layout{primary: primaryKey(r)}
	}
	for _, s := range r.Sources() {
		for _, c := range s.Columns {
			g.Meter.Scan(len(r.Columns))
			if slices.Contains(r.Columns, c) || slices.Contains(stored.primary, c) {
				t.add(g.define(r, c, len(t.Columns)), plan.FixedText(columnName(c)))
			}
		}
	}
	unit := r.Select.Unit
	for _, search := range r.Matches {
		// Only the shard has the full-text index. A row that an outer join adds has the score 0.
		score := t.compute("match", catalog.ParseType("double", ""), g.shardText(r, unit, search))
		g.computed[semantics.Expr{Unit: unit, Node: search}] = "COALESCE(" + score + ", 0)"
	}
	for i, f := range r.Partials {
		// An aggregate that occurs again, as in HAVING, reuses its columns. The expression for AVG
		// also depends on how its result is used.
		same := func(other *parse.FuncCall) bool {
			return g.Same(unit, f, other) &&
				(f.Name != "AVG" || g.UseOfAverage(r.Select, f) == g.UseOfAverage(r.Select, other))
		}
		call := semantics.Expr{Unit: unit, Node: f}
		if at := slices.IndexFunc(r.Partials[:i], same); at >= 0 {
			g.computed[call] = g.computed[semantics.Expr{Unit: unit, Node: r.Partials[at]}]
		} else {
			g.computed[call] = g.partial(t, r, f)
		}
	}
	// A table needs a visible column, even if only the number of its rows matters. The name is
	// unique, so that a NATURAL join does not compare it.
	if all(t.Columns, func(c plan.GatherColumn) bool { return c.Invisible }) {
		t.compute("row"+strconv.Itoa(t.Number)+"_", catalog.ParseType("tinyint", ""), plan.FixedText("1"))
	}
	g.addComputedKeys(t, r)
	for _, filter := range r.KeyFilters {
		t.KeyFilters = append(t.KeyFilters, g.keyFilterOf(r, filter))
	}
	if r.Recursion != nil {
		t.Recursion = slices.Index(g.parts.Recursions, r.Recursion) + 1
	}
	tieBreaker := t.addTieBreaker(r, stored.primary)
	t.Indexes = g.indexes(r, stored, tieBreaker)
	t.AlwaysIndexed = g.joinsLarge(r)
	if perKey != nil {
		t.Input = g.fetchPerKey(t, r, perKey)
	} else {
		t.Input = g.fetchFor(stored, r, t.items, len(t.KeyFilters) > 0)
	}
	return t.GatherTable
}

// define returns the n-th column of r's temporary table, which is a copy of c.
func (g *gatherer) define(r *logical.Route, c *semantics.Column, n int) plan.GatherColumn {
	const definitionBytes = 512 // with the select item that fills the column
	g.b.countText(definitionBytes)
	// A NOT NULL column of a merged outer join can still be NULL.
	outerJoined := !slices.Contains(r.Inputs, c.Source)
	out := plan.GatherColumn{Name: c.Name, Type: *c.Type, Nullable: c.Def.Nullable || outerJoined, Origin: originOf(c)}
	if len(r.Sources()) > 1 { // merged tables may have columns of the same name
		out.Name = c.Source.Name + "." + c.Name
		if len(out.Name) > maxName {
			out.Name = "_column" + strconv.Itoa(n+1)
		}
	}
	// The final query may read the default with DEFAULT(column), which leaves its column
	// unresolved.
	mayBeRead := g.Unresolved[strings.ToLower(c.Name)]
	if mayBeRead || c.Def.Invisible {
		out.Default = c.Def.DefaultSQL()
	}
	// MariaDB requires an invisible column to have a default.
	hasDefault := out.Nullable || out.Default != ""
	out.Invisible = c.Def.Invisible && (hasDefault || !g.b.env.Mode.MariaDB)
	g.names[c] = out.Name
	return out
}

// partial adds the partial results of an aggregate to t. It returns the expression that combines
// them into a value of the aggregate's type.
func (g *gatherer) partial(t *tableBuilder, r *logical.Route, f *parse.FuncCall) string {
	unit := r.Select.Unit
	arg := plan.FixedText("*")
	if !f.Star {
		arg = g.shardText(r, unit, f.Args[0])
	}
	if f.Distinct {
		arg = plan.Wrap("DISTINCT ", arg, "")
	}
	addColumn := func(function string, typ catalog.Type) string {
		return t.compute(function, typ, plan.Wrap(function+"(", arg, ")"))
	}
	addCount := func() string { return addColumn("COUNT", catalog.ParseType("bigint", "")) }

	// A sum of counts is a DECIMAL, and NULL without rows, where COUNT is an integer and 0.
	switch {
	case f.Name == "MIN" || f.Name == "MAX":
		// The partial result keeps the column's type, and so its collation.
		return f.Name + "(" + addColumn(f.Name, *unit.ColumnOf(f.Args[0]).Type) + ")"
	case f.Star && r.Optional():
		// COUNT(*) also counts the row of NULLs that an outer join adds.
		return "CAST(COALESCE(SUM(COALESCE(" + addCount() + ", 1)), 0) AS SIGNED)"
	case f.Name == "COUNT":
		return "CAST(COALESCE(SUM(" + addCount() + "), 0) AS SIGNED)"
	}

	// The column has the type that a server gives to the SUM of this argument.
	argType := unit.TypeOf(f.Args[0])
	sumType := "double"
	if argType.Class == semantics.Exact {
		precision := min(argType.Digits+argType.Scale+semantics.SumDigits, semantics.MaxPrecision)
		sumType = fmt.Sprintf("decimal(%d,%d)", precision, argType.Scale)
	}
	sum := "SUM(" + addColumn("SUM", catalog.ParseType(sumType, "")) + ")"
	if f.Name == "SUM" {
		return sum
	}
	// What remains is AVG.
	printed := g.UseOfAverage(r.Select, f) == logical.Printed
	if printed || argType.Class != semantics.Exact || g.b.env.Mode.MariaDB {
		return "(" + sum + " / SUM(" + addCount() + "))"
	}
	// MySQL rounds a quotient to its scale, but truncates an average to a multiple of nine digits.
	const precisionIncrement, wordDigits = 4, 9
	digits := (argType.Scale + precisionIncrement + wordDigits - 1) / wordDigits * wordDigits
	return fmt.Sprintf("TRUNCATE(%s * 1.0000000000000000 / SUM(%s), %d)", sum, addCount(), digits)
}

// keyFilter lowers a key filter. It writes the query that reads the keys from earlier tables.
func (g *gatherer) keyFilter(filter logical.KeyFilter) plan.KeyFilter {
	out := g.keyFilterOn(filter.Column, filter.Operator, filter.Type)
	for _, r := range filter.After {
		// The executor knows tables by their position in the loading order.
		out.After = append(out.After, slices.Index(g.parts.Routes, r))
	}
	var values *plan.Text
	// The keys come from a join column, a computed column, or else a scalar subquery.
	switch {
	case filter.Recursion != nil:
		out.Source = columnName(filter.From)
		values = g.recursionKeys(filter)
	case filter.From != nil, filter.Computed != nil:
		if key := filter.Computed; key != nil {
			out.Source = "(" + g.shardText(filter.After[0], key.Unit, key.Node).String() + ")"
			out.Copied = g.keyNames[key]
		} else {
			out.Source = columnName(filter.From)
			out.Copied = g.names[filter.From]
		}
		values = plan.Wrap("SELECT DISTINCT "+value.Ident(out.Copied)+" AS v FROM ", g.tableName(filter.After[0]), "")
		values.Add(plan.OptionalFilterText(" WHERE "))
		if column := g.names[filter.Column]; column != "" && g.op.Reorders {
			out.Matches = plan.Wrap(value.Ident(column)+" IN (SELECT "+value.Ident(out.Copied)+" FROM ",
				g.tableName(filter.After[0]), ")")
		}
	default:
		out.Source = "a subquery"
		values = plan.Wrap("(", g.finalText(filter.Query.Unit, filter.Query.Node), ")")
		// An average may have more digits than a literal can show. A wider bound is safe, because
		// the final query compares the exact value again.
		switch {
		case filter.Type != nil:
		case filter.Operator == ">=":
			values = plan.Wrap("FLOOR(", values, ") - 1.0")
		default:
			values = plan.Wrap("CEILING(", values, ") + 1.0")
		}
		// Without LIMIT, the server would merge the derived table and repeat the subquery.
		values = plan.Wrap("SELECT ", values, " AS v LIMIT 1")
	}
	out.Values = plan.Wrap("SELECT ", transferText(plan.FixedText("v"), &out.Type), " FROM (")
	// IS NOT NULL would also reject zero dates in some versions.
	out.Values.Add(plan.Wrap("", values, ") AS k WHERE NOT (v <=> NULL)"))
	return out
}

// keyFilterOn returns a KeyFilter on c without its values. typ is nil for rounded numbers.
func (g *gatherer) keyFilterOn(c *semantics.Column, operator string, typ *catalog.Type) plan.KeyFilter {
	filter := plan.KeyFilter{
		Type: catalog.ParseType("decimal(65,1)", ""), Column: columnName(c), Operator: operator,
		Indexed: logical.Indexed(c), Rows: c.Source.Def.Rows,
	}
	if typ != nil {
		filter.Type = *typ
	}
	// A key selects its shard only if all values that equal it have the same keyspace ID.
	if key, lookup := g.VindexOn(c); key != nil && operator == "IN" && key.Accepts(0, typ) {
		filter.Vindex = key.Reader()
		filter.Lookup = lookup
	} else if operator == "IN" {
		filter.Search = g.joinSearch(c, typ)
	}
	return filter
}

// join returns a Join that replaces the Gather, if the final query only pairs the rows of two
// routes by integer keys. It returns nil otherwise.
func (g *gatherer) join() *plan.Join {
	pairs := g.parts.Equijoin()
	// Session state and FOUND_ROWS() need a server that runs the final query.
	needsServer := g.op.Session || g.op.CalcFound
	isSubplan := g.b.client != nil
	if pairs == nil || needsServer || isSubplan {
		return nil
	}
	join := g.newJoinBuilder().build(pairs)
	join.Fallback = g.op
	return join
}
