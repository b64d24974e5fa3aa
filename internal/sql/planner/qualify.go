package planner

import (
	"cmp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// qualify returns the edits that a statement needs to run whole on a shard. They rewrite the table
// names that the server would not resolve as the client wrote them.
func (a *analysis) qualify() *editor {
	ed := &editor{b: a.b}
	done := map[parse.Node]bool{} // a table in a WITH query has one source for each use
	renamed := renamedTables{}
	for _, s := range a.Sources {
		// The text of a view is on the server, and not in the statement.
		if s.Block.View != nil || done[s.Node] {
			continue
		}
		if ed.qualifyTable(s) {
			done[s.Node] = true
			renamed.add(s)
		}
	}
	a.dropUnusedCTEs(ed)
	if len(renamed) > 0 { // shop.t.id would no longer match "archive.history AS t"
		ed.dropSchemas(a.Root.Node, renamed.contains)
	}
	return ed
}

// renamedTables is a set of database and table names, as the client wrote them.
type renamedTables map[[2]string]bool

func (r renamedTables) add(s *semantics.Source) { r[[2]string{s.Schema, s.Name}] = true }

func (r renamedTables) contains(t parse.TableName) bool {
	return r[[2]string{t.Schema.Name, t.Name.Name}]
}

// dropUnusedCTEs empties unused common table expressions that name another database. MariaDB opens
// their tables, which the shard lacks.
func (a *analysis) dropUnusedCTEs(ed *editor) {
	with := a.Root.With
	if with == nil || !a.b.env.Mode.MariaDB {
		return
	}
	home := a.b.env.Database
	if i := slices.IndexFunc(a.Sources, (*semantics.Source).Stored); i >= 0 {
		home = a.Sources[i].Table.Database.Name
	}
	// This stays set once it is, because later definitions may refer to an emptied one.
	foreign := false
	for i := range with.CTEs {
		cte := &with.CTEs[i]
		if len(a.Uses[cte]) > 0 {
			continue
		}
		body := "SELECT 1"
		a.b.walk(cte.Query, func(n parse.Node) bool {
			switch x := n.(type) {
			case *parse.Param: // a prepared statement must keep its number of parameters
				body += " + ?"
			case *parse.TableRef:
				foreign = foreign || cmp.Or(x.Table.Schema.Name, a.b.env.Database) != home
			}
			return true
		})
		if foreign {
			ed.substitute(cte.Span, plan.FixedText(value.Ident(cte.Name.Name)+" AS ("+body+")"))
		}
	}
}

// dropSchemas removes the database name from the qualifiers of columns and stars that match.
func (e *editor) dropSchemas(root parse.Node, match func(parse.TableName) bool) {
	drop := func(t parse.TableName) {
		if t.Schema.Name != "" && match(t) {
			e.replace(t.Span, value.Ident(t.Name.Name))
		}
	}
	e.b.walk(root, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.ColumnRef:
			drop(x.Table)
		case *parse.SelectStmt:
			// A star such as shop.t.* is not a ColumnRef.
			for _, item := range x.Items {
				drop(item.Table)
			}
		}
		return true
	})
}

// qualifyTable rewrites the name of one table if necessary, and reports whether it did.
func (e *editor) qualifyTable(s *semantics.Source) bool {
	// After USE information_schema, the server connection is still in a user's database.
	if s.Kind == semantics.System && s.Ref.Table.Schema.Name == "" {
		e.insert(s.Ref.Table.Start, value.Ident(s.Schema)+".")
		return true
	}
	if s.Table == nil {
		return false
	}
	// The names differ if a routing rule applies.
	hasItsName := s.Schema == s.Table.Database.Name && s.Ref.Table.Name.Name == s.Table.Name
	isElsewhere := e.defaultDatabase != nil && e.defaultDatabase != s.Table.Database
	lacksQualifier := isElsewhere && s.Ref.Table.Schema.Name == ""
	if hasItsName && !lacksQualifier {
		return false
	}
	e.replace(s.Ref.Table.Span, value.Ident(s.Table.Database.Name)+"."+value.Ident(s.Table.Name))
	switch s.Block.Node.(type) {
	case *parse.InsertStmt, *parse.TableStmt: // they allow no alias
	default:
		// Columns may be qualified with the old name. An alias follows any PARTITION clause.
		if s.Ref.Alias.Name == "" && s.Name != s.Table.Name {
			e.insert(max(s.Ref.Table.End, s.Ref.Extra.End), " AS "+value.Ident(s.Name))
		}
	}
	return true
}
