package planner

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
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
	// With LIMIT 0, there are no rows to put on the right shards.
	if !readsOtherDatabase && (!database.Sharded || a.limitsToZero()) {
		return nil, nil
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
	name := string(x.Tables[0].Text(b.src))
	op := &plan.CreateSelect{Drop: "DROP TABLE " + name}
	if x.Temporary {
		op.Drop = "DROP TEMPORARY TABLE " + name
	}
	// Defined columns come first in the table, and are matched with those of the query by name.
	definesColumns := len(parse.ElementsOf[*parse.ColumnDef](x.Table.Elements)) > 0
	var columns []string
	if definesColumns {
		for _, o := range a.Root.Outputs {
			columns = append(columns, value.Ident(o.Name))
		}
	}
	verb := map[string]string{"": "INSERT", "IGNORE": "INSERT IGNORE", "REPLACE": "REPLACE"}[x.Table.Duplicates]
	op.Insert = verb + " INTO " + name + " (" + strings.Join(columns, ", ") + ") " + string(query.Text(b.src))
	p := &plan.Plan{
		Class: plan.DDL, Root: op, NoCache: true, Reason: "the rows come from other shards",
	}

	reader.subSpan = query
	emptyQuery := a.withoutRows()
	if !readsOtherDatabase { // each shard derives the columns from its own tables
		op.Create = string(emptyQuery.Append(slices.Clone(b.src[:query.Start]), b.src, b.slots))
		return p, nil
	}
	// The shards lack a table of the query. Another server derives the definitions of the columns,
	// and the session inserts them after the opening parenthesis.
	if definesColumns {
		return nil, errcode.New(errcode.Unsupported,
			"CREATE TABLE ... SELECT from another keyspace with column definitions",
			"create the table, then INSERT ... SELECT")
	}
	nameEnd := x.Tables[0].End
	rest := ") " + string(b.src[nameEnd:x.Table.QueryIntro.Start])
	if len(x.Table.Elements) > 0 { // the statement's keys follow the columns
		rest = ", " + string(b.src[x.Table.ElementsSpan.Start+len("("):x.Table.QueryIntro.Start])
	}
	op.Create = string(b.src[:nameEnd]) + "(" + rest
	op.ColumnsAt = nameEnd + len("(")
	op.Columns, err = b.gatherLocked(emptyQuery, database.Name)
	return p, err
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
