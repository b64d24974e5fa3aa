package pool

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// Condition is the state of a server to which a connection was lost.
type Condition uint8

// Conditions of a server.
const (
	Alive  Condition = iota // it has closed only some connections, as for KILL or a reparent
	Silent                  // it has stopped responding, perhaps before it got the statement
	Dead                    // its process has ended after it read the statement
)

// Loss describes a connection whose server has failed while a session waited for a response.
type Loss struct {
	Pool                   *Pool
	Condition              Condition // not Alive
	Opened, Acquired, Lost time.Time
}

// noteReadError tells the connection's holder if its server has failed. It runs inside the failed
// read, so that no caller can miss the loss, or learn of it only after the server has restarted.
func (c *Conn) noteReadError(err error) {
	holder := c.holder
	if holder == nil || holder.OnLoss == nil {
		return
	}
	loss := Loss{Pool: c.pool, Opened: c.openedAt, Acquired: c.owner.since, Lost: time.Now()}
	switch {
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		loss.Condition = c.pool.conditionAfter(loss)
		if loss.Condition == Dead && c.wasSentTooLate() {
			loss.Condition = Silent
		}
	// The kernel sends a reset if the server has died without reading the statement.
	case errors.Is(err, syscall.ECONNRESET):
		if c.pool.conditionAfter(loss) != Alive {
			loss.Condition = Silent
		}
	// An old primary that still works closes its connections before Invalidate does.
	case StallCause(err) != nil, c.invalidated.Load() && errors.Is(err, net.ErrClosed):
		loss.Condition = Silent
	}
	if loss.Condition != Alive {
		holder.OnLoss(loss)
	}
}

// wasSentTooLate reports whether the server had closed the connection before the statement arrived,
// as happens to an idle transaction. The read shows only that close. But the host has answered the
// statement with a reset, which has arrived during the life check and makes another write fail.
func (c *Conn) wasSentTooLate() bool {
	nc := c.Wire().NetConn()
	// On a Unix socket, sending the statement would have failed.
	if nc.LocalAddr().Network() != "tcp" {
		return false
	}
	_, err := nc.Write([]byte{0})
	return errors.Is(err, syscall.EPIPE) && !c.invalidated.Load() // Invalidate causes that error too
}

// lifeCheckTimeout limits checkLife. The host of a dead server refuses a login at once.
const lifeCheckTimeout = time.Second

// lifeCheck is the last result of checkLife.
type lifeCheck struct {
	mu           sync.Mutex // held during a check
	began        time.Time
	condition    Condition
	startedAfter time.Time
}

// conditionAfter returns the condition of the server process that had the lost connection.
// Connections that are lost together share the checks, so a caller waits for two at most.
func (p *Pool) conditionAfter(l Loss) Condition {
	check := &p.life
	check.mu.Lock()
	defer check.mu.Unlock()
	if !check.began.After(l.Lost) {
		check.began = time.Now()
		check.condition, check.startedAfter = p.checkLife()
	}
	// A scatter that was waiting for another shard may find the server restarted already.
	if check.startedAfter.After(l.Opened) {
		return Dead
	}
	return check.condition
}

// checkLife logs in to the server. startedAfter is zero if the server's uptime is unknown.
func (p *Pool) checkLife() (_ Condition, startedAfter time.Time) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), lifeCheckTimeout)
	defer cancel()
	cfg, err := p.ownConfig()
	if err != nil {
		return Silent, time.Time{}
	}
	c, err := client.Dial(ctx, cfg)
	isUnanswered := func() bool {
		_, fromServer := errors.AsType[*wire.MySQLError](err)
		isRejection := fromServer || errors.Is(err, client.ErrTLS)
		return err != nil && !isRejection && ctx.Err() == nil
	}
	// A server that is being fenced can kill a connection during its login.
	if isUnanswered() {
		c, err = client.Dial(ctx, cfg)
	}
	switch {
	case err == nil:
	case time.Since(began) >= lifeCheckTimeout: // the dialer can notice that before ctx does
		return Silent, time.Time{}
	case isUnanswered():
		return Dead, time.Time{}
	default:
		return Alive, time.Time{}
	}
	defer c.Close()
	_, rows, err := c.QueryAll(ctx, "SHOW GLOBAL STATUS LIKE 'Uptime'")
	if err != nil || len(rows) != 1 || len(rows[0]) != 2 {
		return Alive, time.Time{}
	}
	uptime, err := time.ParseDuration(rows[0][1].String() + "s")
	if err != nil {
		return Alive, time.Time{}
	}
	return Alive, began.Add(-uptime - time.Second) // the server counts whole seconds
}
