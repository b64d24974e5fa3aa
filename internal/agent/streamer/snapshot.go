package streamer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/cdc"
	"github.com/pelorusdb/pelorus/internal/move/chunk"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

const (
	// A chunk of a feed's snapshot has up to maxChunkRows rows. Reading stops at maxChunkBytes.
	maxChunkRows, maxChunkBytes = 2000, feedReadAheadBytes
	// snapshotLockDelay is the pause of a snapshot after a table could not be locked or opened.
	// Changes are delivered meanwhile.
	snapshotLockDelay = 3 * time.Second
)

// newSnapshotSizer returns the sizer for the chunks of one table.
func newSnapshotSizer() *chunk.Sizer {
	return chunk.NewSizer(chunk.Limits{
		FirstRows: 100, MaxRows: maxChunkRows, UnseekableRows: 50_000, Growth: 2,
		Bytes: maxChunkBytes * 3 / 4, // rows that are read beyond maxChunkBytes are discarded
	})
}

// snapshotReader reads the existing rows for a feed, in the steps that cdc.Snapshot describes.
type snapshotReader struct {
	*Streamer
	*feedSender
	tailer   *tailer.Tailer[cdc.Changes]
	database string
	// skipsCopies is the request's field of that name.
	skipsCopies bool

	conn      *client.Conn
	tables    []*move.Table // nil if they must be loaded
	sizer     *chunk.Sizer
	notBefore time.Time
	// broken is set once changes may have been lost between the tailer and the client.
	broken bool
}

func (r *snapshotReader) close() {
	if r.conn != nil {
		_ = r.conn.Kill() // it only reads, and may be in the middle of a result
		r.conn = nil
	}
}

// isDue reports whether a step can start.
func (r *snapshotReader) isDue() bool {
	return r.snapshot.Running() && !r.inTxn && time.Now().After(r.notBefore)
}

// forward sends the next changes, or a heartbeat.
func (r *snapshotReader) forward(ctx context.Context) error {
	txns, err := r.tailer.Next(ctx)
	if err == nil {
		err = r.sendTxns(txns)
	}
	r.broken = r.broken || err != nil
	return err
}

// step begins a table, or reads and sends one chunk.
func (r *snapshotReader) step(ctx context.Context) error {
	if r.snapshot.Stale() {
		r.tables = nil
	}
	r.snapshot.BeginStep()
	err := r.tryStep(ctx)
	if !r.snapshot.Running() {
		r.close()
	}
	// A step can be repeated only after a server's refusal, and only if the client has missed
	// nothing.
	if _, refused := errors.AsType[*wire.MySQLError](err); !refused || r.inTxn || r.broken {
		return err
	}
	// DDL that has made the query invalid is in the binlog.
	r.close()
	if copier.IsLockFailure(err) {
		r.notBefore = time.Now().Add(snapshotLockDelay)
	} else if laterErr := r.tailer.CatchUp(ctx, r.forward); laterErr != nil || !r.snapshot.Stale() {
		return errors.Join(fmt.Errorf("read existing rows: %w", err), laterErr)
	}
	return nil
}

func (r *snapshotReader) tryStep(ctx context.Context) (err error) {
	if r.conn == nil {
		if r.conn, err = r.dialSource(ctx); err != nil {
			return err
		}
		// The feed delivers no changes while this session waits for a table.
		if _, err := r.conn.Exec(ctx, "SET SESSION lock_wait_timeout = 2"); err != nil {
			return err
		}
	}
	if r.tables == nil {
		if r.tables, err = tabledef.Load(ctx, r.conn, r.database, nil); err != nil {
			return err
		}
	}
	current := r.snapshot.Table()
	t := r.snapshot.Next(r.withoutCopies(r.tables))
	if current != "" {
		t = nil
		if at := slices.IndexFunc(r.tables, func(t *move.Table) bool { return t.Name == current }); at >= 0 {
			t = r.tables[at]
		}
	}
	switch {
	case t != nil && !t.HasKey():
		return r.sendKeyless(ctx, t)
	case t != nil && current != "":
		return r.sendChunk(ctx, t)
	}
	// The turn changes only at the end of the binlog, where the list of tables is known to be
	// current.
	if err := r.tailer.CatchUp(ctx, r.forward); err != nil || r.snapshot.Stale() {
		return err
	}
	r.sizer = newSnapshotSizer()
	if current != "" {
		r.snapshot.EndTable()
	} else {
		r.snapshot.Start(t)
	}
	return r.sendRows(nil, false)
}

// withoutCopies removes the tables that a move of the database is copying to this shard. The feed
// gets their rows from the shard that serves them.
func (r *snapshotReader) withoutCopies(tables []*move.Table) []*move.Table {
	list := r.movements.Load()
	if !r.skipsCopies || list == nil {
		return tables
	}
	for _, m := range *list {
		e := move.EndOn(m.GetTargets(), r.localEnd())
		if !move.IsHiddenFromFeeds(m) || e.GetDatabase() != r.database {
			continue
		}
		copied := map[string]bool{}
		for _, t := range m.GetTables() {
			copied[t.GetName()] = true
		}
		tables = slices.DeleteFunc(slices.Clone(tables), func(t *move.Table) bool { return copied[t.Name] })
	}
	return tables
}

// query passes the rows of a chunk's query to it. It calls full whenever the chunk has reached its
// size, and stops if that returns false.
func (r *snapshotReader) query(ctx context.Context, c *cdc.Chunk, full func() (bool, error)) (all bool, _ error) {
	rows, err := r.conn.Query(ctx, c.SQL)
	if err != nil {
		return false, err
	}
	for rows.Next() {
		more, err := true, c.Add(rows.Values())
		if err == nil && (c.Bytes > maxChunkBytes || c.Read%maxChunkRows == 0) {
			more, err = full()
		}
		if err != nil {
			return false, err
		} else if !more {
			return false, rows.Close()
		}
	}
	return true, rows.Close()
}

func (r *snapshotReader) sendChunk(ctx context.Context, t *move.Table) error {
	if r.sizer == nil { // the feed has resumed within a table
		r.sizer = newSnapshotSizer()
	}
	limit := r.sizer.Rows()
	c, err := r.snapshot.NewChunk(t, limit)
	if err != nil {
		return err
	}
	all, err := r.query(ctx, c, func() (bool, error) { return c.Bytes <= maxChunkBytes, nil })
	if err == nil {
		// The changes up to the end of the binlog remove their rows from the chunk before it is
		// sent.
		err = r.tailer.CatchUp(ctx, r.forward)
	}
	// DDL during the read may have invalidated the chunk. The next step reads it again.
	if err != nil || r.snapshot.Stale() {
		return err
	}
	r.sizer.Observe(t, chunk.Result{Rows: c.Read, Bytes: c.Bytes})
	r.snapshot.Advance(c, all && c.Read < limit)
	return r.sendRows(c.Take(), false)
}

// sendKeyless sends a table without a key as one transaction. Its rows cannot be matched with
// changes, so they are read from a snapshot while the feed stands at the snapshot's position.
func (r *snapshotReader) sendKeyless(ctx context.Context, t *move.Table) error {
	defer r.close()
	if err := r.tailer.CatchUp(ctx, r.forward); err != nil || r.snapshot.Stale() {
		return err
	}
	end, err := copier.BeginSnapshot(ctx, r.conn, t, r.dialSource, r.tailer.End)
	if err != nil {
		return err
	}
	// Later changes are not in the snapshot, so they must follow its rows.
	r.tailer.StopAt(&end)
	defer r.tailer.StopAt(nil)
	if err := r.tailer.CatchUpTo(ctx, end, r.forward); err != nil || r.snapshot.Stale() {
		return err
	}
	c, err := r.snapshot.NewChunk(t, 0)
	if err != nil {
		return err
	}
	if _, err := r.query(ctx, c, func() (bool, error) { return true, r.sendRows(c.Take(), true) }); err != nil {
		return err
	}
	r.snapshot.Start(t)
	return r.sendRows(c.Take(), false)
}

// sendRows sends existing rows. Unless more is set, it also sends the progress.
func (r *snapshotReader) sendRows(rows []*changev1.Rows, more bool) error {
	out := new(changev1.ReadChangesResponse)
	if rows != nil || more || r.inTxn {
		out.Transactions = []*changev1.Transaction{
			{Committed: timestamppb.Now(), Rows: rows, More: &more, Snapshot: new(true)},
		}
	}
	r.inTxn = more
	return r.flush(out)
}
