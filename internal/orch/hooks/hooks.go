// Package hooks notifies operator-defined commands and webhooks of findings, of recoveries that are
// about to start, and of their outcomes. A command receives the event as environment variables and
// as JSON on standard input. A webhook receives it as an HTTP POST.
//
// Only Before hooks delay a recovery, and only up to their timeout. A hook that fails never blocks
// a recovery. Events are not persisted, so undelivered ones are lost when the node exits. The
// workflow journal remains the complete record.
package hooks

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"log/slog"
	"sync"
	"time"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"github.com/prometheus/client_golang/prometheus"
)

const (
	// queueSize is the number of events that may wait for one hook. It allows for an outage that
	// affects part of a thousand-shard cluster.
	queueSize = 256
	// maxConcurrentBefore limits concurrent calls of Before hooks. A recovery that gets no slot in
	// time starts without calling the hook.
	maxConcurrentBefore = 64
	// dedupWindow is how long repeats of a finding are suppressed, so that a flapping finding
	// produces one event.
	dedupWindow = time.Minute
	// maxDedupEntries limits the number of findings tracked for deduplication.
	maxDedupEntries = 4096
)

// Log event names.
const (
	eventFailed  obs.EventName = "hook_failed"
	eventDropped obs.EventName = "hook_event_dropped"
	eventVetoed  obs.EventName = "hook_vetoed"
)

// Hooks calls the hooks of a control node. Create it with New. It is safe for concurrent use. Fire,
// NotifyOutcome and Admit do nothing on a nil receiver.
type Hooks struct {
	node  string
	log   *slog.Logger
	all   []*caller
	slots chan struct{}
	calls *prometheus.CounterVec

	mu       sync.Mutex
	lastSent map[string]time.Time
}

// caller is a hook with its event queue.
type caller struct {
	Hook
	queue chan Event
	post  *webhook
}

// New creates the hooks for a configuration returned by Load. node is the name of this control
// node.
func New(cfg Config, node string, log *slog.Logger) *Hooks {
	h := &Hooks{
		node: node, log: log, slots: make(chan struct{}, maxConcurrentBefore), lastSent: map[string]time.Time{},
		calls: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "pelorus_hook_calls_total",
			Help: "Hook calls by outcome: ok, failed, vetoed, or dropped because the queue was full.",
		}, []string{"hook", "moment", "outcome"}),
	}
	for _, hook := range cfg.Hooks {
		h.all = append(h.all, &caller{Hook: hook, queue: make(chan Event, queueSize), post: newWebhook(hook)})
	}
	return h
}

// Collector returns the hook metrics.
func (h *Hooks) Collector() prometheus.Collector { return h.calls }

// Run delivers events, in order for each hook, until ctx is done. Events that are still queued then
// are dropped.
func (h *Hooks) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, c := range h.all {
		wg.Go(func() {
			for {
				select {
				case <-ctx.Done():
					return
				case e := <-c.queue:
					h.report(ctx, c, e, c.deliver(ctx, e))
				}
			}
		})
	}
}

// Fire queues an event without blocking. It skips a finding that was already sent with the same
// status within dedupWindow.
func (h *Hooks) Fire(ctx context.Context, e Event) {
	if h == nil || len(h.all) == 0 {
		return
	}
	if e.Moment == Detected && h.repeated(e) {
		return
	}
	e = h.stamp(e)
	for _, c := range h.all {
		if !c.wants(e) {
			continue
		}
		select {
		// A slow hook loses events rather than delay a recovery.
		case c.queue <- e:
		default:
			h.calls.WithLabelValues(c.Name, string(e.Moment), "dropped").Inc()
			obs.Warn(ctx, h.log, eventDropped, attrs(c, e)...)
		}
	}
}

// NotifyOutcome fires the event for the outcome of a recovery and ignores other workflows. It is
// the callback for run.Config.OnStopped.
func (h *Hooks) NotifyOutcome(ctx context.Context, w *workflowv1.Workflow) {
	if e, ok := OutcomeEvent(w); ok {
		h.Fire(ctx, e)
	}
}

// Admit calls the Before hooks concurrently before a recovery is recorded, and waits until they
// respond or time out. It returns an error only for a veto. It is the callback for
// run.Config.Admit.
func (h *Hooks) Admit(ctx context.Context, req run.Request) error {
	e, ok := beforeEvent(req)
	if h == nil || !ok {
		return nil
	}
	e = h.stamp(e)
	vetoes := make([]error, len(h.all))
	var wg sync.WaitGroup
	for i, c := range h.all {
		if !c.wants(e) {
			continue
		}
		wg.Go(func() {
			err := h.callBefore(ctx, c, e)
			h.report(ctx, c, e, err)
			if veto, ok := errors.AsType[*vetoError](err); ok && c.Veto {
				vetoes[i] = errcode.New(errcode.HookRefused, c.Name, veto.reason)
			}
		})
	}
	wg.Wait()
	return errors.Join(vetoes...)
}

// callBefore calls a hook once, if a slot is available. A call that cannot be canceled, such as a
// command blocked on a dead disk, is abandoned and keeps its slot.
func (h *Hooks) callBefore(ctx context.Context, c *caller, e Event) error {
	abandon := time.NewTimer(c.Timeout + 2*outputWaitDelay)
	defer abandon.Stop()
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	select {
	case h.slots <- struct{}{}:
	case <-ctx.Done():
		return errors.New("too many concurrent hook calls")
	}
	result := make(chan error, 1)
	go func() {
		defer func() { <-h.slots }()
		result <- c.attempt(ctx, e)
	}()
	select {
	case err := <-result:
		return err
	case <-abandon.C:
		return errors.New("the hook does not respond and cannot be canceled")
	}
}

// report counts a call and logs a veto or failure.
func (h *Hooks) report(ctx context.Context, c *caller, e Event, err error) {
	outcome := "ok"
	if _, ok := errors.AsType[*vetoError](err); ok && c.Veto && e.Moment == Before {
		outcome = "vetoed"
		obs.Warn(ctx, h.log, eventVetoed, append(attrs(c, e), obs.Err(err))...)
	} else if err != nil {
		outcome = "failed"
		obs.Warn(ctx, h.log, eventFailed, append(attrs(c, e), obs.Err(err))...)
	}
	h.calls.WithLabelValues(c.Name, string(e.Moment), outcome).Inc()
}

func attrs(c *caller, e Event) []slog.Attr {
	return []slog.Attr{
		slog.String("hook", c.Name), slog.String("moment", string(e.Moment)), slog.String("keyspace", e.Keyspace),
		slog.String("shard", e.Shard), slog.String("finding", e.Finding), slog.String("workflow", e.Workflow),
	}
}

// stamp sets the event's ID, node and time.
func (h *Hooks) stamp(e Event) Event {
	var id [16]byte
	_, _ = rand.Read(id[:]) // never fails
	e.ID, e.Node = hex.EncodeToString(id[:]), h.node
	if e.At.IsZero() {
		e.At = time.Now()
	}
	e.At = e.At.UTC()
	return e
}

// repeated reports whether the finding was sent within dedupWindow. If not, it records the finding
// as sent now.
func (h *Hooks) repeated(e Event) bool {
	will, _ := json.Marshal(e.WillRun) // null, true or false
	key := e.Keyspace + "/" + e.Shard + " " + e.Tablet + " " + e.Finding + " " + e.Status + " " + string(will)
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	if last, ok := h.lastSent[key]; ok && now.Sub(last) < dedupWindow {
		return true
	}
	if len(h.lastSent) >= maxDedupEntries {
		for k, t := range h.lastSent {
			if now.Sub(t) >= dedupWindow {
				delete(h.lastSent, k)
			}
		}
	}
	if len(h.lastSent) < maxDedupEntries {
		h.lastSent[key] = now
	}
	return false
}
