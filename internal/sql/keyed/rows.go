package keyed

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Version selects the values of a row that an open transaction has written.
type Version uint8

// The versions.
const (
	Before Version = iota + 1 // the committed values
	After                     // the transaction's own
)

// Source is a query that lacks its innermost condition. The conditions of equal Sources can share
// one query.
type Source struct {
	Target
	Version Version
	// MayBeUnlocked is true if the query can also return rows that the transaction has not locked.
	// Other transactions may change those without harm.
	MayBeUnlocked bool
	// Via is the table by whose rows the query finds those of a trigger or cascade, as in
	// Change.Table. It is empty for the statement's own rows.
	Via string

	from, end string
}

// IsIndirect reports whether the query finds its rows by way of others, as those of a trigger.
func (s *Source) IsIndirect() bool { return s.Via != "" }

// Change says that a statement, or one of its triggers or cascades, may write a table.
type Change struct {
	// Table is the quoted name with its database.
	Table string
	// Event is INSERT or DELETE if the write only does that, and otherwise UPDATE.
	Event string
}

func (a *analysis) noteChange(t Target, event string) {
	if a.hasRun() && event != "SELECT" {
		a.Changes = append(a.Changes, Change{t.sql(), event})
	}
}

// Rows names the rows of a Source that satisfy any of the conditions.
type Rows struct {
	Source
	Conditions []string
}

// Query returns a query for the stored values of the rows that satisfy any of the conditions. It
// needs exact.StoreSettings, and no default database.
func (s *Source) Query(conditions []string) string {
	var items []string
	for i := range s.Table.Columns {
		c := &s.Table.Columns[i]
		name := value.Ident(c.Name)
		switch {
		case c.Generated != "":
		case strings.HasSuffix(c.Base, "blob"), strings.HasSuffix(c.Base, "text"), c.Kind == value.KindJSON:
			items = append(items, "SHA2("+name+", 224)")
		case c.Kind == value.KindFloat: // its text is rounded
			items = append(items, name+" + 0e0")
		default:
			items = append(items, name)
		}
	}
	return "SELECT " + strings.Join(items, ", ") + " FROM " + s.from + strings.Join(conditions, " OR ") + s.end
}

// selection is a set of rows. A nil selection is unknown.
type selection struct {
	Target
	from, end, via string
	conditions     []string
	mayBeUnlocked  bool
	// mayShowWaiters is true if a dirty read can also find the row of another transaction that
	// waits for a gap of a secondary index. A server writes the row itself before it waits there.
	mayShowWaiters bool
	// isPartial is true if it lacks some new rows.
	isPartial bool
	// only is the one version in which the rows can be found, or 0.
	only Version
	// assigned has the columns whose values can differ between the versions.
	assigned []string
}

// markUnlockedIf records that the write may not have locked all rows of s, which may be nil.
func (s *selection) markUnlockedIf(condition bool) {
	if s != nil && condition {
		s.mayBeUnlocked = true
	}
}

// usesAssigned reports whether an expression of a trigger names one of those. s may be nil.
func (s *selection) usesAssigned(expr parse.Expr) (found bool) {
	parse.Walk(expr, func(n parse.Node) bool {
		if ref, isRef := n.(*parse.ColumnRef); isRef && s != nil {
			found = found || indexFold(s.assigned, ref.Name.Name) >= 0
		}
		return !found
	})
	return found
}

func (t Target) sql() string { return value.Ident(t.Database.DBName) + "." + value.Ident(t.Table.Name) }

func selectionOf(t Target, conditions []string) *selection {
	// A scan would also find the uncommitted row of an INSERT that waits for one of these keys.
	var names []string
	for _, index := range t.Table.Indexes {
		if index.Unique && !index.Invisible {
			names = append(names, value.Ident(index.Name))
		}
	}
	from := t.sql()
	if len(names) > 0 {
		from += " FORCE INDEX (" + strings.Join(names, ", ") + ")"
	}
	return &selection{Target: t, from: from + " WHERE ", conditions: conditions}
}

// follow returns the rows of t whose columns equal some expressions on the rows of s.
func (s *selection) follow(t Target, columns, expressions []string) *selection {
	if s == nil || s.isPartial {
		return nil
	}
	from := fmt.Sprintf("%s WHERE (%s) IN (SELECT %s FROM %s",
		t.sql(), strings.Join(columns, ", "), strings.Join(expressions, ", "), s.from)
	// Source.Via names only one table, and with drift this shard may lack the trigger or key.
	isNested := s.via != ""
	mayLackLink := s.Table.Drift != nil || t.Table.Drift != nil
	return &selection{
		Target: t, from: from, end: s.end + ")", conditions: slices.Clip(s.conditions),
		via: s.sql(), only: s.only, mayBeUnlocked: s.mayBeUnlocked || isNested || mayLackLink,
		mayShowWaiters: !isPrimaryKey(t.Table, columns),
	}
}

// isPrimaryKey reports whether some quoted columns are those of the primary key, in its order.
func isPrimaryKey(t *catalog.Table, columns []string) bool {
	isColumn := func(part catalog.IndexPart, column string) bool { return value.Ident(part.Column) == column }
	return slices.ContainsFunc(t.Indexes, func(index catalog.Index) bool {
		return index.Name == "PRIMARY" && slices.EqualFunc(index.Parts, columns, isColumn)
	})
}

// rowsOf returns the rows with some keys, or nil if their values are unknown.
func (s *scope) rowsOf(t Target, keys []key) *selection {
	inTrigger := s.code != nil && s.code.table != nil
	if !s.hasRun() || inTrigger && len(keys) > 1 {
		return nil
	}
	conditions := make([]string, len(keys))
	for n, k := range keys {
		var columns, values, terms []string
		for i, column := range k.columns {
			v := s.keyValue(column, k.values[i])
			if v == "" {
				return nil
			}
			if k.isStored {
				v = asStored(v, column)
			}
			columns = append(columns, value.Ident(column.Name))
			values = append(values, v)
			terms = append(terms, columns[i]+" = "+v)
		}
		if inTrigger {
			// One query cannot follow a new value to the old version of another row.
			usesAssigned := slices.ContainsFunc(k.values, s.code.rows.usesAssigned)
			s.Unchecked = s.Unchecked || usesAssigned
			rows := s.code.rows.follow(t, columns, values)
			rows.markUnlockedIf(usesAssigned || slices.ContainsFunc(k.values, isComputed))
			return rows
		}
		conditions[n] = strings.Join(terms, " AND ")
	}
	rows := selectionOf(t, conditions)
	rows.mayBeUnlocked = s.code != nil // the code may not have reached the statement
	return rows
}

// isComputed reports whether an expression is more than a literal or a column of a trigger's row.
// The settings of a check may give it another value.
func isComputed(expr parse.Expr) bool {
	switch x := unparen(expr).(type) {
	case *parse.Literal:
		return false
	case *parse.ColumnRef:
		return !isRowName(x.Table.Name.Name)
	}
	return true
}

// asStored returns an expression that rounds v as an INSERT into c does.
func asStored(v string, c *catalog.Column) string {
	isNumber := c.Kind == value.KindInt || c.Kind == value.KindUint || c.Kind == value.KindDecimal
	switch {
	case c.Base == "date":
		return "CAST(" + v + " AS DATE)"
	case c.Base == "datetime", c.Base == "time":
		return fmt.Sprintf("CAST(%s AS %s(%d))", v, c.Base, c.Scale)
	case isNumber && strings.Contains(v, "."):
		return fmt.Sprintf("CAST(%s AS DECIMAL(65, %d))", v, c.Scale)
	}
	return v
}

// checkOverwritten has a replay compare the values that a write destroys.
func (a *analysis) checkOverwritten(rows *selection) {
	// A committed read cannot follow the new row of an INSERT to those of its trigger.
	if rows != nil && rows.only == After {
		a.Unchecked = true
	}
	a.check(rows, Before)
}

// maxChecks limits the queries that compare the rows of one write.
const maxChecks = 64

// check has a replay compare one version of some rows, unless they are unknown.
func (a *analysis) check(rows *selection, version Version) {
	if rows == nil {
		return
	}
	if len(a.Rows) == maxChecks {
		a.Unchecked = true
		return
	}
	version = cmp.Or(rows.only, version)
	source := Source{
		Target: rows.Target, Version: version, Via: rows.via, from: rows.from, end: rows.end,
		MayBeUnlocked: rows.mayBeUnlocked || rows.mayShowWaiters && version == After,
	}
	a.Rows = append(a.Rows, Rows{source, rows.conditions})
}

// maxCascadeDepth is the depth at which InnoDB fails a cascade.
const maxCascadeDepth = 15

// followCascades checks the children that a server changes if it deletes some rows, or assigns
// their columns. The lock on a parent keeps other transactions from giving it further children.
func (a *analysis) followCascades(parent Target, deletes bool, assigned []string, rows *selection, depth int) {
	if !a.hasRun() || depth == maxCascadeDepth {
		return
	}
	for _, child := range parent.Database.Children(parent.Table.Name) {
		rule := child.Key.OnDelete
		if !deletes {
			rule = child.Key.OnUpdate
		}
		isAssigned := func(name string) bool { return indexFold(assigned, name) >= 0 }
		isAffected := deletes || slices.ContainsFunc(child.Key.ParentColumns, isAssigned)
		changesChildren := rule == "CASCADE" || strings.HasPrefix(rule, "SET ")
		if !isAffected || !changesChildren {
			continue
		}
		t := Target{parent.Database, parent.Database.Table(child.Table)}
		if deletes && rule == "CASCADE" {
			a.noteChange(t, "DELETE")
		} else {
			a.noteChange(t, "UPDATE")
		}
		children := rows.follow(t, quoted(child.Key.Columns), quoted(child.Key.ParentColumns))
		if children == nil || a.Unchecked {
			a.Unchecked = true
			return
		}
		// An assignment may leave the key as it is, and then locks no child.
		children.markUnlockedIf(!deletes || a.env.SkipsKeyChecks)
		a.checkOverwritten(children)
		// The queries for a tree of unknown depth would cost more than the write.
		if t.Table == parent.Table && deletes && rule == "CASCADE" {
			a.Unchecked = true
		}
		a.followCascades(t, deletes && rule == "CASCADE", child.Key.Columns, children, depth+1)
	}
}

func quoted(names []string) (list []string) {
	for _, name := range names {
		list = append(list, value.Ident(name))
	}
	return list
}
