package planner

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// createSelect plans CREATE TABLE ... SELECT as an empty table and an INSERT ... SELECT. It returns
// nil if each shard of the database can run the statement as it is.
func (b *builder) createSelect(x *parse.DDLStmt, database *vschema.Database) (*plan.Plan, error) {
	if x.OrReplace && !b.env.Mode.MariaDB { // MySQL reports the syntax error
		return nil, nil
	}
	// The tables of a DDL plan are those that it changes, so the query gets a builder of its own.
	reader := *b
	reader.seen = nil
	a, err := reader.analyze(x.Query)
	if err != nil {
		if database.Sharded {
			return nil, err
		}
		return nil, nil // the server reports it
	}
	readsOtherDatabase := slices.ContainsFunc(a.Sources, func(s *semantics.Source) bool {
		return s.Table != nil && s.Table.Database != database
	})
	// Only the session's connection to the home has a temporary table.
	readsTemporary := slices.ContainsFunc(a.Sources, func(s *semantics.Source) bool {
		return s.Kind == semantics.Pinned && s.Open
	})
	lacksRows := readsOtherDatabase || b.root().gathersMetadata
	lacksTable := lacksRows || readsTemporary && !x.Temporary
	homeMayRun := !database.Sharded && !b.root().gathersMetadata && !a.callsGatewayFunction(database)
	if !lacksTable {
		// With LIMIT 0, there are no rows to put on the right shards.
		fillsTemporaryAtHome := database.Sharded && x.Temporary && a.runsAtHome(database)
		staysOnShard := homeMayRun || fillsTemporaryAtHome
		if staysOnShard || a.limitsToZero() {
			return nil, nil
		}
	}
	// The home of a compact database may have all the rows, under the names in the statement.
	isRedirected := func(s *semantics.Source) bool {
		return s.Table != nil && (s.Schema != s.Table.Database.Name || s.Ref.Table.Name.Name != s.Table.Name)
	}
	mayRunWhole := homeMayRun && !slices.ContainsFunc(a.Sources, isRedirected)
	if mayRunWhole && a.SingleShard(a.Sources).Through(database) != nil {
		return nil, nil
	}
	created, err := b.table(x.Tables[0]) // the INSERT needs the table's vindexes
	if err != nil {
		return nil, err
	}
	// The INSERT would add the rows to the temporary table, and leave the new one empty.
	if !x.Temporary && b.isTemporary(database.Name, created.Name) {
		return nil, errcode.New(errcode.HiddenByTemporary, created.String())
	}

	query := x.Query.Range()
	rows := string(withoutParens(x.Query).Range().Text(b.src))
	target := newTableOf(b.src, x)
	op := &plan.CreateSelect{}
	if x.OrReplace && !x.Temporary {
		if err := a.checkReplaced(created, lacksTable); err != nil {
			return nil, err
		}
		op.Query = rows
	}
	// In CREATE TEMPORARY TABLE t SELECT * FROM t, the empty table would hide the one to read. And
	// the INSERT cannot list the columns of a star that covers a temporary table.
	hidesTable := b.env.Catalog.Table(database.Name, created.Name) != nil
	hidesInput := reader.seen[database.Name+"."+x.Tables[0].Name.Name] || hidesTable && a.reachesUnlistedTables()
	lacksNames := len(target.defined) > 0 && a.Root.Open
	if x.Temporary && (hidesInput || lacksNames) {
		// The scratch table has the types of the query, and not those that the statement declares.
		if edits := props.RoomForReplace(x.Query, b.env.Mode); len(target.defined) > 0 && !edits.Empty() {
			return nil, errcode.New(errcode.Unsupported, "REPLACE() in this CREATE TEMPORARY TABLE ... SELECT",
				"create the table first, and fill it with INSERT ... SELECT")
		}
		// A server would store 1/3 in a declared DOUBLE with more digits than the query's type has.
		if name := target.computedDefinition(x.Query); name != "" {
			return nil, errcode.New(errcode.Unsupported,
				"an expression for the declared column "+name+" in this CREATE TEMPORARY TABLE ... SELECT",
				"create the table first, and fill it with INSERT ... SELECT")
		}
		target = scratchTable(database)
		op.Copy = string(b.src[:query.Start]) + " SELECT * FROM " + target.name
	}
	if x.IfNotExists && !x.OrReplace && op.Copy == "" {
		op.MayExist = created.Name
	}
	op.Drop = "DROP TABLE " + target.name
	if x.Temporary {
		op.Drop = "DROP TEMPORARY TABLE " + target.name
	}
	// Defined columns come first in the table, and are matched with those of the query by name.
	var columns []string
	definesColumns := len(target.defined) > 0
	if definesColumns && !lacksTable { // otherwise plan.CreateSelect.Complete lists them
		for _, o := range a.Root.Outputs {
			columns = append(columns, value.Ident(o.Name))
		}
	}
	op.Insert = target.verb + " INTO " + target.name + " (" + strings.Join(columns, ", ") + ") " + rows
	p := &plan.Plan{
		Class: plan.DDL, Root: op, NoCache: true, Temporary: x.Temporary, Reason: "the rows come from other shards",
	}

	if !lacksTable { // each shard derives the columns from its own tables
		reader.subSpan = query
		op.Create = string(a.withoutRows().Append([]byte(target.beforeQuery), b.src, b.slots))
		return p, nil
	}
	// The shards lack a table of the query. Another server derives the definitions of the columns,
	// and the session inserts them after the opening parenthesis.
	op.Defined = target.defined
	op.NamesAt = len(target.verb + " INTO " + target.name + " (")
	op.Create = target.head + "(" + target.afterColumns
	op.ColumnsAt = len(target.head) + len("(")
	reader.subSpan = withoutParens(x.Query).Range()
	op.Columns, err = b.gatherLocked(a.withoutRows(), database.Name)
	return p, err
}

// checkReplaced refuses a CREATE OR REPLACE whose query may read the table that it replaces. The
// query runs after the replacement, and would find an empty table. lacksTable is true if the
// statement that replaces the table has no query, so that no server checks this.
func (a *analysis) checkReplaced(replaced *vschema.Table, lacksTable bool) error {
	tables := a.b.env.Catalog
	def := tables.Table(replaced.Database.Name, replaced.Name)
	if def == nil {
		return nil
	}
	// The catalog compares names as the servers do, which may ignore case.
	isReplaced := func(t *vschema.Table) bool { return tables.Table(t.Database.Name, t.Name) == def }
	refuse := func(reason string) error {
		return errcode.New(errcode.Unsupported, "CREATE OR REPLACE TABLE with a query that "+reason,
			"create the table under another name, and then rename it")
	}
	for _, s := range a.Sources {
		if s.Table == nil {
			continue
		}
		inView := s.Block != nil && s.Block.View != nil
		switch {
		case isReplaced(s.Table) && inView:
			return wire.Errorf(errno.ViewReadsTarget,
				"The definition of table '%s' prevents operation CREATE on table '%s'",
				s.Block.View.Table.Name, def.Name)
		case isReplaced(s.Table):
			return wire.Errorf(errno.TargetTableRead,
				"Table '%s' is specified twice, both as a target for 'CREATE' and as a separate source for data",
				def.Name)
		case slices.ContainsFunc(plan.Linked(s.Table), isReplaced):
			return refuse("may use the table as a lookup table or as a copy of " + s.Table.String())
		}
	}
	if lacksTable && a.reachesUnlistedTables() {
		return refuse("calls a stored function or uses a sequence, and reads a temporary table or another database")
	}
	return nil
}

// reachesUnlistedTables reports whether a query or its views can use tables that are not among its
// sources, through a stored function or a sequence.
func (a *analysis) reachesUnlistedTables() bool {
	found := false
	a.Walk(a.Root.Node, func(_ *semantics.Unit, n parse.Node) bool {
		if f, ok := n.(*parse.FuncCall); ok && !found {
			found = props.IsStored(f, a.b.env.Mode) || props.UsesSequence(f, a.b.env.Mode)
		}
		return !found
	})
	return found
}

// withoutParens removes the parentheses around a query that have no clause of their own. MariaDB
// accepts (WITH ... SELECT ...) in CREATE TABLE, but not in INSERT.
func withoutParens(q parse.Query) parse.Query {
	outer, ok := q.(*parse.ParenQuery)
	if !ok {
		return q
	}
	ordersRows := len(outer.OrderBy) > 0 || outer.Limit != nil
	hasOtherClause := outer.With != nil || outer.Lock != nil || outer.Into != nil
	if ordersRows || hasOtherClause {
		return q
	}
	return withoutParens(outer.Query)
}

// newTable has the parts of the statement that creates the table of a plan.CreateSelect.
type newTable struct {
	name         string // as SQL
	head         string // up to and including the name
	beforeQuery  string
	afterColumns string // from the end of a list of all columns up to the query, without AS
	verb         string // that inserts the rows
	defined      []plan.ColumnDefinition
}

func newTableOf(src []byte, x *parse.DDLStmt) newTable {
	// See plan.CreateSelect.MayExist. Spaces keep the offsets of the other parts.
	if x.IfNotExists && !x.OrReplace {
		src = slices.Clone(src)
		for _, span := range x.Conditions {
			copy(src[span.Start:], strings.Repeat(" ", span.End-span.Start))
		}
	}
	nameEnd := x.Tables[0].End
	verbs := map[string]string{"": "INSERT", "IGNORE": "INSERT IGNORE", "REPLACE": "REPLACE"}
	t := newTable{
		name: string(x.Tables[0].Text(src)), head: string(src[:nameEnd]),
		beforeQuery:  string(src[:x.Query.Range().Start]),
		afterColumns: ") " + string(src[nameEnd:x.Table.QueryIntro.Start]),
		verb:         verbs[x.Table.Duplicates],
	}
	if len(x.Table.Elements) == 0 {
		return t
	}
	keys := "" // they follow the columns
	for _, element := range x.Table.Elements {
		if c, ok := element.(*parse.ColumnDef); ok {
			t.defined = append(t.defined, plan.ColumnDefinition{Name: c.Name.Name, SQL: string(src[c.Name.End:c.End])})
		} else {
			keys += ", " + string(element.Range().Text(src))
		}
	}
	t.afterColumns = keys + ")" + string(src[x.Table.ElementsSpan.End:x.Table.QueryIntro.Start])
	return t
}

// scratchTable returns a temporary table for the unchanged rows of a query. No client can use its
// name.
func scratchTable(db *vschema.Database) newTable {
	name := value.Ident(db.Name) + "._pelorus_select"
	head := "CREATE TEMPORARY TABLE " + name + " "
	return newTable{name: name, head: head, beforeQuery: head + "AS ", afterColumns: ")", verb: "INSERT"}
}

// limitsToZero reports whether the query has LIMIT 0.
func (a *analysis) limitsToZero() bool {
	limit := a.Root.Unparen().Limit
	return limit != nil && isZero(a.b.src, limit.Count)
}

// withoutRows returns the text of the query with LIMIT 0.
func (a *analysis) withoutRows() *plan.Text {
	limit := a.Root.Unparen().Limit
	if limit == nil {
		return a.withLimit(0)
	}
	ed := &editor{b: a.b}
	ed.replace(limit.Span, limitClause(0)+" ")
	return ed.compile(a.b.statementSpan())
}

// computedDefinition returns the name of a column that the statement declares, and for which query
// has an operator or a function. It returns "" if there is none.
func (t newTable) computedDefinition(query parse.Query) (name string) {
	parse.Walk(query, func(n parse.Node) bool {
		block, isBlock := n.(*parse.SelectStmt)
		for i := 0; isBlock && i < len(block.Items); i++ {
			item := block.Items[i]
			switch item.Expr.(type) {
			case nil, *parse.ColumnRef, *parse.Literal:
				continue
			}
			isItem := func(c plan.ColumnDefinition) bool { return strings.EqualFold(c.Name, item.Alias.Name) }
			if slices.ContainsFunc(t.defined, isItem) {
				name = item.Alias.Name
			}
		}
		return name == ""
	})
	return name
}
