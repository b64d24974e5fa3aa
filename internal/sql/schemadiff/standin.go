package schemadiff

import (
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Foreign is a table, view, sequence or function of another database, which a view uses.
type Foreign struct {
	Database, Name string
	IsFunction     bool
}

// foreignUse is the place where a statement names the database of a Foreign.
type foreignUse struct {
	Foreign
	span parse.Span
}

// foreignUses returns the qualified names in the query of a view.
func (s statement) foreignUses() (uses []foreignUse) {
	if s.tree.Object != "VIEW" || s.tree.Query == nil {
		return nil
	}
	add := func(database parse.Ident, name string, isFunction bool) {
		if database.Name != "" {
			uses = append(uses, foreignUse{Foreign{database.Name, name, isFunction}, database.Span})
		}
	}
	addTable := func(t parse.TableName) { add(t.Schema, t.Name.Name, false) }
	parse.Walk(s.tree.Query, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.TableRef:
			addTable(x.Table)
		case *parse.TableStmt:
			addTable(x.Table)
		case *parse.ColumnRef:
			addTable(x.Table)
		case *parse.SelectStmt:
			for _, item := range x.Items {
				addTable(item.Table)
			}
		case *parse.FuncCall:
			add(x.Schema, s.tokens.Within(parse.Span{Start: x.Schema.End, End: x.End}).At(1).Name, true)
			if sequence := sequenceOf(x); sequence != nil {
				add(sequence.Table.Name, sequence.Name.Name, false)
			}
		}
		return true
	})
	return uses
}

// sequenceOf returns the argument that names a MariaDB sequence and looks like a column, or nil.
func sequenceOf(call *parse.FuncCall) *parse.ColumnRef {
	takesSequence := slices.Contains([]string{"NEXTVAL", "LASTVAL", "SETVAL", "NEXT VALUE FOR", "PREVIOUS VALUE FOR"},
		call.Name)
	if !takesSequence || call.Schema.Name != "" || len(call.Args) == 0 {
		return nil
	}
	sequence, _ := call.Args[0].(*parse.ColumnRef)
	return sequence
}

// ForeignObjects returns what a Statement of a view uses in other databases. It can repeat objects.
func ForeignObjects(sql string, mode parse.Mode) (objects []Foreign) {
	for _, use := range newStatement(sql, mode).foreignUses() {
		objects = append(objects, use.Foreign)
	}
	return objects
}

// WithDatabases returns a statement of a view in which the keys of names have been replaced with
// their values. The view's columns keep their names.
func WithDatabases(sql string, mode parse.Mode, names map[string]string) string {
	const maxColumnName = 64 // a server numbers a column whose expression is longer
	s := newStatement(sql, mode)
	uses := slices.DeleteFunc(s.foreignUses(), func(use foreignUse) bool { return names[use.Database] == "" })
	if len(uses) == 0 {
		return sql
	}
	var edits parse.Edits
	for _, use := range uses {
		edits.Replace(use.span, value.Ident(names[use.Database]))
	}
	parse.Walk(s.tree.Query, func(n parse.Node) bool {
		query, _ := n.(*parse.SelectStmt)
		if query == nil {
			return true
		}
		for _, item := range query.Items {
			isInside := func(use foreignUse) bool { return item.Start <= use.span.Start && use.span.End <= item.End }
			if item.Star || item.Alias.Name != "" || !slices.ContainsFunc(uses, isInside) {
				continue
			}
			if name := parse.ColumnName([]byte(s.text), item, mode); utf8.RuneCountInString(name) <= maxColumnName {
				edits.Insert(item.End, " AS "+value.Ident(name))
			}
		}
		return true
	})
	return s.edited(&edits).text
}

// WithRealDatabases undoes WithDatabases in a server's text, which can be a definition or a
// message. No value of names may be a part of another, or of any other name.
func WithRealDatabases(text string, names map[string]string) string {
	for real, standIn := range names {
		text = strings.ReplaceAll(strings.ReplaceAll(text, value.Ident(standIn), value.Ident(real)), standIn, real)
	}
	return text
}
