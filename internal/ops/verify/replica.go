package verify

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// catchUpTimeout limits one wait for a replica to reach the primary's position.
	catchUpTimeout = 30 * time.Second
	// outageTimeout is how long a verification waits for an unavailable replica. It outlasts a
	// restart, so a verification can run during a rollout.
	outageTimeout = 3 * time.Minute
	// reconnectInterval is the pause between two attempts to use an unavailable replica.
	reconnectInterval = 2 * time.Second
	// indexTableAttempts is the attempt from which an unreadable index table on a replica is
	// reported.
	indexTableAttempts = 4
)

var (
	// errUnavailable indicates that a replica cannot be compared now, but may be later.
	errUnavailable = errors.New("the replica is unavailable")
	errNotCaughtUp = fmt.Errorf("%w: it did not catch up with its primary", errUnavailable)
)

// compareReplica compares the tables of a replica with those of the primary. It skips a replica
// that stays unavailable for outageTimeout, and ignores one that is deleted in the meantime.
func (v *shardCheck) compareReplica(ctx context.Context, t *topov1.Tablet) error {
	scope := v.path() + " " + t.GetAlias()
	if v.checkpoint.passed(scope + " \xff") { // sorts after all of its tables
		return nil
	}
	var outageBegan time.Time
	for {
		rowsBefore := v.checkpoint.rows
		err := v.compareTables(ctx, t, scope)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if !errors.Is(err, errUnavailable) {
			return err
		}
		if outageBegan.IsZero() || v.checkpoint.rows > rowsBefore {
			outageBegan = time.Now()
		}
		if time.Since(outageBegan) > outageTimeout {
			v.checkpoint.skip(scope, err)
			return nil
		}
		v.work.Progress()
		if err := retry.Sleep(ctx, reconnectInterval); err != nil {
			return err
		}
		// A restarted tablet can have another address.
		t, _, err = v.Topo.Tablet(ctx, t.GetKeyspace(), t.GetShard(), t.GetAlias())
		if errors.Is(err, topo.ErrNotFound) {
			v.checkpoint.skips++ // not worth a report, but its divergence record must stay
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// compareTables connects to a replica and compares the tables that the checkpoint has not passed.
func (v *shardCheck) compareTables(ctx context.Context, t *topov1.Tablet, scope string) error {
	conn, err := shards.Dial(ctx, t, v.Login)
	if err != nil {
		return fmt.Errorf("%w: %w", errUnavailable, err)
	}
	defer conn.Close()
	pair := &diff.Pair{
		Source: []diff.Session{v.primary}, Target: []diff.Session{conn},
		WaitCaughtUp: func(ctx context.Context) error { return v.waitCaughtUp(ctx, conn) },
	}
	for _, table := range v.tables {
		unit := scope + " " + table.ID()
		err := v.compareTable(ctx, t, pair, table, unit)
		// A replica that lags, or is being cloned, may not have the table or its new columns yet.
		if errors.Is(err, diff.ErrTarget) && !conn.Broken() {
			if err = v.waitCaughtUp(ctx, conn); err == nil {
				err = v.compareTable(ctx, t, pair, table, unit)
			}
		}
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err == nil, table.wasDropped(err):
		case errors.Is(err, errUnavailable), !errors.Is(err, diff.ErrTarget):
			return err
		case conn.Broken():
			return fmt.Errorf("%w: %w", errUnavailable, err)
		// A build may just have created, published or dropped the table.
		case reserved.IsIndexTable(table.Name) && v.work.Attempt() < indexTableAttempts:
			return err
		default: // for example, a missing table
			v.checkpoint.skip(unit, err)
		}
	}
	return nil
}

// compareTable compares the rows of one table that the checkpoint has not passed.
func (v *shardCheck) compareTable(
	ctx context.Context, t *topov1.Tablet, pair *diff.Pair, table table, unit string,
) error {
	after, todo := v.checkpoint.beginUnit(unit, table.KeyDigest())
	if !todo {
		return nil
	}
	return pair.Compare(ctx, table.Table, after, func(p diff.Progress) error {
		if len(p.Differences) > 0 {
			if err := v.checkTerm(ctx); err != nil {
				return err
			}
		}
		var wrong []finding
		for _, d := range p.Differences {
			v.markDiverged(ctx, t, table.ID())
			wrong = append(wrong, finding{v.path() + " " + table.ID(), v.checkpoint.describe(d), t.GetAlias()})
		}
		return v.record(ctx, table.Table, p, wrong)
	})
}

// waitCaughtUp waits until a replica reaches the primary's current position.
func (v *shardCheck) waitCaughtUp(ctx context.Context, replica *client.Conn) error {
	current, err := shards.ExecutedPosition(ctx, v.primary, true)
	if err != nil {
		return fmt.Errorf("read position of the primary of %s: %w", v.path(), err)
	}
	_, rows, err := replica.QueryAll(ctx, v.fl.WaitPosition(current.String(), catchUpTimeout))
	if err != nil {
		return fmt.Errorf("%w: %w", errUnavailable, err)
	}
	if reached, err := v.fl.ParseWaitResult(rows[0][0].String()); err != nil || !reached {
		return errors.Join(errNotCaughtUp, err)
	}
	return nil
}
