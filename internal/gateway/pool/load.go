package pool

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/capacity"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// Neither statement needs a privilege or begins a transaction.
const (
	selectMaxConnections = "SELECT @@GLOBAL.max_connections LIMIT 1"
	showConnected        = "SHOW GLOBAL STATUS LIKE 'Threads_connected'"
)

const sampleTimeout = 10 * time.Second

// admit decides whether a new connection may be kept, and returns its rank. Otherwise it returns an
// error, for which isRefusal is true if the server is full, and the caller must close c.
func (p *Pool) admit(ctx context.Context, c *client.Conn, priority capacity.Priority) (capacity.Rank, error) {
	var load capacity.Load
	if p.cfg.Shared {
		var err error
		if load, err = p.loadAtLogin(ctx, c); err != nil {
			return 0, err
		}
	}
	p.mu.Lock()
	p.observe(load)
	p.mu.Unlock()
	if !load.Admits(priority) {
		return 0, fmt.Errorf("%d of its %d connections are open, and %w", load.Connected-1, load.Max, errReserved)
	}
	return capacity.Rank(load.Connected), nil
}

// loginCount is the sample that a new connection has taken.
type loginCount struct {
	load capacity.Load
	id   uint32    // of that connection
	at   time.Time // when the server had answered
}

// bound returns the highest load that the server can have had when it gave out a connection ID, at
// a login that ended at the given time. A server numbers its connections consecutively. bound
// returns false unless that load proves that there is plenty of room.
func (l loginCount) bound(id uint32, loggedInAt time.Time) (capacity.Load, bool) {
	mayHaveRestarted := id <= l.id && l.at.Before(loggedInAt)
	load := l.load
	load.Connected += int(max(id, l.id) - l.id)
	return load, load.Known() && !load.Short() && !mayHaveRestarted
}

// loadAtLogin returns the server's load for a new connection, or an upper bound of it.
//
// MySQL runs one SHOW GLOBAL STATUS at a time. On a server whose processors are overloaded, the
// logins of ten gateways have waited 20 s for each other there. So while statements wait for
// admission, only one login counts at a time, and only if an earlier count proves too little.
func (p *Pool) loadAtLogin(ctx context.Context, c *client.Conn) (capacity.Load, error) {
	loggedInAt := time.Now()
	// An operator may have changed the limit since the last count.
	limit, err := readCount(ctx, c, selectMaxConnections)
	if err != nil {
		return capacity.Load{}, err
	}
	p.mu.Lock()
	avoidsCount := p.admission.Waiting() > 0 && !p.load.Short()
	p.mu.Unlock()
	if avoidsCount {
		select {
		case p.counting <- struct{}{}:
			defer func() { <-p.counting }()
		case <-ctx.Done():
			return capacity.Load{}, ctx.Err()
		}
		p.mu.Lock()
		load, hasRoom := p.counted.bound(c.ConnectionID(), loggedInAt)
		p.mu.Unlock()
		if hasRoom && load.Max == limit {
			return load, nil
		}
	}
	connected, err := readCount(ctx, c, showConnected)
	if err != nil || limit == 0 || connected == 0 {
		return capacity.Load{}, err
	}
	load := capacity.Load{Connected: connected, Max: limit}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.counted = loginCount{load, c.ConnectionID(), time.Now()}
	return load, nil
}

// readCount returns the number in the last column of a result, or 0 if the server reports none. It
// fails only if the connection does.
func readCount(ctx context.Context, c *client.Conn, sql string) (int, error) {
	_, rows, err := c.QueryAll(ctx, sql)
	// A session's max_join_size can make the statement fail, and its sql_select_limit hide the row.
	if _, fromServer := errors.AsType[*wire.MySQLError](err); err != nil && !fromServer {
		return 0, fmt.Errorf("count the connections: %w", err)
	}
	if len(rows) != 1 || len(rows[0]) == 0 {
		return 0, nil
	}
	n, _ := strconv.Atoi(rows[0][len(rows[0])-1].String()) // 0 in a character set such as UTF-16
	return n, nil
}

// observe records a sample. The caller must hold p.mu.
func (p *Pool) observe(load capacity.Load) {
	becameShort := load.Short() && !p.load.Short()
	p.load = load
	p.sampledAt = time.Now()
	if becameShort {
		p.scheduleReap(p.sampledAt)
	}
}

// noteRefusal records that a login failed with an error for which isRefusal is true. The caller
// must hold p.mu.
func (p *Pool) noteRefusal(err error) {
	p.refused.Add(1)
	p.lastRefusal = err
	// A login that exceeded the limit for its priority has already left a sample.
	if !errors.Is(err, errReserved) {
		load := p.load
		load.Refused = true
		p.observe(load)
	}
}

// needsSample reports whether a released connection should first take a new sample. Samples thus
// stop when the gateway stops using the server. The caller must hold p.mu.
func (p *Pool) needsSample(c *Conn, now time.Time) bool {
	if !p.cfg.Shared || p.isResampling || now.Sub(p.sampledAt) < p.load.SampleInterval() {
		return false
	}
	// A shortage would not affect an exempt connection, but the pool must learn that one has ended.
	return !p.load.Exempt(c.rank) || p.load.Short()
}

// resample takes a sample on a released connection, and then releases it again.
func (p *Pool) resample(c *Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), sampleTimeout)
	defer cancel()
	connected, _ := readCount(ctx, c.Conn, showConnected) // Put discards a connection that has failed
	p.mu.Lock()
	load := p.load
	if connected > 0 {
		load = capacity.Load{Connected: connected, Max: load.Max}
	}
	p.isResampling = false
	// This also follows a failure, or Put would start the next sample at once.
	p.observe(load)
	p.mu.Unlock()
	p.Put(c)
}

// Short reports whether the server was short of connections when the pool last used it.
func (p *Pool) Short() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.load.Short()
}

// IdleTime returns how long the connection should stay open without work.
func (c *Conn) IdleTime() time.Duration {
	c.pool.mu.Lock()
	defer c.pool.mu.Unlock()
	return c.pool.load.IdleTime(c.rank, c.pool.cfg.IdleTimeout)
}

// scheduleReap makes reap run no later than at. The caller must hold p.mu.
func (p *Pool) scheduleReap(at time.Time) {
	if p.reapAt.IsZero() || at.Before(p.reapAt) {
		p.reapAt = at
		p.reaper.Reset(time.Until(at))
	}
}

// reapBatch is the least time between two runs of reap for connections that expire one by one.
const reapBatch = 50 * time.Millisecond

// reap closes the connections that have been idle for too long.
func (p *Pool) reap(now time.Time) {
	var expired []*Conn
	p.mu.Lock()
	p.reapAt = time.Time{}
	for use := range uses {
		l := &p.lanes[use]
		l.idle = slices.DeleteFunc(l.idle, func(c *Conn) bool {
			left := p.load.IdleTime(c.rank, p.cfg.IdleTimeout) - now.Sub(c.idleAt)
			if left <= 0 {
				expired = append(expired, c)
			} else {
				p.scheduleReap(now.Add(max(left, reapBatch)))
			}
			return left <= 0
		})
		for user, s := range l.shares {
			if s.inUse == 0 && s.waiting == 0 {
				delete(l.shares, user)
			}
		}
	}
	p.mu.Unlock()
	for _, c := range expired {
		c.Discard()
	}
}

// DropIdle closes all idle connections, for example after the server at the address has changed.
func (p *Pool) DropIdle() {
	var idle []*Conn
	p.mu.Lock()
	for use := range uses {
		idle = append(idle, p.lanes[use].idle...)
		p.lanes[use].idle = nil
	}
	p.mu.Unlock()
	for _, c := range idle {
		c.Discard()
	}
}
