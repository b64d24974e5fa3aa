package batchdml

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file decides which statements of other clients the barrier of a batched statement refuses.

// Held returns the error for such a statement. action completes "cannot ... table".
func Held(b vschema.Barrier, action string) error {
	return errcode.Refused("cannot %s table %s until the batched statement %s has ended; see `pelorus workflow show`",
		action, b.Table, b.Workflow)
}

// CheckDDL refuses DDL that would give the name of a scanned table to other rows. x may be nil.
func CheckDDL(cluster *vschema.Cluster, defaultDatabase string, x *parse.DDLStmt) error {
	if x == nil || x.Temporary {
		return nil
	}
	var names []parse.TableName
	if x.Object == "TABLE" && (x.OrReplace || slices.Contains([]string{"DROP", "RENAME", "TRUNCATE"}, x.Verb)) {
		names = x.Tables
	}
	for _, clause := range x.Clauses {
		switch c := clause.(type) {
		case *parse.RenameTableClause:
			names = slices.Concat(names, x.Tables)
		case *parse.PartitionClause:
			if c.Table.Name.Name != "" {
				names = append(slices.Concat(names, x.Tables), c.Table)
			}
		}
	}
	for _, name := range names {
		for _, b := range cluster.Database(cmp.Or(name.Schema.Name, defaultDatabase)).Barriers() {
			if b.Class.GuardsScan() && strings.EqualFold(b.Table, name.Name.Name) {
				return Held(b, "remove or replace")
			}
		}
	}
	return nil
}

// Guard has the columns whose change can change the scan key of a table.
type Guard struct {
	db      *catalog.Database
	columns map[*catalog.Table][]*catalog.Column
	// hasForeignParent is true if some are in another database, where the barrier does not apply.
	hasForeignParent bool
}

// NewGuard follows the key through generated columns and cascades. It needs only the vschema and
// the catalog of env.
func NewGuard(env plan.Env, database, table string) *Guard {
	return newGuard(env.VSchema.Database(database), env.Catalog.Database(database), table)
}

func newGuard(db *vschema.Database, schema *catalog.Database, table string) *Guard {
	g := &Guard{db: schema, columns: map[*catalog.Table][]*catalog.Column{}}
	var add func(t *catalog.Table, name string)
	add = func(t *catalog.Table, name string) {
		c := t.Column(name)
		if c == nil || slices.Contains(g.columns[t], c) {
			return
		}
		g.columns[t] = append(g.columns[t], c)
		for _, at := range t.ColumnsIn(c.Generated) {
			add(t, t.Columns[at].Name)
		}
		keys := slices.Clone(t.ForeignKeys)
		if entry := db.Table(t.Name); entry != nil {
			for _, remote := range entry.ForeignKeys {
				keys = append(keys, remote.ForeignKey)
			}
		}
		for _, key := range keys {
			i := slices.IndexFunc(key.Columns, func(name string) bool { return t.Column(name) == c })
			switch {
			case i < 0 || !catalog.ChangesChildren(key.OnUpdate):
			case key.ParentDatabase != "":
				g.hasForeignParent = true
			default:
				add(g.db.Table(key.ParentTable), key.ParentColumns[i])
			}
		}
	}
	if def := g.db.Table(table); def != nil {
		if t, err := move.NewTable(schema.Name, def); err == nil {
			for _, name := range t.KeyColumns() {
				add(def, name)
			}
		}
	}
	return g
}

// Covers reports whether a write to a table or view can reach one of the columns.
func (g *Guard) Covers(name string) bool {
	return g.covers(g.db.Table(name), map[*catalog.Table]bool{})
}

func (g *Guard) covers(t *catalog.Table, seen map[*catalog.Table]bool) bool {
	if t == nil || t.View == nil || seen[t] {
		return g.columns[t] != nil
	}
	seen[t] = true
	return slices.ContainsFunc(parse.Lexemes([]byte(t.View.Definition), parse.Mode{}), func(x parse.Lexeme) bool {
		return g.covers(g.db.Table(x.Name), seen)
	})
}

// has is for a table that is covered. A view can give a column any name.
func (g *Guard) has(t *catalog.Table, column string) bool {
	isKeyAlias := t.Column(column) == nil && strings.EqualFold(column, constraint.RowID)
	return t.View != nil || isKeyAlias || slices.Contains(g.columns[t], t.Column(column))
}

// MayChange reports whether a statement that writes a covered table may change one of the columns.
// tree is nil if sql cannot be parsed.
func (g *Guard) MayChange(table string, sql []byte, tree parse.Statement) bool {
	t := g.db.Table(table)
	var set []parse.Assignment
	var terms []parse.Expr
	hasOneTable := true
	switch x := props.Body(tree).(type) {
	case *parse.UpdateStmt:
		set, terms = x.Set, props.Conjuncts(x.Where)
		_, isTable := x.Tables[0].(*parse.TableRef)
		hasOneTable = isTable && len(x.Tables)+len(x.From) == 1
	case *parse.InsertStmt:
		set, hasOneTable = x.OnDuplicate, x.Query == nil
	case *parse.DeleteStmt, *parse.CallStmt: // checkCode has examined the routines
	default:
		return true
	}
	return slices.ContainsFunc(set, func(a parse.Assignment) bool {
		return g.has(t, a.Column.Name.Name) && !(hasOneTable && keepsValue(t, sql, a, terms))
	})
}

// keepsValue recognizes the ways in which applications assign a key its own value.
func keepsValue(t *catalog.Table, sql []byte, a parse.Assignment, terms []parse.Expr) bool {
	isColumn := func(e parse.Expr) bool {
		ref, ok := e.(*parse.ColumnRef)
		return ok && strings.EqualFold(ref.Name.Name, a.Column.Name.Name)
	}
	// The new row of an upsert has the old value if it cannot conflict in any other way.
	isInEveryKey := t.View == nil && !slices.ContainsFunc(t.Indexes, func(x catalog.Index) bool {
		return x.Unique && !slices.ContainsFunc(x.Parts, func(p catalog.IndexPart) bool {
			return p.Prefix == 0 && strings.EqualFold(p.Column, a.Column.Name.Name)
		})
	})
	switch v := a.Value.(type) {
	case *parse.ColumnRef:
		isOwnRow := v.Table.Name.Name == "" || v.Table.Name.Name == t.Name
		return isColumn(v) && (isOwnRow || isInEveryKey)
	case *parse.FuncCall:
		passesOn := v.Name == "LAST_INSERT_ID" || v.Name == "VALUES" && isInEveryKey
		return passesOn && len(v.Args) == 1 && isColumn(v.Args[0])
	case *parse.Literal:
		// Many strings equal one number.
		c := t.Column(a.Column.Name.Name)
		if c == nil || v.Kind == parse.LitInt && exact.IsBytes(&c.Type) {
			return false
		}
		return slices.ContainsFunc(terms, func(term parse.Expr) bool {
			x, ok := term.(*parse.Binary)
			comparesColumn := ok && x.Op == "=" && isColumn(x.Left)
			return comparesColumn && string(x.Right.Range().Text(sql)) == string(v.Text(sql))
		})
	}
	return false
}

// checkCode refuses a batched UPDATE if its key can change where no gateway sees the assignment.
func (g *Guard) checkCode(env plan.Env) error {
	if g.hasForeignParent {
		return Refuse("a cascade from another database can change its key meanwhile")
	}
	for _, r := range g.db.Routines() {
		if g.assigns(parse.Lexemes([]byte(r.Body), env.Mode.WithSQLMode(r.SQLMode))) {
			return Refuse("the routine %s may change its key meanwhile", r.Name)
		}
	}
	for _, t := range g.db.Tables() {
		for _, trigger := range t.AllTriggers() {
			if g.assigns(parse.Lexemes([]byte(trigger.Body), env.Mode.WithSQLMode(trigger.SQLMode))) {
				return Refuse("the trigger %s may change its key meanwhile", trigger.Name)
			}
		}
		for _, c := range g.columns[t] {
			if c.OnUpdate != "" || env.Props().TriggerAssigns(t, c.Name) {
				return Refuse("any update of table %s may change its key", t.Name)
			}
		}
	}
	return nil
}

// assigns reports whether a statement of stored code, which has no syntax tree, names a covered
// table and assigns one of its columns after the word UPDATE.
func (g *Guard) assigns(code parse.Cursor) bool {
	var tables []*catalog.Table
	updates := false
	for i, x := range code {
		if x.Word == ";" {
			tables, updates = nil, false
		}
		updates = updates || x.Word == "UPDATE"
		if g.Covers(x.Name) {
			tables = append(tables, g.db.Table(x.Name))
		}
		before := i - 1
		for code.At(before).Word == "." {
			before -= 2
		}
		startsItem := slices.Contains([]string{"SET", ",", "UPDATE"}, code.At(before).Word)
		isAssigned := updates && startsItem && code[i+1:].Is("=", ":=")
		if isAssigned && slices.ContainsFunc(tables, func(t *catalog.Table) bool { return g.has(t, x.Name) }) {
			return true
		}
	}
	return false
}
