package exec

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// MaxParallel limits the shards that one statement queries concurrently. It is high enough to hide
// slow shards, and low enough that one client cannot exhaust the pools when there are hundreds of
// shards.
const MaxParallel = 32

// maxInline is the number of shards up to which the session's goroutine sends all queries itself.
// That saves CPU time, but it opens missing connections one after the other.
const maxInline = 8

// send starts the query of one of n targets. The caller must call receive once.
func (r *Executor) send(ctx context.Context, t Target, lock bool, n int) (receive func() (Rows, error)) {
	q := Query{SQL: t.SQL, Lock: lock}
	if n <= maxInline && r.s.CanSend() {
		return r.s.Send(ctx, t.Shard, q)
	}
	var rows Rows
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		rows, err = r.s.Query(ctx, t.Shard, q)
	}()
	return func() (Rows, error) {
		<-done
		return rows, err
	}
}

// openRoute queries the shards of a route and returns their rows one shard at a time. The other
// shards execute concurrently, and flow control on their connections applies backpressure.
func (r *Executor) openRoute(ctx context.Context, route *plan.Route, numericKeys uint64) (Stream, error) {
	targets, err := r.Targets(ctx, route, numericKeys)
	if err != nil {
		return nil, err
	}
	r.measure(route, measurement{queries: len(targets)})
	return r.openTargets(ctx, targets, route.Lock)
}

func (r *Executor) openTargets(ctx context.Context, targets []Target, lock bool) (_ Stream, err error) {
	c := &concatStream{run: r, ctx: ctx, lock: lock, targets: targets, opened: make([]pendingQuery, len(targets))}
	for i := range min(len(targets), r.Parallelism(lock)) {
		c.start(i)
	}
	if c.cur, err = c.await(0); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	c.cols = slices.Clone(c.cur.Columns()) // they outlive the first shard's connection
	return c, nil
}

// pendingQuery is a query that was sent and is awaiting its response.
type pendingQuery struct {
	receive func() (Rows, error) // nil once it has been called
	sent    bool
	rows    Rows
	err     error
}

func (q *pendingQuery) await() (Rows, error) {
	if q.receive != nil {
		q.rows, q.err = q.receive()
		q.receive = nil
	}
	return q.rows, q.err
}

// concatStream concatenates the results of several shards.
type concatStream struct {
	run     *Executor
	ctx     context.Context
	lock    bool
	targets []Target
	opened  []pendingQuery
	next    int // index of the next shard
	cur     Rows
	cols    []wire.Column
	ok      wire.OK
	err     error
	closed  bool
}

// start sends the statement of one shard.
func (c *concatStream) start(i int) {
	c.opened[i] = pendingQuery{receive: c.run.send(c.ctx, c.targets[i], c.lock, len(c.targets)), sent: true}
}

// await waits for the result of shard i, which becomes the current shard.
func (c *concatStream) await(i int) (Rows, error) {
	c.next = i + 1
	if ahead := i + c.run.Parallelism(c.lock); i > 0 && ahead-1 < len(c.targets) && !c.opened[ahead-1].sent {
		c.start(ahead - 1)
	}
	return c.opened[i].await()
}

func (c *concatStream) Columns() []wire.Column { return c.cols }

func (c *concatStream) Next() bool {
	for c.err == nil && c.cur != nil {
		if c.cur.Next() {
			return true
		}
		if c.err = c.cur.Err(); c.err == nil {
			c.ok = addOK(c.ok, c.cur.OK())
			c.err = c.cur.Close()
		}
		if c.err != nil || c.next >= len(c.targets) {
			c.cur = nil
			return false
		}
		if c.cur, c.err = c.await(c.next); c.err == nil {
			c.err = sameShape(c.cols, c.cur.Columns())
		}
	}
	return false
}

func (c *concatStream) Raw() []byte      { return c.cur.Raw() }
func (c *concatStream) Values() [][]byte { return c.cur.Values() }
func (c *concatStream) Err() error       { return c.err }
func (c *concatStream) OK() wire.OK      { return c.ok }

// Close waits for in-flight queries and releases all connections.
func (c *concatStream) Close() error {
	if c.closed {
		return nil
	}
	c.closed = true
	var open []Rows
	for i := range c.opened {
		if rows, err := c.opened[i].await(); err == nil {
			open = append(open, rows)
		}
	}
	err := closeAll(open)
	if c.err != nil {
		return c.err
	}
	return err
}

// openAll queries all targets and returns once each has started to respond. On error it closes all
// results.
func (r *Executor) openAll(ctx context.Context, targets []Target, lock bool) ([]Rows, error) {
	rows := make([]Rows, len(targets))
	var err error
	if len(targets) <= min(maxInline, r.Parallelism(lock)) {
		receive := make([]func() (Rows, error), len(targets))
		for i, t := range targets {
			receive[i] = r.send(ctx, t, lock, len(targets))
		}
		for i := range targets {
			var failure error
			rows[i], failure = receive[i]()
			err = cmp.Or(err, failure)
		}
	} else {
		var g errgroup.Group
		g.SetLimit(r.Parallelism(lock))
		for i, t := range targets {
			g.Go(func() (err error) {
				rows[i], err = r.s.Query(ctx, t.Shard, Query{SQL: t.SQL, Lock: lock})
				return err
			})
		}
		err = g.Wait()
	}
	if err != nil {
		return nil, errors.Join(err, closeAll(rows))
	}
	for _, other := range rows {
		if err := sameShape(rows[0].Columns(), other.Columns()); err != nil {
			return nil, errors.Join(err, closeAll(rows))
		}
	}
	return rows, nil
}

// closeAll closes the results concurrently, because closing drains the remaining rows.
func closeAll(rows []Rows) error {
	var g errgroup.Group
	var err error
	for _, x := range rows {
		if x != nil && x.Finished() {
			err = cmp.Or(err, x.Close())
		} else if x != nil {
			g.Go(x.Close)
		}
	}
	return cmp.Or(g.Wait(), err)
}

// execAll runs writes on several shards and returns their OK packets. Rows from RETURNING go to
// sink.
func (r *Executor) execAll(ctx context.Context, targets []Target, sink Sink) ([]wire.OK, error) {
	oks := make([]wire.OK, len(targets))
	var mu sync.Mutex // sink is not safe for concurrent use
	var g errgroup.Group
	g.SetLimit(MaxParallel)
	for i, t := range targets {
		g.Go(func() error {
			rows, err := r.s.Query(ctx, t.Shard, Query{SQL: t.SQL, Write: true})
			if err != nil {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			oks[i], err = FinishWrite(rows, sink)
			return err
		})
	}
	return oks, g.Wait()
}

// FinishWrite reads the response to a write.
func FinishWrite(rows Rows, sink Sink) (wire.OK, error) {
	if len(rows.Columns()) > 0 && sink != nil {
		return sendRows(rows, sink)
	}
	for rows.Next() {
	}
	ok, err := rows.OK(), rows.Err()
	cerr := rows.Close()
	if err == nil {
		err = cerr
	}
	return ok, err
}

// addOK combines the OK packets of two shards.
func addOK(a, b wire.OK) wire.OK {
	a.Affected += b.Affected
	if a.InsertID == 0 {
		a.InsertID = b.InsertID
	}
	a.Status |= b.Status
	a.Warnings += b.Warnings
	if a.Info == "" {
		a.Info = b.Info
	} else if b.Info != "" {
		a.Info = addInfo(a.Info, b.Info)
	}
	return a
}

// addInfo sums the numbers in two info strings such as "Rows matched: 1 Changed: 1 Warnings: 0", if
// they have the same format.
func addInfo(a, b string) string {
	fa, fb := strings.Fields(a), strings.Fields(b)
	if len(fa) != len(fb) {
		return a
	}
	var out strings.Builder
	for i := range fa {
		na, errA := strconv.ParseUint(fa[i], 10, 64)
		nb, errB := strconv.ParseUint(fb[i], 10, 64)
		isNumber := errA == nil && errB == nil
		if !isNumber && fa[i] != fb[i] {
			return a
		}
		if i > 0 {
			// Servers put two spaces after a number and one after a label.
			out.WriteByte(' ')
			if !isNumber && !strings.HasSuffix(fa[i-1], ":") && i > 1 && strings.HasSuffix(fa[i-2], ":") {
				out.WriteByte(' ')
			}
		}
		if isNumber {
			out.WriteString(strconv.FormatUint(na+nb, 10))
		} else {
			out.WriteString(fa[i])
		}
	}
	return out.String()
}

// Parallelism returns how many shards a query may be sent to at once. Writes that lock the shards
// in the same order wait for each other, instead of deadlocking where no server can detect it.
func (r *Executor) Parallelism(lock bool) int {
	if lock && r.ordered {
		return 1
	}
	return MaxParallel
}
