// Package autoinc generates the AUTO_INCREMENT values of tables that are stored on several shards.
//
// A table's counter is on one shard, which the table's name selects. It has two parts: a replicated
// record with a high-water mark, and the current value in a cache on the primary. Gateways advance
// the cache once per batch of concurrent statements, without a commit, and raise the mark when the
// cache reaches it. A server without a valid cache continues at the mark. See
// docs/design/counters.md.
package autoinc

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"time"
)

const (
	// SessionSQL sets up the connections of a Server. MySQL otherwise caches AUTO_INCREMENT values.
	SessionSQL = "SET NAMES utf8mb4, autocommit = 1, sql_mode = '', lock_wait_timeout = 10 " +
		"/*!80003 , information_schema_stats_expiry = 0 */"

	// floorTime is how long a gateway relies on a counter's value without reading it again.
	floorTime = 50 * time.Millisecond
	// floorWait outlasts floorTime even if clock rates differ.
	floorWait = floorTime + floorTime/10
	// optionalTimeout limits work that a statement can do without. After a failure, such work is
	// skipped for backoff.
	optionalTimeout = time.Second
	backoff         = 10 * time.Second
	maxCounters     = 100_000
)

// Result is a server's response.
type Result struct {
	Value              string // the first column of the first row; empty if NULL or absent
	Affected, InsertID uint64
}

// Server runs an autocommit statement on a primary. It may repeat one whose outcome is unknown. It
// must close a connection on which a statement has failed; see procedureDefinition.
type Server func(ctx context.Context, sql string) (Result, error)

// Servers gives access to the primaries of a database's serving shards. It is safe for concurrent
// use. If a shard does not exist, its Server returns an error.
type Servers interface {
	// Shards returns the names of the shards.
	Shards() []string
	// Records returns the shard of the keyspace that has a keyspace ID, with access to View and
	// Procedure. For a compact database, it need not be among Shards.
	Records(keyspaceID []byte) Server
	// Tables returns a shard with read access to the database's tables.
	Tables(shard string) Server
}

// Table describes a table with a counter.
type Table struct {
	Database, DBName, Name, Column string
	Max                            uint64 // see Largest
	Servers                        Servers
	// OwnShard is set by an agent, which can read the tables and View only on that shard. It uses
	// PeerProcedure and SwapProcedure instead.
	OwnShard string
	// Written returns the shards that the running statement has used. Only Counters needs it.
	Written func() []string
	// Layout changes when rows may have moved.
	Layout uint64
	// Term is the primary term of the shard that has Location.
	Term uint64
}

// Location returns a keyspace ID of the shard that has the counter.
func (t *Table) Location() []byte { return KeyspaceID(t.DBName, t.Name) }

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
	// shardWrites has the number of the last call of NoteShardWrite, by database and shard.
	shardWrites    map[[2]string]uint64
	lastShardWrite uint64
}

type counter struct {
	lastShardWrite uint64 // that suspects reflects; guarded by Counters.mu

	mu         sync.Mutex
	queue      []*waiter // at most one per session
	floor      uint64    // until floorUntil, values up to this need no Advance
	floorUntil time.Time
	downUntil  time.Time       // until then, Advance does not try the counter's shard
	downTerm   uint64          // the term of that shard for which downUntil applies
	suspects   map[string]bool // shards that may have values which the counter has not passed

	// The goroutine that has filled turn owns the remaining fields.
	turn      chan struct{}
	compareAt time.Time // suspects are not read before this time
}

type waiter struct {
	Request
	done  chan struct{}
	first uint64
	err   error
}

func (cs *Counters) get(database, table string) *counter {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	key := [2]string{database, table}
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
	c := cs.get(t.Database, t.Name)
	cs.mu.Lock()
	if c.lastShardWrite < cs.lastShardWrite {
		for key, number := range cs.shardWrites {
			if key[0] == t.Database && number > c.lastShardWrite {
				c.suspect([]string{key[1]})
			}
		}
		c.lastShardWrite = cs.lastShardWrite
	}
	cs.mu.Unlock()
	return c.submit(ctx, t, q)
}

// NoteShardWrite is like Suspect for all tables of a database. The shard must exist.
func (cs *Counters) NoteShardWrite(database, shard string) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if cs.shardWrites == nil {
		cs.shardWrites = map[[2]string]uint64{}
	}
	cs.lastShardWrite++
	cs.shardWrites[[2]string{database, shard}] = cs.lastShardWrite
}

// Advance makes all gateways continue above n, which the running statement has stored. If the
// counter's shard is unavailable, the agent of the row's shard passes the value on later.
func (cs *Counters) Advance(ctx context.Context, t *Table, n uint64) {
	c := cs.get(t.Database, t.Name)
	now := time.Now()
	c.mu.Lock()
	// A value below the counter needs no round trip. The floor expires, because DDL can reset the
	// counter.
	covered := n <= c.floor && now.Before(c.floorUntil)
	// A new primary gets the values at once. Other gateways already generate values there, and
	// would repeat those that this one kept to itself.
	down := now.Before(c.downUntil) && t.Term <= c.downTerm
	c.mu.Unlock()
	if covered {
		return
	}
	if down {
		c.suspect(t.Written())
		return
	}
	// The row is stored, so the counter should follow even if the client has gone.
	limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), optionalTimeout)
	defer cancel()
	if _, err := c.submit(limited, t, Request{Above: n}); err != nil {
		c.suspect(t.Written())
		// Inserts with their own values must not each wait for a shard that they do not need.
		c.mu.Lock()
		defer c.mu.Unlock()
		c.downUntil = time.Now().Add(backoff)
		c.downTerm = t.Term
	}
}

// Sync is like Advance for the highest value on the shards that the running statement has used.
func (cs *Counters) Sync(ctx context.Context, t *Table) {
	limited, cancel := context.WithTimeout(ctx, optionalTimeout)
	defer cancel()
	// Even after an error, n covers the shards that have answered.
	n, err := t.highest(limited, t.Written())
	cs.Advance(ctx, t, n)
	if err != nil {
		cs.Suspect(t.Database, t.Name, t.Written())
	}
}

// Suspect makes this gateway compare a table's counter with some shards before it generates more
// values.
func (cs *Counters) Suspect(database, table string, shards []string) {
	cs.get(database, table).suspect(shards)
}

func (c *counter) suspect(shards []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.suspects == nil {
		c.suspects = map[string]bool{}
	}
	for _, shard := range shards {
		c.suspects[shard] = true
	}
}

func (c *counter) takeSuspects() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	shards := slices.Collect(maps.Keys(c.suspects))
	c.suspects = nil
	return shards
}

// submit queues a request and waits until this goroutine or another has served it.
func (c *counter) submit(ctx context.Context, t *Table, q Request) (uint64, error) {
	w := &waiter{Request: q, done: make(chan struct{})}
	c.mu.Lock()
	c.queue = append(c.queue, w)
	c.mu.Unlock()
	// Whichever waiter gets the turn serves all. Requests that arrive during its round trip form
	// the next batch, so the counter's shard sees one call at a time from each gateway.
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

// serve answers own and the queued requests for the same series with one call, and ends the turn.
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
	if err != nil && ctx.Err() != nil {
		return // only this statement was canceled, so another waiter takes over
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
func (c *counter) reserve(ctx context.Context, t *Table, q Request) (before uint64, err error) {
	if q.Count > 0 && !time.Now().Before(c.compareAt) {
		if suspects := c.takeSuspects(); len(suspects) > 0 {
			q.Above = max(q.Above, c.compare(ctx, t, suspects))
			defer func() {
				if err != nil { // the counter may not have received q.Above
					c.suspect(suspects)
				}
			}()
		}
	}

	// What the response says is valid from when the request was sent, not from when it arrives.
	sent := time.Now()
	before, err = t.reserve(ctx, q)
	if err != nil {
		return 0, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.floor = min(q.apply(before), t.Max)
	c.floorUntil = sent.Add(floorTime)
	c.downUntil = time.Time{}
	return before, nil
}

// compare returns the highest value on those of the shards that respond in time. The comparison is
// a precaution, and one unavailable shard must not stop or keep delaying the inserts into others.
func (c *counter) compare(ctx context.Context, t *Table, shards []string) uint64 {
	limited, cancel := context.WithTimeout(ctx, optionalTimeout)
	defer cancel()
	highest, _ := t.highest(limited, shards)
	if limited.Err() != nil && ctx.Err() == nil {
		c.compareAt = time.Now().Add(backoff)
	}
	return highest
}
