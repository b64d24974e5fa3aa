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
	return sum(n-(n-s.Offset)%s.Increment, s.Increment)
}

func sum(a, b uint64) uint64 { return a + min(b, math.MaxUint64-a) }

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
	return sum(q.After(last), q.Count*q.Increment-1)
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
	covered := n <= c.floor && time.Now().Before(c.floorUntil)
	c.stale = c.stale || covered && c.floor == math.MaxUint64
	c.mu.Unlock()
	if covered {
		return
	}
	limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), optionalTimeout)
	defer cancel()
	if _, err := c.submit(limited, t, Request{Above: n}); err != nil {
		c.setFloor(math.MaxUint64, time.Now().Add(backoff))
		c.setStale(true)
	}
}

// Sync is like Advance for the highest value on any shard.
func (cs *Counters) Sync(ctx context.Context, t *Table) {
	limited, cancel := context.WithTimeout(ctx, optionalTimeout)
	defer cancel()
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
	c.floor, c.floorUntil = n, until
}

func (c *counter) setStale(stale bool) (was bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	was, c.stale = c.stale, stale
	return was
}

// submit queues a request and waits until this goroutine or another has served it.
func (c *counter) submit(ctx context.Context, t *Table, q Request) (uint64, error) {
	w := &waiter{Request: q, done: make(chan struct{})}
	c.mu.Lock()
	c.queue = append(c.queue, w)
	c.mu.Unlock()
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
	batch, total := map[*waiter]bool{}, Request{Series: own.Series}
	c.mu.Lock()
	for _, w := range c.queue {
		if w.Count == 0 || w.Series == own.Series {
			batch[w], total.Count, total.Above = true, total.Count+w.Count, max(total.Above, w.Above)
		}
	}
	c.mu.Unlock()
	if !batch[own] {
		return
	}
	last, err := c.reserve(ctx, t, total)
	if err != nil {
		c.setStale(true)
		if ctx.Err() != nil {
			return // another waiter takes over
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.queue = slices.DeleteFunc(c.queue, func(w *waiter) bool {
		// Later arrivals share a failure, so that they do not each wait for a primary in turn.
		if !batch[w] && (err == nil || own.Count == 0) {
			return false
		}
		w.err = err
		if w.Count > 0 {
			w.first, last = w.After(last), w.apply(last)
		}
		close(w.done)
		return true
	})
}

// reserve applies q to the counter and returns the value before q.Count was added.
func (c *counter) reserve(ctx context.Context, t *Table, q Request) (uint64, error) {
	r := recordOf(t.Records, t.Database, t.Name)
	for range maxAttempts {
		if q.Count > 0 {
			n, err := c.sync(ctx, t)
			if err != nil {
				return 0, err
			}
			q.Above = max(q.Above, n)
		}
		if before, ok, err := c.useLease(ctx, r, q, t.Max); ok || err != nil {
			return before, err
		}
		sent := time.Now()
		before, ok, err := r.add(ctx, q, t.Max)
		if err != nil {
			return 0, err
		}
		if ok {
			c.streak++
			if before != max(c.last, q.Above) || sent.Sub(c.updated) > leaseTime {
				c.streak = 0
			}
			c.last, c.updated = min(q.apply(before), t.Max), sent
			c.setFloor(c.last, sent.Add(leaseTime))
			return before, nil
		}
		text, err := r.read(ctx)
		switch n, invalid := strconv.ParseUint(text, 10, 64); {
		case err != nil:
		case invalid == nil && (n >= t.Max || q.apply(n) == n):
			c.setFloor(n, sent.Add(leaseTime))
			return n, nil
		case text == "" && q.Count == 0:
			c.setFloor(math.MaxUint64, sent.Add(leaseTime))
			return 0, nil
		case text == "":
			err = t.create(ctx, r)
		case invalid != nil:
			err = r.revoke(ctx)
			c.setStale(true)
		}
		if err != nil {
			return 0, err
		}
	}
	return 0, errors.New("the counter is invalid, or other gateways changed it during every attempt")
}

// useLease serves q from a lease, which it takes, renews or returns as needed. ok is false if the
// shared record must be used.
func (c *counter) useLease(ctx context.Context, r record, q Request, limit uint64) (before uint64, ok bool, err error) {
	before, after, now := max(c.last, q.Above), min(q.apply(c.last), limit), time.Now()
	from, age := c.lease, now.Sub(c.updated)
	switch {
	case from != "" && age < leaseTime && after <= c.limit:
		c.last = after
		return before, true, nil
	case from == "" && c.streak < leaseAfter:
		return 0, false, nil
	case from == "":
		from, c.base = strconv.FormatUint(c.last, 10), c.last
	}
	// A revoked lease wastes its spare values, which small column types cannot afford.
	spare := min(2*min(after-c.base, maxSpare)+leaseAfter, maxSpare, (limit-after)>>16)
	to, lease := strconv.FormatUint(after, 10), ""
	if spare > 0 && age < 2*leaseTime {
		to = fmt.Sprint(after+spare, " ", rand.Text())
		lease = to
	}
	c.lease, c.streak = "", 0
	if ok, err = r.swap(ctx, from, to); ok {
		c.lease, c.last, c.base, c.limit, c.updated = lease, after, after, after+spare, now
		c.setFloor(after, now.Add(leaseTime))
	}
	return before, ok, err
}

// sync returns the highest value on the shards if a comparison is due, and otherwise 0.
func (c *counter) sync(ctx context.Context, t *Table) (uint64, error) {
	required := c.syncAt.IsZero() || t.Layout > c.layout
	if !c.setStale(false) && !required && t.Term == c.term && time.Now().Before(c.syncAt) {
		return 0, nil
	}
	if !required {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, optionalTimeout)
		defer cancel()
	}
	n, err := t.highest(ctx)
	if err != nil && required {
		return 0, err
	}
	c.layout, c.term, c.syncAt = max(c.layout, t.Layout), t.Term, time.Now().Add(syncInterval)
	if err != nil {
		c.syncAt = time.Now().Add(backoff)
	}
	return n, nil
}

// create adds the record. It starts as a revoked lease, because gateways that saw no record skip
// Advance for leaseTime.
func (t *Table) create(ctx context.Context, r record) error {
	n, err := t.highest(ctx)
	if err == nil {
		_, err = r.server(ctx, fmt.Sprintf("INSERT IGNORE INTO %s (name, value) VALUES (%s, '%d %s!')",
			View, r.name, n, rand.Text()))
	}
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
			next, _ := strconv.ParseUint(res.Value, 10, 64) // NULL counts as 0
			// MySQL's counter stops at the largest value, and NULL is reported for a locked table.
			values[i] = max(next, 1) - 1
			if err == nil && (next == t.Max || next == 0) {
				var stored uint64
				stored, err = t.highestStored(ctx, shard)
				values[i] = max(values[i], stored)
			}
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
