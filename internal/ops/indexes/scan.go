package indexes

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/chunk"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/move/throttle"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
)

const (
	// batchRows is the size of a chunk, and of a batch unless maxBatchBytes ends that earlier.
	batchRows, maxBatchBytes = 5000, 16 << 20
	// worstCaseRows limits a chunk of dense integer keys, whose end needs no query.
	worstCaseRows = 10 * batchRows
	// unseekableRows is the size of a chunk if the server must scan the table for each.
	unseekableRows = 200_000
)

// target is an index and the one of its index tables that is being filled or checked.
type target struct {
	*globalindex.Index
	table string
}

// row is what one index needs of a scanned row. Rows with NULL in the index are left out.
type row struct {
	// scanned is the whole result row, for move.Table.KeyOf.
	scanned [][]byte
	entry   globalindex.Entry
	// values starts with the items of globalindex.Index.SelectList.
	values [][]byte
}

func entriesOf(rows []row) []globalindex.Entry {
	entries := make([]globalindex.Entry, len(rows))
	for i, r := range rows {
		entries[i] = r.entry
	}
	return entries
}

// scan reads the rows of one table on one shard, for all of its indexes at once. It takes no locks:
// gateways claim the entries of the rows that change meanwhile.
type scan struct {
	*servers
	shard   int
	targets []target
	// start returns the key after which to start, for a move.Table.KeyDigest. It returns false to
	// skip the scan.
	start func(keyDigest uint64) (after move.Key, todo bool)
	// visit receives each batch of rows, once for each target.
	visit func(t target, rows []row) error
	// advance is called after each chunk with its last key, which is nil at the end of the table.
	advance func(upto move.Key, rows int) error

	conn      *client.Conn
	table     *move.Table
	placement *move.Placement // nil if the primary vindex is a lookup
	pacer     pacer
}

func (s *scan) run(ctx context.Context) (err error) {
	owner := s.targets[0].Table
	if s.conn, err = s.dial(ctx, s.shard); err != nil {
		return onShard(s.primaries[s.shard], err)
	}
	defer s.conn.Close()
	if s.table, err = tabledef.LoadOne(ctx, s.conn, s.dbName, owner.Name); err != nil {
		return err
	}
	after, todo := s.start(s.table.KeyDigest())
	if !todo {
		return nil
	}
	items, err := s.selectItems()
	if err != nil {
		return err
	}

	limits := chunk.Fixed(batchRows, unseekableRows)
	limits.WorstCaseRows = worstCaseRows
	chunks := chunk.NewScan(s.table, after, chunk.NewSizer(limits))
	for !chunks.Done() {
		c, err := chunks.Next(ctx, s.conn)
		if err != nil {
			return onShard(s.primaries[s.shard], err)
		}
		n, err := s.readChunk(ctx, s.table.ScanSQL(c.Range, items))
		if err != nil {
			return err
		}
		chunks.Observe(c, chunk.Result{Rows: n})
		if chunks.Done() {
			err = s.checkKey(ctx)
		}
		if err != nil {
			return err
		}
		if err := s.advance(c.Upto, n); err != nil {
			return err
		}
		if !chunks.Done() {
			if err := s.pacer.pause(ctx, s.conn, &s.sessions[s.shard]); err != nil {
				return err
			}
		}
	}
	return nil
}

// selectItems returns what readChunk needs of each row after its key. It sets placement.
func (s *scan) selectItems() (items []string, err error) {
	for _, t := range s.targets {
		items = append(items, t.SelectList()...)
	}
	if primary := s.targets[0].Table.Primary(); !primary.Vindex.NeedsLookup() {
		if s.placement, err = s.table.Placement(primary.Vindex, primary.Columns); err != nil {
			return nil, err
		}
		items = append(items, s.placement.Select())
	}
	return items, nil
}

// checkKey fails if DDL has changed the scan order. Rows may then have moved behind the scan, and
// the next attempt starts again.
func (s *scan) checkKey(ctx context.Context) error {
	current, err := tabledef.LoadOne(ctx, s.conn, s.dbName, s.table.Name)
	if err == nil && current.KeyDigest() != s.table.KeyDigest() {
		return fmt.Errorf("the key of %s was altered while its rows were read", s.table)
	}
	return err
}

// readChunk visits the result of a query in batches, and returns the number of rows. It streams
// them, because a table without a key is a single chunk.
func (s *scan) readChunk(ctx context.Context, sql string) (n int, _ error) {
	s.sessions[s.shard].statements.Add(2) // with the query for the chunk's end
	rows, err := s.conn.Query(ctx, sql)
	if err != nil {
		return 0, onShard(s.primaries[s.shard], err)
	}
	var batch [][][]byte
	size := 0
	for rows.Next() {
		values := slices.Clone(rows.Values())
		for i, v := range values {
			values[i] = bytes.Clone(v)
			size += len(v)
		}
		batch = append(batch, values)
		n++
		if len(batch) < batchRows && size < maxBatchBytes {
			continue
		}
		// After an error the caller closes the connection, which is faster than reading the rest.
		if err := s.visitBatch(ctx, batch); err != nil {
			return n, err
		}
		batch = nil
		size = 0
	}
	if err := cmp.Or(rows.Err(), rows.Close()); err != nil {
		return n, onShard(s.primaries[s.shard], err)
	}
	return n, s.visitBatch(ctx, batch)
}

func (s *scan) visitBatch(ctx context.Context, batch [][][]byte) error {
	if len(batch) == 0 {
		return nil
	}
	ids := make([][]byte, len(batch))
	for i := 0; s.placement != nil && i < len(batch); i++ {
		// Index.Place gives a row that the vindex cannot map the shard on which it was found.
		if id, ok, err := s.placement.KeyspaceIDFromText(batch[i], nil); ok && err == nil {
			ids[i] = id
		}
	}
	offset := len(s.table.KeyColumns())
	for _, t := range s.targets {
		results := make([][][]byte, len(batch))
		for i, values := range batch {
			results[i] = values[offset:]
		}
		offset += len(t.SelectList())
		hashes, err := s.hasher.Scanned(ctx, t.Index, results)
		if err != nil {
			return err
		}
		rows := make([]row, 0, len(batch))
		for i, v := range hashes {
			if v.Hash != nil {
				entry := globalindex.Entry{Value: v, KeyspaceID: t.Place(ids[i], s.shards[s.shard].Range)}
				rows = append(rows, row{scanned: batch[i], entry: entry, values: results[i]})
			}
		}
		if err := s.visit(t, rows); err != nil {
			return err
		}
	}
	return nil
}

// pacer pauses a scan so that the other workload of its server keeps most of its throughput.
type pacer struct {
	throttler throttle.Throttler
	// sampledAt is the time of the last sample, and others the statements that the server had then
	// run for others.
	sampledAt time.Time
	others    uint64
}

// pause is called between chunks. conn is a session on the server of own.
func (p *pacer) pause(ctx context.Context, conn *client.Conn, own *session) error {
	isFirst := p.sampledAt.IsZero()
	elapsed, statements, err := p.sample(ctx, conn, own)
	if err != nil || isFirst {
		return err
	}
	pause := p.throttler.RecordWork(elapsed, statements)
	if pause == 0 {
		return nil
	}
	if err := retry.Sleep(ctx, pause); err != nil {
		return err
	}
	if elapsed, statements, err = p.sample(ctx, conn, own); err == nil {
		p.throttler.RecordPause(elapsed, statements)
	}
	return err
}

// sample returns the time and the statements of others since the previous sample.
func (p *pacer) sample(ctx context.Context, conn *client.Conn, own *session) (time.Duration, uint64, error) {
	sent := own.statements.Add(1)
	all, err := readStatus(ctx, conn, "Questions")
	if err != nil {
		return 0, 0, err
	}
	now := time.Now()
	others := all - min(sent, all)
	elapsed := now.Sub(p.sampledAt)
	statements := others - min(p.others, others) // FLUSH STATUS can reset the counter
	p.sampledAt = now
	p.others = others
	return elapsed, statements, nil
}
