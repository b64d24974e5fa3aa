package placement

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Target is a placement in full. The zero value means unsharded at the home. A workflow can store
// it as JSON.
type Target struct {
	Reference bool     `json:"reference,omitempty"`
	Pinned    string   `json:"pinned,omitempty"` // a keyspace ID in hexadecimal
	Columns   []string `json:"columns,omitempty"`
	// Vindex maps the Columns. VindexName is the name to prefer for it, and may be empty.
	Vindex     vschema.VindexDoc `json:"vindex,omitzero"`
	VindexName string            `json:"vindex_name,omitempty"`
}

// TargetOf returns the current placement of a table.
func TargetOf(t *vschema.Table) Target {
	return targetIn(t.Database.Document(), t.Name)
}

func targetIn(doc *vschema.Document, table string) Target {
	entry := doc.Tables[table]
	switch {
	case !doc.Sharded: // vindexes may be declared before they are used
		return Target{}
	case doc.Placement(table) != vschema.Sharded:
		return Target{Reference: entry.Type == vschema.TypeReference, Pinned: entry.Pinned}
	}
	primary := entry.ColumnVindexes[0]
	return Target{Columns: columnsOf(primary), Vindex: doc.Vindexes[primary.Name], VindexName: primary.Name}
}

func columnsOf(cv vschema.ColumnVindexDoc) []string {
	if cv.Column != "" {
		return []string{cv.Column}
	}
	return cv.Columns
}

// Equal reports whether two targets put every row in the same place.
func (t Target) Equal(other Target) bool {
	sameKind := t.Reference == other.Reference && t.Pinned == other.Pinned
	return sameKind && sameNames(t.Columns, other.Columns) && sameVindex(t.Vindex, other.Vindex)
}

func sameVindex(a, b vschema.VindexDoc) bool {
	return a.Type == b.Type && a.Owner == b.Owner && maps.Equal(a.Params, b.Params)
}

func sameNames(a, b []string) bool { return slices.EqualFunc(a, b, strings.EqualFold) }

func indexFold(names []string, name string) int {
	return slices.IndexFunc(names, func(n string) bool { return strings.EqualFold(n, name) })
}

// needsAllShards reports whether only a spread database can have such a table.
func (t Target) needsAllShards() bool { return t.Reference || t.Pinned != "" || len(t.Columns) > 0 }

func isLookup(v vschema.VindexDoc) bool { return v.Params["table"] != "" }

// Types of vindexes that SHARD BY chooses.
const (
	forIntegers = "hash" // it maps a number alike in all integer types, with or without a sign
	forBytes    = "xxhash"
	forText     = "unicode_loose_xxhash"
	forColumns  = "multicol_xxhash"

	maxKeyColumns = 8 // the limit of forColumns
)

// Unfit returns why a column cannot be part of a sharding key, or "" if it can.
func Unfit(c *catalog.Column) string {
	switch {
	case c.Generated != "":
		return "it is generated, so its value is not known until a shard has stored the row"
	case c.OnUpdate != "":
		return "ON UPDATE changes it without moving the row"
	case c.Kind == value.KindFloat, c.Kind == value.KindDouble:
		return "floating-point values do not compare exactly"
	case c.Kind == value.KindJSON, c.Kind == value.KindGeometry, c.Kind == value.KindVector:
		return "values of type " + c.Base + " have no canonical form"
	}
	return ""
}

// defaultType returns the type of vindex that maps all values of a column, and if possible equal
// ones alike.
func defaultType(t *catalog.Type) string {
	switch {
	case t.Kind == value.KindInt, t.Kind == value.KindUint:
		return forIntegers
	case t.Kind != value.KindString:
		return forBytes
	}
	// Any vindex on text will do for a binary collation. None agrees with that of a particular
	// language, so gateways then enforce the table's unique keys themselves.
	typ, _ := shardkey.Fitting(t.Collation)
	return cmp.Or(typ, forText)
}

// alternatives returns the types that map all values of a column, map equal ones alike, and spread
// consecutive ones. The first is defaultType.
func alternatives(t *catalog.Type) []string {
	switch first := defaultType(t); {
	case first == forIntegers:
		return []string{first, forBytes, "binary_md5"}
	case first == forBytes:
		return []string{first, "binary_md5"}
	case first != forText:
		return []string{first}
	case strings.HasSuffix(t.Collation, "_bin"):
		return []string{first, "unicode_loose_md5", forBytes, "binary_md5"}
	}
	return []string{forText, "unicode_loose_md5"}
}

// defaultTypes returns the defaultType of each column. The table must have them all.
func defaultTypes(def *catalog.Table, columns []string) (types []string) {
	for _, name := range columns {
		types = append(types, defaultType(&def.Column(name).Type))
	}
	return types
}

// combine returns a vindex of type outer over one type for each column.
func combine(outer string, types []string) vschema.VindexDoc {
	if len(types) == 1 && outer == forColumns {
		return vschema.VindexDoc{Type: types[0]}
	}
	return vschema.VindexDoc{Type: outer, Params: map[string]string{
		"column_count": strconv.Itoa(len(types)), "column_vindex": strings.Join(types, ","),
	}}
}

func hasColumns(def *catalog.Table, columns []string) bool {
	return !slices.ContainsFunc(columns, func(name string) bool { return def.Column(name) == nil })
}

// suits reports whether a vindex can map the columns, and gives equal values one keyspace ID.
func suits(doc vschema.VindexDoc, def *catalog.Table, columns []string) bool {
	v, err := vindex.New(doc.Type, "", doc.Params, vindex.Options{})
	if err != nil || v.NeedsLookup() || !hasColumns(def, columns) {
		return false
	}
	for i, name := range columns {
		t := &def.Column(name).Type
		var fits bool
		want := defaultType(t)
		switch input := vindex.InputOf(v, i); input {
		case vindex.InputNumber:
			fits = want == forIntegers
		case vindex.InputLoose:
			fits = want == forText
		case vindex.InputBytes:
			fits = slices.Contains(alternatives(t), forBytes)
		default:
			_, fitting := shardkey.Fitting(t.Collation)
			fits = input == fitting
		}
		if !fits {
			return false
		}
	}
	return true
}

// resolve returns the target that a clause describes for a table. current is the placement to keep
// if the clause describes it too, and may be the zero value.
func (p *planner) resolve(n tableName, by *parse.ShardBy, current Target) (Target, error) {
	if len(by.Columns) == 0 {
		return Target{Reference: by.Reference}, nil
	}
	def := p.def(n)
	var columns []string
	for _, name := range parse.NamesOf(by.Columns) {
		c := def.Column(name)
		switch {
		case c == nil:
			return Target{}, noKeyColumn(name)
		case indexFold(columns, name) >= 0:
			return Target{}, wire.Errorf(errno.DuplicateColumn, "Duplicate column name '%s'", name)
		case Unfit(c) != "":
			return Target{}, errcode.New(errcode.BadShardingKey, n, c.Name, Unfit(c))
		}
		columns = append(columns, c.Name)
	}
	refuse := func(reason string) (Target, error) {
		return Target{}, errcode.New(errcode.BadShardingKey, n, strings.Join(columns, ", "), reason)
	}
	if len(columns) > maxKeyColumns {
		return refuse("a sharding key has at most " + strconv.Itoa(maxKeyColumns) + " columns")
	}
	if len(by.Using) == 0 {
		if sameNames(columns, current.Columns) {
			return current, nil
		}
		return p.choose(n, columns), nil
	}

	var types []string
	for _, name := range parse.NamesOf(by.Using) {
		types = append(types, strings.ToLower(name))
	}
	outer := forColumns
	switch {
	case len(types) == 1 && (types[0] == "multicol" || types[0] == forColumns):
		outer = types[0]
		types = defaultTypes(def, columns)
	case len(types) == 1:
		types = slices.Repeat(types, len(columns))
	case len(types) != len(columns):
		return refuse("USING needs one type of vindex, or one for each column")
	}
	for _, typ := range types {
		if !isPlainType(typ) {
			return refuse(typ + " is not a type of vindex that works without parameters")
		}
	}
	return Target{Columns: columns, Vindex: combine(outer, types)}, nil
}

// isPlainType reports whether USING can name a type of vindex for one column.
func isPlainType(typ string) bool {
	v, err := vindex.New(typ, "", nil, vindex.Options{})
	_, isFunctional := v.(vindex.Functional)
	return err == nil && isFunctional
}

// choose returns the target that shards a table by some of its columns.
func (p *planner) choose(n tableName, columns []string) Target {
	def := p.def(n)
	// With the vindex of the table at the other end, a foreign key on these columns is local.
	for _, k := range p.keys {
		other, own, theirs := k.parent(), k.Columns, k.ParentColumns
		if k.child != n {
			other, own, theirs = k.child, k.ParentColumns, k.Columns
		}
		isLinked := k.child == n || k.parent() == n
		if !isLinked || other == n || other.database != n.database {
			continue
		}
		target := targetIn(p.document(n.database), other.table)
		matches := slices.EqualFunc(columns, target.Columns, func(a, b string) bool {
			i := indexFold(own, a)
			return i >= 0 && i == indexFold(theirs, b)
		})
		if matches && suits(target.Vindex, def, columns) {
			target.Columns = columns
			return target
		}
	}
	if len(columns) > 1 {
		return Target{Columns: columns, Vindex: combine(forColumns, defaultTypes(def, columns))}
	}

	// Many schemas have no foreign keys. Their joins stay on one shard if all columns of one kind
	// have the same type of vindex.
	typ := &def.Column(columns[0]).Type
	uses := map[string]int{}
	for _, t := range p.before.VSchema.Database(n.database).Tables() {
		key := t.Primary()
		if key == nil || t.Name == n.table {
			continue
		}
		c := p.before.Catalog.Table(n.database, t.Name).Column(key.Columns[0])
		if c != nil && defaultType(&c.Type) == defaultType(typ) {
			uses[key.Vindex.Type()]++
		}
	}
	// MaxFunc returns the first of equal elements, which is the default.
	usual := slices.MaxFunc(alternatives(typ), func(a, b string) int { return cmp.Compare(uses[a], uses[b]) })
	return Target{Columns: columns, Vindex: vschema.VindexDoc{Type: usual}}
}

// Resolve returns the target that a SHARD BY clause describes for an existing table. s needs only
// the catalog of the table's database.
func Resolve(s constraint.Schema, database, table string, by *parse.ShardBy) (Target, error) {
	p, err := newPlanner(s, []string{database})
	if err != nil {
		return Target{}, err
	}
	n := p.named(database, table)
	if p.def(n) == nil {
		return Target{}, noTable(n)
	}
	return p.resolveExisting(n, by)
}

func (p *planner) resolveExisting(n tableName, by *parse.ShardBy) (Target, error) {
	current := targetIn(p.document(n.database), n.table)
	// Naming the same columns again replaces a vindex that does not fit their collation.
	if !isLookup(current.Vindex) && !suits(current.Vindex, p.def(n), current.Columns) {
		current = Target{}
	}
	return p.resolve(n, by, current)
}

// Clause returns the clause with which CREATE TABLE gives a table its current placement, such as
// "SHARD BY (`id`)", or "" if it needs none. See Comment.
//
// The clause is exact for all that SHARD BY can create, and for any vindex without parameters. For
// another primary vindex it names only the columns. A pinned table counts as unsharded. Secondary
// vindexes, sequences and shard_local have no clause.
func Clause(c *catalog.Catalog, t *vschema.Table) string {
	db := t.Database
	def := c.Table(db.Name, t.Name)
	target := TargetOf(t)
	isUnfit := func(name string) bool { return def.Column(name) == nil || Unfit(def.Column(name)) != "" }
	switch {
	case def == nil || def.View != nil:
		return ""
	case target.Reference:
		return "SHARD BY REFERENCE"
	case len(target.Columns) == 0 && db.AutoShard && len(autoColumns(def)) > 0:
		return "SHARD BY NONE"
	case len(target.Columns) == 0 || slices.ContainsFunc(target.Columns, isUnfit):
		return ""
	}
	clause := "SHARD BY (" + catalog.Idents(target.Columns) + ")"
	// Without USING, the tables that a dump has created before can affect the choice.
	hasOtherVindex := func(other *vschema.Table) bool {
		its := TargetOf(other)
		def := c.Table(db.Name, other.Name)
		isSharded := len(its.Columns) > 0 && hasColumns(def, its.Columns)
		return isSharded && !sameVindex(its.Vindex, combine(forColumns, defaultTypes(def, its.Columns)))
	}
	switch v := target.Vindex; {
	case !slices.ContainsFunc(db.Tables(), hasOtherVindex):
	case len(v.Params) == 0:
		clause += " USING " + v.Type
	case v.Type == forColumns && v.Params["column_vindex"] != "":
		clause += " USING (" + v.Params["column_vindex"] + ")"
	case v.Type == "multicol":
		clause += " USING multicol"
	}
	return clause
}

// Comment returns a clause inside a parse.PlacementComment, or "" for an empty clause. It returns
// the bare clause if a name in it would end the comment.
func Comment(clause string) string {
	if clause == "" || strings.Contains(clause, "*/") || strings.Contains(clause, "/*") {
		return clause
	}
	return parse.PlacementComment + " " + clause + " */"
}

// autoColumns returns the sharding key that SHARDING = AUTO gives a table, or nil.
func autoColumns(def *catalog.Table) (columns []string) {
	// Writes to several shards are atomic only in InnoDB.
	if def.PrimaryKey() == nil || !isInnoDB(def) || sequenceUser(def) != nil {
		return nil
	}
	for _, part := range def.PrimaryKey().Parts {
		// Any part of the key keeps equal keys together. A TIMESTAMP would fail all writes under a
		// named time zone.
		c := def.Column(part.Column)
		isUsable := c != nil && Unfit(c) == "" && c.Base != "timestamp"
		if isUsable && part.Prefix == 0 {
			columns = append(columns, c.Name)
		}
	}
	return columns[:min(len(columns), maxKeyColumns)]
}

// sequenceUser returns a column whose default draws from a MariaDB sequence, or nil. Each shard
// would draw from its own copy of the sequence.
func sequenceUser(def *catalog.Table) *catalog.Column {
	for i, c := range def.Columns {
		if !c.DefaultIsExpr {
			continue
		}
		stmt, _ := parse.Parse([]byte("DO "+c.Default), parse.Mode{MariaDB: true})
		if do, ok := stmt.(*parse.DoStmt); ok && ddl.FindImpure(do.Exprs, props.Sequence) != nil {
			return &def.Columns[i]
		}
	}
	return nil
}

const (
	sequenceReason = "each shard would fill column %s from its own copy of the sequence"
	sequenceFix    = "use AUTO_INCREMENT, or leave the table unsharded"
)

// checkSequences refuses a statement that gives a sharded or reference table such a default.
func (p *planner) checkSequences(n tableName, old *catalog.Table) error {
	c := sequenceUser(p.def(n))
	wasAccepted := old != nil && sequenceUser(old) != nil
	if c == nil || wasAccepted || p.document(n.database).Placement(n.table) == vschema.Unsharded {
		return nil
	}
	return errcode.New(errcode.PlacementRefused, "use a sequence in table "+n.String(),
		fmt.Sprintf(sequenceReason, c.Name), sequenceFix)
}

func isInnoDB(def *catalog.Table) bool { return strings.EqualFold(def.Engine, "InnoDB") }
