package copier

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/chunk"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"

	"golang.org/x/sync/errgroup"
)

// minChunkRows is the minimum number of rows that justifies a separate session. This many rows of
// up to 64 KB fit in maxBatchBytes.
const minChunkRows = 256

// maxBatchTables limits the small tables that share a chunk batch.
const maxBatchTables = 64

// chunkBatch is a set of chunks that are read concurrently and written in one transaction. The
// chunks are contiguous and may span tables, so a single key describes the progress of the copy.
type chunkBatch struct {
	chunks []*chunkRead
	// bytes is the running total for all chunks.
	bytes atomic.Int64
	err   error
	readOrigin
	// done is closed when the read has finished and the other fields are final.
	done chan struct{}
}

// chunkRead is the unit that one session reads: the first limit rows of a range.
type chunkRead struct {
	table int
	move.Range
	limit int
	rows  []routedRow
	bytes int
	// truncated is true if the range may contain more rows.
	truncated bool
}

// routedRow is a copied row and the index of its target.
type routedRow struct {
	row move.Row
	to  int
}

// end returns the key up to which the table was read, or nil if it was read to the end.
func (ch *chunkRead) end() move.Key {
	if ch.truncated {
		return ch.rows[len(ch.rows)-1].row.Key()
	}
	return ch.Upto
}

func (ch *chunkRead) isTruncated() bool { return ch.truncated }

// addTo adds the rows to the batches of their targets.
func (p *chunkBatch) addTo(batches []*batchSet) {
	for _, ch := range p.chunks {
		for _, r := range ch.rows {
			for i := range batches {
				if r.to == allTargets || r.to == i {
					batches[i].of(ch.table).AddCopied(r.row)
				}
			}
		}
	}
}

// readOrigin describes where a read has run.
type readOrigin struct {
	onReplica bool
	// waited is the time before the read that was spent on replicas.
	waited time.Duration
}

// reader reads one chunk batch at a time.
type reader struct {
	copier *copier
	tables []Table
	// conns has a slot for the session of each chunk in a batch. Sessions are opened on demand, on
	// replica if that is not nil.
	conns   []*client.Conn
	replica *replicaSession
}

// newReader creates a reader for the first tables. The caller must call closeFrom(0).
func (c *copier) newReader(tables int) *reader {
	return &reader{copier: c, tables: c.Tables[:tables], conns: make([]*client.Conn, max(1, c.Readers))}
}

// read calls attempt, which queries the sessions of r, until it succeeds on a replica or has run on
// the source. Only the results of the last call are valid. from is the result of readPosition.
func (r *reader) read(
	ctx context.Context, from gtid.Position, attempt func(ctx context.Context) error,
) (readOrigin, error) {
	replicas := &r.copier.replicas
	for began := time.Now(); ; {
		replica := replicas.acquire(ctx, from)
		if replica != r.replica {
			r.closeFrom(0)
			r.replica = replica
		}
		origin := readOrigin{onReplica: replica != nil, waited: time.Since(began)}
		if replica == nil {
			return origin, attempt(ctx)
		}
		err := replica.supervise(ctx, attempt)
		if err == nil {
			err = replica.verify(ctx)
		}
		if err == nil {
			return origin, nil
		}
		// If the replica is not to blame, as after DDL, the source returns the same error.
		replicas.reject(err)
	}
}

// connect opens the session in slot i, unless it is open.
func (r *reader) connect(ctx context.Context, i int) (err error) {
	switch {
	case r.conns[i] != nil:
	case r.replica != nil:
		r.conns[i], err = r.replica.dial(ctx)
	default:
		r.conns[i], err = r.copier.Dial(ctx)
	}
	return err
}

// closeFrom closes the sessions in conns[from:].
func (r *reader) closeFrom(from int) {
	for i := from; i < len(r.conns); i++ {
		if r.conns[i] != nil {
			_ = r.conns[i].Close() // read-only session
			r.conns[i] = nil
		}
	}
}

// startBatch starts reading a chunk batch with about n rows of the given table, following the key
// after.
func (r *reader) startBatch(ctx context.Context, table int, after move.Key, n int) *chunkBatch {
	p := &chunkBatch{done: make(chan struct{})}
	from := r.copier.readPosition()
	go func() {
		defer close(p.done)
		if !r.tables[table].HasKey() { // see copyKeyless
			return
		}
		p.readOrigin, p.err = r.read(ctx, from, func(ctx context.Context) error {
			p.chunks = nil
			p.bytes.Store(0)
			var g errgroup.Group
			err := r.planChunks(ctx, p, &g, table, after, n)
			if err := errors.Join(err, g.Wait()); err != nil {
				return err
			}
			return r.addSmallTables(ctx, p)
		})
		if i := slices.IndexFunc(p.chunks, (*chunkRead).isTruncated); i >= 0 {
			p.chunks = p.chunks[:i+1] // chunks after a gap are read again
		}
	}()
	return p
}

// needsSerialRead reports whether the table must be read one chunk at a time. That is the case if a
// few rows could exhaust memory, or if finding the end of a chunk costs as much as reading it.
func (t Table) needsSerialRead() bool { return t.HasLargeValues() || !t.Seekable() }

// planChunks finds the chunk boundaries of a batch and starts each read as soon as its range is
// known. At the end of a table it continues with the next one.
func (r *reader) planChunks(
	ctx context.Context, p *chunkBatch, g *errgroup.Group, table int, after move.Key, n int,
) (err error) {
	left := max(1, min(len(r.conns), n/minChunkRows)) // chunks of this table
	if r.tables[table].needsSerialRead() {
		left = 1
	}
	for i, size := 0, n/left; ; i++ {
		if err := r.connect(ctx, i); err != nil {
			return fmt.Errorf("copy: %w", err)
		}
		t := r.tables[table]
		// The last chunk needs no query for its end. It is read with LIMIT, and its last row marks
		// the progress.
		last := i+1 == len(r.conns) || t.needsSerialRead()
		ch := &chunkRead{table: table, Range: move.Range{After: after}, limit: size}
		if !last {
			if ch.Range, err = chunk.Find(ctx, r.conns[i], t.Table, after, size); err != nil {
				return fmt.Errorf("copy %s: %w", t, err)
			}
			ch.limit *= 2 // allow for concurrent inserts
		}
		p.chunks = append(p.chunks, ch)
		g.Go(func() error {
			if err := r.readChunk(ctx, i, p, ch); err != nil {
				return fmt.Errorf("copy %s: %w", t, err)
			}
			return nil
		})
		after = ch.Upto
		left--
		if after == nil && table+1 < len(r.tables) && !r.copier.startsBatch(table+1) {
			// Small tables share a batch, and thus a commit on the targets.
			table, left, size = table+1, 1, minChunkRows
		} else if after == nil {
			left = 0
		}
		if last || left == 0 {
			r.closeFrom(i + 1) // unused sessions could exceed wait_timeout
			return nil
		}
	}
}

// addSmallTables extends a batch that ends with the end of a table by the small tables that follow.
// Each batch costs a commit on every target and a wait for the end of the binlog, which would
// dominate the copy of thousands of tables.
func (r *reader) addSmallTables(ctx context.Context, p *chunkBatch) error {
	if len(r.tables) <= maxBatchTables || slices.ContainsFunc(p.chunks, (*chunkRead).isTruncated) {
		return nil
	}
	for len(p.chunks) < maxBatchTables && p.bytes.Load() < targetBatchBytes {
		last := p.chunks[len(p.chunks)-1]
		next := last.table + 1
		if last.end() != nil || next == len(r.tables) {
			return nil
		}
		t := r.tables[next]
		// See startsBatch. Large values are no reason here, because the chunk has few rows.
		if !t.Seekable() || r.copier.Cascades.changes(t.ID()) {
			return nil
		}
		if err := r.connect(ctx, 0); err != nil {
			return fmt.Errorf("copy: %w", err)
		}
		ch := &chunkRead{table: next, limit: newBatchSizer(t).Rows()}
		p.chunks = append(p.chunks, ch)
		if err := r.readChunk(ctx, 0, p, ch); err != nil {
			return fmt.Errorf("copy %s: %w", t, err)
		}
	}
	return nil
}

// readChunk reads a chunk in the given session. It stops early if the batch exceeds maxBatchBytes.
func (r *reader) readChunk(ctx context.Context, session int, p *chunkBatch, ch *chunkRead) (err error) {
	t := r.tables[ch.table]
	if t.NoRows {
		return nil
	}
	query := t.SelectRangeSQL(ch.Range, ch.limit)
	if t.Placement != nil {
		query = t.Placement.SelectRangeSQL(ch.Range, ch.limit)
	}
	conn := r.conns[session]
	rows, err := conn.Query(ctx, query)
	if err != nil {
		return err
	}
	full := false
	defer func() {
		if !full {
			err = errors.Join(err, rows.Close())
			return
		}
		_ = conn.Kill() // avoid draining the rest of the result
		_ = rows.Close()
		r.conns[session] = nil
	}()
	ch.rows = make([]routedRow, 0, min(ch.limit, maxBatchRows))
	scratch, encoder := make([]byte, 64), t.NewRowEncoder()
	for !full && rows.Next() {
		values := rows.Values()
		row := routedRow{row: encoder.Encode(values[:len(t.WritableColumns())]), to: t.fixedTarget()}
		if t.Placement != nil {
			id, ok, err := t.Placement.KeyspaceIDFromText(values, scratch)
			if err == nil {
				row.to, err = r.copier.router.targetFor(t, id, ok)
			}
			if err != nil {
				return err
			}
		}
		ch.rows, ch.bytes = append(ch.rows, row), ch.bytes+len(rows.Raw())
		full = p.bytes.Add(int64(len(rows.Raw()))) > maxBatchBytes && len(ch.rows) < ch.limit
	}
	// A chunk that has reached its LIMIT may have more rows, even if its upper bound is known.
	ch.truncated = full || len(ch.rows) == ch.limit
	return nil
}
