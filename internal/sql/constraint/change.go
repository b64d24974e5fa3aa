package constraint

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// SampleRows is the number of rows per shard that must fit a table's first vschema entry.
const SampleRows = 1000

// Query runs a query with one column on each serving primary of a database, in that database. It
// returns the values by shard name, with an entry for every shard.
type Query func(database, sql string) (map[string][]string, error)

// change is a proposed change to a schema or vschema.
type change struct {
	before, after Schema
	query         Query
	advice        string
	// isDDL is true if a statement makes the change, and the vschema only follows its new names.
	isDDL bool
}

// CheckDDL returns an error if running the statements on all shards of a database would create a
// Fault or hide rows. It ignores statements that are not DDL or do not parse.
func (s Schema) CheckDDL(database string, statements []string, query Query) error {
	db := s.VSchema.Database(database)
	current := s.Catalog.Database(database)
	if db == nil || current == nil {
		return nil
	}
	forbidsForeignKeys := db.ForeignKeyMode == "disallow"
	if !Applies(db) && !forbidsForeignKeys {
		return nil
	}
	d := ddl.NewDraft(current, s.Mode)
	for _, text := range statements {
		stmt, _ := parse.Parse([]byte(text), s.Mode)
		if x, ok := stmt.(*parse.DDLStmt); ok {
			d.Apply([]byte(text), x)
			// ALTER IGNORE truncates values even under a strict sql_mode.
			s.Session.Lenient = s.Session.Lenient || x.Ignore
		}
	}
	if d.AddsForeignKey && forbidsForeignKeys {
		return errcode.New(errcode.ForeignKeysRefused, database)
	}
	after := s
	after.Catalog = catalog.New(0, append(s.Catalog.Databases(), catalog.Merge(database, &d.Shard))...)
	if err := s.CheckRows(after, database, d.Origins, query); err != nil {
		return err
	}
	return cmp.Or(s.NewFaults(after, database)...).Err()
}

// CheckRows returns an error if DDL would hide or misplace rows, or leave duplicates in a unique
// key. after is the schema that it leads to. origins has the tables of the database to check, under
// their new names.
func (s Schema) CheckRows(after Schema, database string, origins map[string]*ddl.Origin, query Query) error {
	c := change{
		before: s, after: after, query: query, isDDL: true,
		advice: "first run ALTER TABLE ... SHARD BY NONE, or copy the rows into a new table",
	}
	return c.checkRows(after.VSchema.Database(database), origins)
}

// CheckVSchema is like CheckDDL for new vschemas. It checks the databases that the catalog has.
func (s Schema) CheckVSchema(next *vschema.Cluster, query Query) error {
	c := change{
		before: s, after: s, query: query,
		advice: "move the rows with ALTER TABLE ... SHARD BY, or use pelorus vschema apply --force",
	}
	c.after.VSchema = next
	for _, current := range s.Catalog.Databases() {
		old := s.VSchema.Database(current.Name)
		db := next.Database(current.Name)
		if db == nil || old == nil {
			continue
		}
		if err := keepsDefinitions(current, old, db); err != nil {
			return err
		}
		if err := c.checkRows(db, ddl.NewDraft(current, s.Mode).Origins); err != nil {
			return err
		}
		if err := cmp.Or(s.NewFaults(c.after, db.Name)...).Err(); err != nil {
			return err
		}
	}
	return nil
}

// keepsDefinitions refuses a vschema that changes what only DDL can change.
func keepsDefinitions(current *catalog.Database, old, db *vschema.Database) error {
	const operation = "apply the vschema of database "
	hasOtherShards := max(len(old.Shards), len(db.Shards)) > 1
	if old.Sharded != db.Sharded && hasOtherShards && !db.IsFirst() {
		return errcode.New(errcode.PlacementRefused, operation+db.Name,
			`"sharded" says which shards have its tables, and a vschema does not create or drop them`,
			"keep that field, which the first SHARD BY sets")
	}
	// A file from before the keys were added would drop them silently, and new ones are not checked
	// against the rows.
	for _, def := range current.Tables() {
		before, after := old.Document().Tables[def.Name], db.Document().Tables[def.Name]
		keepsKeys := reflect.DeepEqual(before.ForeignKeys, after.ForeignKeys)
		if !keepsKeys || !slices.Equal(before.GeneratedIndexes, after.GeneratedIndexes) {
			return errcode.New(errcode.PlacementRefused, operation+db.Name,
				"it changes the foreign_keys or generated_indexes of table "+def.Name,
				"start from the output of pelorus vschema show, and change foreign keys with ALTER TABLE")
		}
	}
	return nil
}

// NewFaults returns the faults that the objects of a database have in after, and not in s. An
// object that is faulty already must not block other changes, such as its own repair.
func (s Schema) NewFaults(after Schema, database string) (faults []*Fault) {
	known := map[string]bool{}
	for _, f := range s.Faults(database) {
		known[f.Object] = !f.Deferred
	}
	for _, f := range after.Faults(database) {
		if !f.Deferred && !known[f.Object] {
			faults = append(faults, f)
		}
	}
	return faults
}

func (c *change) checkRows(db *vschema.Database, origins map[string]*ddl.Origin) error {
	if db == nil || !db.Sharded {
		return nil
	}
	// Losing its entry makes a table unsharded, so the undeclared tables count too.
	for _, name := range slices.Sorted(maps.Keys(origins)) {
		o := origins[name]
		t := placed(db, name)
		def := c.after.Catalog.Table(db.Name, name)
		mayHaveRows := o != nil && def != nil && def.View == nil
		if !mayHaveRows || t == nil {
			continue
		}
		r := rowCheck{change: c, origin: o, table: t, database: cmp.Or(o.Database, db.Name)}
		r.old = c.before.Catalog.Table(r.database, o.Table)
		r.placement()
		if def != r.old { // the draft copies each table that a statement touches
			r.vindexColumns(def)
			r.columns(def)
			r.uniqueKeys(def)
		}
		if r.err != nil {
			return r.err
		}
	}
	return nil
}

// rowCheck tests the existing rows of one table. Its methods do nothing after a failure.
type rowCheck struct {
	*change
	origin   *ddl.Origin
	table    *vschema.Table // after the change
	old      *catalog.Table
	database string // of old
	err      error
}

func (r *rowCheck) read(database, table, item, where string, limit int) (rows map[string][]string) {
	if r.err == nil {
		rows, r.err = r.query(database, fmt.Sprintf("SELECT %s FROM %s WHERE %s LIMIT %d",
			item, value.Ident(table), where, limit))
	}
	return rows
}

func (r *rowCheck) rows(item, where string, limit int) map[string][]string {
	return r.read(r.database, r.old.Name, item, where, limit)
}

func hasRows(shards map[string][]string) bool {
	for _, rows := range shards {
		if len(rows) > 0 {
			return true
		}
	}
	return false
}

func (r *rowCheck) refuse(what string) {
	if r.err == nil {
		r.err = errcode.New(errcode.PlacementChange, r.table.String(), what, r.advice)
	}
}

// refuseRows refuses the change if a row matches. One shard has all rows wherever they belong, but
// lookup tables also store their keyspace IDs.
func (r *rowCheck) refuseRows(where, what string) {
	if rows := r.rows("1", where, 1); hasRows(rows) && (len(rows) > 1 || len(r.table.Owned()) > 0) {
		r.refuse(what)
	}
}

// SamePlacement reports whether two vschema entries give every row the same keyspace ID.
func SamePlacement(a, b *vschema.Table) bool { return samePlacement(a, b, &ddl.Origin{}) }

// samePlacement is like SamePlacement for a table whose columns may have been renamed.
func samePlacement(old, t *vschema.Table, o *ddl.Origin) bool {
	if old.Primary() != nil && t.Primary() != nil {
		return sameVindex(old.Primary(), t.Primary(), o)
	}
	return old.Primary() == t.Primary() && old.Reference == t.Reference && slices.Equal(old.Pinned, t.Pinned)
}

func sameVindex(old, cv *vschema.ColumnVindex, o *ddl.Origin) bool {
	return old.Mapping == cv.Mapping &&
		slices.EqualFunc(old.Columns, cv.Columns, func(a, b string) bool { return strings.EqualFold(a, o.Column(b)) })
}

// placement checks that the vschema entry after the change still finds the existing rows.
func (r *rowCheck) placement() {
	t := r.table
	db := r.before.VSchema.Database(r.database)
	old := placed(db, r.old.Name)
	// An entry that names a missing column has not placed the rows. The column was renamed on each
	// shard, and the vschema now follows.
	wasPlaced := old != nil && (old.Primary() == nil || !slices.ContainsFunc(old.Primary().Columns, r.lacksColumn))
	// The shards of an adopted keyspace have their rows before any table has an entry.
	if _, hasEntry := db.Document().Tables[r.old.Name]; !hasEntry {
		wasPlaced = false
	}
	switch {
	case old != nil && samePlacement(old, t, r.origin):
	case wasPlaced && db.Sharded:
		r.refuseRows("TRUE", "a change of its primary vindex or type")
	case !db.Sharded: // all rows are on its only shard
	case t.Primary() != nil:
		r.sample(t.Primary())
	default:
		r.sampleWhole()
	}
	for i := 1; i < len(t.ColumnVindexes); i++ {
		cv := &t.ColumnVindexes[i]
		isSame := func(o vschema.ColumnVindex) bool { return sameVindex(&o, cv, r.origin) }
		if _, isLookup := cv.Vindex.(vindex.Lookup); isLookup {
			r.lookup(old, cv)
		} else if old == nil || !slices.ContainsFunc(old.ColumnVindexes, isSame) {
			r.sample(cv)
		}
	}
}

// sampleWhole checks that the rows of a reference or pinned table are on the right shards.
func (r *rowCheck) sampleWhole() {
	count := -1
	for shard, rows := range r.rows("1", "TRUE", SampleRows) {
		copiesDiffer := r.table.Reference && count >= 0 && count != len(rows)
		isMisplaced := !r.table.Reference && len(rows) > 0 && !shardContains(shard, r.table.Pinned)
		if copiesDiffer || isMisplaced {
			r.refuse("becoming a reference or pinned table")
		}
		count = len(rows)
	}
}

func shardContains(shard string, id []byte) bool {
	keys, err := vindex.ParseShardName(shard)
	return err != nil || keys.Contains(id)
}

// sample checks that a functional vindex maps some rows of each shard to that shard.
func (r *rowCheck) sample(cv *vschema.ColumnVindex) {
	var items []string
	var types []catalog.Type
	for _, name := range cv.Columns {
		c := r.old.Column(r.origin.Column(name))
		if c == nil || c.Base == "timestamp" { // its text depends on the time zone
			return
		}
		item := value.Ident(c.Name)
		if c.Kind != value.KindBytes && c.Kind != value.KindBit {
			item = "CONVERT(" + item + " USING utf8mb4)"
		}
		items = append(items, "HEX(CAST("+item+" AS BINARY))")
		types = append(types, c.Type)
	}
	v := shardkey.ForRows(cv.Vindex, types)
	item := "CONCAT(" + strings.Join(items, ", ',', ") + ")"
	for shard, rows := range r.rows(item, item+" IS NOT NULL", SampleRows) {
		for _, row := range rows {
			if d := mapRow(v, types, row); d.Kind == vindex.DestID && !shardContains(shard, d.ID) {
				r.refuse("getting vindex " + cv.Name + ", which assigns them to other shards")
			}
		}
	}
}

var valueKinds = map[value.Kind]vindex.ValueKind{
	value.KindInt: vindex.Int, value.KindUint: vindex.Uint, value.KindDecimal: vindex.Decimal,
	value.KindFloat: vindex.Float, value.KindDouble: vindex.Float, value.KindBytes: vindex.Binary,
	value.KindBit: vindex.Binary,
}

// mapRow maps comma-separated hexadecimal values. It returns no ID if that fails.
func mapRow(v vindex.Vindex, types []catalog.Type, row string) (d vindex.Dest) {
	var values []vindex.Value
	for i, field := range strings.SplitN(row, ",", len(types)) {
		raw, _ := hex.DecodeString(field)
		values = append(values, vindex.Value{Kind: cmp.Or(valueKinds[types[i].Kind], vindex.Text), Raw: raw})
	}
	switch v := v.(type) {
	case vindex.MultiColumn:
		d, _ = v.MapMulti(values, nil)
	case vindex.Functional:
		d, _ = v.Map(values[0], nil)
	}
	return d
}

// vindexColumns checks that a table with rows keeps the columns that its vschema entry names.
// Gateways cannot write the table without them.
func (r *rowCheck) vindexColumns(def *catalog.Table) {
	for _, cv := range r.table.ColumnVindexes {
		for _, name := range cv.Columns {
			if indexFold(r.origin.Uncertain, name) >= 0 {
				r.refuseRows("TRUE", "a clause of unknown syntax that names vindex column "+name)
			}
			if r.old.Column(name) != nil && def.Column(name) == nil && hasRows(r.rows("1", "TRUE", 1)) {
				r.err = errcode.New(errcode.Unsupported,
					fmt.Sprintf("dropping or renaming column %s.%s, which vindex %s uses,", r.table, name, cv.Name),
					"run the statement on each shard with USE `KEYSPACE:SHARD`, then update the vschema")
			}
		}
	}
}

// columns checks the values that an ALTER TABLE computes on each shard.
func (r *rowCheck) columns(def *catalog.Table) {
	for i := range def.Columns {
		c := &def.Columns[i]
		old := r.old.Column(r.origin.Column(c.Name))
		cv := vindexOn(r.table, c.Name)
		// Each shard would number its rows from 1. Even a unique value would bypass a vindex.
		acceptsValues := r.before.NumbersRows || r.table.ShardLocal(vschema.AutoIncrement)
		needsCounter := cv != nil || !acceptsValues
		numbered := c.AutoIncrement && r.table.Primary() != nil && needsCounter
		if old == nil {
			// A secondary vindex ignores NULL, but any other value needs an entry or a certain
			// shard.
			getsValue := c.Default != "" || c.Generated != ""
			bypassesVindex := cv != nil && (cv == r.table.Primary() || getsValue)
			copiesDiffer := r.table.Reference && varies(c.Default, r.before.Mode)
			if numbered || bypassesVindex || copiesDiffer {
				r.refuseRows("TRUE", "each shard fills column "+c.Name)
			}
			continue
		}
		if numbered && !old.AutoIncrement { // a server renumbers only NULL and 0
			r.refuseRows("COALESCE("+value.Ident(old.Name)+", 0) = 0", "each shard fills column "+c.Name)
		}
		if where := keyChanges(old, c, r.before.Session.Lenient); cv != nil && where != "" {
			r.refuseRows(where, "the conversion of vindex column "+c.Name)
		}
	}
}

// keyChanges returns the condition for the rows whose canonical key may change when a column is
// redefined, or "" if there are none. Unless lenient is set, servers reject values that do not fit.
func keyChanges(from, to *catalog.Column, lenient bool) string {
	name := value.Ident(from.Name)
	exact := func(c *catalog.Column) bool {
		return c.Kind == value.KindInt || c.Kind == value.KindUint || c.Kind == value.KindDecimal
	}
	text := func(c *catalog.Column) bool { return c.Kind == value.KindString || c.Kind == value.KindBytes }
	trims := func(c *catalog.Column) bool { return c.Base == "char" || c.PadSpace() }
	var conditions []string
	when := func(applies bool, format string, args ...any) {
		if applies {
			conditions = append(conditions, fmt.Sprintf(format, args...))
		}
	}
	// A vindex maps an exact number and its plain decimal text to the same key.
	fromNumeral := exact(from) || from.Kind == value.KindString
	printsPlainly := exact(from) && !from.Zerofill || from.Kind == value.KindEnum
	switch {
	case to.Generated != "" && to.Generated != from.Generated:
		return "TRUE"
	case from.Definition() == to.Definition():
	case exact(to) && fromNumeral && from.Scale == to.Scale:
		when(!exact(from), "%s NOT REGEXP '^(0|-?[1-9][0-9]*)$'", name)
		when(lenient && to.Kind == value.KindDecimal, "ABS(%s) >= 1e%d", name, cmp.Or(to.Length, 10)-to.Scale)
		when(lenient && to.Kind != value.KindDecimal, "ABS(%s) > %d", name, to.MaxInteger())
		when(lenient && to.Unsigned, "%s < 0", name)
	case text(to) && (text(from) || printsPlainly):
		// BINARY pads with zero bytes, and even a strict server cuts off trailing spaces.
		when(to.Base == "binary", "LENGTH(%s) <> %d", name, to.Length)
		when(trims(from) != trims(to) || to.Length < from.Length && !trims(to), "%s LIKE '%% '", name)
		when(lenient && to.Length > 0, "CHAR_LENGTH(%s) > %d", name, to.Length)
		// ASCII has the same bytes in all these cases, so only other characters matter.
		reinterpreted := from.Kind != to.Kind && !strings.HasPrefix(from.Charset+to.Charset, "utf8")
		replaced := lenient && from.Charset != to.Charset && to.Charset != "utf8mb4"
		when(reinterpreted || replaced, "HEX(%s) NOT REGEXP '^([0-7].)*$'", name)
	case from.Kind == value.KindEnum && to.Kind == from.Kind &&
		!slices.ContainsFunc(from.Values, func(v string) bool { return !slices.Contains(to.Values, v) }):
	default:
		return name + " IS NOT NULL"
	}
	return strings.Join(conditions, " OR ")
}
