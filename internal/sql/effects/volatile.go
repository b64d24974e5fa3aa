package effects

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Write describes what a statement does to a table.
type Write struct {
	Table string
	// Events lists the trigger events: INSERT, UPDATE or DELETE.
	Events []string
	// UsesDefault reports whether the statement may store the default of a column.
	UsesDefault func(column string) bool
}

// Volatility describes the values that a write stores through triggers and column defaults, and
// that would differ if it ran again on the same rows at the same time.
type Volatility struct {
	// Written lists the table and those that its triggers write.
	Written []string
	// Causes maps the tables that may get such values to their source.
	Causes map[string]string
	// Columns lists the columns of the table itself that may get them.
	Columns []string
}

// FindVolatility analyzes a write in k.
func FindVolatility(k *catalog.Keyspace, w Write, mode parse.Mode) Volatility {
	f := volatilityFinder{Finder: Finder{Mode: mode}, k: k, causes: map[string]string{}, written: map[string]bool{}}
	columns := f.write(w)
	return Volatility{Written: slices.Sorted(maps.Keys(f.written)), Causes: f.causes, Columns: columns}
}

type volatilityFinder struct {
	Finder
	k       *catalog.Keyspace
	causes  map[string]string
	written map[string]bool
}

// write records the causes of a write and returns the affected columns of its table.
func (f *volatilityFinder) write(w Write) (columns []string) {
	t := f.k.Table(w.Table)
	if t == nil || !f.first([2]any{t, strings.Join(w.Events, ",")}) {
		return nil
	}
	f.written[t.Name] = true
	if t.View != nil {
		for _, x := range f.tokens(t.View.Definition, "") {
			f.write(Write{x.Name, w.Events, func(string) bool { return true }})
		}
		return nil
	}
	own := ""
	for i := range t.Columns {
		if c := &t.Columns[i]; c.DefaultIsExpr && w.UsesDefault(c.Name) {
			if source := f.code(f.tokens(c.Default, "")).source; source != "" {
				own, columns = source+" in the default of "+t.Name+"."+c.Name, append(columns, c.Name)
			}
		}
	}
	// Each trigger can pass on the values of the row, and those of the triggers before it.
	cause := own
	for _, timing := range []string{"BEFORE", "AFTER"} {
		for _, trigger := range t.Triggers {
			if trigger.Timing != timing || !slices.Contains(w.Events, trigger.Event) {
				continue
			}
			body := f.tokens(trigger.Body, trigger.SQLMode)
			code := f.code(body)
			if code.source != "" {
				cause = code.source + " in trigger " + trigger.Name
			}
			if assigned := body.assignedColumns(); cause != "" && timing == "BEFORE" && len(assigned) > 0 {
				own, columns = cause, append(columns, assigned...)
			}
			f.nested(code.writes, cause)
		}
	}
	if own != "" {
		f.causes[t.Name] = own
	}
	return columns
}

// nested records the writes of a trigger. cause is the source of the values that it may pass on.
func (f *volatilityFinder) nested(writes []Write, cause string) {
	for _, w := range writes {
		t := f.k.Table(w.Table)
		f.write(w)
		if t.AutoIncrement() != nil && w.Events[0] == "INSERT" {
			f.causes[t.Name] = cmp.Or(f.causes[t.Name], "AUTO_INCREMENT values that a trigger generates in "+t.Name)
		}
		if cause != "" {
			f.causes[t.Name] = cause
		}
	}
}

// storedCode summarizes a body and the routines that it calls.
type storedCode struct {
	source string // of volatile values, or ""
	writes []Write
}

func (f *volatilityFinder) code(t tokens) (c storedCode) {
	f.scanCode(t, &c, map[*catalog.Routine]bool{})
	return c
}

func (f *volatilityFinder) scanCode(t tokens, c *storedCode, called map[*catalog.Routine]bool) {
	var events []string // of the write whose table comes next
	for i, x := range t {
		previous, next := t.at(i-1).Word, t.at(i+1).Word
		routine := f.k.Procedure(x.Name)
		if previous != "CALL" && previous != "." {
			routine = nil
		}
		if routine == nil && next == "(" {
			routine = f.k.Function(x.Name)
		}
		switch {
		case next == "(" && isVolatileFunction(x.Word), x.Word == "LAST_INSERT_ID" && len(c.writes) > 0:
			c.source = cmp.Or(c.source, x.Word+"()")
		case x.Word == "VALUE" && next == "FOR":
			c.source = cmp.Or(c.source, "a sequence")
		case routine != nil && routine.Body == "":
			c.source = cmp.Or(c.source, "the hidden routine "+routine.Name)
		case routine != nil && !called[routine]:
			called[routine] = true
			f.scanCode(f.tokens(routine.Body, routine.SQLMode), c, called)
		case events == nil && isWrite(x) && next != "(" && previous != "KEY" && previous != "FOR":
			events = []string{x.Word}
			if x.Word == "INSERT" || x.Word == "REPLACE" {
				events = []string{"INSERT", "UPDATE", "DELETE"} // it may replace or update a row
			}
		case x.Word == ";", x.Word == "SET", x.Word == "WHERE":
			events = nil
		case events != nil && next != "." && f.k.Table(x.Name) != nil:
			inserts := events[0] == "INSERT"
			c.writes = append(c.writes, Write{x.Name, events, func(string) bool { return inserts }})
			if inserts {
				events = nil
			}
		}
	}
}

func isVolatileFunction(word string) bool {
	switch word {
	case "UUID", "UUID_SHORT", "UUID_V4", "UUID_V7", "SYS_GUID", "RAND", "RANDOM_BYTES", "SYSDATE", "CONNECTION_ID",
		"USER", "SESSION_USER", "SYSTEM_USER", "LOAD_FILE":
		return true
	}
	return IsSequenceFunction(word)
}

// assignedColumns returns the columns of NEW that a trigger may assign.
func (t tokens) assignedColumns() (columns []string) {
	for i, x := range t {
		if !strings.EqualFold(x.Name, "NEW") || t.at(i+1).Word != "." {
			continue
		}
		previous, next := t.at(i-1).Word, t.at(i+3).Word
		assigned := next == ":=" || next == "=" && (previous == "SET" || previous == ",")
		for j := i; j >= 0 && t[j].Word != ";"; j-- {
			assigned = assigned || t[j].Word == "CALL" // it may be an OUT parameter
		}
		if assigned {
			columns = append(columns, t.at(i+2).Name)
		}
	}
	return columns
}
