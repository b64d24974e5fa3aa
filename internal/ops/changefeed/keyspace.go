package changefeed

import (
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// This file lets a merged binlog follow all databases of a keyspace. Unlike a feed, it reads ahead
// of what it has passed on, so the reading and the cursor are separate here.

// StartKeyspace returns a cursor with the current position of each serving shard of a keyspace.
func (d Deps) StartKeyspace(ctx context.Context, keyspace string) (*changev1.Cursor, error) {
	// The first database has the keyspace's name, and is on all of its shards.
	db, err := d.Movement.Resolve(ctx, keyspace)
	if err != nil {
		return nil, err
	}
	w := &watch{Deps: d, agentReq: &changev1.ReadChangesRequest{AsLogged: new(true)}}
	if err := w.startAtCurrent(ctx, db, vindex.KeyRange{}, false); err != nil {
		return nil, err
	}
	return w.cursor.Cursor, nil
}

// ReadLogged passes the responses for one shard to handle, from a position up to the transaction
// after which its successors take over. It continues on each new primary, with a response that has
// a position and no transaction. Any transaction that was incomplete then starts again.
//
// It returns nil at the end of the shard. An error with the code Unavailable means that the shard
// has not answered for a minute.
func (d Deps) ReadLogged(
	ctx context.Context, keyspace string, from *changev1.ShardPosition,
	handle func(*changev1.ReadChangesResponse) error,
) error {
	s := proto.CloneOf(from)
	w := &watch{
		Deps: d, agentReq: &changev1.ReadChangesRequest{AsLogged: new(true)},
		cursor: &cursor{Cursor: &changev1.Cursor{
			Keyspace: &keyspace, Database: &keyspace, Shards: []*changev1.ShardPosition{s},
		}},
	}
	check := &successorCheck{watch: w, shard: s.GetShard(), lastCheck: time.Now()}
	return w.readWithRetry(ctx, s, func(r *changev1.ReadChangesResponse) (done bool, _ error) {
		if err := check.check(ctx, s.GetPosition()); err != nil {
			return false, err
		}
		if r.Position != nil {
			s.Position = r.Position
		}
		done = r.Successor != nil && w.cursor.addSuccessor(s, proto.CloneOf(r.GetSuccessor()))
		return done, handle(r)
	}, nil)
}

// Progress says how far the shards of a keyspace have been passed on, and which come next. The
// caller updates the positions in the cursor. It is not safe for concurrent use.
type Progress struct{ c cursor }

// NewProgress continues from a result of StartKeyspace or Cursor, which it takes over.
func NewProgress(from *changev1.Cursor) *Progress { return &Progress{cursor{Cursor: from}} }

// Cursor returns the current cursor, without copying it.
func (p *Progress) Cursor() *changev1.Cursor { return p.c.Cursor }

// Shards returns the shards whose predecessors have been passed on to their ends.
func (p *Progress) Shards() []*changev1.ShardPosition {
	return slices.DeleteFunc(slices.Clone(p.c.GetShards()), p.c.hasPredecessor)
}

// Waits reports whether s has passed a marker, and other shards have yet to reach its positions.
func (p *Progress) Waits(s *changev1.ShardPosition) bool {
	if !p.c.waits(s) {
		s.Awaits = nil
	}
	return s.Awaits != nil
}

// Pass takes note of the successor or the marker of a response, which s has just passed. Shards can
// have another result afterward.
func (p *Progress) Pass(s *changev1.ShardPosition, r *changev1.ReadChangesResponse) error {
	_, err := p.c.pass(s, r)
	return err
}
