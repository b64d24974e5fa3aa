package ddl

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Assessment predicts how an online schema change would carry out a plain ALTER TABLE. The workflow
// also examines the servers and the rows, so it can still refuse with errcode.NotOnline. It has
// then changed nothing.
type Assessment struct {
	// Obstacle says why a copy cannot replace the table. It is empty if one can.
	Obstacle string
	// Blocks is true if the table has no key by which a copy can follow changes. Writes then wait
	// for the whole copy.
	Blocks bool
	// Numbers is true if a column becomes AUTO_INCREMENT. If each shard of a sharded or reference
	// table ran the statement, it would number its rows without regard to the others.
	Numbers bool
}

// Assess judges the statement by the definition of its table, which is in database. t must not be
// nil.
func (a *Alter) Assess(database string, t *catalog.Table) Assessment {
	return Assessment{
		Obstacle: a.tableObstacle(database, t),
		Blocks:   !slices.ContainsFunc(t.Indexes, func(x catalog.Index) bool { return a.keepsRowKey(t, x) }),
		Numbers:  a.NumbersRows(t),
	}
}

func (a *Alter) tableObstacle(database string, t *catalog.Table) string {
	if t.Engine != "InnoDB" || t.Versioned || t.Sequence {
		return "it is not an ordinary InnoDB table"
	}
	if engine := a.Stmt.TableOptions().Value("ENGINE"); engine != "" && !strings.EqualFold(engine, "InnoDB") {
		return "the new definition must use InnoDB"
	}
	if reason := a.ForeignParent(database); reason != "" {
		return reason
	}
	for _, k := range t.ForeignKeys {
		if k.ParentDatabase != "" {
			return "foreign key " + k.Name + " refers to another database"
		}
	}
	for _, trigger := range t.AllTriggers() {
		for _, name := range TriggerColumns([]byte(trigger.Body), parse.Mode{}.WithSQLMode(trigger.SQLMode)) {
			if a.removesColumn(name) {
				return "trigger " + trigger.Name + " uses column " + name + ", which the statement removes"
			}
		}
	}
	return ""
}

// ForeignParent describes a new foreign key whose parent is not in database, or returns "".
func (a *Alter) ForeignParent(database string) string {
	for _, parent := range a.Parents {
		if schema := parent.Schema.Name; schema != "" && schema != database {
			return "a new foreign key refers to database " + schema
		}
	}
	return ""
}

// removesColumn reports whether the statement drops a column or gives it another name.
func (a *Alter) removesColumn(name string) bool {
	to, renamed := a.Renamed[strings.ToLower(name)]
	return slices.Contains(a.Dropped, strings.ToLower(name)) || renamed && !strings.EqualFold(to, name)
}

// keepsRowKey reports whether an index identifies the rows of t by columns that the statement
// keeps.
func (a *Alter) keepsRowKey(t *catalog.Table, x catalog.Index) bool {
	for _, part := range x.Parts {
		c := t.Column(part.Column)
		if c == nil || c.Nullable || part.Prefix > 0 {
			return false
		}
		if slices.Contains(a.Dropped, strings.ToLower(c.Name)) {
			return false
		}
	}
	return x.Unique
}

// NumbersRows reports whether the statement gives t an AUTO_INCREMENT column that is new, or that
// did not have the attribute.
func (a *Alter) NumbersRows(t *catalog.Table) bool {
	for _, clause := range a.clauses {
		if c, ok := clause.(*parse.ChangeClause); ok && c.Column.AutoIncrement {
			old := t.Column(c.Old.Name)
			return old != nil && !old.AutoIncrement
		}
	}
	return slices.ContainsFunc(a.Stmt.AddedColumns(), func(c *parse.ColumnDef) bool { return c.AutoIncrement })
}

// TriggerColumns returns the columns that the text of a trigger uses as NEW.name or OLD.name.
// ALTER TABLE can remove such a column, but CREATE TRIGGER fails without it.
func TriggerColumns(text []byte, mode parse.Mode) (names []string) {
	tokens := parse.Lexemes(text, mode)
	for i, token := range tokens {
		isRow := strings.EqualFold(token.Name, "NEW") || strings.EqualFold(token.Name, "OLD")
		startsName := tokens.At(i-1).Word != "." && tokens.At(i+1).Word == "."
		if name := tokens.At(i + 2).Name; isRow && startsName && name != "" {
			names = append(names, name)
		}
	}
	return names
}
