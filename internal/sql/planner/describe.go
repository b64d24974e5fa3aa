package planner

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// Describe returns a statement with the parameters and result columns of stmt that one server can
// prepare, and that server's database. Derived tables with similar types stand in for the tables of
// other databases. It returns nil if src needs no change, or if stmt is nil or cannot be bound.
func Describe(src []byte, stmt parse.Statement, env plan.Env) (text []byte, database string) {
	// A session for one shard sends its statements unchanged.
	if stmt == nil || env.ForcedShard != "" {
		return nil, ""
	}
	b := newBuilder(src, nil, env)
	// If the meter stops this, a server gets the original statement and reports what it lacks.
	_ = b.meter.Run(func() error {
		edited, target := b.withoutAbsentFunctions(stmt)
		if edited == nil {
			text, database = b.withStandIns(stmt)
			return nil
		}
		tree, err := parse.Parse(edited, env.Mode)
		if err != nil {
			return err
		}
		if text, database = Describe(edited, tree, env); text == nil {
			text, database = edited, target
		}
		return nil
	})
	return text, database
}

// withStandIns returns the results of Describe.
func (b *builder) withStandIns(stmt parse.Statement) (text []byte, database string) {
	src := b.src
	a, err := b.analyze(stmt)
	if err != nil {
		return nil, ""
	}
	if a.SpansDatabases() {
		// The shards that run the statement have all its tables.
		if shards := a.route(); shards != nil {
			return a.qualify().compile(a.b.statementSpan()).Append(nil, src, nil), shards.database
		}
		// The target of an UPDATE or DELETE must stay a real table.
		if text, database = b.describeModify(stmt); text != nil {
			return text, database
		}
	}
	// Only the tables that the statement itself names can be edited.
	named := slices.DeleteFunc(slices.Clone(a.Sources), func(s *semantics.Source) bool {
		return s.Table == nil || s.Block.View != nil
	})
	for _, s := range named {
		// A table with unknown columns can have no stand-in, so its database must prepare.
		if database == "" || s.Open {
			database = s.Table.Database.Name
		}
	}
	ed := &editor{b: a.b}
	done := map[parse.Node]bool{}
	renamed := map[[2]string]bool{} // by database and table
	for _, s := range named {
		allowsDerived := s.Node == s.Ref // TABLE t does not
		if s.Table.Database.Name != database && allowsDerived {
			ed.replace(s.Ref.Span, standIn(s))
		} else if done[s.Node] || !ed.qualifyTable(s) {
			continue
		}
		done[s.Node] = true
		renamed[[2]string{s.Schema, s.Name}] = true
	}
	a.dropUnusedCTEs(ed)
	if len(ed.edits) == 0 {
		return nil, ""
	}
	ed.dropSchemas(stmt, func(t parse.TableName) bool { return renamed[[2]string{t.Schema.Name, t.Name.Name}] })
	return ed.compile(a.b.statementSpan()).Append(nil, src, nil), database
}

// withoutAbsentFunctions gives a stand-in to each function of a write whose database is missing on
// one of its shards. The stand-in has types close to those of the parameters and the result. It
// returns the new text and the database of a written table, or nil if there is no such function.
func (b *builder) withoutAbsentFunctions(stmt parse.Statement) (text []byte, database string) {
	if classOf(stmt) != plan.Write || !b.mayCallFunction(stmt) {
		return nil, ""
	}
	a, err := b.analyze(stmt)
	if err != nil {
		return nil, ""
	}
	ed := &editor{b: b}
	b.walk(stmt, func(n parse.Node) bool {
		db, def := a.functionOf(a.Unit, n)
		if def == nil || !a.mayRunWithout(db) {
			return true
		}
		call := n.(*parse.FuncCall)
		if len(call.Args) != len(def.Params) { // the execution reports it
			return true
		}
		before, end := "IF(TRUE", call.Start
		for i, argument := range call.Args {
			ed.replace(parse.Span{Start: end, End: argument.Range().Start}, before+" AND ISNULL(CAST(")
			before, end = " AS "+castTarget(&def.Params[i].Type)+"))", argument.Range().End
		}
		ed.replace(parse.Span{Start: end, End: call.End}, before+", CAST(NULL AS "+castTarget(&def.Returns)+"), NULL)")
		return true
	})
	if len(ed.edits) == 0 {
		return nil, ""
	}
	written := constraint.WritesOf(a.Statement)[0].Table
	return ed.compile(b.statementSpan()).Append(nil, b.src, nil), written.Database.Name
}

// standIn returns a derived table with the visible columns of s, and types close to theirs.
func standIn(s *semantics.Source) string {
	var columns []catalog.Column
	if s.Def != nil {
		columns = s.Def.Columns
	}
	var items []string
	for _, c := range columns {
		if c.Invisible { // a derived table would show it in *
			continue
		}
		item := "CAST(NULL AS " + castTarget(&c.Type) + ")"
		if c.Collation != "" { // CAST alone would give it the connection's collation
			item = "CONVERT(" + item + " USING " + c.Charset + ") COLLATE " + c.Collation
		}
		items = append(items, item+" AS "+value.Ident(c.Name))
	}
	return " (SELECT " + strings.Join(items, ", ") + ") AS " + value.Ident(s.Name) + " "
}

// castTarget returns the closest type to t that CAST can produce.
func castTarget(t *catalog.Type) string {
	switch t.Kind {
	case value.KindInt:
		return "SIGNED"
	case value.KindUint, value.KindYear:
		return "UNSIGNED"
	case value.KindDecimal:
		return fmt.Sprintf("DECIMAL(%d,%d)", t.Length, t.Scale)
	case value.KindFloat, value.KindDouble, value.KindDate, value.KindJSON:
		return t.Base
	case value.KindDateTime:
		return fmt.Sprintf("DATETIME(%d)", t.Scale)
	case value.KindTime:
		return fmt.Sprintf("TIME(%d)", t.Scale)
	case value.KindBytes, value.KindBit, value.KindGeometry, value.KindVector:
		return "BINARY"
	}
	// TEXT, ENUM and SET have no length of their own.
	return fmt.Sprintf("CHAR(%d)", max(t.Length, 255))
}
