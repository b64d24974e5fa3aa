// Package autoinc generates the AUTO_INCREMENT values of tables that are stored on several shards.
//
// A table's counter is a row on its keyspace's first shard. Gateways update it once per batch of
// concurrent statements. A gateway that is the only user of a busy counter leases it and allocates
// from memory. See docs/design/constraints.md.
package autoinc

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

const (
	// SessionSQL sets up the connections of a Server. MySQL otherwise caches AUTO_INCREMENT values.
	SessionSQL = "SET NAMES utf8mb4, autocommit = 1, sql_mode = '', lock_wait_timeout = 10 " +
		"/*!80003 , information_schema_stats_expiry = 0 */"

	// syncInterval is how often a counter in use is compared with the shards, which may have
	// received rows from other writers.
	syncInterval = time.Second
	// optionalTimeout limits work that a statement can do without. After a failure, such work is
	// skipped for backoff.
	optionalTimeout = time.Second
	backoff         = 10 * time.Second
	// leaseAfter is the number of updates, in quick succession and without one from another
	// gateway, after which a gateway takes a lease.
	leaseAfter  = 64
	maxSpare    = 10_000 // values that a lease reserves in advance
	maxAttempts = 20
	maxParallel = 16
	maxCounters = 100_000
)

// Table describes a table with a counter.
type Table struct {
	Keyspace, Database, Name, Column string
	Max                              uint64   // the column's largest value
	Shards                           []Server // serving primaries in key range order
	Records                          Server   // the first of them, with access to View
	// Layout changes when rows may have moved. Term is the primary term of the first shard.
	Layout, Term uint64
}

// Series holds auto_increment_increment and auto_increment_offset. Both are at least 1.
type Series struct{ Increment, Offset uint64 }

// After returns the first value of the series above n, or math.MaxUint64 on overflow.
func (s Series) After(n uint64) uint64 {
	if n < s.Offset {
		return s.Offset
	}
	atOrBelow := n - (n-s.Offset)%s.Increment
	return saturatingAdd(atOrBelow, s.Increment)
}

func saturatingAdd(a, b uint64) uint64 { return a + min(b, math.MaxUint64-a) }

// Request asks for Count consecutive values of a series, all greater than Above.
type Request struct {
	Series
	Count, Above uint64
}

// apply returns the counter's value after the request.
func (q Request) apply(last uint64) uint64 {
	last = max(last, q.Above)
	if q.Count == 0 {
		return last
	}
	// As in InnoDB, the counter moves to just before the next value of the series.
	return saturatingAdd(q.After(last), q.Count*q.Increment-1)
}

// Counters holds a gateway's state of all counters. The zero value is ready for concurrent use.
type Counters struct {
	mu     sync.Mutex
	tables map[[2]string]*counter
}

type counter struct {
	mu         sync.Mutex
	queue      []*waiter // at most one per session
	floor      uint64    // until floorUntil, values up to this need no Advance
	floorUntil time.Time
	stale      bool // the shards may have values that the record lacks

	// The goroutine that has filled turn owns the remaining fields.
	turn         chan struct{}
	layout, term uint64    // at the last sync
	syncAt       time.Time // of the next sync; zero if it must succeed before values are generated
	last         uint64    // the highest value known to be used
	updated      time.Time // when the last update of the record was sent
	streak       int       // see leaseAfter
	lease        string    // the record's value if this gateway has leased it
	base, limit  uint64    // the lease reserves (base, limit]
}

type waiter struct {
	Request
	done  chan struct{}
	first uint64
	err   error
}

func (cs *Counters) get(t *Table) *counter {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	key := [2]string{t.Keyspace, t.Name}
	if cs.tables == nil || len(cs.tables) > maxCounters { // forgetting a counter is like a restart
		cs.tables = map[[2]string]*counter{}
	}
	if cs.tables[key] == nil {
		cs.tables[key] = &counter{turn: make(chan struct{}, 1)}
	}
	return cs.tables[key]
}

// Next reserves values and returns the first. The caller must not use those above t.Max.
func (cs *Counters) Next(ctx context.Context, t *Table, q Request) (uint64, error) {
	return cs.get(t).submit(ctx, t, q)
}

// Advance makes all gateways continue above n, which a shard has already stored. If the first shard
// is unavailable, they learn of n when they next compare the counter with the shards.
func (cs *Counters) Advance(ctx context.Context, t *Table, n uint64) {
	c := cs.get(t)
	c.mu.Lock()
	// A value below the counter needs no round trip. The floor expires, because DDL can reset the
	// counter.
	covered := n <= c.floor && time.Now().Before(c.floorUntil)
	// The highest floor means that the record is missing or unreachable, not that it has passed n.
	if covered && c.floor == math.MaxUint64 {
		c.stale = true
	}
	c.mu.Unlock()
	if covered {
		return
	}
	// The row is stored, so the counter should follow even if the client has gone.
	limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), optionalTimeout)
	defer cancel()
	if _, err := c.submit(limited, t, Request{Above: n}); err != nil {
		// Inserts with their own values must not each wait for a shard that they do not need.
		c.setFloor(math.MaxUint64, time.Now().Add(backoff))
		c.setStale(true)
	}
}

// Sync is like Advance for the highest value on any shard.
func (cs *Counters) Sync(ctx context.Context, t *Table) {
	limited, cancel := context.WithTimeout(ctx, optionalTimeout)
	defer cancel()
	// Even after an error, n covers the shards that have answered.
	n, err := t.highest(limited)
	cs.Advance(ctx, t, n)
	if err != nil {
		cs.Suspect(t)
	}
}

// Suspect makes this gateway compare the counter with the shards before it generates more values.
func (cs *Counters) Suspect(t *Table) { cs.get(t).setStale(true) }

func (c *counter) setFloor(n uint64, until time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.floor = n
	c.floorUntil = until
}

func (c *counter) setStale(stale bool) (was bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	was = c.stale
	c.stale = stale
	return was
}

// submit queues a request and waits until this goroutine or another has served it.
func (c *counter) submit(ctx context.Context, t *Table, q Request) (uint64, error) {
	w := &waiter{Request: q, done: make(chan struct{})}
	c.mu.Lock()
	c.queue = append(c.queue, w)
	c.mu.Unlock()
	// Whichever waiter gets the turn serves all. Requests that arrive during its round trip form
	// the next batch, so the first shard sees one update at a time from each gateway.
	for ctx.Err() == nil {
		select {
		case <-w.done:
			return w.first, w.err
		case c.turn <- struct{}{}:
			c.serve(ctx, t, w)
		case <-ctx.Done():
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.queue = slices.DeleteFunc(c.queue, func(o *waiter) bool { return o == w })
	return 0, context.Cause(ctx)
}

// serve answers own and the queued requests for the same series with one update, and ends the turn.
func (c *counter) serve(ctx context.Context, t *Table, own *waiter) {
	defer func() { <-c.turn }()
	batch := map[*waiter]bool{}
	total := Request{Series: own.Series}
	c.mu.Lock()
	for _, w := range c.queue {
		// Counts add up only within one series. A request that only advances fits any.
		if w.Count == 0 || w.Series == own.Series {
			batch[w] = true
			total.Count += w.Count
			total.Above = max(total.Above, w.Above)
		}
	}
	c.mu.Unlock()
	if !batch[own] { // the previous turn has answered it
		return
	}
	last, err := c.reserve(ctx, t, total)
	if err != nil {
		c.setStale(true) // the batch's Above may be lost
		if ctx.Err() != nil {
			return // only this statement was canceled, so another waiter takes over
		}
	}

	// Later arrivals share a failure, so that they do not each wait for a primary in turn. They do
	// not share that of Advance, which gives up much sooner than they would.
	failAll := err != nil && own.Count > 0
	c.mu.Lock()
	defer c.mu.Unlock()
	var remaining []*waiter
	for _, w := range c.queue {
		if !batch[w] && !failAll {
			remaining = append(remaining, w)
			continue
		}
		// The waiters get consecutive parts of the range, in the order of their arrival.
		w.err = err
		if w.Count > 0 {
			w.first = w.After(last)
			last = w.apply(last)
		}
		close(w.done)
	}
	c.queue = remaining
}

// reserve applies q to the counter and returns the value before q.Count was added.
func (c *counter) reserve(ctx context.Context, t *Table, q Request) (uint64, error) {
	r := recordOf(t.Records, t.Database, t.Name)
	for range maxAttempts {
		// Rows can reach the shards without passing the counter, for example during an import.
		if q.Count > 0 {
			highest, err := c.sync(ctx, t)
			if err != nil {
				return 0, err
			}
			q.Above = max(q.Above, highest)
		}
		before, ok, err := c.useLease(ctx, r, q, t.Max)
		if ok || err != nil {
			return before, err
		}

		// What the response says is valid from when the request was sent, not from when it arrives.
		sent := time.Now()
		before, ok, err = r.add(ctx, q, t.Max)
		if err != nil {
			return 0, err
		}
		if ok {
			// If the record is where this gateway left it, no other has used it since.
			soleUser := before == max(c.last, q.Above)
			busy := sent.Sub(c.updated) <= leaseTime
			if soleUser && busy {
				c.streak++
			} else {
				c.streak = 0
			}
			c.last = min(q.apply(before), t.Max)
			c.updated = sent
			c.setFloor(c.last, sent.Add(leaseTime))
			return before, nil
		}

		// The update has changed no row. The record's value shows why.
		text, err := r.read(ctx)
		if err != nil {
			return 0, err
		}
		current, shared := sharedValue(text)
		switch {
		case shared && (current >= t.Max || q.apply(current) == current):
			// The counter is exhausted, or already past q.Above.
			c.setFloor(current, sent.Add(leaseTime))
			return current, nil
		case shared:
			// A lease has ended between the two statements. Try again.
		case text == "" && q.Count == 0:
			// A table that gets only explicit values needs no record. Whichever gateway creates one
			// later starts from the shards' values.
			c.setFloor(math.MaxUint64, sent.Add(leaseTime))
			return 0, nil
		case text == "":
			err = t.create(ctx, r)
		default:
			// The record is leased, or new. The shards may have received values while this waited.
			err = r.revoke(ctx)
			c.setStale(true)
		}
		if err != nil {
			return 0, err
		}
	}
	return 0, errors.New("the counter is invalid, or other gateways changed it during every attempt")
}

// useLease serves q from a lease, which it takes, renews or returns as needed. largest is the
// column's largest value. ok is false if the shared record must be used.
func (c *counter) useLease(
	ctx context.Context, r record, q Request, largest uint64,
) (before uint64, ok bool, err error) {
	before = max(c.last, q.Above)
	after := min(q.apply(c.last), largest)
	now := time.Now()
	age := now.Sub(c.updated)

	expected := c.lease // the record's value, unless another gateway has changed it
	if c.lease != "" {
		// A gateway that revokes the lease waits longer than this before it generates values.
		if age < leaseTime && after <= c.limit {
			c.last = after
			return before, true, nil
		}
	} else {
		// A lease makes other gateways wait, so only the sole user of a busy counter takes one.
		if c.streak < leaseAfter {
			return 0, false, nil
		}
		expected = strconv.FormatUint(c.last, 10)
		c.base = c.last
	}

	// The next lease reserves about twice what the last one used. A revoked lease wastes its spare
	// values, so it gets only a tiny share of those left, and none for a small column type.
	used := min(after-c.base, maxSpare)
	spare := min(2*used+leaseAfter, maxSpare, (largest-after)>>16)
	// If the counter is no longer busy, the record becomes shared again, without a gap.
	next := strconv.FormatUint(after, 10)
	lease := ""
	if spare > 0 && age < 2*leaseTime {
		// The random owner makes the swap fail for any gateway that has an older lease.
		lease = fmt.Sprint(after+spare, " ", rand.Text())
		next = lease
	}
	// Whether the swap fails or its outcome is unknown, the old lease must not be used again.
	c.lease = ""
	c.streak = 0
	ok, err = r.swap(ctx, expected, next)
	if ok {
		c.lease = lease
		c.last = after
		c.base = after
		c.limit = after + spare
		c.updated = now
		c.setFloor(after, now.Add(leaseTime))
	}
	return before, ok, err
}

// sync returns the highest value on the shards if a comparison is due, and otherwise 0.
func (c *counter) sync(ctx context.Context, t *Table) (uint64, error) {
	// At first use, and after rows have moved, the record may be far behind the rows.
	required := c.syncAt.IsZero() || t.Layout > c.layout
	stale := c.setStale(false)
	// A failover under durability "none" can lose updates of the record.
	failedOver := t.Term != c.term
	due := stale || failedOver || !time.Now().Before(c.syncAt)
	if !required && !due {
		return 0, nil
	}
	// The other comparisons are precautions. One unavailable shard must not stop inserts into the
	// rest, so they have a timeout and their failure is tolerated.
	if !required {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, optionalTimeout)
		defer cancel()
	}
	highest, err := t.highest(ctx)
	if err != nil && required {
		return 0, err
	}
	c.layout = max(c.layout, t.Layout) // a statement can have an older view than the one before it
	c.term = t.Term
	c.syncAt = time.Now().Add(syncInterval)
	if err != nil {
		c.syncAt = time.Now().Add(backoff)
	}
	return highest, nil
}

// create adds the record, starting from the shards' values.
func (t *Table) create(ctx context.Context, r record) error {
	highest, err := t.highest(ctx)
	if err != nil {
		return err
	}
	// It starts as a revoked lease, which makes its first user wait. Gateways that saw no record
	// skip Advance for leaseTime. IGNORE lets another gateway be first.
	_, err = r.server(ctx, fmt.Sprintf("INSERT IGNORE INTO %s (name, value) VALUES (%s, '%d %s!')",
		View, r.name, highest, rand.Text()))
	return err
}

// highest returns the highest value that the servers' own counters have passed, which includes
// uncommitted and deleted rows. On error, the result covers the shards that responded.
func (t *Table) highest(ctx context.Context) (uint64, error) {
	var g errgroup.Group
	g.SetLimit(maxParallel)
	values := make([]uint64, len(t.Shards))
	for i, shard := range t.Shards {
		g.Go(func() error {
			res, err := shard(ctx, "SELECT AUTO_INCREMENT FROM information_schema.TABLES WHERE TABLE_SCHEMA = "+
				value.String(t.Database)+" AND TABLE_NAME = "+value.String(t.Name))
			if err != nil {
				return err
			}
			next, _ := strconv.ParseUint(res.Value, 10, 64) // NULL counts as 0
			values[i] = max(next, 1) - 1
			// MySQL's counter stops at the largest value, so that one may or may not be in use.
			// NULL is reported for a locked table. In both cases only the rows can tell.
			if next != t.Max && next != 0 {
				return nil
			}
			stored, err := t.highestStored(ctx, shard)
			values[i] = max(values[i], stored)
			return err
		})
	}
	err := g.Wait()
	return slices.Max(values), err
}

// highestStored returns the highest value in a shard's rows. The shard's account is more privileged
// than a user who could replace the table with a view, so the query names an index, which fails on
// a view.
func (t *Table) highestStored(ctx context.Context, shard Server) (uint64, error) {
	index, err := shard(ctx, "SELECT INDEX_NAME FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = "+
		value.String(t.Database)+" AND TABLE_NAME = "+value.String(t.Name)+" AND COLUMN_NAME = "+
		value.String(t.Column)+" /*!80000 AND IS_VISIBLE = 'YES' */ /*M!100600 AND IGNORED = 'NO' */ "+
		"ORDER BY SEQ_IN_INDEX LIMIT 1")
	if err != nil {
		return 0, err
	}
	// If no index is listed, the server's error tells whether the table is missing.
	res, err := shard(ctx, "SELECT MAX("+value.Ident(t.Column)+") FROM "+value.Ident(t.Database)+"."+
		value.Ident(t.Name)+" FORCE INDEX ("+value.Ident(cmp.Or(index.Value, "PRIMARY"))+")")
	n, _ := strconv.ParseUint(res.Value, 10, 64) // NULL counts as 0
	return n, err
}
