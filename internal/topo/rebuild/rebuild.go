// Package rebuild ends a suspension of the topology (see package lineage). It starts from an
// imported archive or from what the store still has, adds the later changes that the tablets know
// of, and publishes the result once no newer primary term or cutover can exist.
//
// It never changes a server. See docs/design/topology-recovery.md.
package rebuild

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/archive"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
)

const (
	// settleTime is the minimum duration of a suspension. Running agents reconnect and report
	// within it, and primary leases from the lost store expire.
	settleTime = leadership.LeaseTTL
	// pollInterval is the time between automatic attempts, and attemptTimeout bounds one.
	pollInterval, attemptTimeout = time.Second, time.Minute
	// statusTimeout bounds a status request, of which at most maxStatusRequests run at once.
	statusTimeout, maxStatusRequests = 3 * time.Second, 128
	// lockName serializes the changes that control nodes make to a suspended store.
	lockName, lockTTL = "topology", 10 * time.Second
)

// Config configures a Rebuilder.
type Config struct {
	Guard *lineage.Guard
	// Status fetches the status of a tablet's agent.
	Status func(context.Context, *topov1.Tablet) (*tabletv1.FullStatus, error)
	// Owner names this node as a lock holder.
	Owner string
	Log   *slog.Logger
}

// Rebuilder restores the topology on a control node. It is safe for concurrent use. Refusals have
// the code errcode.RefusedByState.
type Rebuilder struct {
	cfg   Config
	store topo.Store

	mu sync.Mutex
	// suspension is the State revision of the current suspension, and since is when it was first
	// seen. waitingFor is why the last attempt did not end it.
	suspension int64
	since      time.Time
	waitingFor []string
}

// New creates a Rebuilder.
func New(cfg Config) *Rebuilder { return &Rebuilder{cfg: cfg, store: cfg.Guard.Unguarded()} }

// Run ends each suspension as soon as that is safe, until ctx is done. An empty store is left for
// an operator, who may have an archive.
func (r *Rebuilder) Run(ctx context.Context) {
	for retry.Sleep(ctx, pollInterval) == nil {
		if h := r.cfg.Guard.Header(); !h.Suspended() {
			r.settledAt(h)
			continue
		}
		attempt, cancel := topo.New(r.store).WithTimeout(ctx, attemptTimeout, 60)
		err := r.settle(attempt)
		if err == nil {
			_, err = r.locked(attempt, r.advance)
		}
		cancel()
		if err != nil && ctx.Err() == nil {
			r.setWaitingFor([]string{err.Error()})
			r.cfg.Log.Warn("failed to rebuild the topology; retrying", "error", err)
		}
	}
}

// WaitingFor returns why the last automatic attempt left the topology suspended.
func (r *Rebuilder) WaitingFor() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.waitingFor
}

// Import loads an encoded archive into a store that is suspended or has no keyspaces. If the plan
// has Unproven entries, the topology stays suspended and Run finishes the import later. Import can
// be repeated after an interruption. It returns a nil plan if the archive is already in effect.
func (r *Rebuilder) Import(ctx context.Context, data []byte, dryRun bool) (*Plan, error) {
	a, err := archive.Decode(data)
	if err == nil {
		err = r.settle(ctx) // the checks and a dry run need the tablets' copies
	}
	if err != nil {
		return nil, err
	}
	return r.locked(ctx, func(ctx context.Context, held topo.Cmp) (*Plan, error) {
		for { // load fails when ctx is done
			src, err := load(ctx, r.store)
			if err != nil {
				return nil, err
			}
			inEffect := !src.header.Suspended() && src.header.Archive == a.Checksum && src.hasKeyspace()
			if inEffect {
				return nil, nil
			}
			if err := checkImport(src, a); err != nil {
				return nil, err
			}
			if dryRun {
				src.archive, src.header.Phase = a, lineage.Imported
				return r.plan(ctx, src)
			}
			if err = stage(ctx, r.store, src, a, data); err == nil {
				return r.advance(ctx, held)
			} else if !errors.Is(err, topo.ErrConflict) { // a conflict means that a Guard noticed the loss
				return nil, err
			}
		}
	})
}

// checkImport refuses an import that would replace better records.
func checkImport(src *sources, a *archive.Archive) error {
	h := src.header
	// A restored store has its cluster's ID. After a loss, only the tablets' copies have it.
	hasCopies := h.Phase == lineage.Lost && len(src.copies) > 0
	clusterKnown := h.Phase == lineage.Restored || hasCopies
	switch {
	case !h.Suspended() && src.hasKeyspace():
		return errcode.Refused("the topology is in use and has keyspaces; import only after etcd has lost its data")
	case clusterKnown && src.cluster() != a.Cluster:
		return errcode.Refused(
			"the archive is from another cluster; use this cluster's export, or \"pelorus cluster topo resume\"")
	case h.Phase == lineage.Restored && src.base().After(a.At):
		return errcode.Refused("etcd holds newer records than the archive; see \"pelorus doctor\"")
	}
	return nil
}

// Resume ends the suspension, even of an empty store. Unless force is set, it refuses if the plan
// has Unproven entries. It returns a nil plan if the topology is not suspended.
func (r *Rebuilder) Resume(ctx context.Context, force, dryRun bool) (*Plan, error) {
	return r.locked(ctx, func(ctx context.Context, held topo.Cmp) (*Plan, error) {
		p, err := r.current(ctx)
		switch {
		case p == nil || err != nil:
			return nil, err
		case len(p.Unproven) > 0 && !force:
			return nil, errcode.Refused("%s; start the missing tablets, or use --force to lose what only they know",
				strings.Join(p.Unproven, "; "))
		case dryRun:
			return p, nil
		}
		return p, r.publish(ctx, p, held)
	})
}

// InitShard gives a shard that was recreated in an empty store the term and primary that its
// tablets know. primary must be empty or name that tablet. The suspension ends with the last
// serving shard. InitShard returns nil if the topology is not suspended.
func (r *Rebuilder) InitShard(
	ctx context.Context, keyspace, shard, primary string, dryRun bool,
) (*topov1.Shard, error) {
	var rec *topov1.Shard
	_, err := r.locked(ctx, func(ctx context.Context, held topo.Cmp) (*Plan, error) {
		p, err := r.current(ctx)
		if p == nil || err != nil {
			return nil, err
		}
		key := topo.ShardKey(keyspace, shard)
		rec = decode[topov1.Shard](p, p.records[key])
		switch {
		case len(p.Unproven) > 0:
			return nil, errcode.Refused("%s; start the missing tablets, or run \"pelorus cluster topo resume --force\"",
				strings.Join(p.Unproven, "; "))
		case rec.GetTerm() == 0:
			return nil,
				errcode.Refused("etcd lost its data, and no tablet knows a primary of %s/%s; run \"pelorus cluster "+
					"topo resume\" first", keyspace, shard)
		case primary != "" && primary != rec.GetPrimary():
			return nil,
				errcode.Refused("%s is primary in term %d and has the latest writes; omit --primary, and reparent "+
					"afterward", rec.GetPrimary(), rec.GetTerm())
		case dryRun:
			return p, nil
		}
		ops := []topo.Op{{Key: key, Value: p.records[key].Value}}
		if err := apply(ctx, r.store, ops, p.src.header.Unchanged(), held); err != nil {
			return nil, err
		}
		return r.advance(ctx, held)
	})
	return rec, err
}

// advance publishes the current plan if that needs no decision by an operator.
func (r *Rebuilder) advance(ctx context.Context, held topo.Cmp) (*Plan, error) {
	p, err := r.current(ctx)
	if p == nil || err != nil {
		return nil, err
	}
	r.setWaitingFor(p.Unproven)
	phase := p.src.header.Phase
	hasBase := phase == lineage.Restored || phase == lineage.Imported
	recreated := phase == lineage.Lost && p.recreated()
	if len(p.Unproven) == 0 && (hasBase || recreated) {
		err = r.publish(ctx, p, held)
	}
	return p, err
}

func (r *Rebuilder) publish(ctx context.Context, p *Plan, held topo.Cmp) error {
	// A failover will take the absence of a lease as proof that it has expired.
	if err := retry.Sleep(ctx, time.Until(r.settledAt(p.src.header))+p.leaseTTL-settleTime); err != nil {
		return err
	}
	if err := p.publish(ctx, r.store, held); err != nil {
		return err
	}
	r.cfg.Log.Warn("topology_rebuilt", "corrections", p.Corrections, "unproven", p.Unproven)
	err := r.cfg.Guard.Check(ctx)
	r.settledAt(r.cfg.Guard.Header())
	return err
}

// current returns the plan for the store, or nil if it is not suspended.
func (r *Rebuilder) current(ctx context.Context) (*Plan, error) {
	if err := r.settle(ctx); err != nil {
		return nil, err
	}
	src, err := load(ctx, r.store)
	if err != nil || !src.header.Suspended() {
		return nil, err
	}
	return r.plan(ctx, src)
}

// plan merges the sources and checks the result against the status of every tablet.
func (r *Rebuilder) plan(ctx context.Context, src *sources) (*Plan, error) {
	src.witnessed = src.header.Lacks(r.cfg.Guard.Checkpoint())
	p, statuses := merge(src), map[string]*tabletv1.FullStatus{}
	var mu sync.Mutex
	recorded := slices.Collect(maps.Values(decodeAll[topov1.Tablet](p, topo.ClassTablet)))
	fanout.Do(maxStatusRequests, recorded, func(_ int, t *topov1.Tablet) {
		ctx, cancel := context.WithTimeout(ctx, statusTimeout)
		defer cancel()
		// The address in an old record may belong to another tablet by now.
		if s, err := r.cfg.Status(ctx, t); err == nil && s.GetAlias() == t.GetAlias() && s.Term != nil {
			mu.Lock()
			defer mu.Unlock()
			statuses[t.GetAlias()] = s
		}
	})
	p.prove(statuses, time.Now())
	return p, errors.Join(p.err, ctx.Err())
}

// settle waits until the current suspension, if any, has lasted for settleTime.
func (r *Rebuilder) settle(ctx context.Context) error {
	if err := r.cfg.Guard.Check(ctx); err != nil {
		return err
	}
	if h := r.cfg.Guard.Header(); h.Suspended() {
		return retry.Sleep(ctx, time.Until(r.settledAt(h)))
	}
	return nil
}

func (r *Rebuilder) settledAt(h lineage.Header) time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.suspension != h.StateRevision {
		r.suspension, r.since, r.waitingFor = h.StateRevision, time.Now(), nil
	}
	return r.since.Add(settleTime)
}

func (r *Rebuilder) setWaitingFor(reasons []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.waitingFor = reasons
}

// locked runs f under the rebuild lock.
func (r *Rebuilder) locked(ctx context.Context, f func(context.Context, topo.Cmp) (*Plan, error)) (*Plan, error) {
	lock, err := topo.New(r.store).WithLogger(r.cfg.Log).Lock(ctx, lockName, r.cfg.Owner, lockTTL)
	if err != nil {
		return nil, err
	}
	defer lock.Unlock()
	ctx, cancel := lock.Context(ctx)
	defer cancel()
	return f(ctx, lock.Cmp())
}
