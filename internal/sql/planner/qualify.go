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
			renamed.add(s, a.Sources)
		}
	}
	a.dropUnusedCTEs(ed)
	if len(renamed) > 0 { // shop.t.id would no longer match "archive.history AS t"
		ed.changeQualifiers(a.Root.Node, renamed.qualifier)
	}
	return ed
}

// renamedTables maps database and table names, as the client wrote them, to the quoted qualifiers
// that their columns need on a server.
type renamedTables map[[2]string]string

func (r renamedTables) add(s *semantics.Source, all []*semantics.Source) {
	qualifier := value.Ident(s.Name)
	// Without a database, the qualifier could mean a table of the same name in a nearer subquery.
	if s.Table != nil && hasNamesake(s, all) {
		qualifier = value.Ident(s.Table.Database.Name) + "." + qualifier
	}
	r[[2]string{s.Schema, s.Name}] = qualifier
}

func (r renamedTables) qualifier(t parse.TableName) string {
	return r[[2]string{t.Schema.Name, t.Name.Name}]
}

// hasNamesake reports whether only its database tells a table from another source in the same text,
// which is that of the statement or of a view.
func hasNamesake(s *semantics.Source, all []*semantics.Source) bool {
	return slices.ContainsFunc(all, func(other *semantics.Source) bool {
		return other.Name == s.Name && other.Schema != s.Schema && other.Block.View == s.Block.View
	})
}

// needsDatabaseToName reports whether s has a namesake, and a column or a star has a qualifier with
// a database and their name.
func (a *analysis) needsDatabaseToName(s *semantics.Source) (found bool) {
	if !hasNamesake(s, a.Sources) {
		return false
	}
	if s.Block.View != nil { // a server stores a view with all qualifiers
		return true
	}
	probe := &editor{b: a.b}
	probe.dropSchemas(a.Root.Node, func(t parse.TableName) bool {
		found = found || t.Name.Name == s.Name
		return false
	})
	return found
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

// dropSchemas removes the database name from the qualifiers of columns and stars that match. The
// caller must rule out that they then mean another table; see hasNamesake.
func (e *editor) dropSchemas(root parse.Node, match func(parse.TableName) bool) {
	e.changeQualifiers(root, func(t parse.TableName) string {
		if !match(t) {
			return ""
		}
		return value.Ident(t.Name.Name)
	})
}

// changeQualifiers replaces those qualifiers of columns and stars that name a database. replacement
// returns "" for one that stays.
func (e *editor) changeQualifiers(root parse.Node, replacement func(parse.TableName) string) {
	change := func(t parse.TableName) {
		if t.Schema.Name == "" {
			return
		}
		if qualifier := replacement(t); qualifier != "" {
			e.replace(t.Span, qualifier)
		}
	}
	e.b.walk(root, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.ColumnRef:
			change(x.Table)
		case *parse.SelectStmt:
			// A star such as shop.t.* is not a ColumnRef.
			for _, item := range x.Items {
				change(item.Table)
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
