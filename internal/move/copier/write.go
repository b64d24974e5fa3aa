package copier

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// keepAliveInterval is how often idle target sessions are pinged. The server closes them after 60
// s, and a session may already have spent 50 s behind another session's lock wait.
const keepAliveInterval = 5 * time.Second

// writeJob is a unit of work for all targets. It holds the rows for each target and the progress
// after them.
type writeJob struct {
	// groups holds the transaction groups of each target. All targets have the same number.
	groups [][]applier.TxnGroup
	next   Progress
	// partial is true if the job ends inside a transaction that the next job continues.
	partial bool
	// remaining counts the targets that have not written the job. written is closed when it reaches
	// zero.
	remaining atomic.Int32
	written   chan struct{}
}

func (c *copier) newJob() *writeJob {
	job := &writeJob{groups: make([][]applier.TxnGroup, len(c.writers)), written: make(chan struct{})}
	job.remaining.Store(int32(len(c.writers)))
	return job
}

// send queues a job with a single group for all targets.
func (c *copier) send(ctx context.Context, batches []*batchSet, next Progress) error {
	job := c.newJob()
	if err := c.addGroup(job, batches, next); err != nil {
		return err
	}
	return c.enqueue(ctx, job)
}

// addGroup appends the collected batches to job, with the current position.
func (c *copier) addGroup(job *writeJob, batches []*batchSet, next Progress) error {
	current, err := c.tracker.Position()
	if err != nil {
		return err
	}
	next.Position = current
	// A target that was ahead at the start keeps its own position until the stream reaches it.
	for i, at := range c.startPositions {
		if at.Known() && gtid.Compare(current, at) != gtid.Behind {
			c.startPositions[i] = gtid.Position{}
		}
	}
	progress, err := c.encodeProgress(next)
	if err != nil {
		return err
	}
	text := current.String()
	for i := range c.writers {
		position := text
		if c.startPositions[i].Known() {
			position = c.startPositions[i].String()
		}
		job.groups[i] = append(job.groups[i], applier.TxnGroup{
			Batches: batches[i].inWriteOrder(), Position: position, Progress: progress[i],
		})
	}
	job.next, job.partial = next, c.inTxn
	return nil
}

// enqueue queues a job for all targets. Targets write independently, and each can have one job
// waiting while it writes another.
func (c *copier) enqueue(ctx context.Context, job *writeJob) error {
	// The first part of a large transaction opens one on every target.
	if job.partial && (c.lastJob == nil || !c.lastJob.partial) {
		if err := c.lockStreams(ctx); err != nil {
			return err
		}
	}
	for _, queue := range c.queues {
		select {
		case queue <- job:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	c.progress, c.lastJob = job.next, job
	return nil
}

// write writes one target's part of the job.
func (job *writeJob) write(ctx context.Context, at int, w *applier.Writer) error {
	groups := job.groups[at]
	// A slow target keeps the job alive, but not the rows of the others.
	job.groups[at] = nil
	switch first := groups[0]; {
	case len(groups) > 1:
		return w.WriteAll(ctx, groups)
	case job.partial:
		return w.WritePartial(ctx, first.Batches, first.Position, first.Progress)
	default:
		return w.Write(ctx, first.Batches, first.Position, first.Progress)
	}
}

// waitWritten waits until all targets have written the queued jobs.
func (c *copier) waitWritten(ctx context.Context) error {
	if c.lastJob == nil {
		return nil
	}
	select {
	case <-c.lastJob.written:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// lockStreams prepares for a partial transaction. It waits until the queued jobs are written and no
// other stream has a partial transaction open on the targets.
func (c *copier) lockStreams(ctx context.Context) error {
	if err := c.waitWritten(ctx); err != nil {
		return err
	}
	for _, w := range c.writers {
		if err := w.LockStreams(ctx); err != nil {
			return err
		}
	}
	return nil
}

// writeLoop writes the queued jobs of one target.
func (c *copier) writeLoop(ctx context.Context, at int, w *applier.Writer) error {
	for {
		select {
		case job := <-c.queues[at]:
			done := c.OnWrite(at)
			err := job.write(ctx, at, w)
			done()
			if err != nil {
				return err
			}
			// The last target to finish reports progress. Reports stay in order, because this
			// target has not started the next job.
			if job.remaining.Add(-1) > 0 {
				continue
			}
			if c.OnProgress != nil && !job.partial {
				if err := c.OnProgress(job.next); err != nil {
					return err
				}
			}
			close(job.written)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// keepAlive pings the idle sessions of one target, including during long writes.
func keepAlive(ctx context.Context, w *applier.Writer) error {
	ticker := time.NewTicker(keepAliveInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			if err := w.Ping(ctx); err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
