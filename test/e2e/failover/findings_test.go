package failover

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
)

// observer collects and analyzes the same evidence as a control node, but runs no recoveries.
type observer struct {
	*fixture
	fleet *discovery.Fleet
	// probeTimeout is the time after which a server counts as unresponsive.
	probeTimeout time.Duration
}

func newObserver(fx *fixture) *observer {
	t, o := fx.t, &observer{fixture: fx, probeTimeout: time.Minute}
	dialer := discovery.NewDialer(fx.Node(certs.Control))
	t.Cleanup(dialer.Close)
	o.fleet = discovery.NewFleet(o.topo, dialer, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { o.fleet.Run(ctx); close(done) }()
	t.Cleanup(func() { cancel(); <-done })
	return o
}

// snapshot returns a current snapshot of the shard.
func (o *observer) snapshot() (*evidence.Snapshot, error) {
	in, err := o.gather()
	if err != nil {
		return nil, err
	}
	return evidence.Build(in, time.Now()), nil
}

// gather collects the topology records, agent reports and server probes.
func (o *observer) gather() (evidence.Input, error) {
	ctx, cancel := context.WithTimeout(o.t.Context(), time.Minute)
	defer cancel()
	view := o.fleet.Keyspaces()[keyspace]
	if view == nil {
		return evidence.Input{}, errors.New("the topology has not been read")
	}
	lease, _, err := o.topo.Lease(ctx, keyspace, shard)
	if err != nil && !errors.Is(err, topo.ErrNotFound) {
		return evidence.Input{}, err
	}
	now := time.Now()
	in := evidence.Input{
		Observer: "control-test", Release: version.Version, Keyspace: view.Record, Shard: view.Shards[shard],
		RecordsAt: now,
		Lease:     evidence.LeaseOf(lease, now), Reports: map[string]evidence.Observation{},
		Servers: map[string]fact.Fact[evidence.Contact]{},
	}
	for alias, t := range view.Tablets {
		in.Tablets = append(in.Tablets, t)
		in.Reports[alias], in.Servers[alias] = o.fleet.Observe(t), o.probeServer(ctx, t)
	}
	return in, nil
}

// probeServer logs in to a server.
func (o *observer) probeServer(ctx context.Context, t *topov1.Tablet) fact.Fact[evidence.Contact] {
	c, err := client.Dial(ctx, client.Config{
		Addr: fmt.Sprintf("%s:%d", t.GetHost(), t.GetMysqlPort()), User: o.creds.DBA.User,
		Password: o.creds.DBA.On(t).Secret(), ConnectTimeout: o.probeTimeout,
	})
	now := time.Now()
	reachability := evidence.Silent
	switch {
	case err == nil:
		reachability = evidence.Reachable
		_ = c.Close() // the login succeeded
	case errors.Is(err, syscall.ECONNREFUSED):
		reachability = evidence.Refused
	}
	return fact.Known(evidence.Contact{Reachability: reachability, Since: now}, now, "control-test")
}

// await analyzes new snapshots until ok returns nil.
func (o *observer) await(what string, ok func(*evidence.Snapshot, []analysis.Finding) error) {
	o.t.Helper()
	o.WaitFor(what, func() error {
		w, err := o.snapshot()
		if err != nil {
			return err
		}
		return ok(w, analyze(w))
	})
}

// causedByMachine reports whether a finding describes the test machine: low disk space, or a host
// pause within the last minute.
func causedByMachine(c analysis.Code) bool { return c == analysis.DiskLow || c == analysis.HostPaused }

// analyze returns the findings, except those caused by the test machine.
func analyze(w *evidence.Snapshot) []analysis.Finding {
	return slices.DeleteFunc(analysis.Analyze(w), func(f analysis.Finding) bool {
		return f.Status == analysis.Observed && causedByMachine(f.Code)
	})
}

// checkPeerViews checks the reachability that the other tablets report for a tablet's agent and
// server.
func checkPeerViews(w *evidence.Snapshot, alias string, want evidence.Reachability) error {
	for _, v := range w.Tablet(alias).Others {
		if v.Observer == alias {
			continue
		}
		agent, known := v.Agent.Get()
		server, serverKnown := v.Server.Get()
		if !known || !serverKnown || agent.Reachability != want || server.Reachability != want {
			return fmt.Errorf("%s reports for %s: agent %s, server %s; want both %s",
				v.Observer, alias, v.Agent, v.Server, want)
		}
	}
	return nil
}

// actionableCodes returns the findings that would trigger a recovery after persisting for the given
// time.
func actionableCodes(list []analysis.Finding, elapsed time.Duration) []analysis.Code {
	var out []analysis.Code
	for _, f := range list {
		if f.Status == analysis.Repair && f.After <= elapsed {
			out = append(out, f.Code)
		}
	}
	return out
}

// TestHostDead pauses the primary's processes. No finding may be actionable while the lease is
// valid. After that, the dead host must be the only actionable finding.
func TestHostDead(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, options{shortLease: true}, func(fx *fixture) { testHostDead(newObserver(fx)) })
}

func testHostDead(o *observer) {
	o.Pelorus("orchestrator", "mode", "observe") // or the cluster's control node would fail over first
	primary := ""
	o.await("all tablets to report a healthy shard", func(w *evidence.Snapshot, list []analysis.Finding) error {
		primary, _ = w.Primary.Get()
		if primary == "" || len(w.Tablets) != 3 {
			return errors.New("the shard is not complete")
		}
		for _, t := range w.Tablets {
			if err := checkPeerViews(w, t.Alias, evidence.Reachable); err != nil {
				return err
			}
		}
		if lease := w.Tablet(primary).Status.Lease; !fact.Holds(lease.Held).IsTrue() ||
			!fact.Holds(lease.TopologyReachable).IsTrue() || !fact.Above(lease.Left, 0).IsTrue() {
			return fmt.Errorf("lease status of the primary: held %s, topology reachable %s, remaining %s",
				lease.Held, lease.TopologyReachable, lease.Left)
		}
		if l, known := w.Lease.Get(); !known || l.Holder != primary {
			return fmt.Errorf("the lease is %s", w.Lease)
		}
		if codes := actionableCodes(list, time.Hour); len(codes) > 0 {
			return fmt.Errorf("a healthy shard would be repaired: %v", codes)
		}
		return nil
	})
	running := o.Running()
	for _, name := range []string{"tablet-" + primary, "mysqld-" + primary} {
		pid := running[name]
		if pid == 0 {
			o.t.Fatalf("%s is not running", name)
		}
		if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
			o.t.Fatal(err)
		}
		o.t.Cleanup(func() {
			if err := syscall.Kill(pid, syscall.SIGCONT); err != nil {
				o.t.Errorf("resume %s: %v", name, err)
			}
		})
	}
	o.probeTimeout = time.Second
	began := time.Now()
	o.await("the host to be declared dead", func(w *evidence.Snapshot, list []analysis.Finding) error {
		codes := actionableCodes(list, time.Since(began))
		if l, known := w.Lease.Get(); len(codes) > 0 && (!known || l.Holder == primary) {
			o.t.Fatalf("%v would be repaired while the lease is %s", codes, w.Lease)
		}
		if !slices.Contains(codes, analysis.PrimaryHostDead) {
			return fmt.Errorf("the findings are\n%s", formatConfirmed(list))
		}
		if len(codes) != 1 {
			o.t.Errorf("%v would be repaired", codes)
		}
		return nil
	})
	o.t.Logf("detected after %.1f s; the lease duration is %v", time.Since(began).Seconds(), leadership.LeaseTTL)
	o.await("its peers to report it as unresponsive", func(w *evidence.Snapshot, _ []analysis.Finding) error {
		return checkPeerViews(w, primary, evidence.Silent)
	})
}

func formatConfirmed(list []analysis.Finding) string {
	var lines []string
	for _, f := range list {
		if f.Status != analysis.Unknown {
			lines = append(lines, f.String())
		}
	}
	return strings.Join(lines, "\n")
}
