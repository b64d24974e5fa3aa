package backend

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
)

// Pin keeps c out of the pool until a matching call to Unpin. c can belong to the transaction or to
// a single statement.
func (b *Backend) Pin(c *pool.Conn) { b.pinned = append(b.pinned, c) }

// Unpin undoes one call to Pin. The connection returns to its pool unless it is still pinned or
// belongs to the transaction.
func (b *Backend) Unpin(c *pool.Conn) {
	if i := slices.Index(b.pinned, c); i >= 0 {
		b.pinned = slices.Delete(b.pinned, i, i+1)
	}
	if b.ShardSessionOf(c) == nil {
		b.releaseUnlessPinned(c)
	}
}

// ShardSessionOf returns the shard session that owns c, or nil.
func (b *Backend) ShardSessionOf(c *pool.Conn) *ShardSession {
	for _, p := range b.Tx.shardSessions {
		if p.Conn == c {
			return p
		}
	}
	return nil
}

// releaseUnlessPinned returns a connection that the transaction no longer needs to its pool, unless
// it is pinned.
func (b *Backend) releaseUnlessPinned(c *pool.Conn) {
	if !slices.Contains(b.pinned, c) {
		c.Release()
	} else if b.firstConn != nil {
		c.EndFollowUp() // EndWork sees only the connections of the transaction
	}
}
