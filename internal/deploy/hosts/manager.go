package hosts

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/provider"
	"github.com/pelorusdb/pelorus/internal/security/certs"
)

const (
	stepInterval = time.Second
	stepTimeout  = 30 * time.Second
	// settleTime lets the processes of a host reload the files that it has written. Gateways and
	// control nodes do not report that.
	settleTime = 3 * time.Second
	// forcedStepTime is how long each step of a forced rotation waits for those that lag.
	forcedStepTime = 30 * time.Second
)

// Tablet is what the Manager needs to know about a tablet.
type Tablet struct {
	Alias, Address string
	// Credentials is the fingerprint of the passwords that its server has, or "" if it is unknown.
	Credentials string
	IsPrimary   bool
	Responds    bool
}

// Cluster is the Manager's view of the topology and the reconciler.
type Cluster interface {
	// Tablets returns an error rather than an incomplete list.
	Tablets(context.Context) ([]Tablet, error)
	// AdmitProvider prepares for a new host, which may have the name of a removed one.
	AdmitProvider(ctx context.Context, name string) error
	// RemoveProvider has a host's instances replaced. It returns topo.ErrNotFound if the reconciler
	// has never heard of the host.
	RemoveProvider(ctx context.Context, name string) error
}

// Manager implements HostService, and does the work that follows from its calls. Every control node
// of a joined host runs one.
type Manager struct {
	Store      *Store
	Membership Membership
	Cluster    Cluster
	Audit      *audit.Log
	Log        *slog.Logger

	joinsOnce sync.Once
	joins     *rate.Limiter
}

// rotationWait is one control node's wait for the effect of a generation.
type rotationWait struct {
	generation uint64
	began      time.Time
	// lastLag is when a host or tablet was last seen without the generation.
	lastLag time.Time
}

// Run completes the control plane and rotates the passwords, as needed, until ctx is done.
func (m *Manager) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { m.Store.follow(ctx) })
	warn := rate.Sometimes{Interval: time.Minute}
	step := func(edit func(context.Context, *hostv1.Registry) error) {
		ctx, cancel := context.WithTimeout(ctx, stepTimeout)
		defer cancel()
		if _, err := m.Store.update(ctx, func(r *hostv1.Registry) error { return edit(ctx, r) }); err != nil {
			warn.Do(func() { m.Log.InfoContext(ctx, "a change of the hosts must wait", obs.Err(err)) })
		}
	}
	var wait rotationWait
	for retry.Tick(ctx, stepInterval) == nil {
		cached := m.Store.cached().registry
		if canAdvanceSeats(cached) {
			step(m.seatStep)
		}
		if cached.GetRotating() {
			step(func(ctx context.Context, r *hostv1.Registry) error { return m.rotationStep(ctx, r, &wait) })
		}
	}
}

func (m *Manager) seatStep(ctx context.Context, r *hostv1.Registry) error {
	behind, err := m.Store.behind(ctx, r.GetHosts(), r.GetGeneration())
	if err != nil {
		return err
	}
	return advanceSeats(ctx, r, behind, m.Membership)
}

func (m *Manager) rotationStep(ctx context.Context, r *hostv1.Registry, wait *rotationWait) error {
	lagging, err := m.lagging(ctx, r)
	now := time.Now()
	if wait.generation != r.GetGeneration() {
		*wait = rotationWait{generation: r.GetGeneration(), began: now, lastLag: now}
	}
	if err != nil || len(lagging) > 0 {
		wait.lastLag = now
	}
	isSettled := now.Sub(wait.lastLag) > settleTime
	isOverdue := r.GetRotationForced() && now.Sub(wait.began) > forcedStepTime
	if r.GetRotating() && (isSettled || isOverdue) {
		return advanceRotation(r)
	}
	return err
}

// lagging names the hosts and tablets for which the next step of a rotation must wait.
func (m *Manager) lagging(ctx context.Context, r *hostv1.Registry) ([]string, error) {
	behind, err := m.Store.behind(ctx, r.GetHosts(), r.GetGeneration())
	if err != nil || len(behind) > 0 {
		return behind, err
	}
	tablets, err := m.Cluster.Tablets(ctx)
	if err != nil {
		return nil, err
	}
	return laggingTablets(r, tablets)
}

// CheckReport fails unless a report is the calling host's own, and has only that host's roles. A
// host for gateways could otherwise attract tablets, which would never run. It removes the
// tablets of other hosts' shards from the report.
func (m *Manager) CheckReport(ctx context.Context, report *specv1.Report) error {
	h, err := caller(ctx, m.Store.cached().registry)
	if err != nil {
		return err
	}
	if err := checkReport(h, report); err != nil {
		return err
	}
	omitForeignTablets(h, report)
	return nil
}

func checkReport(h *hostv1.Host, report *specv1.Report) error {
	if report.GetProvider() != h.GetName() {
		return denied(fmt.Errorf("host %s may not report for %.64q", h.GetName(), report.GetProvider()))
	}
	roles := slices.Clone(report.GetRoles())
	for _, entry := range report.GetInstances() {
		roles = append(roles, entry.GetInstance().GetRole())
	}
	for _, role := range roles {
		isActive := slices.Contains(ActiveRoles(h), certs.Role(provider.RoleName(role)))
		if !isActive && role != specv1.Role_ROLE_UNSPECIFIED { // an instance that was never created
			return denied(fmt.Errorf("host %s does not have the role %s", h.GetName(), provider.RoleName(role)))
		}
	}
	return nil
}
