// Package schemadiff computes the statements that turn one schema into another.
//
// It compares definitions as SHOW CREATE prints them, so both schemas must come from servers of one
// flavor. A schema file is first loaded into a scratch database (see ParseFile), which removes all
// differences in spelling. A rename cannot be told from a drop and a creation. The order of indexes
// and constraints, AUTO_INCREMENT counters and definers are not compared. A statement that creates
// an object does name its definer, because the object would otherwise get other privileges.
package schemadiff

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Kinds of objects.
const (
	Table     = "table"
	View      = "view"
	Function  = "function"
	Procedure = "procedure"
	Trigger   = "trigger"
	Event     = "event"
	Sequence  = "sequence"
)

// Schema is the objects of one database. Triggers must be in the order in which they run.
type Schema struct {
	Database string
	Objects  []Object
}

// Object is a definition on a server.
type Object struct {
	Kind, Name string
	Create     string // from SHOW CREATE, in the default sql_mode
	// Collations has the collation of each string column of a table, by its name.
	Collations map[string]string
	// Source is the file's own statement for a view or stored code, or "" if there is no file.
	Source string
}

// Change is one statement.
type Change struct {
	Kind, Name, SQL string
	// Destructive describes each way in which the statement can lose or alter stored data.
	Destructive []string
}

// object is an Object without its definer and database.
type object struct {
	Object
	create, source statement
	// definer is the DEFINER clause for a statement that creates the object, or "".
	definer string
}

// objects holds the objects of a schema by kind.
type objects map[string][]*object

func read(s Schema, mode parse.Mode) objects {
	names := map[string]bool{}
	for _, o := range s.Objects {
		names[o.Name] = true
	}
	isObject := func(name string) bool { return names[name] }
	out := objects{}
	for _, o := range s.Objects {
		shown, source := newStatement(o.Create, mode), newStatement(o.Source, mode)
		create := shown.withoutDefiner().unqualified([]string{s.Database}, isObject).withRealParents()
		definer := source.definer()
		// A server names the account that has loaded a file, so its clause counts only without one.
		// "schema apply" accepts no other accounts than those of users.
		isUsers := shown.tree.Definer != nil && strings.HasPrefix(shown.tree.Definer.User, flavor.UserAccountPrefix)
		if o.Source == "" && isUsers {
			definer = shown.definer()
		}
		out[o.Kind] = append(out[o.Kind], &object{o, create, source.withoutDefiner(), definer})
	}
	return out
}

// get returns an object, or nil. The names of routines and events are case-insensitive.
func (all objects) get(kind, name string) *object {
	folds := kind == Function || kind == Procedure || kind == Event
	for _, o := range all[kind] {
		if o.Name == name || folds && strings.EqualFold(o.Name, name) {
			return o
		}
	}
	return nil
}

func (o *object) change(sql string, destructive ...string) Change {
	return Change{o.Kind, o.Name, sql, destructive}
}

// creation is like change for a CREATE statement of a view or of stored code.
func (o *object) creation(sql string) Change {
	return o.change(withDefiner(sql, o.definer, o.create.mode))
}

func (o *object) dropSQL() string {
	return "DROP " + strings.ToUpper(o.Kind) + " " + value.Ident(o.Name)
}

// Diff returns the statements that turn from into to, in an order in which a server accepts them
// with foreign_key_checks on. It fails if a foreign key of to that must be added has no parent,
// or if two versions of a table differ in a table option or element of unknown syntax.
func Diff(from, to Schema, mode parse.Mode) ([]Change, error) {
	old, next := read(from, mode), read(to, mode)
	dropped := func(kinds ...string) (out []Change) {
		for _, kind := range kinds {
			for _, o := range old[kind] {
				if next.get(kind, o.Name) == nil {
					out = append(out, o.change(o.dropSQL(), fmt.Sprintf("drops %s %s", kind, o.Name)))
				}
			}
		}
		return out
	}
	tables, err := diffTables(old, next, mode)
	if err != nil {
		return nil, err
	}
	// Tables can use sequences, and views can use functions. Other stored code is not checked until
	// it runs. Dropping views first frees their names for tables.
	return slices.Concat(dropped(Event, Trigger, View, Procedure, Function), diffSequences(old, next), tables,
		dropped(Sequence), diffRoutines(old, next, Function), diffViews(old, next), diffRoutines(old, next, Procedure),
		diffTriggers(old, next), diffEvents(old, next)), nil
}

func diffSequences(old, next objects) (out []Change) {
	// ALTER SEQUENCE takes no table options, which SHOW CREATE prints from ENGINE on.
	options := func(o *object) (span parse.Span) {
		for _, option := range o.create.tree.Options {
			if option.Name == "ENGINE" {
				break
			}
			span = parse.Span{Start: cmp.Or(span.Start, option.Start), End: option.End}
		}
		return span
	}
	for _, o := range next[Sequence] {
		switch was := old.get(Sequence, o.Name); {
		case was == nil:
			out = append(out, o.change(o.create.text))
		case was.create.key(options(was)) != o.create.key(options(o)):
			out = append(out, o.change("ALTER SEQUENCE "+value.Ident(o.Name)+" "+o.create.textOf(options(o))))
		}
	}
	return out
}

// ordered returns the items so that each follows those that it needs, as far as cycles allow.
func ordered[T comparable](items []T, needs func(T) []T) (out []T) {
	visited := map[T]bool{}
	var visit func(T)
	visit = func(item T) {
		if visited[item] {
			return
		}
		visited[item] = true
		for _, earlier := range needs(item) {
			visit(earlier)
		}
		out = append(out, item)
	}
	for _, item := range items {
		visit(item)
	}
	return out
}

// byMention orders objects so that each follows those whose names it contains.
func byMention(list []*object) []*object {
	return ordered(list, func(o *object) []*object {
		return slices.DeleteFunc(slices.Clone(list), func(other *object) bool {
			return !slices.ContainsFunc(o.create.tokens, func(x parse.Lexeme) bool { return x.Name == other.Name })
		})
	})
}

func diffViews(old, next objects) (out []Change) {
	changed := slices.DeleteFunc(slices.Clone(next[View]), func(o *object) bool {
		was := old.get(View, o.Name)
		return was != nil && was.create.key(was.create.all()) == o.create.key(o.create.all())
	})
	for _, o := range byMention(changed) {
		verb := "CREATE "
		if old.get(View, o.Name) != nil {
			verb = "CREATE OR REPLACE "
		}
		out = append(out, o.creation(verb+cmp.Or(o.source.afterVerb(), o.create.afterVerb())))
	}
	return out
}

// replace returns the statements that create o, after dropping was unless it is nil.
func replace(was, o *object, sql string) (out []Change) {
	if was != nil {
		out = append(out, was.change(was.dropSQL()))
	}
	return append(out, o.creation(sql))
}

func diffRoutines(old, next objects, kind string) (out []Change) {
	for _, o := range byMention(next[kind]) {
		if was := old.get(kind, o.Name); was == nil || was.create.codeKey() != o.create.codeKey() {
			out = append(out, replace(was, o, o.create.text)...)
		}
	}
	return out
}

// triggerParts returns what fires a trigger, and its definition without its place among the others.
func triggerParts(o *object) (when string, definition statement) {
	tree, header := o.create.tree, o.create.stored()
	when = fmt.Sprint(header.Timing, header.Events)
	for _, t := range tree.Tables {
		when += t.Name.Name
	}
	// MariaDB keeps OR REPLACE and IF NOT EXISTS in the stored text.
	return when, o.create.without(append(slices.Clone(tree.Conditions), header.Order)...)
}

// diffTriggers keeps the leading triggers of each table and event that are unchanged. It creates
// the others again, because a new trigger runs after the existing ones.
func diffTriggers(old, next objects) []Change {
	remaining := map[string][]*object{} // the unchanged old triggers, by what fires them
	kept := map[*object]bool{}
	for _, o := range old[Trigger] {
		if now := next.get(Trigger, o.Name); now != nil {
			when, was := triggerParts(o)
			if _, is := triggerParts(now); was.codeKey() == is.codeKey() {
				remaining[when] = append(remaining[when], o)
			}
		}
	}
	var drops, creates []Change
	for _, o := range next[Trigger] {
		when, definition := triggerParts(o)
		if list := remaining[when]; len(list) > 0 && list[0].Name == o.Name {
			kept[list[0]] = true
			remaining[when] = list[1:]
			continue
		}
		remaining[when] = nil
		creates = append(creates, o.creation(definition.text))
	}
	for _, o := range old[Trigger] {
		if !kept[o] && next.get(Trigger, o.Name) != nil {
			// Dropping its table may have removed it.
			drops = append(drops, o.change("DROP TRIGGER IF EXISTS "+value.Ident(o.Name)))
		}
	}
	return append(drops, creates...)
}

func diffEvents(old, next objects) (out []Change) {
	for _, o := range next[Event] {
		was := old.get(Event, o.Name)
		if was == nil || !sameEvent(was, o) {
			out = append(out, replace(was, o, cmp.Or(o.source.text, o.create.text))...)
		}
	}
	return out
}

// sameEvent compares the times of two events only if the file gives them as literals. A server
// computes other times when it creates the event.
func sameEvent(was, o *object) bool {
	times := func(s statement) (list [3]parse.Expr) {
		if schedule := s.stored().Schedule; schedule != nil {
			list = [3]parse.Expr{schedule.At, schedule.Starts, schedule.Ends}
		}
		return list
	}
	key := func(s statement) string {
		omit := []parse.Span{s.stored().StatusSpan}
		for i, time := range times(s) {
			literal, isLiteral := times(o.source)[i].(*parse.Literal)
			if isGiven := isLiteral && literal.Kind == parse.LitString; time != nil && !isGiven {
				omit = append(omit, time.Range())
			}
		}
		return s.codeKey(omit...)
	}
	// The scratch database has every event disabled, so the file has the intended status.
	wanted := o.create
	if o.Source != "" {
		wanted = o.source
	}
	oldStatus := cmp.Or(was.create.stored().Status, "ENABLE")
	status := cmp.Or(wanted.stored().Status, "ENABLE")
	// This status says only that the server is or was a replica.
	const unknown = "DISABLE ON REPLICA"
	sameStatus := status == oldStatus || status == unknown || oldStatus == unknown
	return sameStatus && key(was.create) == key(o.create)
}
