package planner

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// createSelect plans CREATE TABLE ... SELECT as an empty table and an INSERT ... SELECT. It returns
// nil if each shard of the database can run the statement as it is.
func (b *builder) createSelect(x *parse.DDLStmt, database *vschema.Database) (*plan.Plan, error) {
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
	lacksTable := readsOtherDatabase || readsTemporary && !x.Temporary
	if !lacksTable {
		// With LIMIT 0, there are no rows to put on the right shards.
		staysOnShard := !database.Sharded || x.Temporary && a.runsAtHome(database)
		if staysOnShard || a.limitsToZero() {
			return nil, nil
		}
	}
	// The home of a compact database may have all the rows, under the names in the statement.
	isRedirected := func(s *semantics.Source) bool {
		return s.Table != nil && (s.Schema != s.Table.Database.Name || s.Ref.Table.Name.Name != s.Table.Name)
	}
	mayRunWhole := !database.Sharded && !slices.ContainsFunc(a.Sources, isRedirected)
	if mayRunWhole && a.SingleShard(a.Sources).Through(database) != nil {
		return nil, nil
	}
	if _, err := b.table(x.Tables[0]); err != nil { // the INSERT needs the table's vindexes
		return nil, err
	}

	query := x.Query.Range()
	target := newTableOf(b.src, x)
	op := &plan.CreateSelect{}
	// In CREATE TEMPORARY TABLE t SELECT * FROM t, the empty table would hide the one to read. And
	// the INSERT cannot list the columns of a star that covers a temporary table.
	hidesInput := reader.seen[database.Name+"."+x.Tables[0].Name.Name]
	lacksNames := len(target.defined) > 0 && a.Root.Open
	if x.Temporary && (hidesInput || lacksNames) {
		target = scratchTable(database)
		op.Copy = string(b.src[:query.Start]) + " SELECT * FROM " + target.name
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
	op.Insert = target.verb + " INTO " + target.name + " (" + strings.Join(columns, ", ") + ") " +
		string(query.Text(b.src))
	p := &plan.Plan{
		Class: plan.DDL, Root: op, NoCache: true, Temporary: x.Temporary, Reason: "the rows come from other shards",
	}

	reader.subSpan = query
	emptyQuery := a.withoutRows()
	if !lacksTable { // each shard derives the columns from its own tables
		op.Create = string(emptyQuery.Append([]byte(target.beforeQuery), b.src, b.slots))
		return p, nil
	}
	// The shards lack a table of the query. Another server derives the definitions of the columns,
	// and the session inserts them after the opening parenthesis.
	op.Defined = target.defined
	op.NamesAt = len(target.verb + " INTO " + target.name + " (")
	op.Create = target.head + "(" + target.afterColumns
	op.ColumnsAt = len(target.head) + len("(")
	op.Columns, err = b.gatherLocked(emptyQuery, database.Name)
	return p, err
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
