package streamer

import (
	"context"
	"fmt"
	"sync"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/deferred"
)

// indexBuilds holds the deferred index builds of a stream from one run to the next. A build can
// take hours, and a run ends at each DDL statement and each request to copy any table again. It is
// safe for concurrent use, because a stream can start before its predecessor has ended.
type indexBuilds struct {
	// ctx ends with stop, when the stream is no longer wanted. wg is that of the Streamer.
	ctx  context.Context
	stop context.CancelFunc
	wg   *sync.WaitGroup

	mu sync.Mutex
	// latest has the last build on each target, by shard.
	latest map[string]*indexBuild
}

// indexBuild adds the deferred indexes of one table on one target.
type indexBuild struct {
	target *reshardv1.MovementEnd
	// table is the table's ID.
	table string

	// primary is the target's entry in stream.dialed when the build started.
	primary any
	cancel  context.CancelFunc
	// err is set before done is closed.
	done chan struct{}
	err  error
}

func newIndexBuilds(ctx context.Context, wg *sync.WaitGroup) *indexBuilds {
	ctx, stop := context.WithCancel(ctx)
	return &indexBuilds{ctx: ctx, stop: stop, wg: wg, latest: map[string]*indexBuild{}}
}

// start runs do in the background, unless ctx is done.
func (b *indexBuilds) start(ctx context.Context, build *indexBuild, do func(context.Context) error) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	// The next run may already have looked for a build.
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	buildCtx, cancel := context.WithCancel(b.ctx)
	build.cancel = cancel
	build.done = make(chan struct{})
	b.latest[build.target.GetShard()] = build
	b.wg.Go(func() {
		defer close(build.done)
		defer cancel()
		build.err = do(buildCtx)
	})
	return nil
}

// awaitIdle waits until no build runs on a target. It fails only if ctx is done.
func (b *indexBuilds) awaitIdle(ctx context.Context, shard string) error {
	b.mu.Lock()
	build := b.latest[shard]
	b.mu.Unlock()
	if build == nil {
		return nil
	}
	select {
	case <-build.done:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// abort ends the matching builds, and returns when their statements have been killed.
func (b *indexBuilds) abort(matches func(*indexBuild) bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for shard, build := range b.latest {
		if matches(build) {
			build.cancel()
			<-build.done
			delete(b.latest, shard)
		}
	}
}

// runBuild starts a build and waits for it. If ctx ends first, the build goes on.
func (s *stream) runBuild(ctx context.Context, to *reshardv1.MovementEnd, t move.DeferredTable) error {
	build := &indexBuild{target: to, table: t.ID()}
	build.primary, _ = s.dialed.Load(to.GetShard())
	err := s.builds.start(ctx, build, func(ctx context.Context) error {
		conn, err := s.dial(ctx, to)
		if err != nil {
			return fmt.Errorf("connect to target %s/%s: %w", to.GetKeyspace(), to.GetShard(), err)
		}
		defer conn.Close()
		servers := s.serversOf(to)
		servers.OnWait = s.status.setWaitingFor
		err = servers.Build(ctx, conn, deferred.TableOf(t))
		if ctx.Err() != nil {
			s.killIndexBuilds(ctx, to)
		}
		return err
	})
	if err != nil {
		return err
	}
	select {
	case <-build.done:
		return build.err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// abortObsoleteBuilds ends the builds of earlier runs that are on a former primary, or whose tables
// a control node is about to drop. The targets must be connected.
func (s *stream) abortObsoleteBuilds(r *copier.Recovery) {
	s.builds.abort(func(build *indexBuild) bool {
		primary, _ := s.dialed.Load(build.target.GetShard())
		request, isMoved := r.Requests[build.table]
		isReplaced := !isMoved || request.Preparing || r.Suspend[build.table] != ""
		return isReplaced || primary != build.primary
	})
}

// serversOf returns the servers that build the indexes of a target.
func (m *Streamer) serversOf(to *reshardv1.MovementEnd) deferred.Shard {
	return deferred.Shard{Topo: m.cfg.Topo, Keyspace: to.GetKeyspace(), Name: to.GetShard(), Agent: m.cfg.Agent}
}
