package placement

import (
	"cmp"
	"slices"
	"strings"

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
	c.isMariaDB = s.Mode.MariaDB
	if c.def != nil {
		c.properties = s.Catalog.Database(db.Name).Properties
		name = c.def.Name
	}
	isSafe := len(x.Opaque) == 0 && !slices.ContainsFunc(x.Clauses, func(clause parse.AlterClause) bool {
		return !c.isSafe(clause)
	})
	if isSafe {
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

// rowCheck lists the clauses of ALTER TABLE that are known to succeed whatever rows the table has.
//
// Rows can fail more than the constraint that a clause adds. A server that rebuilds a table
// computes its generated columns again. One that copies it also checks every value against the
// session's sql_mode and the CHECK constraints, which may be stricter than when the row was
// written. So no clause is safe that makes a server copy the table.
type rowCheck struct {
	Statement
	def        *catalog.Table // nil if unknown
	properties catalog.Properties
	source     parse.Source
	isMariaDB  bool
}

func (r rowCheck) isSafe(clause parse.AlterClause) bool {
	switch c := clause.(type) {
	case *parse.RenameTableClause:
		return true
	case *parse.MethodClause:
		return c.Value != "COPY"
	case *parse.CommandClause:
		switchesKeys := c.Name == "ENABLE KEYS" || c.Name == "DISABLE KEYS"
		return switchesKeys || c.Name == "FORCE" && r.rebuildsInPlace()
	}
	// Other engines copy the table for most changes.
	if r.def == nil || r.def.Engine != "InnoDB" {
		return false
	}
	switch c := clause.(type) {
	case *parse.RenameClause:
		return true
	case *parse.SetClause:
		return c.Action != "ENFORCED"
	case *parse.OptionsClause:
		return !slices.ContainsFunc(c.Options, func(o parse.Option) bool { return !r.isSafeOption(o) })
	case *parse.DropClause:
		return r.isSafeDrop(c)
	case *parse.AddClause:
		return !slices.ContainsFunc(c.Elements, func(e parse.TableElement) bool { return !r.isSafeElement(e) })
	case *parse.ChangeClause:
		return r.rebuildsInPlace() && r.keepsStorage(c)
	}
	return false
}

// hasExpressions reports whether the table has generated columns, or the hidden ones behind a
// functional index or MariaDB's unique key on long values.
func (r rowCheck) hasExpressions() bool {
	isGenerated := func(c catalog.Column) bool { return c.Generated != "" }
	hasHiddenColumn := func(x catalog.Index) bool {
		isFunctional := slices.ContainsFunc(x.Parts, func(p catalog.IndexPart) bool { return p.Column == "" })
		return isFunctional || x.Type == "HASH"
	}
	return slices.ContainsFunc(r.def.Columns, isGenerated) || slices.ContainsFunc(r.def.Indexes, hasHiddenColumn)
}

// rebuildsInPlace reports whether InnoDB can rebuild the table without evaluating anything.
func (r rowCheck) rebuildsInPlace() bool {
	if r.def == nil || r.def.Engine != "InnoDB" || r.def.Versioned {
		return false
	}
	forcesCopy := func(x catalog.Index) bool { return x.Type == "FULLTEXT" || x.Type == "SPATIAL" }
	return !r.hasExpressions() && !slices.ContainsFunc(r.def.Indexes, forcesCopy)
}

func (r rowCheck) isSafeOption(o parse.Option) bool {
	keepsEngine := o.Name == "ENGINE" && strings.EqualFold(o.Value, "InnoDB")
	fitsAnyRow := o.Name == "ROW_FORMAT" && strings.EqualFold(o.Value, "DYNAMIC")
	onlyRebuilds := keepsEngine || fitsAnyRow
	return ddl.OnlyDescribesTable(o) || onlyRebuilds && r.rebuildsInPlace()
}

func (r rowCheck) isSafeDrop(c *parse.DropClause) bool {
	// InnoDB stores the rows in the primary key, or else in one of the unique keys. A server copies
	// the table if that key goes.
	hasPrimaryKey := slices.ContainsFunc(r.def.Indexes, func(x catalog.Index) bool { return x.Name == "PRIMARY" })
	mayStoreRows := func(x catalog.Index) bool { return x.Name == "PRIMARY" || x.Unique && !hasPrimaryKey }
	switch c.Part {
	case parse.PartForeignKey, parse.PartCheck:
		return true
	case parse.PartIndex, parse.PartConstraint:
		return !slices.ContainsFunc(r.def.Indexes, func(x catalog.Index) bool {
			return strings.EqualFold(x.Name, c.Name.Name) && (mayStoreRows(x) || x.Type == "HASH")
		})
	case parse.PartColumn:
		return r.rebuildsInPlace() && !slices.ContainsFunc(r.def.Indexes, func(x catalog.Index) bool {
			_, columns := r.def.KeyParts(x)
			getsNarrower := x.Unique && len(columns) > 1 // the key keeps its other columns
			return slices.Contains(columns, r.def.ColumnIndex(c.Name.Name)) && (getsNarrower || mayStoreRows(x))
		})
	}
	return false
}

func (r rowCheck) isSafeElement(element parse.TableElement) bool {
	switch e := element.(type) {
	case *parse.ForeignKeyDef:
		return r.NoKeyChecks && !r.hasExpressions() // it may add an index
	case *parse.IndexDef:
		// An index on a virtual column is the first to compute that column for all rows. A column
		// that the table lacks may be such a column under a new name.
		computesValues := slices.ContainsFunc(e.Parts, func(part parse.KeyPart) bool {
			c := r.def.Column(part.Column.Name)
			if c == nil {
				return part.Expr != nil || r.hasExpressions()
			}
			return c.Generated != ""
		})
		if e.Kind == "FULLTEXT" { // the first one rebuilds the table
			return !r.hasExpressions()
		}
		return e.Kind == "" && !computesValues
	case *parse.ColumnDef:
		c := r.properties.ColumnOf(r.source, e, "")
		// The implicit default of a date is zero, which sql_mode can forbid. A geometry has none.
		hasValidZero := c.Kind.Numeric() || c.Kind == value.KindString || c.Kind == value.KindBytes
		isFilled := c.Nullable || c.Default != "" || hasValidZero
		isPlain := !r.hasConstraint(e) && isConstantDefault(e.Default)
		return r.rebuildsInPlace() && isPlain && isFilled
	}
	return false
}

// isConstantDefault reports whether a new column gets one value for all rows. e may be nil.
func isConstantDefault(e parse.Expr) bool {
	switch x := e.(type) {
	case nil, *parse.Literal:
		return true
	case *parse.Unary:
		return isConstantDefault(x.Expr)
	case *parse.FuncCall:
		return x.Name == "CURRENT_TIMESTAMP" || x.Name == "NOW"
	}
	return false
}

func (r rowCheck) hasConstraint(c *parse.ColumnDef) bool {
	hasImplicitCheck := c.Type.Name == "JSON" && r.isMariaDB
	return c.Primary ||
		c.Unique ||
		c.AutoIncrement ||
		c.Generated != nil ||
		c.References != nil ||
		len(c.Checks) > 0 ||
		hasImplicitCheck
}

// keepsStorage reports whether a redefined column stores all its old values as they are, so that a
// server need not copy the table. That excludes even a wider integer type.
func (r rowCheck) keepsStorage(clause *parse.ChangeClause) bool {
	old := r.def.Column(clause.Old.Name)
	if old == nil {
		return false
	}
	// Frameworks repeat the whole definition to rename a column or to change its default.
	def := *clause.Column
	def.AutoIncrement = def.AutoIncrement != old.AutoIncrement
	c := r.properties.ColumnOf(r.source, clause.Column, r.def.Collation)
	if r.hasConstraint(&def) || old.Nullable && !c.Nullable {
		return false
	}
	switch {
	case c.Kind != old.Kind || c.Collation != old.Collation:
		return false
	case c.Kind == value.KindInt, c.Kind == value.KindUint:
		return c.MaxInteger() == old.MaxInteger()
	case c.Base == "varchar", c.Base == "varbinary":
		// The length of a value takes a second byte if the column can hold more than 255 bytes.
		const maxShort, maxBytesPerCharacter = 255, 4
		keepsLengthBytes := old.Length > maxShort || c.Length*maxBytesPerCharacter <= maxShort
		growsInPlace := c.Length > old.Length && keepsLengthBytes
		return c.Base == old.Base && (c.Length == old.Length || growsInPlace)
	}
	return c.SQL == old.SQL
}
