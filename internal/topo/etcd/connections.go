package etcd

import (
	"context"
	"sync/atomic"

	"google.golang.org/grpc/stats"
)

// Connections returns how many connections the store has opened. The count increases before a
// connection carries its first request. Replacing etcd's data requires a restart, so a caller that
// sees the same count before and after a request knows that the data was not replaced in between.
func (s *Store) Connections() uint64 { return s.connections.count.Load() }

// connectionCounter is a gRPC stats.Handler that counts new connections.
type connectionCounter struct{ count atomic.Uint64 }

// TagConn implements stats.Handler.
func (c *connectionCounter) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context {
	c.count.Add(1)
	return ctx
}

// HandleConn implements stats.Handler.
func (*connectionCounter) HandleConn(context.Context, stats.ConnStats) {}

// TagRPC implements stats.Handler.
func (*connectionCounter) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context {
	return ctx
}

// HandleRPC implements stats.Handler.
func (*connectionCounter) HandleRPC(context.Context, stats.RPCStats) {}
