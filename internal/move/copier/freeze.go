package copier

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// ErrMustFreeze is how Config.PostCopy asks for a run that calls Config.WhileFrozen.
//
// A unique key can be added only to a table that no stream writes. A batch is written in any order,
// so two rows that exchange their values have the same one for a moment. That would fail the build,
// or stop a replica that has the key before its primary.
var ErrMustFreeze = errors.New("the stream must stop writing rows")

// ErrOutrunsBuilds is an ErrMustFreeze that also sets Progress.OutrunsBuilds for the other streams.
var ErrOutrunsBuilds = fmt.Errorf("%w: too many change during an index build", ErrMustFreeze)

// ErrBuildUndone marks a failure of Config.WhileFrozen after which the stream may write rows again.
var ErrBuildUndone = errors.New("the build will be repeated after the stream has caught up")

// WriteFunc commits a batch on one of Config.Targets, unless the stream has a new owner. Calls for
// different targets may be concurrent.
type WriteFunc func(ctx context.Context, target int, b *move.Batch) error

// freeze saves Progress.Frozen and returns ErrRestart.
func (c *copier) freeze(ctx context.Context, cause error) error {
	// Copied rows can be newer than the position. And the closer in time the sources of a target
	// stop, the fewer unique values are in rows of two of them.
	if err := c.tailer.CatchUp(ctx, c.replicate); err != nil {
		return err
	}
	// The promise on one target binds all, so none may be left behind by a crash.
	if err := c.waitWritten(ctx); err != nil {
		return err
	}
	next := c.progress
	next.Batches++
	next.Frozen = true
	next.OutrunsBuilds = errors.Is(cause, ErrOutrunsBuilds)
	if err := c.send(ctx, c.newBatches(), next); err != nil {
		return err
	}
	if err := c.waitWritten(ctx); err != nil {
		return err
	}
	return fmt.Errorf("%w: their unique keys are about to be built", ErrRestart)
}

// runFrozen calls Config.WhileFrozen, clears Progress.Frozen and returns ErrRestart. That can take
// hours, so the binlog is not open meanwhile. at is the position of the targets.
func (c *copier) runFrozen(ctx context.Context, at gtid.Position) error {
	c.progress.Position = at
	saved, err := c.encodeProgress(c.progress)
	if err == nil && c.OnProgress != nil {
		err = c.OnProgress(c.progress)
	}
	if err != nil {
		return err
	}
	write := func(ctx context.Context, target int, b *move.Batch) error {
		return c.writers[target].Write(ctx, []*move.Batch{b}, c.startPositions[target].String(), saved[target])
	}
	g, ctx := errgroup.WithContext(ctx)
	for _, w := range c.writers {
		g.Go(func() error { return keepAlive(ctx, w) })
	}
	g.Go(func() error {
		failure := c.WhileFrozen(ctx, c.progress, write)
		if failure != nil && !errors.Is(failure, ErrBuildUndone) {
			return failure
		}
		next := c.progress
		next.Batches++
		next.Frozen = false
		next.OutrunsBuilds = false
		if err := c.saveAtStart(ctx, next); err != nil {
			return err
		}
		return cmp.Or(failure, fmt.Errorf("%w: they have their unique keys", ErrRestart))
	})
	return g.Wait()
}
