package run

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// reclaimTimeout is how long an owner tries to get its expired lock back.
const reclaimTimeout = time.Minute

// operationLocks holds the locks of the operation that this node runs. If the workflow's own lock
// expires and no other node has taken over, it acquires the lock again and the owner carries on.
type operationLocks struct {
	r     *Runner
	id    string
	names []string
	ttl   time.Duration
	// token identifies this owner in the record. Reclaiming the lock does not change it.
	token  int64
	latest atomic.Pointer[acquisition]
}

// acquisition is one period in which all of an operation's locks are held.
type acquisition struct {
	locks []*topo.Lock
	// replaced is closed when the locks have been reclaimed.
	replaced chan struct{}
}

// fence returns comparisons that hold only during this acquisition.
func (a *acquisition) fence() []topo.Cmp {
	fence := make([]topo.Cmp, len(a.locks))
	for i, l := range a.locks {
		fence[i] = l.Cmp()
	}
	return fence
}

// err returns why the acquisition has ended, or nil.
func (a *acquisition) err() error {
	for _, l := range a.locks {
		if err := l.Err(); err != nil {
			return err
		}
	}
	return nil
}

func (a *acquisition) unlock() {
	for _, l := range slices.Backward(a.locks) {
		l.Unlock()
	}
}

// awaitLoss blocks until a lock is lost or ctx is done, and returns the cause.
func (a *acquisition) awaitLoss(ctx context.Context) error {
	for _, l := range a.locks {
		inner, end := l.Context(ctx)
		defer end()
		ctx = inner
	}
	<-ctx.Done()
	return context.Cause(ctx)
}

// lock acquires an operation's locks. The caller must call keep.
func (r *Runner) lock(ctx context.Context, id string, op Operation) (*operationLocks, error) {
	o := &operationLocks{r: r, id: id, names: op.Locks, ttl: cmp.Or(op.LockTTL, r.cfg.LockTTL)}
	held, err := o.acquire(ctx)
	if err != nil {
		return nil, err
	}
	o.latest.Store(held)
	for _, l := range held.locks {
		// Use the highest token. That lock was acquired after all locks of any earlier owner.
		o.token = max(o.token, l.Token())
	}
	return o, nil
}

// acquire takes the locks in sorted order to avoid deadlocks.
func (o *operationLocks) acquire(ctx context.Context) (*acquisition, error) {
	wait, cancel := o.r.cfg.Topo.WithTimeout(ctx, lockWait, requestsPerLock*len(o.names))
	defer cancel()
	held := &acquisition{replaced: make(chan struct{})}
	for _, name := range o.names {
		l, err := o.r.cfg.Topo.Lock(wait, name, o.r.cfg.Owner, o.ttl)
		if err != nil {
			held.unlock()
			return nil, err
		}
		held.locks = append(held.locks, l)
	}
	return held, nil
}

// keep returns a context that is canceled when the locks are lost for good, and a function that
// releases them.
func (o *operationLocks) keep(ctx context.Context) (owned context.Context, release func()) {
	owned, disown := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			lost := o.current().awaitLoss(owned)
			if owned.Err() != nil || !o.reclaimable() || !o.reclaim(owned) {
				disown(lost)
				return
			}
			o.r.cfg.Log.Warn("reclaimed the lock of a workflow that no other node had taken over",
				"workflow", o.id, "error", lost)
		}
	})
	return owned, func() {
		disown(nil)
		wg.Wait()
		o.current().unlock()
	}
}

// reclaimable reports whether the record alone shows what happened while the locks were not held.
// That is not so for a shard's lock, which other workflows take and whose absence agents act on.
func (o *operationLocks) reclaimable() bool {
	return slices.Equal(o.names, []string{WorkflowLock(o.id)})
}

// reclaim acquires the lost locks again, and reports whether this node is still the owner.
func (o *operationLocks) reclaim(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, reclaimTimeout)
	defer cancel()
	lost := o.current()
	lost.unlock() // its lease may not have expired yet
	for retry.Sleep(ctx, topoRetryDelay) == nil {
		held, lockErr := o.acquire(ctx)
		// A node records its takeover before it runs a step, in a write that needs the lock. Once
		// the lock is back here, a record without a later token proves that no node has run one.
		w, _, err := o.r.cfg.Topo.Workflow(ctx, o.id)
		superseded := errors.Is(err, topo.ErrNotFound) || w.GetOwner().GetToken() > o.token
		if lockErr == nil && err == nil && !superseded {
			o.latest.Store(held)
			close(lost.replaced)
			return true
		}
		if lockErr == nil {
			held.unlock()
		}
		if superseded {
			break
		}
	}
	return false
}

func (o *operationLocks) current() *acquisition { return o.latest.Load() }

// await returns the current acquisition. If that has ended, it waits for the next. ctx must be
// derived from the result of keep.
func (o *operationLocks) await(ctx context.Context) (*acquisition, error) {
	for {
		held := o.current()
		if held.err() == nil {
			return held, nil
		}
		select {
		case <-held.replaced:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// write records an owner's event, on condition that the locks are held. The result of a finished
// step thus survives an expiry of the locks, provided that they are reclaimed.
func (o *operationLocks) write(
	ctx context.Context, at topo.WorkflowEntry, ev workflow.Event,
) (topo.WorkflowEntry, error) {
	for {
		held, err := o.await(ctx)
		if err != nil {
			return at, err
		}
		at, err = o.r.journal.write(ctx, at, func(*workflowv1.Workflow) (workflow.Event, error) { return ev, nil },
			held.fence()...)
		if !errors.Is(err, errLocksLost) || !o.reclaimable() {
			return at, err
		}
		// The step may have failed only because its own writes were fenced too.
		if out, ok := ev.(workflow.Outcome); ok && out.Err != "" {
			return at, err
		}
		// etcd has noticed the loss before the next renewal could. Unlocking tells keep.
		held.unlock()
	}
}

// interruptions remembers why this node stopped running workflows. It could not write the reason
// without the locks, so it does that if it takes over again. The zero value is ready to use. It is
// safe for concurrent use.
type interruptions struct {
	mu   sync.Mutex
	byID map[string]interruption
}

// interruption is the reason why the owner with a token stopped.
type interruption struct {
	token int64
	why   string
}

// add records why an owner stopped, unless it did so before its takeover was recorded in w.
func (s *interruptions) add(w *workflowv1.Workflow, token int64, cause error) {
	if w.GetOwner().GetToken() != token {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byID == nil {
		s.byID = map[string]interruption{}
	}
	s.byID[w.GetId()] = interruption{token: token, why: fmt.Sprintf("on %s, %v", w.GetOwner().GetName(), cause)}
}

// reason returns why the owner that w names stopped, or "" if that was not this process.
func (s *interruptions) reason(w *workflowv1.Workflow) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if last := s.byID[w.GetId()]; last.token == w.GetOwner().GetToken() {
		return last.why
	}
	return ""
}

// keepOnly forgets the workflows that are no longer open.
func (s *interruptions) keepOnly(open []topo.WorkflowEntry) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.byID, func(id string, _ interruption) bool {
		return !slices.ContainsFunc(open, func(e topo.WorkflowEntry) bool { return e.Record.GetId() == id })
	})
}
