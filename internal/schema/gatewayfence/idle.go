package gatewayfence

import (
	"context"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// idleTime spans the pause between two statements of a script.
	idleTime = time.Second
	// pingTimeout limits the check of an idle connection, after which a fence opens another.
	pingTimeout = time.Second
)

// IdleConns keeps one connection to each primary for a second after a fence, so that a series of
// DDL statements logs in once. A gateway's pools would not do, because the statements for which a
// fence waits may need their connections. The zero value is ready for concurrent use, and nil keeps
// nothing.
type IdleConns struct {
	conns sync.Map // from idleKey to *idleConn
}

// idleKey has the term, because another server can take over an address.
type idleKey struct {
	shard, addr string
	term        uint64
}

// idleConn is one period in which a connection is idle.
type idleConn struct{ *client.Conn }

func (s *server) idleKey() idleKey {
	return idleKey{s.path(), topo.ServerAddr(s.primary), s.shard.GetTerm()}
}

// take returns a connection to s that has just responded, or nil.
func (c *IdleConns) take(ctx context.Context, s *server) *client.Conn {
	if c == nil {
		return nil
	}
	idle, isKept := c.conns.LoadAndDelete(s.idleKey())
	if !isKept {
		return nil
	}
	conn := idle.(*idleConn).Conn
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	if conn.Ping(ctx) != nil {
		_ = conn.Close() // it has no transaction
		return nil
	}
	return conn
}

// keep takes over the connection of s, if it has one.
func (c *IdleConns) keep(s *server) {
	if c == nil || s.conn == nil || s.err != nil {
		s.close()
		return
	}
	key, idle := s.idleKey(), &idleConn{s.conn}
	if _, hasOther := c.conns.LoadOrStore(key, idle); hasOther {
		s.close()
		return
	}
	time.AfterFunc(idleTime, func() {
		if c.conns.CompareAndDelete(key, idle) {
			_ = idle.Close() // it has no transaction
		}
	})
}
