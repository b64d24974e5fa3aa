package schematrack

import (
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// maxNames is the number of objects above which the whole schema is reloaded.
const maxNames = 256

// work is what a round has to do.
type work struct {
	check    bool     // look for unannounced changes
	poll     bool     // like check, and also do periodic maintenance
	all      bool     // reload everything
	routines bool     // reload the routines
	names    []string // reload these objects and those that depend on them
	expected counters // increments that the announced statements account for
}

func (w *work) announced() bool { return w.all || w.routines || w.names != nil }

func (w *work) add(c bus.SchemaChange) {
	switch c.Object {
	case "TABLE", "INDEX", "VIEW", "SEQUENCE", "TRIGGER":
	case "FUNCTION", "PROCEDURE", "PACKAGE":
		w.routines = true
	default:
		w.all = true
	}
	// A name is in the client's character set, which is not known here.
	ascii := !strings.ContainsFunc(strings.Join(c.Names, ""), func(r rune) bool { return r >= utf8.RuneSelf })
	if w.names = append(w.names, c.Names...); len(w.names) > maxNames || len(c.Names) == 0 || !ascii {
		w.all, w.names = true, nil
	}
	if c.Succeeded {
		w.expected.add("Com_"+strings.ToLower(c.Verb+"_"+c.Object), 1)
	}
}

// withDependents returns the names together with the tables whose definitions can change with those
// objects: views that use them, children of foreign keys, and the tables of triggers.
func withDependents(schema *catalog.Shard, names []string) []string {
	var out []string
	add := func(name string) {
		if !slices.Contains(out, name) {
			out = append(out, name)
		}
	}
	for _, name := range names {
		add(name)
		if schema.FoldNames {
			add(strings.ToLower(name))
		}
	}
	for i, direct := 0, len(out); i < len(out) && len(out) <= maxNames; i++ {
		name, quoted := out[i], value.Ident(out[i])
		isParent := func(key catalog.ForeignKey) bool { return key.ParentTable == name }
		isTrigger := func(t catalog.Trigger) bool { return strings.EqualFold(t.Name, name) }
		for _, t := range schema.Tables {
			// A view without columns is invalid, and any change may have repaired it. A false match
			// in the definition only costs a reload.
			viewMayChange := t.View != nil && (len(t.Columns) == 0 || strings.Contains(t.View.Definition, quoted))
			// Foreign keys and triggers change only with the named objects themselves.
			refersToName := i < direct &&
				(slices.ContainsFunc(t.ForeignKeys, isParent) || slices.ContainsFunc(t.Triggers, isTrigger))
			if viewMayChange || refersToName {
				add(t.Name)
			}
		}
	}
	return out
}

// counters sums a server's Com_ status variables by the kind of reload that they call for.
type counters struct {
	// creates counts CREATE TABLE and DROP TABLE. MySQL includes temporary tables, so it can grow
	// constantly and only causes the tables to be listed.
	creates uint64
	alters  uint64 // all other DDL
	writes  uint64 // statements that change row counts
}

func (c *counters) add(variable string, n uint64) {
	verb, object, _ := strings.Cut(strings.TrimPrefix(variable, "Com_"), "_")
	switch verb {
	case "insert", "replace", "load", "delete", "truncate":
		c.writes += n
	case "create", "drop", "alter", "rename":
		switch object {
		case "table", "index", "view", "sequence", "trigger", "function", "procedure", "package", "package_body", "db":
			if object == "table" && (verb == "create" || verb == "drop") {
				c.creates += n
			} else {
				c.alters += n
			}
		}
	}
}
