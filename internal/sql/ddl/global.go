package ddl

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// WithGlobalMarkers replaces each keyword GLOBAL of an index with catalog.GlobalMarker at the start
// of that index's comment, or removes it from a DROP. stmt was parsed from src. The result is nil
// if there is no such keyword.
func WithGlobalMarkers(src []byte, stmt parse.Statement, mode parse.Mode) []byte {
	x := Of(stmt)
	if x == nil {
		return nil
	}
	var edits parse.Edits
	for _, index := range parse.ElementsOf[*parse.IndexDef](x.Elements()) {
		if index.Global == (parse.Span{}) {
			continue
		}
		edits.Replace(index.Global, "")
		comment := index.Options.Get("COMMENT")
		switch {
		case comment == nil:
			// The last option may be inside a versioned comment that a server skips, so the new
			// one comes first. Only MariaDB's lock timeout must precede it.
			at := index.PartsSpan.End
			if parse.Lexemes(src[at:index.End], mode).Is("WAIT", "NOWAIT") {
				at = index.End
			}
			edits.Insert(at, " COMMENT '"+catalog.GlobalMarker+"'")
		case !catalog.DeclaresGlobal(comment.Value):
			// Inserting after the opening quote keeps the user's text in its own escapes. A value
			// without quotes is a syntax error, and stays one.
			edits.Insert(comment.ValueSpan.Start+1, catalog.GlobalMarker+" ")
		}
	}
	for _, clause := range x.Clauses {
		if drop, ok := clause.(*parse.DropClause); ok && drop.Global != (parse.Span{}) {
			edits.Replace(drop.Global, "")
		}
	}
	if edits.Empty() {
		return nil
	}
	return edits.Apply(nil, src)
}

// RewriteGlobal is WithGlobalMarkers for the text of one statement. It returns the text unchanged
// if that has no keyword GLOBAL or does not parse.
func RewriteGlobal(sql string, mode parse.Mode) string {
	src := []byte(sql)
	stmt, err := parse.Parse(src, mode)
	if err != nil {
		return sql
	}
	if rewritten := WithGlobalMarkers(src, stmt, mode); rewritten != nil {
		return string(rewritten)
	}
	return sql
}

// DeclaresGlobal reports whether a statement defines an index whose comment has the marker.
func DeclaresGlobal(x *parse.DDLStmt) bool {
	return slices.ContainsFunc(parse.ElementsOf[*parse.IndexDef](x.Elements()), func(def *parse.IndexDef) bool {
		return catalog.DeclaresGlobal(def.Options.Value("COMMENT"))
	})
}

// Of returns stmt if it is DDL, the DDL inside MariaDB's SET STATEMENT ... FOR, or nil.
func Of(stmt parse.Statement) *parse.DDLStmt {
	if set, ok := stmt.(*parse.SetStmt); ok {
		stmt = set.Body
	}
	x, _ := stmt.(*parse.DDLStmt)
	return x
}
