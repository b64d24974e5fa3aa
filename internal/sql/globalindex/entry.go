package globalindex

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// The statements in this file run on a primary, in the table's database, with autocommit and
// READ COMMITTED. Each locks entries in the order of the primary key and takes no gap locks, so
// they do not deadlock with each other. The exception is a claim of an entry that InnoDB is just
// purging, whose lock becomes a gap lock. A caller can repeat any of them after errno.Deadlock.

// Grace is how long an entry stays after its row is known to be gone, for the snapshots and
// replicas that still have the row.
const Grace = time.Hour

// MaxBatch is the number of entries or hashes that one statement should have at most.
const MaxBatch = 1000

// Entry says that the shard of KeyspaceID may have a row with the Value.
type Entry struct {
	Value
	KeyspaceID []byte // see Index.Place
	// Claimed and Released are microseconds since the epoch on the clock of the entry's server, and
	// are set only by ParseEntry. Claimed grows with every claim, so it is also the entry's
	// version. It is 0 in an entry of a fill. Released is 0 unless a writer has found the row to be
	// gone since the last claim.
	Claimed, Released int64
}

// ShardOf returns the position of the shard that stores the entries of a hash, or -1 if the shards
// do not cover it. shards must be sorted by range.
func ShardOf(shards []vschema.ShardInfo, hash []byte) int {
	var id [8]byte
	binary.LittleEndian.PutUint64(id[:], xxhash.Sum64(hash)) // as vschema.IndexTableVindex does
	return vschema.Locate(shards, id[:])
}

// Batch is a group of entries for one statement, in the order that Batches gives them.
type Batch struct {
	Shard   int // the result of ShardOf
	Entries []Entry
}

// Batches groups entries by the shard that stores them, in the order of the shards. It leaves out
// repeated entries and those without a hash.
func Batches(shards []vschema.ShardInfo, entries []Entry) (out []Batch) {
	byShard := map[int][]Entry{}
	for _, e := range ordered(entries) {
		shard := ShardOf(shards, e.Hash)
		byShard[shard] = append(byShard[shard], e)
	}
	for shard, list := range byShard {
		for chunk := range slices.Chunk(list, MaxBatch) {
			out = append(out, Batch{Shard: shard, Entries: chunk})
		}
	}
	slices.SortStableFunc(out, func(a, b Batch) int { return a.Shard - b.Shard })
	return out
}

// Hashes returns the distinct hashes of the batch.
func (b Batch) Hashes() (hashes [][]byte) {
	for _, e := range b.Entries {
		hashes = append(hashes, e.Hash)
	}
	return slices.CompactFunc(hashes, bytes.Equal)
}

// ordered returns the distinct entries that have a hash, in the order of the primary key.
func ordered(entries []Entry) []Entry {
	compare := func(a, b Entry) int { return a.Compare(&b) }
	entries = slices.DeleteFunc(slices.Clone(entries), func(e Entry) bool { return e.Hash == nil })
	slices.SortFunc(entries, compare)
	return slices.CompactFunc(entries, func(a, b Entry) bool { return compare(a, b) == 0 })
}

// now is the start of the statement in microseconds. Unlike NOW(), it involves no time zone.
const now = "FLOOR(@@timestamp * 1000000)"

const (
	selectEntries = "SELECT `hash`, keyspace_id, digest, claimed, released FROM "
	// A time of 0 is stored as NULL, which takes no space.
	claimed, isCurrent = "IFNULL(claimed, 0)", "IFNULL(released, 0) = 0"
)

// ClaimSQL creates the entries of a batch, or renews those that exist. The rows must have been
// written before, so that a writer that sees an entry also sees its row or the lock on it.
func ClaimSQL(table string, b Batch) string {
	sql := []byte("INSERT INTO " + value.Ident(table) + " (`hash`, keyspace_id, digest, claimed) VALUES ")
	for i, e := range b.Entries {
		if i > 0 {
			sql = append(sql, ", "...)
		}
		sql = fmt.Appendf(sql, "(x'%x', x'%x', x'%x', %s)", e.Hash, e.KeyspaceID, e.Digest, now)
	}
	// A counter would start again after the entry is deleted, and an old release could match it.
	return string(sql) + " ON DUPLICATE KEY UPDATE claimed = GREATEST(" + claimed + " + 1, " + now +
		"), released = NULL"
}

// Read selects the entries that ReadSQL returns.
type Read uint8

// Kinds of reads.
const (
	// Current serves a uniqueness check, and a statement that sees the latest rows.
	Current Read = iota
	// Recent adds the released entries, for a statement that reads a snapshot or a replica.
	Recent
	// Unfinished is like Current, but works in every state of the table. It cannot prove that a
	// row does not exist.
	Unfinished
)

// ReadSQL returns a query for the entries of one or more hashes. Decode its rows with ParseEntry.
// If it returns limit rows, there may be more, and the caller must ask all shards instead.
func ReadSQL(table string, hashes [][]byte, read Read, limit int) string {
	return readWhere(table, hashIn(hashes), read, limit)
}

// BlockOf returns the prefix that a hash shares with those of 255 neighboring values. It returns
// nil unless the key is one integer.
func (x *Index) BlockOf(hash []byte) []byte {
	if !x.isOneInteger() {
		return nil
	}
	return hash[:len(hash)-1]
}

// ReadBlockSQL is ReadSQL for all hashes with a result of Index.BlockOf.
func ReadBlockSQL(table string, block []byte, read Read, limit int) string {
	return readWhere(table, fmt.Sprintf("`hash` BETWEEN x'%x00' AND x'%[1]xff'", block), read, limit)
}

func readWhere(table, condition string, read Read, limit int) string {
	sql := selectEntries + value.Ident(table) + " WHERE " + condition
	if read != Recent {
		sql += " AND " + isCurrent
	}
	// The column is always NULL. Naming it makes the server check the state.
	if read != Unfinished {
		sql += " AND " + string(catalog.Readable) + " IS NULL"
	}
	return sql + " LIMIT " + strconv.Itoa(limit)
}

// FindSQL returns a query for the stored entries, released or not, that have the hash and the
// keyspace ID of one in the batch. Decode its rows with ParseEntry.
func FindSQL(table string, b Batch) string {
	sql := []byte(selectEntries + value.Ident(table) + " WHERE ")
	for i, e := range b.Entries {
		if i > 0 {
			sql = append(sql, " OR "...)
		}
		sql = fmt.Appendf(sql, "`hash` = x'%x' AND keyspace_id = x'%x'", e.Hash, e.KeyspaceID)
	}
	return string(sql)
}

func hashIn(hashes [][]byte) string {
	sql := []byte("`hash` IN (")
	for i, hash := range hashes {
		if i > 0 {
			sql = append(sql, ", "...)
		}
		sql = fmt.Appendf(sql, "x'%x'", hash)
	}
	return string(sql) + ")"
}

// ParseEntry decodes a row of ReadSQL. The entry aliases the row.
func ParseEntry(row [][]byte) (Entry, error) {
	if len(row) != 5 {
		return Entry{}, fmt.Errorf("read an index entry: got %d columns instead of 5", len(row))
	}
	var times [2]int64
	for i, field := range row[3:] {
		if field == nil {
			continue
		}
		text, err := exact.Scalar(field)
		if err == nil {
			times[i], err = strconv.ParseInt(string(text), 10, 64)
		}
		if err != nil {
			return Entry{}, errors.New("read an index entry: its time is not a number")
		}
	}
	return Entry{
		Value: Value{Hash: row[0], Digest: row[2]}, KeyspaceID: row[1], Claimed: times[0], Released: times[1],
	}, nil
}

// IsStale reports whether a statement of this file failed because the table is no longer, or not
// yet, what the caller's catalog says. The design note says how a reader and a writer continue.
func IsStale(err error) bool { return errno.Is(err, errno.NoSuchTable, errno.BadField) }

// ReleaseSQL releases entries from ParseEntry, unless they have been claimed again since. The
// caller must first have read them, and then have found neither a row nor a lock for its own value
// on their shard. Only an entry with the Digest of that value qualifies, because other values can
// have the same hash.
func ReleaseSQL(table string, b Batch) string {
	return "UPDATE " + value.Ident(table) + " SET released = " + now + " WHERE " + isCurrent + " AND " +
		hasVersionIn(b.Entries)
}

// PruneSQL deletes one or more entries that the caller has released at least Grace ago, unless they
// have been claimed again since. The caller must measure that time itself. The stored time of the
// release would make an entry seem old after a jump of the server's clock, or after a failover.
func PruneSQL(table string, entries []Entry) string {
	return "DELETE FROM " + value.Ident(table) + " WHERE released > 0 AND " + hasVersionIn(entries)
}

// hasVersionIn returns a condition for the entries that have not been claimed since they were read.
func hasVersionIn(entries []Entry) string {
	sql := []byte("(")
	for i, e := range entries {
		if i > 0 {
			sql = append(sql, " OR "...)
		}
		sql = fmt.Appendf(sql, "`hash` = x'%x' AND keyspace_id = x'%x' AND digest = x'%x' AND %s = %d",
			e.Hash, e.KeyspaceID, e.Digest, claimed, e.Claimed)
	}
	return string(sql) + ")"
}
