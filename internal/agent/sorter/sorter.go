// Package sorter builds deferred indexes on the agent's server, outside the binlog and beside
// replication. Package deferred coordinates the servers of a shard.
//
// A sort keeps no state. If it is interrupted, the server rolls it back and the next request starts
// it again.
package sorter

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/deferred"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/fence"
)

const (
	// pollWait is how long a request waits for its sort.
	pollWait = 2 * time.Second
	// abandonAfter ends a sort that is not polled. It outlasts a failover of the caller.
	abandonAfter = time.Minute
	// killTimeout is how long a stopped sort gets to roll back.
	killTimeout = 30 * time.Second
	// maxSorts limits the concurrent sorts, and so their memory.
	maxSorts = 4
)

// sessionSQL gives a sort an eighth of the buffer pool's size, between 16 and 256 MiB, in place of
// MySQL's 1 MiB. MariaDB cannot change its buffer while it runs. The statement needs an exclusive
// lock at its start and end, and the applier may be queued behind that request.
const sessionSQL = "SET SESSION sql_log_bin = 0, lock_wait_timeout = 30 /*!80027 , innodb_ddl_buffer_size = " +
	"CAST(LEAST(GREATEST(@@innodb_buffer_pool_size DIV 8, 16 << 20), 256 << 20) AS UNSIGNED) */"

// Config holds the dependencies of a Sorter.
type Config struct {
	// Dial opens a session with the DBA account and runs initial statements. Kill ends a session.
	Dial func(ctx context.Context, initial []string) (*client.Conn, error)
	Kill func(ctx context.Context, connection uint64) error
	// HasApplied waits briefly for a position. It fails if the server will not reach it soon.
	HasApplied func(ctx context.Context, position string) (bool, error)
	// Admit lets the DBA account alter tables until release is called. It fails unless the server
	// has its role.
	Admit func(ctx context.Context) (release func(), err error)
	Log   *slog.Logger
}

// Sorter runs the sorts of one server. It is safe for concurrent use.
type Sorter struct {
	cfg Config
	wg  sync.WaitGroup

	mu sync.Mutex
	// sorts has the running sorts and the unfetched results, by table. It is nil after
	// Run has returned.
	sorts map[string]*sort
}

type sort struct {
	// position identifies the build that has started the sort.
	position string
	stop     context.CancelFunc
	expiry   *time.Timer
	// err is set before done is closed.
	done chan struct{}
	err  error
}

// New creates a Sorter.
func New(cfg Config) *Sorter { return &Sorter{cfg: cfg, sorts: map[string]*sort{}} }

// Run stops all sorts when ctx is done.
func (s *Sorter) Run(ctx context.Context) {
	<-ctx.Done()
	s.mu.Lock()
	for _, x := range s.sorts {
		x.stop()
	}
	s.sorts = nil
	s.mu.Unlock()
	s.wg.Wait()
}

// Poll implements the RPC SortIndexes, and returns its errors.
func (s *Sorter) Poll(ctx context.Context, r *tabletv1.SortIndexesRequest) (isDone bool, err error) {
	t := deferred.Table{Database: r.GetDatabase(), Name: r.GetTable(), Want: string(r.GetDefinition())}
	s.mu.Lock()
	x := s.sorts[t.String()]
	s.mu.Unlock()
	if r.GetStop() {
		if x != nil {
			s.discard(t, x)
		}
		return false, nil
	}
	if x == nil {
		if x, err = s.start(ctx, t, r.GetPosition()); err != nil {
			return false, connect.NewError(connect.CodeUnavailable, err)
		}
		if x == nil {
			return false, nil
		}
	}
	x.expiry.Reset(abandonAfter)
	select {
	case <-x.done:
	case <-time.After(pollWait):
		return false, nil
	}
	s.discard(t, x)
	switch {
	// An earlier build may have seen other rows. If it has succeeded, repeating it takes no time.
	case x.position != r.GetPosition():
		return false, nil
	case x.err == nil:
		return true, nil
	case errno.Of(x.err) == 0, errno.IsTransient(x.err):
		return false, connect.NewError(connect.CodeAborted, x.err)
	}
	return false, connect.NewError(connect.CodeFailedPrecondition, x.err)
}

// start starts a sort. It returns nil if the sort has to wait.
func (s *Sorter) start(ctx context.Context, t deferred.Table, position string) (*sort, error) {
	// Earlier rows may violate a deferred key, and the applier would have to maintain the indexes.
	if hasApplied, err := s.cfg.HasApplied(ctx, position); err != nil || !hasApplied {
		return nil, err
	}
	release, err := s.cfg.Admit(ctx)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	// A caller that has left may already have sent its request to stop.
	isWanted := s.sorts != nil && ctx.Err() == nil
	if !isWanted || s.sorts[t.String()] != nil || len(s.sorts) >= maxSorts {
		release()
		return nil, nil
	}
	ctx, stop := context.WithCancel(context.WithoutCancel(ctx))
	x := &sort{position: position, stop: stop, done: make(chan struct{})}
	x.expiry = time.AfterFunc(abandonAfter, func() { s.discard(t, x) })
	s.sorts[t.String()] = x
	s.wg.Go(func() {
		defer close(x.done)
		defer release()
		log := s.cfg.Log.With("database", t.Database, "table", t.Name)
		log.Info("index_sort_started")
		if x.err = s.alter(ctx, t); x.err != nil {
			log.Warn("index_sort_failed", obs.Err(x.err))
			return
		}
		log.Info("index_sort_finished")
	})
	return x, nil
}

// discard stops a sort if it is running, waits for it and forgets it.
func (s *Sorter) discard(t deferred.Table, x *sort) {
	x.stop()
	<-x.done
	s.mu.Lock()
	defer s.mu.Unlock()
	x.expiry.Stop()
	if s.sorts[t.String()] == x {
		delete(s.sorts, t.String())
	}
}

// errStopped is the result of a sort that was stopped or abandoned.
var errStopped = errors.New("the sort was stopped")

func (s *Sorter) alter(ctx context.Context, t deferred.Table) error {
	conn, err := s.cfg.Dial(ctx, append(move.SessionSQL(), sessionSQL))
	if err != nil {
		return fmt.Errorf("open a session for the sort: %w", err)
	}
	defer conn.Close()
	have, err := t.Have(ctx, conn)
	if err != nil || deferred.SortClauses(t.Want, have) == "" {
		return err
	}
	// The server may be running another coordinator's logged statement, and shows the placeholders
	// until that ends. A sort that was queued behind it would put the marks back. An ALTER TABLE
	// without clauses waits for the same lock, and changes nothing.
	if err := s.execAlter(ctx, conn, t, ""); err != nil {
		return err
	}
	if have, err = t.Have(ctx, conn); err != nil {
		return err
	}
	clauses := deferred.SortClauses(t.Want, have)
	if clauses == "" {
		return nil
	}
	return s.execAlter(ctx, conn, t, clauses)
}

// execAlter runs ALTER TABLE. If ctx ends first, it kills the statement and returns errStopped.
func (s *Sorter) execAlter(ctx context.Context, conn *client.Conn, t deferred.Table, clauses string) error {
	// A server goes on with DDL after its client has left.
	running, abandon := context.WithCancel(context.WithoutCancel(ctx))
	defer abandon()
	id := uint64(conn.ConnectionID())
	defer context.AfterFunc(ctx, func() {
		defer abandon()
		ctx, cancel := context.WithTimeout(running, killTimeout)
		defer cancel()
		if s.cfg.Kill(ctx, id) == nil {
			<-ctx.Done()
		}
	})()
	_, err := conn.Exec(running, fence.Expendable+"ALTER TABLE "+t.String()+" "+clauses)
	if err != nil && ctx.Err() != nil {
		return errStopped
	}
	return err
}
