package coderegistry

import (
	"cmp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// A server rewrites the query of a view: it expands * and USING, adds casts and parentheses, and
// renames built-in functions. No digest of the client's text fits the result. The record of a view
// therefore lists the tables, sequences and functions that the client has named.

// use is a name in the query of a view.
type use struct {
	// database is empty if the name has no qualifier.
	database, name string
	// isCall is true before a parenthesis, and thus also for a built-in function.
	isCall bool
}

// uses returns the names in the query of a view. isComplete is false if the syntax tree lacks a
// subquery, as in a clause that the parser keeps as text.
func (st Statement) uses() (list []use, isComplete bool) {
	unseenQueries := 0
	parse.Walk(st.Tree.Query, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.SelectStmt:
			unseenQueries--
		case *parse.TableRef:
			list = append(list, use{database: x.Table.Schema.Name, name: x.Table.Name.Name})
		}
		return true
	})
	tokens := parse.Lexemes(st.SQL, st.Mode).Within(st.Tree.Stored.Body)
	for i, token := range tokens {
		switch {
		case token.Word == "SELECT", token.Word == "TABLE":
			unseenQueries++
		case token.Kind == parse.LexName && tokens.At(i+1).Word == "(":
			call := use{name: token.Name, isCall: true}
			if tokens.At(i-1).Word == "." {
				call.database = tokens.At(i - 2).Name
			}
			list = append(list, call)
		}
		takesSequence := slices.Contains([]string{"NEXTVAL", "LASTVAL", "SETVAL"}, token.Word)
		isValueFor := token.Word == "VALUE" && tokens.At(i+1).Word == "FOR"
		if takesSequence && tokens.At(i+1).Word == "(" || isValueFor {
			sequence := use{name: tokens.At(i + 2).Name}
			if tokens.At(i+3).Word == "." {
				sequence = use{database: sequence.name, name: tokens.At(i + 4).Name}
			}
			list = append(list, sequence)
		}
	}
	return list, unseenQueries == 0
}

// digest leaves out the view's own database, so that it stays valid in a copy of that. spell
// converts the names.
func (u use) digest(own string, spell func(string) string) string {
	const length = 12
	if u.database == own {
		u.database = ""
	}
	return digestOf("use", []string{strings.ToLower(spell(u.database)), strings.ToLower(spell(u.name))})[:length]
}

func unchanged(name string) string { return name }

// allowedUses returns version.Uses for the definition of a view.
func (st Statement) allowedUses() string {
	spell := unchanged
	if !strings.HasPrefix(st.Charset, "utf8") || !utf8.Valid(st.SQL) {
		spell = asciiOf
	}
	var digests []string
	list, _ := st.uses()
	for _, u := range list {
		// A name without a qualifier is in the default database, or is that of a WITH query.
		digests = append(digests, u.digest(st.DBName, spell))
		u.database = cmp.Or(u.database, st.DefaultDBName)
		digests = append(digests, u.digest(st.DBName, spell))
	}
	slices.Sort(digests)
	return strings.Join(slices.Compact(digests), " ")
}

// reportedUses returns report.uses for a view that a server has printed. isFunction reports whether
// its database may have a stored function with a name.
func (st Statement) reportedUses(isFunction func(name string) bool) (digests [][]string) {
	list, _ := st.uses()
	// In the database that gets a copy, such a name can be a function that this one lacks.
	isUnknown := map[string]bool{}
	parse.Walk(st.Tree.Query, func(n parse.Node) bool {
		call, ok := n.(*parse.FuncCall)
		if ok && props.IsStored(call, parse.Mode{}) && props.IsStored(call, parse.Mode{MariaDB: true}) {
			isUnknown[strings.ToUpper(call.Name)] = true
		}
		return true
	})
	for _, u := range list {
		mayBeStored := isFunction(u.name) || isUnknown[strings.ToUpper(u.name)]
		isBuiltIn := u.isCall && u.database == "" && !mayBeStored
		if !isBuiltIn {
			digests = append(digests, []string{u.digest(st.DBName, unchanged), u.digest(st.DBName, asciiOf)})
		}
	}
	return digests
}
