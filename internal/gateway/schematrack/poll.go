package schematrack

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/capacity"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
)

// This file has what all databases on a server share: connections, and the poll of its counters.

const (
	// maxConnections limits the reads on one server, however many of its databases need one.
	maxConnections = 8
	// keepTime is how long a connection is kept for the next read. It spans the time between polls.
	keepTime = pollInterval * 3 / 2
	// maxChecksPerPoll limits the databases that one poll has checked. The counters do not say in
	// which of them DDL has run.
	maxChecksPerPoll = 8
)

// server is the state of one server.
type server struct {
	pool *pool.Pool
	// turns has an element for each connection that is in use.
	turns chan struct{}

	mu     sync.Mutex
	idle   *serverConn // may be nil
	usedAt time.Time

	// Tracker.mu guards these two.
	polling bool
	last    poll
}

type serverConn struct {
	*client.Conn
	// onlyFor, unless it is nil, is the only database that the connection may still read.
	onlyFor *database
}

// poll is the state of a server's DDL counters. It is zero after a failure.
type poll struct {
	at time.Time
	// conn is the connection on which started was read. None outlasts a restart.
	conn    *serverConn
	started int64
	counted shardschema.Counters
}

// servers holds the servers that were recently used. Tracker.mu guards it.
type servers map[*pool.Pool]*server

func (all servers) of(p *pool.Pool) *server {
	if all[p] == nil {
		all[p] = &server{pool: p, turns: make(chan struct{}, maxConnections), usedAt: time.Now()}
	}
	return all[p]
}

// closeIdle closes the connections that were last used before a time, and forgets their servers.
func (all servers) closeIdle(before time.Time) {
	for p, s := range all {
		s.mu.Lock()
		if s.usedAt.Before(before) {
			if s.idle != nil {
				_ = s.idle.Close() // it is idle, so this does not wait for the server
				s.idle = nil
			}
			if !s.polling && len(s.turns) == 0 {
				delete(all, p)
				s.usedAt = time.Time{}
			}
		}
		s.mu.Unlock()
	}
}

// connect returns a connection that has just responded. The caller must pass it to release. db is
// nil for a poll.
func (s *server) connect(ctx context.Context, db *database) (*serverConn, error) {
	select {
	case s.turns <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	s.mu.Lock()
	conn := s.idle
	s.idle = nil
	s.mu.Unlock()
	if conn != nil {
		isUsable := conn.onlyFor == nil || conn.onlyFor == db
		// A restart may have closed it. If the server hangs, the caller can still choose another.
		if isUsable && conn.Ping(ctx) == nil {
			return conn, nil
		}
		_ = conn.Close()
	}
	dialed, err := s.pool.DialUnpooled(ctx, capacity.Auxiliary, shardschema.SessionSQL)
	if err != nil {
		<-s.turns
		return nil, err
	}
	return &serverConn{Conn: dialed}, nil
}

// release ends the use of a connection. reusable is false after an error.
func (s *server) release(conn *serverConn, reusable bool) {
	defer func() { <-s.turns }()
	s.mu.Lock()
	defer s.mu.Unlock()
	// A read can choose a server just before closeIdle forgets it.
	isForgotten := s.usedAt.IsZero()
	if !reusable || isForgotten || s.idle != nil {
		_ = conn.Close() // it has no transaction
		return
	}
	s.idle = conn
	s.usedAt = time.Now()
}

// readCounters polls the server. It is called without the lock.
func (s *server) readCounters(ctx context.Context, last poll) (next poll, err error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	next = poll{at: time.Now(), started: last.started}
	if next.conn, err = s.connect(ctx, nil); err != nil {
		return poll{}, err
	}
	query := func(sql string, row func([]string)) error { return next.conn.EachRow(ctx, sql, row) }
	if next.conn == last.conn {
		next.counted, err = shardschema.ReadCounters(query)
	} else {
		// The counters alone do not show a restart.
		var o shardschema.Observation
		o, err = shardschema.Observe(query, next.conn.IsMariaDB())
		next.started = o.Started
		next.counted = o.Counted
	}
	s.release(next.conn, err == nil)
	if err != nil {
		return poll{}, err
	}
	return next, nil
}

// polledShard is a shard without a version, in a database that is in use.
type polledShard struct {
	db    *database
	shard *shard
}

// startPolls polls each server that has such a shard, once for all its databases.
func (t *Tracker) startPolls(ctx context.Context, wg *sync.WaitGroup) {
	due := map[*server][]polledShard{}
	for _, db := range *t.databases.Load() {
		for _, s := range db.shards {
			if db.active && s.isPolled() {
				server := t.servers.of(s.primary())
				due[server] = append(due[server], polledShard{db, s})
			}
		}
	}
	for server, shards := range due {
		if server.polling {
			continue
		}
		server.polling = true
		last := server.last
		wg.Go(func() {
			next, err := server.readCounters(ctx, last)
			t.mu.Lock()
			defer t.mu.Unlock()
			server.polling = false
			server.last = next
			t.finishPoll(server, shards, err)
		})
	}
}

// finishPoll has those of the shards checked whose schemas may lack DDL that the server has
// counted.
func (t *Tracker) finishPoll(server *server, shards []polledShard, err error) {
	now := time.Now()
	checks := 0
	// In a fixed order, continuous DDL would keep the last databases from ever being checked.
	for _, i := range rand.Perm(len(shards)) {
		db, s := shards[i].db, shards[i].shard
		if !db.active || !s.isPolled() || s.primary() != server.pool {
			continue
		}
		isPaused := s.backlogUntil.Sub(now) > pollBacklog
		mayLackDDL := !s.baseline.Reflects(server.last.started, server.last.counted)
		switch {
		case s.read != nil:
		case err != nil:
			t.fail(db, s, err)
			t.wakeUp(db)
		case mayLackDDL && !isPaused && checks < maxChecksPerPoll:
			checks++
			s.request(request{ticket: db.newTicket(), check: true, throttled: true})
			t.wakeUp(db)
		}
	}
}

// isUnchanged reports whether a recent poll for another database has also covered s.
func (all servers) isUnchanged(s *shard, now time.Time) bool {
	server := all[s.primary()]
	if server == nil || !s.isPolled() || now.Sub(server.last.at) > pollInterval {
		return false
	}
	return s.baseline.Reflects(server.last.started, server.last.counted)
}
