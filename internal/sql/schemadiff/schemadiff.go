// Package schemadiff computes the statements that turn one schema into another.
//
// It compares definitions as SHOW CREATE prints them, so both schemas must come from servers of one
// flavor. A schema file is first loaded into a scratch database (see ParseFile), which removes all
// differences in spelling. A rename cannot be told from a drop and a creation. The order of indexes
// and constraints, AUTO_INCREMENT counters and definers are not compared.
package schemadiff

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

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
	// Source is the file's own statement for a view or event, or "" if there is no file.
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
	create, source words
}

// objects holds the objects of a schema by kind.
type objects map[string][]*object

func read(s Schema, mode parse.Mode) objects {
	names, out := map[string]bool{}, objects{}
	for _, o := range s.Objects {
		names[o.Name] = true
	}
	for _, o := range s.Objects {
		w := tokenize(o.Create, mode)
		if o.Kind != Table {
			w = w.withoutDefiner()
		}
		end := len(w)
		if o.Kind != Table && o.Kind != View {
			end = min(w.find("("), w.find("FOR"), w.find("ON", "SCHEDULE"))
		}
		w = w.unqualified(end, []string{s.Database}, func(name string) bool { return names[name] })
		out[o.Kind] = append(out[o.Kind], &object{o, w, tokenize(o.Source, mode)})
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

func (o *object) dropSQL() string {
	return "DROP " + strings.ToUpper(o.Kind) + " " + value.Ident(o.Name)
}

// Diff returns the statements that turn from into to, in an order in which a server accepts them
// with foreign_key_checks on. It fails if a foreign key of to that must be added has no parent.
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
	return slices.Concat(dropped(Event, Trigger, View, Procedure, Function), diffSequences(old, next), tables,
		dropped(Sequence), diffRoutines(old, next, Function), diffViews(old, next), diffRoutines(old, next, Procedure),
		diffTriggers(old, next), diffEvents(old, next)), nil
}

func diffSequences(old, next objects) (out []Change) {
	for _, o := range next[Sequence] {
		options := func(o *object) words { return o.create.upto(o.create.find("ENGINE")).from(3) }
		switch was := old.get(Sequence, o.Name); {
		case was == nil:
			out = append(out, o.change(o.create.String()))
		case options(was).key() != options(o).key():
			out = append(out, o.change("ALTER SEQUENCE "+value.Ident(o.Name)+" "+options(o).String()))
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
			return !slices.ContainsFunc(o.create, func(x word) bool { return x.Name == other.Name })
		})
	})
}

func diffViews(old, next objects) (out []Change) {
	changed := slices.DeleteFunc(slices.Clone(next[View]), func(o *object) bool {
		was := old.get(View, o.Name)
		return was != nil && was.create.key() == o.create.key()
	})
	for _, o := range byMention(changed) {
		verb := "CREATE "
		if old.get(View, o.Name) != nil {
			verb = "CREATE OR REPLACE "
		}
		out = append(out, o.change(verb+cmp.Or(o.source.from(1).String(), o.create.from(1).String())))
	}
	return out
}

// replace returns the statements that create o, after dropping was unless it is nil.
func replace(was, o *object, sql string) (out []Change) {
	if was != nil {
		out = append(out, was.change(was.dropSQL()))
	}
	return append(out, o.change(sql))
}

func diffRoutines(old, next objects, kind string) (out []Change) {
	for _, o := range byMention(next[kind]) {
		if was := old.get(kind, o.Name); was == nil || was.create.codeKey() != o.create.codeKey() {
			out = append(out, replace(was, o, o.create.String())...)
		}
	}
	return out
}

// triggerParts returns what fires a trigger, and its definition without its place among the others.
func triggerParts(o *object) (when string, definition words) {
	w := o.create
	if w.starts("CREATE", "OR", "REPLACE") {
		w = w.without(1, 2)
	}
	if w.from(2).starts("IF", "NOT", "EXISTS") {
		w = w.without(2, 3)
	}
	end := w.find("FOR", "EACH", "ROW") + 3
	if order := w.at(end).Word; order == "FOLLOWS" || order == "PRECEDES" {
		w = w.without(end, 2)
	}
	return w.upto(end).from(3).codeKey(), w
}

// diffTriggers keeps the leading triggers of each table and event that are unchanged. It creates
// the others again, because a new trigger runs after the existing ones.
func diffTriggers(old, next objects) []Change {
	remaining, kept := map[string][]*object{}, map[*object]bool{}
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
			kept[list[0]], remaining[when] = true, list[1:]
			continue
		}
		remaining[when], creates = nil, append(creates, o.change(definition.String()))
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
			out = append(out, replace(was, o, cmp.Or(o.source.String(), o.create.String()))...)
		}
	}
	return out
}

// sameEvent compares the times of two events only if the file gives them as literals. A server
// computes other times when it creates the event.
func sameEvent(was, o *object) bool {
	a, oldStatus := withoutStatus(was.create)
	b, status := withoutStatus(o.create)
	if o.source != nil {
		_, status = withoutStatus(o.source)
	}
	for _, clause := range []string{"AT", "STARTS", "ENDS"} {
		header := o.source.upto(o.source.find("DO"))
		if at := header.find(clause); header.at(at+1).Value != "" && !slices.Contains([]string{"+", "-"},
			header.at(at+2).Word) {
			continue
		}
		for _, w := range []*words{&a, &b} {
			if at := w.find(clause); at < w.find("DO") {
				*w = w.without(at+1, 1)
			}
		}
	}
	return a.codeKey() == b.codeKey() && (status == oldStatus || status == "" || oldStatus == "")
}
