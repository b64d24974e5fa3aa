package movement

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// freezeTimeout limits how long the writers of a table wait for the targets to catch up.
	freezeTimeout = time.Second
	// freezeAttempts and freezeRetryDelay limit the attempts to take matching snapshots.
	freezeAttempts, freezeRetryDelay = 5, time.Second
)

// compareKeyless compares a table without a key. Its rows can only be compared all at once, which
// never succeeds while they change. It therefore compares snapshots of the same state. If it gets
// none, it compares the live tables, and rows that change remain unverified.
func (c *comparison) compareKeyless(
	ctx context.Context, s *Sessions, t *move.Table, spec *reshardv1.MovedTable,
) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() { // a checksum is a single query, however large the table
		for retry.Sleep(ctx, checkpointInterval) == nil {
			c.work.Progress()
		}
	}()
	if s.frozen {
		return c.compareRows(ctx, s, t, spec)
	}
	// The snapshots must end, because the same sessions go on to compare other tables.
	defer func() { err = errors.Join(err, execOnAll(ctx, slices.Concat(s.Sources, s.Targets), "ROLLBACK")) }()
	for attempt := 1; attempt <= freezeAttempts; attempt++ {
		err := s.freeze(ctx, t)
		if err == nil {
			// Snapshots cannot catch up, and reading a position would end them.
			frozen := *s
			frozen.frozen = true
			return c.compareRows(ctx, &frozen, t, spec)
		}
		if !copier.IsLockFailure(err) && !errors.Is(err, context.DeadlineExceeded) {
			return err
		}
		if err := retry.Sleep(ctx, freezeRetryDelay); err != nil {
			return err
		}
	}
	return c.compareRows(ctx, s, t, spec)
}

// freeze starts transactions on all sources and targets that see the same state of a table. It
// keeps the table's writers out until the targets have caught up.
func (s *Sessions) freeze(ctx context.Context, t *move.Table) (err error) {
	waitCtx, cancel := context.WithTimeout(ctx, CatchUpTimeout)
	defer cancel()
	// A timeout breaks the sessions in use, so these are opened for each attempt.
	lockers, err := s.reopen(ctx, s.Movement)
	if err != nil {
		return err
	}
	defer lockers.Close()
	// Catching up before the lock is taken keeps the writers' wait short.
	if err := lockers.WaitCaughtUp(waitCtx); err != nil {
		return err
	}
	if err := execOnAll(ctx, lockers.Sources, t.LockWritersSQL()...); err != nil {
		return err
	}
	waitCtx, cancel = context.WithTimeout(ctx, freezeTimeout)
	defer cancel()
	// Reading a position starts a transaction, which would release the locks.
	if err := lockers.waitCaughtUpUsing(waitCtx, lockers.Second.Sources); err != nil {
		return err
	}
	if err := execOnAll(ctx, slices.Concat(s.Sources, s.Targets), "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ",
		"START TRANSACTION WITH CONSISTENT SNAPSHOT"); err != nil {
		return err
	}
	return execOnAll(ctx, lockers.Sources, "UNLOCK TABLES") // fails if a lock was lost
}

func execOnAll(ctx context.Context, conns []*client.Conn, statements ...string) error {
	for _, c := range conns {
		for _, sql := range statements {
			if _, err := c.Exec(ctx, sql); err != nil {
				return err
			}
		}
	}
	return nil
}

// recopyKeyless asks for a new copy of a table without a key, whose differing rows cannot be
// identified. The adapter completes the request.
func (j *Job) recopyKeyless(ctx context.Context, w *run.Work, part *reshardv1.Movement, table string) error {
	m, revision, err := j.Movement(ctx)
	if err != nil {
		return err
	}
	j.recopiedKeyless = append(j.recopiedKeyless, move.TableID(part, table))
	editPart(m, move.SourceDatabase(part), (&tableChange{spec: &reshardv1.MovedTable{Name: &table},
		reason: "its rows differ"}).begin)
	_, err = j.Topo.PutMovement(ctx, m, revision, w.Fence()...)
	return err
}
