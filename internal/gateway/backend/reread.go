package backend

import (
	"context"
	"crypto/sha256"
	"fmt"
	"hash/maphash"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
)

// Only its own connection can show a transaction's writes, and under READ COMMITTED each query
// there takes a new snapshot. This file repeats such queries to check that all results were current
// at one moment. See docs/design/isolation.md.

// rowsDigest identifies the rows of a result, in any order.
type rowsDigest struct{ count, sum uint64 }

// readRecord describes one query of a read view.
type readRecord struct {
	shard *discovery.Shard
	query exec.Query // as the server gets it
	key   [sha256.Size]byte
	rows  rowsDigest
	// at is the query's position among those of all attempts. since is that of the first query in
	// an unbroken series with the same text and rows.
	at, since int
}

// readHistory has the latest results of a read view's queries.
type readHistory struct {
	seed   maphash.Seed
	clock  int // the position of the last query
	latest map[[sha256.Size]byte]readRecord
}

// newRecord adds a record for a query that is about to be sent. The caller must hold v.mu.
func (v *readView) newRecord(sh *discovery.Shard, q exec.Query) *readRecord {
	if v.history.clock == 0 {
		v.history.seed = maphash.MakeSeed()
	}
	v.history.clock++
	key := sha256.Sum256(fmt.Appendf(nil, "%q %q %s", shardName(sh), sh.Database.Name, q.SQL))
	record := &readRecord{shard: sh, query: q, key: key, at: v.history.clock}
	v.records = append(v.records, record)
	return record
}

// advance makes the complete records of an attempt the history. It returns, by shardName, those
// that are not known to have been current at the moment when the newest result was.
func (h *readHistory) advance(records []*readRecord) (doubtful map[string][]*readRecord) {
	moments := map[string]int{}
	latest := map[[sha256.Size]byte]readRecord{}
	for _, record := range records {
		record.since = record.at
		if earlier, found := h.latest[record.key]; found && earlier.rows == record.rows {
			record.since = earlier.since
		}
		name := shardName(record.shard)
		moments[name] = max(moments[name], record.since)
		latest[record.key] = *record
	}
	h.latest = latest
	// In the first attempt, these are all but a shard's last query. In a later one, a result that
	// changes all the time can provide the moment, if the others have stayed the same around it.
	doubtful = map[string][]*readRecord{}
	for _, record := range records {
		if name := shardName(record.shard); record.at < moments[name] {
			doubtful[name] = append(doubtful[name], record)
		}
	}
	return doubtful
}

// verifyReads reports whether the recorded queries of each shard could have shared a snapshot.
func (r *Statement) verifyReads(ctx context.Context, v *readView) (agree bool, err error) {
	if len(v.records) == 0 {
		return true, nil
	}
	var changed atomic.Bool
	byShard := slices.Collect(maps.Values(v.history.advance(v.records)))
	err = fanout.Earliest(exec.MaxParallel, byShard, func(_ int, records []*readRecord) error {
		// The transaction has one connection to the shard.
		for _, record := range records {
			if changed.Load() {
				return nil
			}
			now, err := r.reread(ctx, record, v.history.seed)
			if err != nil {
				return err
			}
			if now != record.rows {
				changed.Store(true)
				// The series has ended, even if the next attempt sees the old rows again.
				v.mu.Lock()
				delete(v.history.latest, record.key)
				v.mu.Unlock()
			}
		}
		return nil
	})
	return err == nil && !changed.Load(), err
}

// reread runs a recorded query again.
func (r *Statement) reread(ctx context.Context, record *readRecord, seed maphash.Seed) (now rowsDigest, _ error) {
	// A kill between two queries has found no statement to stop.
	if err := r.b.Interrupted(); err != nil {
		return now, err
	}
	x := &shardQuery{r: r, ctx: ctx, q: record.query, shard: record.shard}
	x.q.Internal = true // the statement already has the warnings
	rows, err := x.start()()
	if err != nil {
		return now, err
	}
	err = (&digestRows{Rows: rows, seed: seed, digest: &now}).Close()
	return now, err
}

// digestRows computes the digest of a result while it is read.
type digestRows struct {
	exec.Rows
	seed   maphash.Seed
	digest *rowsDigest
	ended  bool
}

// Next adds the next row to the digest.
func (d *digestRows) Next() bool {
	if d.ended || !d.Rows.Next() {
		d.ended = true
		return false
	}
	d.digest.count++
	d.digest.sum += maphash.Bytes(d.seed, d.Raw())
	return true
}

// Close includes the rows that were not read, as under a LIMIT, because reread will see them.
func (d *digestRows) Close() error {
	for d.Next() {
	}
	return d.Rows.Close()
}
