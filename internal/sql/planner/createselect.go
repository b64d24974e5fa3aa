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

// createSelect returns nil if each shard of ks can run the statement as it is.
func (b *builder) createSelect(x *parse.DDLStmt, ks *vschema.Keyspace) (*plan.Plan, error) {
	scratch := *b // the plan's tables are those that it changes
	scratch.seen = nil
	a, err := scratch.analyze(x.Query)
	if err != nil && ks.Sharded {
		return nil, err
	}
	foreign := err == nil && slices.ContainsFunc(a.Sources, func(s *semantics.Source) bool {
		return s.Table != nil && s.Table.Keyspace != ks
	})
	if !foreign && (!ks.Sharded || a.limitsToZero()) {
		return nil, nil
	}
	if _, err := b.table(x.Tables[0]); err != nil {
		return nil, err
	}
	query, name := x.Query.Range(), string(x.Tables[0].Text(b.src))
	op := &plan.CreateSelect{Drop: "DROP TABLE " + name}
	if x.Temporary {
		op.Drop = "DROP TEMPORARY TABLE " + name
	}
	verb := map[string]string{"": "INSERT", "IGNORE": "INSERT IGNORE", "REPLACE": "REPLACE"}[x.Table.Duplicates]
	definesColumns := len(parse.ElementsOf[*parse.ColumnDef](x.Table.Elements)) > 0
	var columns []string
	for i := 0; definesColumns && i < len(a.Root.Outputs); i++ {
		columns = append(columns, value.Ident(a.Root.Outputs[i].Name))
	}
	op.Insert = verb + " INTO " + name + " (" + strings.Join(columns, ", ") + ") " + string(query.Text(b.src))
	p := &plan.Plan{Class: plan.DDL, Root: op, NoCache: true, Strategy: "write", Reason: "the rows come from other shards"}
	scratch.subSpan = query
	empty := a.withoutRows()
	if !foreign {
		op.Create = string(empty.Append(slices.Clone(b.src[:query.Start]), b.src, b.slots))
		return p, nil
	}
	if definesColumns {
		return nil, errcode.New(errcode.Unsupported,
			"CREATE TABLE ... SELECT from another keyspace with column definitions",
			"create the table, then INSERT ... SELECT")
	}
	at, closing := x.Tables[0].End, ") "
	rest := at
	if len(x.Table.Elements) > 0 { // the statement's keys follow the columns
		rest, closing = x.Table.ElementsSpan.Start+len("("), ", "
	}
	op.Create, op.ColumnsAt = string(b.src[:at])+"("+closing+string(b.src[rest:x.Table.QueryIntro.Start]), at+1
	op.Columns, err = b.gatherLocked(empty, ks.Name)
	return p, err
}

func (a *analysis) limitsToZero() bool {
	l := a.Root.Unparen().Limit
	return l != nil && l.Count != nil && string(l.Count.Range().Text(a.b.src)) == "0"
}

// withoutRows returns the text of the query with LIMIT 0.
func (a *analysis) withoutRows() *plan.Text {
	limit, ed := a.Root.Unparen().Limit, &editor{b: a.b}
	if limit == nil {
		return a.withLimit(0)
	}
	ed.replace(limit.Span, limitClause(0)+" ")
	return ed.compile(a.b.statementSpan())
}
