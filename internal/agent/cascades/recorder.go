package cascades

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/changes/undo/rowimage"
	"github.com/pelorusdb/pelorus/internal/move/cdc"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

const (
	// A round ends with a new snapshot. It lasts idleRound, or storingRound if records wait to
	// be stored, or recoveringRound if there is no usable snapshot.
	idleRound       = 2 * time.Second
	storingRound    = 200 * time.Millisecond
	recoveringRound = 20 * time.Millisecond
	// maxRoundTime is how long a large transaction or a backlog may keep a snapshot, and thus hold
	// back purge. The recorder then starts over at the end of the binlog.
	maxRoundTime = 2 * time.Minute
	// batchPause lets transactions accumulate, because each batch costs the server statements.
	batchPause = 50 * time.Millisecond
	// readAhead limits the memory of transactions that wait for the recorder, in bytes.
	readAhead = 8 << 20
	// changeOverhead is the memory of a change in addition to its images.
	changeOverhead = 96
	// maxPendingBytes limits the records that wait for the end of a round.
	maxPendingBytes = 64 << 20
	// maxDecodedTables limits the cache of table maps.
	maxDecodedTables = 10_000
	// warnInterval is the least time between two warnings about single transactions.
	warnInterval = time.Minute
)

// record follows the binlog until an error, or until the server has no cascades to record.
func (s *Service) record(ctx context.Context) error {
	conn, err := s.dialReader(ctx)
	if err != nil {
		return err
	}
	defer func() { conn.Close() }()
	began := time.Now()
	found, err := mayHaveCascadingKeys(ctx, conn)
	if err != nil {
		return err
	}
	if !found {
		s.noteReading(began)
		return s.rememberKeys(ctx, conn, nil)
	}
	// The position precedes the reading of the schema, so the recorder sees all later DDL.
	from, err := tailer.Position(ctx, conn)
	if err != nil {
		return err
	}
	for known := (schema{}); ; {
		if err := known.load(ctx, conn); err != nil {
			return err
		}
		if err := s.rememberKeys(ctx, conn, known.keys()); err != nil || len(known.keys()) == 0 {
			return err
		}
		conn.Close()
		if from, err = s.followUntilDDL(ctx, known, from); err != nil {
			return err
		}
		next, err := s.dialReader(ctx)
		if err != nil {
			return err
		}
		conn = next
	}
}

// recorder follows the binlog for as long as the keys and their tables keep their definitions.
type recorder struct {
	*Service
	deriver
	schema  schema
	graph   *graph
	tail    *tailer.Tailer[[]change]
	tracker *tailer.Tracker
	store   *store
	// next becomes the base when the recorder has passed its end. It is nil for most of a round.
	next         *snapshot
	nextHasLayer bool
	// spare is a connection for the next snapshot, or nil.
	spare *client.Conn
	// pending has the records whose queries may have seen the effect of DDL that is yet to be read.
	pending      []part
	pendingBytes int
	// inTransaction is true between the parts of a transaction, and triggered if any could cascade.
	inTransaction, triggered bool
	// sawDDL is true once graph is out of date.
	sawDDL bool
	// roundEnded is when the last round began to end.
	roundEnded time.Time
	// failures counts the skipped transactions since failuresSince, when the last warning was due.
	failures      int
	failuresSince time.Time
}

// followUntilDDL records the transactions after a position. After DDL that concerns a key, it
// removes what has changed from known, and returns the position from which to continue.
func (s *Service) followUntilDDL(ctx context.Context, known schema, from gtid.Position) (_ gtid.Position, err error) {
	r := &recorder{
		Service: s, deriver: deriver{overlay: newOverlay(s.cfg.Dir, s.limits)}, schema: known, graph: known.graph(),
		tracker: tailer.NewTracker(from), store: &store{Service: s},
	}
	decoder := &decoder{graph: r.graph, positions: map[*event.Table][]int{}}
	// The streams' hub would wake an idle server a hundred times a second. The records share the
	// fate of their transactions, so it does not matter whether a replica has those.
	r.tail, err = tailer.Open(ctx, tailer.Config[[]change]{
		Dial: s.dialReader, From: from, ServerID: s.cfg.ReaderID(), Decode: decoder.decode, ReadAhead: readAhead,
		Heartbeat: time.Second, Linger: 20 * time.Millisecond,
	})
	if err != nil {
		return gtid.Position{}, err
	}
	defer r.close()
	s.update(func(p *progress) { *p = progress{wake: r.tail.Wake, keys: known.keys()} })
	for !r.sawDDL {
		if err := r.round(ctx); err != nil {
			return gtid.Position{}, err
		}
	}
	return r.tracker.Position()
}

func (r *recorder) close() {
	r.update(func(p *progress) { *p = progress{} })
	r.forgetRows()
	if r.spare != nil {
		r.spare.Close()
	}
	r.store.close()
	r.tail.Close()
}

// round handles transactions for a while. It then replaces the snapshot, and stores records.
func (r *recorder) round(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, maxRoundTime)
	defer cancel()
	for r.inTransaction || r.timeLeft() > 0 {
		timer := time.AfterFunc(max(r.timeLeft(), batchPause), r.tail.Wake)
		err := r.consume(ctx)
		timer.Stop()
		if err == nil && !r.inTransaction {
			err = retry.Sleep(ctx, min(batchPause, r.timeLeft()))
		}
		if err != nil {
			return err
		}
	}

	now := time.Now()
	if !r.sawDDL { // otherwise the round only collects the rest of a series of statements
		if err := r.takeSnapshot(ctx); err != nil {
			return fmt.Errorf("take a snapshot: %w", err)
		}
	}
	// DDL is in the binlog before it lets queries see its effect. If none precedes the present end,
	// the pending records were derived from the tables that their transactions changed.
	confirmed := len(r.pending)
	if err := r.tail.CatchUp(ctx, r.consume); err != nil || r.sawDDL {
		return err
	}
	r.noteReading(now)
	r.promote(ctx)
	if err := r.store.write(ctx, r.pending[:confirmed]); err != nil {
		return err
	}
	r.pending = slices.Clone(r.pending[confirmed:])
	r.pendingBytes = 0
	for _, p := range r.pending {
		r.pendingBytes += p.size()
	}
	r.update(func(p *progress) {
		p.exact = r.base != nil
		p.settled = now
		if len(r.pending) > 0 {
			p.settled = r.roundEnded
		}
	})
	r.roundEnded = now
	return nil
}

// timeLeft returns how long the round still waits for transactions.
func (r *recorder) timeLeft() time.Duration {
	length := idleRound
	switch p := r.update(nil); {
	case r.sawDDL, p.wanted.After(p.settled):
		return 0
	case r.base == nil:
		length = retry.Backoff{Min: recoveringRound, Max: idleRound}.Delay(r.failures + 1)
	case len(r.pending) > 0:
		length = storingRound
	}
	return length - time.Since(r.roundEnded)
}

func (r *recorder) takeSnapshot(ctx context.Context) (err error) {
	if r.spare == nil {
		if r.spare, err = r.cfg.DialReader(ctx, snapshotSQL()); err != nil {
			return err
		}
	}
	next, err := beginSnapshot(ctx, r.spare)
	if err != nil {
		return err
	}
	r.next = next
	r.spare = nil
	r.nextHasLayer = false
	return nil
}

// beginNextLayer starts the layer of the next snapshot, unless it has one. The snapshot must
// contain all transactions so far. That is true of those delivered before it was taken, because the
// tailer delivers only visible ones.
func (r *recorder) beginNextLayer() {
	if !r.nextHasLayer {
		r.nextHasLayer = true
		r.addLayer()
	}
}

// promote makes the next snapshot the base, if there is one. All transactions that it may contain
// must have been applied.
func (r *recorder) promote(ctx context.Context) {
	if r.next == nil {
		return
	}
	if r.base != nil {
		if _, err := r.base.conn.Exec(ctx, "ROLLBACK"); err == nil {
			r.spare = r.base.conn
		} else {
			r.base.conn.Close()
		}
	}
	r.beginNextLayer()
	r.base = r.next
	r.next = nil
	r.firstAfterBase = r.txn + 1
	r.keepLayers(1)
}

// forgetRows discards the snapshots and the overlay. Nothing is recorded until a new snapshot is
// known to precede a transaction.
func (r *recorder) forgetRows() {
	for _, s := range []*snapshot{r.base, r.next} {
		if s != nil {
			s.conn.Close()
		}
	}
	r.base = nil
	r.next = nil
	r.keepLayers(0)
	r.update(func(p *progress) { p.exact = false })
}

// consume handles the next batch of transactions.
func (r *recorder) consume(ctx context.Context) error {
	batch, err := r.tail.Next(ctx)
	if err != nil {
		return err
	}
	for i := range batch {
		if err := r.handle(ctx, &batch[i]); err != nil {
			r.skip(ctx, err)
		}
	}
	if err := r.base.unlock(ctx); err != nil {
		r.skip(ctx, err)
	}
	return ctx.Err()
}

// skip leaves a transaction without a record. The overlay then lacks its cascades.
func (r *recorder) skip(ctx context.Context, cause error) {
	if r.base != nil && ctx.Err() == nil { // otherwise it is part of the recovery from an earlier one
		r.failures++
		if time.Since(r.failuresSince) > warnInterval {
			r.failures = 0
			r.failuresSince = time.Now()
			r.warn(cause)
		}
	}
	r.forgetRows()
}

// handle applies a transaction or a part of one, and derives its record at its end.
func (r *recorder) handle(ctx context.Context, txn *tailer.Txn[[]change]) error {
	if !r.inTransaction {
		if r.next != nil && r.next.end.Before(txn.End()) {
			r.promote(ctx)
		}
		if r.next != nil && !r.next.contains(txn) {
			r.beginNextLayer()
		}
		r.beginTransaction()
		r.triggered = false
	}
	r.inTransaction = txn.More
	if !txn.More {
		r.tracker.Add(txn.ID)
	}
	for _, statement := range txn.Statements {
		for _, database := range r.graph.affectedBy(statement) {
			r.schema.forget(database)
			r.sawDDL = true
			r.forgetRows()
		}
	}
	if len(r.layers) == 0 { // the first usable snapshot will contain the transaction
		return nil
	}
	triggered, err := r.apply(ctx, txn.Rows)
	r.triggered = r.triggered || triggered
	if err == nil && r.triggered && !txn.More {
		err = r.finish(ctx, txn.ID)
	}
	if err != nil {
		return fmt.Errorf("transaction %s: %w", txn.ID, err)
	}
	return nil
}

// finish makes the record of the current transaction. Even one that changed no child gets a record,
// which tells it from a transaction that the recorder has missed.
func (r *recorder) finish(ctx context.Context, id tailer.ID) error {
	if r.pendingBytes > maxPendingBytes {
		return errors.New("too many records wait to be stored")
	}
	b := &recordBuilder{gtid: id.String(), write: func(p part) error {
		// A write can wait long for a replica.
		if err := r.base.unlock(ctx); err != nil {
			return err
		}
		return r.store.write(ctx, []part{p})
	}}
	if err := r.eachCascaded(b.add); err != nil {
		return err
	}
	head, err := b.finish()
	if err != nil {
		return err
	}
	r.pending = append(r.pending, head)
	r.pendingBytes += head.size()
	return nil
}

// decoder runs in the tailer's goroutine.
type decoder struct {
	graph *graph
	// positions has the index of each column in a logged row, or nil if the table map does not
	// match the definition.
	positions map[*event.Table][]int
}

// decode implements tailer.Config.Decode. It keeps the changes to children, and those that can
// cascade. It never fails, because the binlog before DDL need not match the graph.
func (d *decoder) decode(changes []change, rows *event.Rows) (_ []change, size int, _ error) {
	t := d.graph.tables[tableName{rows.Table.Database, rows.Table.Name}]
	if t == nil || len(t.above) == 0 && !cascadesUnlogged(rows) {
		return changes, 0, nil
	}
	positions := d.positionsOf(t, rows.Table)
	for positions != nil && rows.Next() {
		c := change{table: t, cascades: cascadesUnlogged(rows) && t.cascades(rows, positions)}
		if !c.cascades && len(t.above) == 0 {
			continue
		}
		var beforeErr, afterErr error
		c.before, beforeErr = rowimage.FromEvent(rows.Before(), t.columns, positions)
		c.after, afterErr = rowimage.FromEvent(rows.After(), t.columns, positions)
		if beforeErr != nil || afterErr != nil {
			c = change{}
		}
		changes = append(changes, c)
		size += changeOverhead + cap(c.before) + cap(c.after)
	}
	if positions == nil || rows.Err() != nil {
		return append(changes, change{}), size + changeOverhead, nil
	}
	return changes, size, nil
}

func (d *decoder) positionsOf(t *table, logged *event.Table) []int {
	positions, isKnown := d.positions[logged]
	if isKnown {
		return positions
	}
	columns, positions, err := cdc.LoggedColumns(logged, t.Table)
	sameName := func(a, b *changev1.Column) bool { return a.GetName() == b.GetName() }
	if err != nil || !slices.EqualFunc(columns, t.columns, sameName) {
		positions = nil
	}
	if len(d.positions) >= maxDecodedTables {
		clear(d.positions)
	}
	d.positions[logged] = positions
	return positions
}

// cascades reports whether a key acts on the current row of a delete or an update.
func (t *table) cascades(rows *event.Rows, positions []int) bool {
	isChanged := func(at int) bool { return differs(rows.Before(), rows.After(), positions[at]) }
	return slices.ContainsFunc(t.below, func(l *link) bool {
		if rows.Change == event.Delete {
			return catalog.ChangesChildren(l.OnDelete)
		}
		return catalog.ChangesChildren(l.OnUpdate) && slices.ContainsFunc(l.referenced, isChanged)
	})
}
