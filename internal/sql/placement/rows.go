package placement

import (
	"cmp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// rowsAtRisk returns Change.Rows. sql is the statement for the servers.
func rowsAtRisk(s constraint.Schema, st Statement, sql []byte) vindex.Dest {
	if !ddl.AltersTable(st.Tree) {
		return vindex.Dest{}
	}
	if stmt, err := parse.Parse(sql, s.Mode); err == nil {
		st.SQL = sql
		st.Tree = ddl.Of(stmt)
	}
	x := st.Tree
	db := s.VSchema.Database(cmp.Or(x.Tables[0].Schema.Name, st.Database))
	if db == nil {
		return vindex.Dest{}
	}
	name := x.Tables[0].Name.Name
	c := rowCheck{Statement: st, def: s.Catalog.Table(db.Name, name), source: parse.NewSource(st.SQL, s.Mode)}
	if c.def != nil {
		c.properties = s.Catalog.Database(db.Name).Properties
		name = c.def.Name
	}
	if len(x.Opaque) == 0 && !slices.ContainsFunc(x.Clauses, c.readsRows) {
		return vindex.Dest{}
	}
	switch t := db.Resolve(name); {
	case t == nil || t.Placement() == vschema.Sharded:
		return vindex.Dest{Kind: vindex.DestRange}
	case t.Placement() == vschema.Reference: // any copy will do
		return vindex.Dest{Kind: vindex.DestID, ID: db.Home}
	default:
		return vindex.Dest{Kind: vindex.DestID, ID: t.KeyspaceID()}
	}
}

type rowCheck struct {
	Statement
	def        *catalog.Table // nil if unknown
	properties catalog.Properties
	source     parse.Source
}

// readsRows reports whether a clause can succeed for some rows and fail for others. It says so for
// all that it does not know.
func (r rowCheck) readsRows(clause parse.AlterClause) bool {
	switch c := clause.(type) {
	case *parse.RenameClause, *parse.RenameTableClause, *parse.MethodClause:
		return false
	case *parse.SetClause:
		return c.Action == "ENFORCED"
	case *parse.CommandClause:
		return c.Name != "ENABLE KEYS" && c.Name != "DISABLE KEYS"
	case *parse.OptionsClause:
		harmless := []string{"COMMENT", "AUTO_INCREMENT", "CHARSET", "COLLATE"}
		return slices.ContainsFunc(c.Options, func(o parse.Option) bool { return !slices.Contains(harmless, o.Name) })
	case *parse.DropClause:
		return c.Part == parse.PartColumn && r.narrowsUniqueKey(c.Name.Name)
	case *parse.AddClause:
		return slices.ContainsFunc(c.Elements, r.constrains)
	case *parse.ChangeClause:
		return !r.keepsValues(c)
	}
	return true
}

// narrowsUniqueKey reports whether a unique key has a column and others. It keeps those when the
// column is dropped.
func (r rowCheck) narrowsUniqueKey(column string) bool {
	return r.def == nil || slices.ContainsFunc(r.def.Indexes, func(x catalog.Index) bool {
		_, columns := r.def.KeyParts(x)
		return x.Unique && len(columns) > 1 && slices.Contains(columns, r.def.ColumnIndex(column))
	})
}

// constrains reports whether existing rows can violate a new element.
func (r rowCheck) constrains(element parse.TableElement) bool {
	switch e := element.(type) {
	case *parse.ForeignKeyDef:
		return !r.NoKeyChecks
	case *parse.IndexDef:
		hasExpression := slices.ContainsFunc(e.Parts, func(part parse.KeyPart) bool { return part.Expr != nil })
		return hasExpression || e.Kind != "" && e.Kind != "FULLTEXT"
	case *parse.ColumnDef:
		c := r.properties.ColumnOf(r.source, e, "")
		// The implicit default of a date is zero, which sql_mode can forbid. A geometry has none.
		hasValidZero := c.Kind.Numeric() || c.Kind == value.KindString || c.Kind == value.KindBytes
		isFilled := c.Nullable || c.Default != "" || hasValidZero
		_, isComputed := e.Default.(*parse.Paren)
		return hasConstraint(e) || isComputed || !isFilled
	}
	return true
}

func hasConstraint(c *parse.ColumnDef) bool {
	return c.Primary ||
		c.Unique ||
		c.AutoIncrement ||
		c.Generated != nil ||
		c.References != nil ||
		len(c.Checks) > 0
}

// keepsValues reports whether a redefined column accepts all its old values as they are.
func (r rowCheck) keepsValues(clause *parse.ChangeClause) bool {
	old := r.def.Column(clause.Old.Name)
	if old == nil {
		return false
	}
	// Frameworks repeat the whole definition to rename a column or to change its default.
	def := *clause.Column
	def.AutoIncrement = def.AutoIncrement && !old.AutoIncrement
	c := r.properties.ColumnOf(r.source, clause.Column, r.def.Collation)
	if hasConstraint(&def) || old.Nullable && !c.Nullable {
		return false
	}
	switch {
	case c.Kind != old.Kind || c.Collation != old.Collation:
		return false
	case c.Kind == value.KindInt, c.Kind == value.KindUint:
		return c.MaxInteger() >= old.MaxInteger()
	case c.Base == "varchar", c.Base == "varbinary":
		return c.Base == old.Base && c.Length >= old.Length
	}
	return c.SQL == old.SQL
}
