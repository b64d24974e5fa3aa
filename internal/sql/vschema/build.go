package vschema

import (
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// Problem is a validation error in a vschema or in the routing rules.
type Problem struct {
	Database string // empty: the routing rules
	Path     string // JSON path, such as tables.orders.column_vindexes[0]
	Err      error
}

func (p *Problem) Error() string {
	if p.Database == "" {
		return "routing rules: " + p.Path + ": " + p.Err.Error()
	}
	return "keyspace " + p.Database + ": " + p.Path + ": " + p.Err.Error()
}

// Unwrap returns Err.
func (p *Problem) Unwrap() error { return p.Err }

// builder builds a Cluster. Cluster.Recompile runs each of its steps once, in order.
type builder struct {
	cluster  *Cluster
	problems []error
}

func (b *builder) problem(db *Database, path string, err error) error {
	p := &Problem{Database: db.Name, Path: path, Err: err}
	b.problems = append(b.problems, p)
	db.hasProblems = true
	return errcode.Wrap(errcode.InvalidVSchema, p, db.Name, path+": "+err.Error())
}

// invalidateTable records a problem with a table. Queries on the table fail with its first problem.
func (b *builder) invalidateTable(t *Table, path string, err error) {
	wrapped := b.problem(t.Database, "tables."+t.Name+path, err)
	if t.broken == nil {
		t.broken = wrapped
	}
}

func (b *builder) addDatabase(name string, src *source) *Database {
	in := src.Input
	db := &Database{
		Name: name, Keyspace: cmp.Or(in.Keyspace, name), Home: in.Home, AutoShard: in.AutoShard,
		Generation: in.Generation,
		tables:     map[string]*Table{}, vindexes: map[string]vindex.Vindex{}, source: src,
	}
	if len(db.Home) == 0 {
		db.Home = DefaultHome()
	}
	ranges := make([]vindex.KeyRange, 0, len(in.Shards))
	for _, shard := range in.Shards {
		r, err := vindex.ParseShardName(shard)
		if err != nil {
			b.problem(db, "shards", err)
			continue
		}
		db.Shards = append(db.Shards, ShardInfo{Name: shard, Range: r})
		ranges = append(ranges, r)
	}
	slices.SortFunc(db.Shards, func(a, b ShardInfo) int { return vindex.CompareRanges(a.Range, b.Range) })
	// An unsharded database that is being resharded still has its original shard alongside the new
	// ones.
	isDivided := len(ranges) > 0 && !slices.ContainsFunc(ranges, vindex.KeyRange.IsComplete)
	// Every server of a keyspace has its first database.
	mustBeSpread := isDivided && db.IsFirst()
	switch doc := src.doc; {
	case src.err != nil:
		db.Sharded = true // the tables are unknown, so none may be used
		db.broken = b.problem(db, "vschema", src.err)
	case doc == nil:
		db.Sharded = mustBeSpread
	default:
		db.local = doc.ShardLocal
		db.Sharded = doc.Sharded
		db.RequireExplicitRouting = doc.RequireExplicitRouting
		db.ForeignKeyMode = doc.ForeignKeyMode
		db.OwnNamedLocks = doc.OwnNamedLocks
		db.ReadAtomicity = doc.ReadAtomicity
		if err := doc.ReadAtomicity.Check(); err != nil {
			db.broken = b.problem(db, "read_atomicity", err)
		}
		if mustBeSpread && !db.Sharded {
			db.broken = b.problem(db, "sharded", fmt.Errorf("is false, but the keyspace has the shards %s",
				strings.Join(in.Shards, ", ")))
		}
	}
	if !db.Sharded && !db.IsFirst() {
		db.Shards = slices.Clone(ShardsFor(db.Shards, vindex.Dest{Kind: vindex.DestID, ID: db.Home}))
	}
	return db
}

func (b *builder) addTables(db *Database, doc *Document) {
	for _, name := range slices.Sorted(maps.Keys(doc.Tables)) {
		td := doc.Tables[name]
		t := &Table{
			Database: db, Name: name, Type: td.Type, Reference: td.Type == TypeReference,
			Authoritative: td.ColumnListAuthoritative, local: td.ShardLocal,
		}
		db.tables[name] = t
		if td.Pinned != "" {
			id, err := hex.DecodeString(td.Pinned)
			if err != nil {
				b.invalidateTable(t, ".pinned", err)
			}
			t.Pinned = id
		}
		b.addColumns(t, td)
		hasVindexes := len(td.ColumnVindexes) > 0
		fixedLocation := t.Reference || td.Pinned != ""
		switch {
		case reserved.IsIndexTable(name):
			b.invalidateTable(t, "", errors.New("the name is reserved for global indexes, which need no entry"))
		case td.Source != "" && !t.Reference:
			b.invalidateTable(t, ".source", errors.New("only a table of type reference has a source"))
		case !db.Sharded: // the other rules are about placement
		case !fixedLocation && !hasVindexes:
			t.Pinned = db.Home
		case t.Type == TypeSequence && td.Pinned == "":
			b.invalidateTable(t, ".type",
				errors.New("a sequence belongs in an unsharded keyspace, or must be pinned to a keyspace id"))
		case fixedLocation && hasVindexes:
			b.invalidateTable(t, ".column_vindexes",
				errors.New("a reference or pinned table has no vindexes: remove column_vindexes"))
		}
		db.leavesHome = db.leavesHome || !t.AtHome()
	}
}

func (b *builder) addColumns(t *Table, td TableDoc) {
	for i, c := range td.Columns {
		path := fmt.Sprintf(".columns[%d].name", i)
		if err := checkName(c.Name); err != nil {
			b.invalidateTable(t, path, err)
		}
		if t.Column(c.Name) != nil {
			b.invalidateTable(t, path, fmt.Errorf("column %s is duplicated", c.Name))
		}
		t.Columns = append(t.Columns, Column{
			Name: c.Name, Type: c.Type, Collation: c.CollationName, Invisible: c.Invisible,
		})
	}
}

// addVindexes creates the vindexes. If one is invalid, addColumnVindexes later invalidates the
// tables that use it.
func (b *builder) addVindexes(db *Database, doc *Document) {
	for _, name := range slices.Sorted(maps.Keys(doc.Vindexes)) {
		vd := doc.Vindexes[name]
		path := "vindexes." + name
		v, err := vindex.New(vd.Type, name, b.qualified(db, vd), b.cluster.opts)
		if err != nil {
			b.problem(db, path, err)
			continue
		}
		if vd.Owner != "" {
			if err := checkOwner(doc, name, vd.Owner); err != nil {
				b.problem(db, path+".owner", err)
				continue
			}
		}
		db.vindexes[name] = v
	}
}

// checkOwner checks that the owner's writes will maintain the lookup table. An unused vindex has no
// effect and may exist before its owner, because ALTER VSCHEMA creates them in separate statements.
func checkOwner(doc *Document, name, owner string) error {
	uses := func(t TableDoc) bool {
		return slices.ContainsFunc(t.ColumnVindexes, func(cv ColumnVindexDoc) bool { return cv.Name == name })
	}
	t, ok := doc.Tables[owner]
	switch {
	case ok && uses(t), !slices.ContainsFunc(sortedByName(doc.Tables), uses):
		return nil
	case !ok:
		return fmt.Errorf("there is no table %s in the keyspace", owner)
	}
	return fmt.Errorf("table %s does not use the vindex in its column_vindexes", owner)
}

// qualified returns the vindex parameters with the lookup table qualified by its database, if the
// unqualified name can be resolved.
func (b *builder) qualified(db *Database, vd VindexDoc) map[string]string {
	table, ok := vd.Params["table"]
	if !ok {
		return vd.Params
	}
	database, name, err := splitTable(strings.TrimSpace(table))
	if err != nil || database != "" {
		return vd.Params
	}
	resolved := b.findUnqualified(db, name)
	if resolved == nil {
		return vd.Params
	}
	params := maps.Clone(vd.Params)
	params["table"] = resolved.Database.Name + "." + name
	return params
}

// findUnqualified resolves an unqualified table name. It prefers database k, and otherwise requires
// exactly one match in the other databases.
func (b *builder) findUnqualified(db *Database, name string) *Table {
	if t := db.tables[name]; t != nil {
		return t
	}
	var found []*Table
	for _, database := range b.cluster.sorted {
		if t := database.tables[name]; t != nil {
			found = append(found, t)
		}
	}
	if found = preferFirst(found); len(found) != 1 {
		return nil
	}
	return found[0]
}

// preferFirst keeps the tables of first databases without require_explicit_routing, unless there
// are none. A restored copy or a new tenant thus makes no name in another vschema ambiguous.
func preferFirst(tables []*Table) []*Table {
	preferred := slices.DeleteFunc(slices.Clone(tables), func(t *Table) bool {
		return !t.Database.IsFirst() || t.Database.RequireExplicitRouting
	})
	if len(preferred) == 0 {
		return tables
	}
	return preferred
}

// resolve finds a table that a vschema names as table or database.table. A table in a compact
// database need not be declared. In a spread one it must, because vschemas can be applied in any
// order, and rows written to the home would be misplaced once its entry arrives.
func (b *builder) resolve(db *Database, name string) (*Table, error) {
	database, table, err := splitTable(strings.TrimSpace(name))
	if err != nil {
		return nil, err
	}
	if database == "" {
		if t := b.findUnqualified(db, table); t != nil {
			return t, nil
		}
		return nil, unresolvedError{
			fmt.Errorf("no keyspace, or more than one, declares a table %s: write it as keyspace.table", table),
		}
	}
	target := b.cluster.databases[database]
	switch {
	case target == nil:
		return nil, unresolvedError{
			fmt.Errorf("there is no keyspace %s", database),
		}
	case target.tables[table] != nil:
		return target.tables[table], nil
	case target.Sharded:
		return nil, unresolvedError{
			fmt.Errorf("keyspace %s is sharded and declares no table %s", database, table),
		}
	}
	return &Table{Database: target, Name: table}, nil
}

func (b *builder) addColumnVindexes(db *Database, doc *Document) {
	if !db.Sharded {
		return // vindexes may be declared before resharding, but are not used yet
	}
	for _, t := range db.Tables() {
		if t.Reference || t.Pinned != nil {
			continue
		}
		for i, cvd := range doc.Tables[t.Name].ColumnVindexes {
			path := fmt.Sprintf(".column_vindexes[%d]", i)
			cv, err := b.columnVindex(t, cvd, doc)
			if err == nil && i == 0 {
				err = checkPrimary(cv)
			}
			if _, multi := cv.Vindex.(vindex.MultiColumn); err == nil && multi && i > 0 {
				err = fmt.Errorf("vindex %s maps several columns and can only be the primary (first) one", cv.Name)
			}
			if err != nil {
				b.invalidateTable(t, path, err)
				continue
			}
			t.ColumnVindexes = append(t.ColumnVindexes, cv)
		}
	}
}

func checkPrimary(cv ColumnVindex) error {
	switch {
	case !cv.Vindex.Unique():
		return fmt.Errorf("the primary (first) vindex must be unique, and type %s of %s is not",
			cv.Vindex.Type(), cv.Name)
	case cv.Owned:
		return fmt.Errorf("the primary (first) vindex %s can't be owned by its table: the lookup row could not be "+
			"written before the row's shard is known", cv.Name)
	}
	return nil
}

func (b *builder) columnVindex(t *Table, d ColumnVindexDoc, doc *Document) (ColumnVindex, error) {
	cv := ColumnVindex{Name: d.Name, Columns: d.Columns}
	vd, ok := doc.Vindexes[d.Name]
	switch {
	case d.Name == "":
		return cv, errors.New("name is missing: want the name of a vindex")
	case !ok:
		return cv, fmt.Errorf("the keyspace has no vindex %s", d.Name)
	case d.Column != "" && len(d.Columns) > 0:
		return cv, errors.New("give column or columns, not both")
	case d.Column != "":
		cv.Columns = []string{d.Column}
	case len(d.Columns) == 0:
		return cv, errors.New("column or columns is missing")
	}
	if cv.Vindex, ok = t.Database.vindexes[d.Name]; !ok {
		return cv, fmt.Errorf("vindex %s is not usable (its definition is invalid)", d.Name)
	}
	if err := checkColumns(t, cv); err != nil {
		return cv, err
	}
	lookup, ok := cv.Vindex.(vindex.Lookup)
	if !ok {
		cv.Mapping = fmt.Sprint(vd.Type, vd.Params)
		return cv, nil
	}
	cv.Owned = vd.Owner == t.Name
	lt := lookup.Table()
	name := lt.Name
	if lt.Database != "" {
		name = lt.Database + "." + lt.Name
	}
	table, err := b.resolve(t.Database, name)
	if err != nil {
		return cv, fmt.Errorf("vindex %s: lookup table %s: %w", d.Name, name, err)
	}
	cv.Lookup = table
	cv.Mapping = fmt.Sprint(table, lt.FromColumns)
	return cv, nil
}

// checkColumns checks that a column vindex has the right number of columns and no duplicates. If
// the table's column list is authoritative, it must include each of them.
func checkColumns(t *Table, cv ColumnVindex) error {
	want := 1
	switch v := cv.Vindex.(type) {
	case vindex.MultiColumn:
		want = v.Columns()
	case vindex.Lookup:
		want = len(v.Table().FromColumns)
	}
	if len(cv.Columns) != want {
		return fmt.Errorf("vindex %s of type %s maps %d columns, and %d are given",
			cv.Name, cv.Vindex.Type(), want, len(cv.Columns))
	}
	for i, c := range cv.Columns {
		if err := checkName(c); err != nil {
			return fmt.Errorf("column %d: %w", i+1, err)
		}
		if cv.Index(c) != i {
			return fmt.Errorf("column %s is duplicated", c)
		}
		if t.Authoritative && t.Column(c) == nil {
			return fmt.Errorf("column %s is not in the table's columns, and column_list_authoritative is set", c)
		}
	}
	return nil
}

func (b *builder) addSequences(db *Database, doc *Document) {
	for _, t := range db.Tables() {
		d := doc.Tables[t.Name].AutoIncrement
		if d == nil {
			continue
		}
		if err := checkName(d.Column); err != nil {
			b.invalidateTable(t, ".auto_increment.column", err)
			continue
		}
		seq, err := b.resolve(db, d.Sequence)
		switch {
		case err != nil:
			err = fmt.Errorf("sequence %q: %w", d.Sequence, err)
		case seq.Type != TypeSequence && (seq.Database.Sharded || seq == t):
			// In an unsharded database, a sequence needs no declaration, like any other table.
			err = unresolvedError{
				fmt.Errorf(`table %s is not declared with "type": "sequence"`, seq),
			}
		case seq.broken != nil:
			err = fmt.Errorf("the definition of sequence %s is invalid", seq)
		case t.Authoritative && t.Column(d.Column) == nil:
			err = fmt.Errorf("column %s is not in the table's columns, and column_list_authoritative is set", d.Column)
		}
		if err != nil {
			b.invalidateTable(t, ".auto_increment", err)
			continue
		}
		t.AutoIncrement = &AutoInc{Column: d.Column, Sequence: seq}
	}
}

func (b *builder) addSources(db *Database, doc *Document) {
	for _, t := range db.Tables() {
		name := doc.Tables[t.Name].Source
		if name == "" || !t.Reference {
			continue
		}
		source, err := b.resolve(db, name)
		// A copy usually has the name of its source, and resolve prefers the copy's own database.
		if source == t && !strings.Contains(name, ".") {
			source, err = b.findSource(t.Name)
		}
		switch {
		case err != nil:
		case source.Database == db:
			err = fmt.Errorf("table %s is in the same keyspace", source)
		case source.Type == TypeSequence:
			err = fmt.Errorf("table %s is a sequence", source)
		case b.sourceOf(source) != "":
			err = fmt.Errorf("table %s is itself a copy of %s: use that table as the source",
				source, b.sourceOf(source))
		case slices.ContainsFunc(source.ReferencedBy, func(o *Table) bool { return o.Database == db }):
			err = fmt.Errorf("another table of the keyspace has the source %s already", source)
		}
		if err != nil {
			b.invalidateTable(t, ".source", err)
			continue
		}
		t.Source = source
		db.HasCopies = true
		source.Database.HasCopies = true
		source.Database.tables[source.Name] = source // writes to an undeclared source must find its copies
		source.ReferencedBy = append(source.ReferencedBy, t)
	}
}

func (b *builder) sourceOf(t *Table) string {
	if doc := t.Database.source.doc; doc != nil {
		return doc.Tables[t.Name].Source
	}
	return ""
}

// findSource returns the only table of the given name that is not a copy.
func (b *builder) findSource(name string) (*Table, error) {
	var found []*Table
	for _, db := range b.cluster.sorted {
		if t := db.tables[name]; t != nil && b.sourceOf(t) == "" {
			found = append(found, t)
		}
	}
	if found = preferFirst(found); len(found) != 1 {
		return nil, unresolvedError{
			fmt.Errorf("%d keyspaces declare a source %s: write it as keyspace.table", len(found), name),
		}
	}
	return found[0], nil
}
