package rejoin

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/errant"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
)

// task is disk-bound work that runs in the background, so that a slow disk does not block
// operations on the server.
type task struct {
	// joined is true if the server is replicating on its clone.
	joined bool
	// preserved lists the directories of binlog copies to compare. The server has been started
	// since each was created.
	preserved []string
	// primaryTerm is the term in which this server is primary, or 0 for a replica.
	primaryTerm uint64
}

// retryDelayFactor multiplies the duration of a failed task to get its retry delay. Retries thus
// use at most a quarter of the disk's time.
const retryDelayFactor = 3

// Run executes the tasks submitted by OnReplica and OnPrimary until ctx is done.
func (r *Rejoin) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case w := <-r.tasks:
			begin := time.Now()
			err := r.runTask(ctx, w)
			prevErr := r.recordResult(err, time.Since(begin))
			newError := err != nil && (prevErr == nil || prevErr.Error() != err.Error())
			switch {
			case ctx.Err() != nil:
			case err == nil && prevErr != nil:
				r.cfg.Tablet.TriggerReconcile() // clear the error from the status
			case newError && w.primaryTerm > 0:
				r.cfg.Log.Warn("truncated_transactions_not_saved", "term", w.primaryTerm, "error", err,
					"next", "the agent will retry")
			}
		}
	}
}

// recordResult stores the result of a task and returns the previous result.
func (r *Rejoin) recordResult(err error, took time.Duration) (prevErr error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	prevErr = r.lastErr
	r.lastErr, r.retryAt = err, time.Now().Add(retryDelayFactor*took)
	return prevErr
}

// submit hands a task to Run if Run is idle and not backing off. It returns the error of the
// previous task.
func (r *Rejoin) submit(w task) error {
	r.mu.Lock()
	lastErr, backingOff := r.lastErr, r.lastErr != nil && time.Now().Before(r.retryAt)
	r.mu.Unlock()
	if !backingOff {
		select {
		case r.tasks <- w:
		default: // the next reconcile pass resubmits it
		}
	}
	return lastErr
}

// loadPending lists the binlog copies that await comparison.
func (r *Rejoin) loadPending() error {
	preserved, err := r.store.Pending()
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.preserved = preserved
	return nil
}

func (r *Rejoin) pending() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.preserved)
}

// OnReplica is called after the server has been pointed at its primary. It schedules saving
// truncated transactions, and removing the old data once a clone is replicating. It does not wait
// for either, so its error may be from an earlier attempt.
func (r *Rejoin) OnReplica(ctx context.Context, rp *repl.Repl) error {
	if r.clones == nil {
		return nil
	}
	w := task{preserved: r.pending()}
	if r.clones.Joining() {
		var err error
		// The old data is the only fallback until the clone has been seen to replicate.
		if w.joined, err = rp.IsReplicating(ctx); err != nil || !w.joined {
			return err
		}
	}
	if !w.joined && len(w.preserved) == 0 {
		return nil
	}
	return r.submit(w)
}

// BeforePromote records the server's GTID state if binlog copies await comparison. It must be
// called before a promotion, after which the server reuses the GTIDs of truncated transactions.
func (r *Rejoin) BeforePromote(ctx context.Context, rp *repl.Repl, term uint64) error {
	preserved := r.pending()
	if len(preserved) == 0 {
		return nil
	}
	if err := rp.Quiesce(ctx); err != nil { // the relay log may contain the truncated transactions
		return err
	}
	st, err := repl.ReadState(ctx, r.cfg.DB, rp.Flavor())
	if err != nil {
		return err
	}
	own, err := historyOf(rp.Flavor(), r.cfg.Alias, st)
	if err != nil {
		return err
	}
	for _, dir := range preserved {
		if err := r.store.RecordPromotion(dir, term, own); err != nil {
			return err
		}
	}
	return nil
}

// OnPrimary is called while the server is primary. It schedules saving the transactions that were
// truncated before the promotion.
func (r *Rejoin) OnPrimary(term uint64) {
	// The first primary of a restored shard never replicates, so its promotion completes the clone.
	restored := r.clones != nil && r.clones.Joining() && r.clones.NewShard()
	if preserved := r.pending(); len(preserved) > 0 || restored {
		_ = r.submit(task{preserved: preserved, primaryTerm: term, joined: restored}) // Run logs it
	}
}

func (r *Rejoin) runTask(ctx context.Context, w task) error {
	if w.joined {
		if err := r.clones.Joined(); err != nil {
			return err
		}
	}
	if len(w.preserved) == 0 {
		return nil
	}
	var p Primary
	var history errant.Primary
	var err error
	if w.primaryTerm > 0 {
		// RecordPromotion keeps the state that was recorded at the promotion. If there is none, it
		// is unknown which transactions were received again, so all truncated ones are saved.
		for _, dir := range w.preserved {
			if err := r.store.RecordPromotion(dir, w.primaryTerm, errant.Primary{}); err != nil {
				return err
			}
		}
	} else {
		if p, err = r.cfg.Tablet.ReplicationSource(); err != nil {
			return err
		}
		if history, err = r.primaryHistory(ctx, p); err != nil {
			return fmt.Errorf("check for truncated transactions that the primary lacks: %w", err)
		}
	}
	logs, err := r.decoder()
	if err != nil {
		return err
	}
	r.saveMu.Lock()
	defer r.saveMu.Unlock()
	return r.saveTruncated(ctx, w.preserved, p, logs, history)
}

// saveTruncated saves the transactions that crash recovery truncated from the binlogs. The caller
// must hold saveMu.
func (r *Rejoin) saveTruncated(
	ctx context.Context, preserved []string, p Primary, logs errant.Binlogs, history errant.Primary,
) error {
	for _, dir := range preserved {
		f, err := r.store.SaveTruncated(ctx, logs, dir, history, errant.Cause{
			Term:   p.Term,
			Reason: "truncated from the binlog during crash recovery as a replica; the primary never received them",
		})
		// The file exists even if removing the copies failed afterward.
		if f != nil {
			r.logSaved(f)
			if r.cfg.OnTruncated != nil {
				r.cfg.OnTruncated(f.GetGtids())
			}
		}
		if err != nil {
			return err
		}
		r.mu.Lock()
		r.preserved = slices.DeleteFunc(r.preserved, func(k string) bool { return k == dir })
		r.mu.Unlock()
	}
	return nil
}
