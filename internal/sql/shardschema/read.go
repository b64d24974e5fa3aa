package shardschema

import (
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// SessionSQL prepares a session for a Reader. With other settings, a server prints definitions
// differently, and the fingerprints of two processes would not agree.
const SessionSQL = "SET sql_mode = '', autocommit = 1, lock_wait_timeout = 1, " +
	"sql_select_limit = 18446744073709551615, sql_big_selects = 1, sql_quote_show_create = 1 " +
	"/*!80003 , information_schema_stats_expiry = 0 */"

// batchSize is the number of tables that one query reads. It bounds the query's text, the server's
// temporary table, and the time for which the server does not respond.
const batchSize = 1000

// scannedPerLookup is the number of tables whose scan takes as long as the queries for one name.
const scannedPerLookup = 150

// batchSizeFor returns how many of so many names one query should have. A server looks up a single
// name, but for a list it scans all tables of the database.
func batchSizeFor(names, tables int) int {
	if names*scannedPerLookup <= tables {
		return 1
	}
	return batchSize
}

// Reader reads one database in a session that has run SessionSQL.
type Reader struct {
	DBName string
	// Secondary and External are those of infoschema.Reader.
	Secondary, External bool
	Query               Query
	// HashesOnly makes Update keep only what later updates and summaries need. The tables of the
	// result then have no indexes, and no columns unless they are views.
	HashesOnly bool
}

func (r Reader) infoschema() infoschema.Reader {
	return infoschema.Reader{
		DBName: r.DBName, Secondary: r.Secondary, External: r.External, Query: r.Query, Isolation: true,
	}
}

// Update returns the server's schema. It reads what c lists and, unless target is nil, the parts in
// which base differs from target. It takes the rest from base, which may be the schema of another
// shard. If base is nil, it reads everything. It returns base itself if nothing differs.
func (r Reader) Update(base *Schema, c Changes, target *Summary) (_ *Schema, err error) {
	old := base
	if base == nil {
		old = &Schema{tableHashes: map[string]uint64{}}
		old.Tables = map[string]*catalog.Table{}
		c = Changes{All: true}
	}
	if target == nil || target.Fingerprint == old.Fingerprint {
		if c.Empty() {
			return base, nil
		}
		target = &Summary{Database: old.databaseHash, Routines: old.routinesHash}
	}

	next := *old
	if c.All || target.Database != old.databaseHash {
		if next.Properties, err = r.infoschema().Properties(); err != nil {
			return nil, err
		}
		next.databaseHash = hashOf(next.Properties)
	}
	if c.All || c.Routines || target.Routines != old.routinesHash {
		if next.Routines, err = r.infoschema().Routines(); err != nil {
			return nil, err
		}
		next.routinesHash = hashOf(next.Routines)
	}
	names, err := r.outdatedTables(old, c, target.Buckets)
	if err != nil {
		return nil, err
	}
	if err := r.readTables(&next, names, c.All); err != nil {
		return nil, err
	}

	// DDL creates an index table, or extends its comment, before it creates or renames the indexed
	// table. With that table but without its index, a gateway would write rows without entries.
	isRedefined := func(name string) bool {
		return next.Tables[name] != nil && next.Tables[name] != old.Tables[name] && !reserved.IsIndexTable(name)
	}
	if c.All || slices.ContainsFunc(names, isRedefined) {
		if err := r.readIndexTables(&next); err != nil {
			return nil, err
		}
	}

	next.seal()
	if base != nil && next.Fingerprint == base.Fingerprint && slices.Equal(next.Unreadable, base.Unreadable) {
		return base, nil
	}
	return &next, nil
}

// outdatedTables returns the sorted names of the tables and views that Update must read. Some may
// no longer exist.
func (r Reader) outdatedTables(old *Schema, c Changes, buckets []uint32) ([]string, error) {
	changed := slices.Clip(c.Names)
	if c.CreatedSince != 0 {
		created, err := r.infoschema().CreationTimes()
		if err != nil {
			return nil, err
		}
		for name, at := range created {
			if old.Tables[name] == nil || at >= c.CreatedSince {
				changed = append(changed, name)
			}
		}
		for name := range old.Tables {
			if _, exists := created[name]; !exists {
				changed = append(changed, name)
			}
		}
	}
	outdated := old.withDependents(changed)

	var own []uint32
	if len(buckets) > 0 {
		own = old.buckets(len(buckets))
	}
	if c.All || !slices.Equal(own, buckets) {
		listed, err := r.infoschema().TableNames()
		if err != nil {
			return nil, err
		}
		for _, name := range slices.AppendSeq(listed, maps.Keys(old.Tables)) {
			if c.All {
				outdated[name] = true
			} else if i := bucketOf(name, len(buckets)); own[i] != buckets[i] {
				outdated[name] = true
			}
		}
	}

	maps.DeleteFunc(outdated, func(name string, _ bool) bool { return !mayBeInCatalog(name) })
	return slices.Sorted(maps.Keys(outdated)), nil
}

// mayBeInCatalog reports whether a table with that name can exist and is not a helper table of an
// online schema change. Names can come from a client's failed statement, and MySQL refuses a whole
// query that compares its utf8mb3 names with another string.
func mayBeInCatalog(name string) bool {
	const maxLength = 64
	isForeign := func(r rune) bool { return r == 0 || r > 0xffff }
	if name == "" || !utf8.ValidString(name) || strings.ContainsFunc(name, isForeign) {
		return false
	}
	return utf8.RuneCountInString(name) <= maxLength && !strings.HasPrefix(name, reserved.HelperTablePrefix)
}

// readTables replaces the named tables of s, whose maps may still belong to another Schema. all
// says that names lists every table.
func (r Reader) readTables(s *Schema, names []string, all bool) error {
	s.Unreadable = slices.DeleteFunc(slices.Clone(s.Unreadable), func(name string) bool {
		_, isRead := slices.BinarySearch(names, name)
		return all || isRead
	})
	if len(names) == 0 {
		return nil
	}
	s.Tables = maps.Clone(s.Tables)
	s.tableHashes = maps.Clone(s.tableHashes)

	// Very large schemas repeat the same tables for each tenant, and columns take most of the
	// memory.
	columns := map[uint64][]catalog.Column{}
	for batch := range slices.Chunk(names, batchSizeFor(len(names), len(s.Tables))) {
		filter := batch
		if all && len(batch) == len(names) { // the servers are faster without a list
			filter = nil
		}
		tables, err := r.infoschema().Tables(s.Flavor, filter)
		if err != nil {
			return err
		}
		for _, name := range batch {
			if tables[name] == nil {
				delete(s.Tables, name)
				delete(s.tableHashes, name)
			}
		}
		for name, t := range tables {
			if t.View == nil && len(t.Columns) == 0 {
				s.Unreadable = append(s.Unreadable, name)
				continue
			}
			own, columnsHash := t.Columns, hashOf(t.Columns)
			t.Columns = nil
			hash := hashOf([]uint64{hashOf(t), columnsHash})
			switch {
			case s.tableHashes[name] == hash: // older schemas share the old definition
				continue
			case r.HashesOnly && t.View == nil:
				t.Indexes = nil
			case columns[columnsHash] != nil:
				t.Columns = columns[columnsHash]
			default:
				t.Columns = own
				columns[columnsHash] = own
			}
			s.Tables[name] = t
			s.tableHashes[name] = hash
		}
	}
	slices.Sort(s.Unreadable)
	return nil
}

// readIndexTables reads the index tables that s lacks, or has with another comment, and removes
// those that are gone.
func (r Reader) readIndexTables(s *Schema) error {
	comments, err := r.infoschema().IndexComments()
	if err != nil {
		return err
	}
	var names []string
	for name, comment := range comments {
		isKnown := s.Tables[name] != nil && s.Tables[name].Comment == comment
		if reserved.IsIndexTable(name) && !isKnown {
			names = append(names, name)
		}
	}
	for name := range s.Tables {
		if _, exists := comments[name]; !exists && reserved.IsIndexTable(name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return r.readTables(s, names, false)
}

// RowEstimates returns the estimated number of rows of the named tables that exist.
func (r Reader) RowEstimates(names []string) (map[string]int64, error) {
	out := map[string]int64{}
	names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !mayBeInCatalog(name) })
	for batch := range slices.Chunk(names, batchSize) {
		rows, err := r.infoschema().RowEstimates(batch)
		if err != nil {
			return nil, err
		}
		maps.Copy(out, rows)
	}
	return out, nil
}

// Cardinalities returns the statistics on the indexes of the named tables.
func (r Reader) Cardinalities(names []string) (map[string][]catalog.Cardinality, error) {
	out := map[string][]catalog.Cardinality{}
	for batch := range slices.Chunk(names, batchSize) {
		found, err := r.infoschema().Cardinalities(batch)
		if err != nil {
			return nil, err
		}
		maps.Copy(out, found)
	}
	return out, nil
}
