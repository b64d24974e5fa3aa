package dml

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// keyLookup finds the rows on one side of a remote foreign key that have the same values as some
// rows on the other side. See docs/design/foreign-keys.md.
type keyLookup struct {
	*storedTable // the table that is searched
	key          *vschema.ForeignKey
	columns      []string // of the searched table
	// from is the table of the given rows, and sources has the positions of its columns in the key.
	from    *storedTable
	sources []int
	hint    string // selects the key's index; empty if it is unknown

	seeksChildren bool // the searched table is the key's child
	parentGuess
}

// maxLookupValues limits the values of a key in one query.
const maxLookupValues = 250

// lookUp returns a search of target for the values that rows of t have in the named columns. It
// returns nil if no row can match.
func (t *storedTable) lookUp(
	key *vschema.ForeignKey, names []string, target *vschema.Table, columns []string,
) (_ *keyLookup, err error) {
	l := &keyLookup{key: key, columns: columns, from: t, sources: t.positions(names)}
	// DDL stores a key before it adds the key's column, in which no row has a value until then.
	if slices.Contains(l.sources, -1) {
		return nil, nil
	}
	def := t.env.Catalog.Table(target.Database.Name, target.Name)
	switch {
	case def == nil:
		// The table may be newer than the catalog and have rows, so its servers are asked anyway.
		l.storedTable = &storedTable{run: t.run, table: target, def: &catalog.Table{Name: target.Name}}
		l.shards, err = t.session.Shards(target.Database.Name)
		return l, err
	case def.View != nil:
		return nil, nil
	}
	if l.storedTable, err = t.storedTable(target); err != nil {
		return nil, err
	}
	// A scan would lock unrelated rows. The hint also fails on a view, with which a user could
	// replace the table to have their own code run with the gateway's privileges.
	if at := indexFor(def, columns); at >= 0 {
		l.hint = " FORCE INDEX (" + value.Ident(def.Indexes[at].Name) + ")"
		l.linked = true
	}
	return l, nil
}

// indexFor returns the position of the first usable index that starts with the columns, or -1.
func indexFor(def *catalog.Table, columns []string) int {
	return slices.IndexFunc(def.Indexes, func(index catalog.Index) bool {
		if index.Invisible || index.Type != "BTREE" || len(index.Parts) < len(columns) {
			return false
		}
		return slices.EqualFunc(index.Parts[:len(columns)], columns, func(part catalog.IndexPart, name string) bool {
			return part.Prefix == 0 && strings.EqualFold(part.Column, name)
		})
	})
}

// inServerOrder returns keys in the order in which InnoDB checks them for a row of t: by the index
// that has their columns, and then by name.
func (t *storedTable) inServerOrder(
	keys []*vschema.ForeignKey, columnsOf func(*vschema.ForeignKey) []string,
) []*vschema.ForeignKey {
	return slices.SortedStableFunc(slices.Values(keys), func(a, b *vschema.ForeignKey) int {
		return t.compareForeignKeys(a, b, columnsOf)
	})
}

func (t *storedTable) compareForeignKeys(a, b *vschema.ForeignKey, columnsOf func(*vschema.ForeignKey) []string) int {
	return cmp.Or(
		cmp.Compare(indexFor(t.def, columnsOf(a)), indexFor(t.def, columnsOf(b))),
		cmp.Compare(a.Child.Database.Name, b.Child.Database.Name),
		cmp.Compare(a.Name, b.Name))
}

// distinct returns one of the rows for each value of the key. A value that contains NULL equals no
// other, and is left out.
func (l *keyLookup) distinct(rows []*storedRow) (out []*storedRow) {
	seen := map[rowDigest]bool{}
	for _, row := range rows {
		values := pick(row.values, l.sources)
		if hasNull(values) {
			continue
		}
		if id := digest(exec.ShardRef{}, values); !seen[id] {
			seen[id] = true
			out = append(out, row)
		}
	}
	return out
}

func hasNull(values [][]byte) bool {
	return slices.ContainsFunc(values, func(v []byte) bool { return v == nil })
}

// condition matches the searched rows that have the value of one of the given rows. If identical is
// set, strings must also have the same bytes.
func (l *keyLookup) condition(rows []*storedRow, identical bool) (sql []byte, err error) {
	if len(l.sources) == 1 {
		values := make([][]byte, len(rows))
		for i, row := range rows {
			values[i] = row.values[l.sources[0]]
		}
		column := &catalog.Column{Name: l.columns[0], Type: l.from.def.Columns[l.sources[0]].Type}
		if fitsList(column, values) {
			return inList(column, values)
		}
	}
	separator := ""
	for _, row := range rows {
		for i, at := range l.sources {
			// The value is in the encoding of its own column. Both sides of a key have the same
			// collation, and types that differ at most in their length.
			column := catalog.Column{Name: l.columns[i], Type: l.from.def.Columns[at].Type}
			// Whether the comparison sees padding, and how much, depends on the searched column.
			if searched := l.def.Column(column.Name); searched != nil && column.Kind == value.KindString {
				column.Base = searched.Base
				column.Length = searched.Length
			}
			sql, err = appendEquals(append(sql, separator...), &column, row.values[at], identical)
			if err != nil {
				return nil, err
			}
			separator = " AND "
		}
		separator = " OR "
	}
	return sql, nil
}

// shardPart is the given rows whose matches can be on one shard.
type shardPart struct {
	shard exec.ShardRef
	rows  []*storedRow
}

// route divides rows among the shards that can have their matches. fixed is true if a match can be
// nowhere else for as long as it has its value. Otherwise it can move after the result is known.
func (l *keyLookup) route(ctx context.Context, rows []*storedRow) (_ []shardPart, fixed bool, err error) {
	switch {
	case l.table.Placement() == vschema.Unsharded && l.table.Pinned != nil:
		shard, err := l.shardOf(l.table.Pinned)
		return []shardPart{{shard, rows}}, true, err
	case l.table.Placement() != vschema.Sharded || len(l.shards) == 1:
		// Every writer of a reference table locks its first copy.
		return []shardPart{{l.firstShard(), rows}}, true, nil
	}
	places, err := l.placesByVindex(ctx, rows)
	fixed = places != nil
	if err == nil && places == nil {
		places, err = l.placesByIndex(ctx, rows)
	}
	if err != nil {
		return nil, false, err
	}
	if places == nil {
		return l.everywhere(rows), false, nil
	}
	parts := l.everywhere(nil)
	for i, row := range rows {
		for _, at := range places[i] {
			parts[at].rows = append(parts[at].rows, row)
		}
	}
	return slices.DeleteFunc(parts, func(part shardPart) bool { return len(part.rows) == 0 }), fixed, nil
}

// everywhere gives all rows to each shard.
func (l *keyLookup) everywhere(rows []*storedRow) []shardPart {
	parts := make([]shardPart, len(l.shards))
	for at, shard := range l.shards {
		parts[at] = shardPart{exec.ShardRef{Database: l.table.Database.Name, Shard: shard.Name}, rows}
	}
	return parts
}

// sourceOf returns the position of the given rows' column that corresponds to a searched column, or
// -1 if that is not part of the key.
func (l *keyLookup) sourceOf(column string) int {
	if i := indexOfName(l.columns, column); i >= 0 {
		return l.sources[i]
	}
	return -1
}

// placesByVindex returns for each row the position of the shard with its matches. It returns nil
// unless the values determine the sharding key.
func (l *keyLookup) placesByVindex(ctx context.Context, rows []*storedRow) (places [][]int, _ error) {
	// A plain read of a lookup table can be out of date, and an exclusive one would serialize the
	// children of a parent.
	primary := l.table.Primary()
	if primary == nil || primary.Vindex.NeedsLookup() {
		return nil, nil
	}
	shardingKey := l.env.Key(l.table, primary)
	var sources []int
	for i, name := range primary.Columns {
		at := l.sourceOf(name)
		// Without the column's type, the vindex could not convert the value.
		if at < 0 || l.def.Column(name) == nil || !shardingKey.Accepts(i, &l.from.def.Columns[at].Type) {
			return nil, nil
		}
		sources = append(sources, at)
	}
	values := make([][]vindex.Value, len(rows))
	for i, row := range rows {
		values[i] = pick(row.inputs, sources)
	}
	dests, err := l.executor.MapValues(ctx, shardingKey.Reader(), nil, values, false)
	if err != nil {
		return nil, err
	}
	for _, dest := range dests {
		if len(dest) != 1 || dest[0].Kind != vindex.DestID {
			return nil, nil
		}
		shard, err := l.shardOf(dest[0].ID)
		if err != nil {
			return nil, err
		}
		places = append(places, []int{l.positionOf(shard)})
	}
	return places, nil
}

// placesByIndex is like placesByVindex for the shards that the entries of a global index name.
func (l *keyLookup) placesByIndex(ctx context.Context, rows []*storedRow) (places [][]int, _ error) {
	if l.env.Unindexed {
		return nil, nil
	}
	indexes := l.env.GlobalIndexes(l.table)
	at := slices.IndexFunc(indexes, l.canSearch)
	if at < 0 {
		return nil, nil
	}
	x := indexes[at]
	// The Hasher reads rows of the index's own table.
	values := make([][][]byte, len(rows))
	for i, row := range rows {
		values[i] = make([][]byte, len(x.Def.Columns))
		for _, part := range x.Parts {
			values[i][part.Column] = row.values[l.sourceOf(x.Def.Columns[part.Column].Name)]
		}
	}
	hashed, err := l.executor.Hasher(l.anyShard()).Rows(ctx, x, values)
	if err != nil {
		return nil, err
	}
	hashes := make([][]byte, len(rows))
	for i := range hashed {
		hashes[i] = hashed[i].Hash
	}
	if at, ok := l.guess(x, hashes); ok {
		return [][]int{{at}}, nil
	}
	entries, err := l.executor.ReadEntries(ctx, x, hashes, globalindex.Current, false)
	if err != nil {
		return nil, err
	}
	for _, hash := range hashes {
		places = append(places, entries.Shards(hash))
	}
	return places, nil
}

// canSearch reports whether the values of the key determine a hash in x.
func (l *keyLookup) canSearch(x *globalindex.Index) bool {
	for n, part := range x.Parts {
		if part.Column < 0 {
			return false
		}
		at := l.sourceOf(x.Def.Columns[part.Column].Name)
		if at < 0 {
			return false
		}
		if given := &l.from.def.Columns[at].Type; !x.Accepts(n, given) || given.Charset != part.Type.Charset {
			return false
		}
	}
	return x.Readable() != nil
}

// probeSQL returns a query that locks the first searched row for which where holds, and returns
// label if there is one. lock is its locking clause.
func (l *keyLookup) probeSQL(label int, where []byte, lock string) []byte {
	return fmt.Appendf(nil, "SELECT %d FROM %s%s WHERE %s LIMIT 1 %s",
		label, qualifiedName(l.table), l.hint, where, lock)
}

// shareMode returns the clause for a shared lock.
func (r *run) shareMode() string {
	if r.session.MariaDB() {
		return "LOCK IN SHARE MODE"
	}
	return "FOR SHARE" // only this form accepts NOWAIT
}

// probe runs a query of probeSQL on a shard, and calls f for its rows.
func (l *keyLookup) probe(ctx context.Context, shard exec.ShardRef, sql []byte, f func([][]byte) error) error {
	query := l.ownQuery(sql)
	query.Lock = true
	query.ChecksKey = true
	query.SeeksChildren = l.seeksChildren
	err := exec.ForEachRow(ctx, l.session, shard, query, f)
	// As on a server, a key can name a table that does not exist. DDL may also be about to create
	// the table or the column.
	if errno.Is(err, errno.NoSuchTable, errno.BadField) {
		return nil
	}
	return err
}

// onParts calls f concurrently for the numbers below n. If a shard lacks the index of the hint, as
// it can during DDL, all calls are repeated without the hint.
func (l *keyLookup) onParts(n int, f func(int) error) error {
	err := inParallel(n, f)
	if l.hint == "" || !errno.Is(err, errno.NoSuchIndex) {
		return err
	}
	l.hint = ""
	l.linked = false // the table may have become a view
	return inParallel(n, f)
}

// checksKeysInSQL reports whether the table's servers enforce foreign keys above the storage
// engine, which changes the order of some errors.
func (t *storedTable) checksKeysInSQL() bool {
	db := t.env.Catalog.Database(t.table.Database.Name)
	return db != nil && db.KeysInSQL
}

// describeKey returns a key as the messages of servers print it. t is either of its tables.
func (t *storedTable) describeKey(key *vschema.ForeignKey) string {
	return qualifiedName(key.Child) + ", " + key.SQL(t.env.Catalog.Database(t.table.Database.Name).Flavor)
}

// keyError returns error 1451 or 1452 for a write to t. other is the key's other table.
func (t *storedTable) keyError(number uint16, key *vschema.ForeignKey, other *vschema.Table) *wire.MySQLError {
	verb := "add or update a child"
	if number == errno.RowIsReferenced {
		verb = "delete or update a parent"
	}
	// MySQL cuts the details, and hides them from a user who has no privilege on the other table.
	const maxDetails = 192 // characters
	details := " (" + t.describeKey(key) + ")"
	switch {
	case t.session.MariaDB():
	case t.session.HasPrivilegeOn(other.Database.Name, other.Name):
		details = fmt.Sprintf("%.*s", maxDetails, details)
	default:
		details = ""
	}
	return wire.Errorf(number, "Cannot %s row: a foreign key constraint fails%s", verb, details)
}
