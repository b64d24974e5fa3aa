package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/presence"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

const (
	// warmup is the initial period without faults. Faults start within the following faultWindow
	// and last up to maxFaultDuration.
	warmup, faultWindow, maxFaultDuration = 2 * time.Second, 8 * time.Second, 12 * time.Second
	// longOutage is an occasional duration for an agent crash or pause. It exceeds the time that
	// the orchestrator waits for an agent.
	longOutage = 40 * time.Second
)

// Generate returns the random script for a seed.
func Generate(seed uint64, bug Bug) Script {
	r := rand.New(rand.NewPCG(seed, 1))
	d := generator{r: r}
	s := Script{
		Seed: seed, Flavor: d.pick(mysql, mariadb),
		Durability: d.pick("semi_sync", "semi_sync", "default", "cross_cell", "none", "none"),
		Tablets:    3, Nodes: 1 + r.IntN(2), Gateways: 1 + r.IntN(2),
		StepEvery: d.between(100*time.Millisecond, 400*time.Millisecond),
		Skew:      time.Duration(r.IntN(3)) * 400 * time.Millisecond, Drift: float64(r.IntN(3)) * 0.005,
		Network: d.pick("calm", "calm", "rough", "bad"), Bug: bug, RewindFails: r.IntN(2) == 0,
	}
	if seed%4 == 0 {
		s.PrimaryCell = "a" // that of the first primary
	}
	if r.IntN(5) == 0 {
		s.Tablets = 2 + r.IntN(4)
	}
	if r.IntN(4) == 0 {
		paths := presence.Paths(&tabletv1.FullStatus{})
		for range 1 + r.IntN(3) {
			s.Hidden = append(s.Hidden, s.alias(r.IntN(s.Tablets))+":"+paths[r.IntN(len(paths))].String())
		}
	}
	d.Script = s
	switch r.IntN(6) {
	case 0:
		d.independentFaults()
	case 1:
		d.correlatedFaults()
	case 2:
		d.successiveFailovers()
		d.faultsDuringClone()
	case 3:
		d.breakReplicas()
		d.faultsDuringClone()
	default:
		d.faultsDuringFailover()
	}
	if d.Nodes > 1 && r.IntN(2) == 0 {
		d.enableOwnership()
	}
	s = d.Script
	slices.SortStableFunc(s.Faults, func(a, b Fault) int { return int(a.At - b.At) })
	return s
}

// generator adds faults to a script.
type generator struct {
	Script
	r *rand.Rand
}

func (d *generator) pick(list ...string) string { return list[d.r.IntN(len(list))] }

func (d *generator) between(from, to time.Duration) time.Duration {
	return (from + time.Duration(d.r.Int64N(int64(to-from)))).Round(time.Millisecond)
}

// independentFaults adds up to four faults at random times.
func (d *generator) independentFaults() {
	for range d.r.IntN(5) {
		at, duration := d.between(warmup, warmup+faultWindow), d.between(50*time.Millisecond, maxFaultDuration)
		if d.r.IntN(2) == 0 {
			duration = d.between(50*time.Millisecond, 2*time.Second)
		}
		d.add("", at, duration, d.pick(allFaultKinds...), d.alias(d.r.IntN(d.Tablets)))
	}
}

// correlatedFaults fails the primary and adds up to four faults at about the same time, as in a
// rack or link failure.
func (d *generator) correlatedFaults() {
	center := d.between(warmup, warmup+3*time.Second)
	d.failPrimary(center)
	for range d.r.IntN(5) {
		at, duration := d.between(center-warmup/2, center+4*time.Second),
			d.between(500*time.Millisecond, maxFaultDuration)
		d.add("", at, duration, d.pick(correlatedFaultKinds...), d.alias(d.r.IntN(d.Tablets)))
	}
}

// faultsDuringFailover fails the primary, usually while replicas are lagging, and adds faults
// during the failover. They occur at or shortly after a step boundary, the lease expiry, or the
// fencing or unfencing of a server.
func (d *generator) faultsDuringFailover() {
	center := d.between(warmup+time.Second, warmup+2*time.Second)
	if d.r.IntN(3) > 0 {
		d.lagReplicas(center)
	}
	d.failPrimary(center)
	for range d.r.IntN(4) {
		var at time.Duration
		switch d.r.IntN(3) {
		case 0:
			at = d.between(0, 300*time.Millisecond)
		case 1:
			at = d.between(0, 3*time.Second)
		}
		duration := d.between(20*time.Millisecond, 2*time.Second)
		if d.r.IntN(2) == 0 {
			duration = d.between(2*time.Second, maxFaultDuration)
		}
		d.add(d.pick(triggers...), at, duration, d.pick(failoverFaultKinds...),
			d.pick("primary", "primary", "chosen", "chosen", "other"))
	}
}

// successiveFailovers fails up to four primaries in turn, without waiting for their recovery. Most
// have unacknowledged commits, because they lose their replicas just before.
func (d *generator) successiveFailovers() {
	at := warmup
	for range 2 + d.r.IntN(3) {
		if d.r.IntN(4) > 0 {
			d.add("", at, 400*time.Millisecond, "partition-from-tablets", "primary")
		}
		d.add("", at+300*time.Millisecond, d.between(time.Second, maxFaultDuration/2), d.pick(crashKinds...), "primary")
		at += d.between(time.Second, maxFaultDuration)
	}
}

// breakReplicas makes most replicas need a clone, for errant transactions or for purged binlogs.
// The primary sometimes fails before the clones begin.
func (d *generator) breakReplicas() {
	for i := 1; i < d.Tablets; i++ {
		at := d.between(warmup, warmup+2*time.Second)
		switch kind := d.pick("errant-detach", "errant-detach", "errant-write", "purge", "slow-applier"); kind {
		case "purge":
			d.add("", at, 2*time.Second, "kill-server", d.alias(i))
			d.add("", at+time.Second, 0, kind, "primary")
		case "slow-applier":
			d.add("", at, d.between(time.Second, maxFaultDuration), kind, d.alias(i))
		default:
			d.add("", at, 0, kind, d.alias(i))
		}
	}
	if d.r.IntN(3) == 0 {
		d.failPrimary(d.between(warmup, warmup+faultWindow))
	}
}

// faultsDuringClone adds up to three faults at or shortly after the step boundaries of a clone.
func (d *generator) faultsDuringClone() {
	for range d.r.IntN(4) {
		at := time.Duration(d.r.IntN(2)) * d.between(0, 3*time.Second)
		d.add(d.pick(cloneTriggers...), at, d.between(100*time.Millisecond, maxFaultDuration),
			d.pick(d.pick(crashKinds...), d.pick(failoverFaultKinds...)),
			d.pick("primary", "primary", "cloned", "other"))
	}
}

// enableOwnership turns on shard ownership among the control nodes. It usually partitions the owner
// from all tablets, often permanently, so that the other nodes must take over.
func (d *generator) enableOwnership() {
	d.ShardOwnership = true
	d.Nodes += d.r.IntN(2)
	if d.r.IntN(4) == 0 {
		return
	}
	f := Fault{At: d.between(0, warmup+faultWindow), Kind: "partition-from-tablets", Targets: []string{"owner"}}
	if d.r.IntN(3) == 0 {
		f.For = d.between(maxFaultDuration/2, longOutage)
	}
	d.Faults = append(d.Faults, f)
}

// lagReplicas makes one or all replicas fall behind before the primary fails, by slowing their
// appliers or partitioning them from it.
func (d *generator) lagReplicas(center time.Duration) {
	duration := d.between(2*time.Second, maxFaultDuration)
	behind := 1 + d.r.IntN(d.Tablets-1)
	switch d.r.IntN(3) {
	case 0:
		for i := 1; i < d.Tablets; i++ {
			d.add("", center-2*time.Second, duration, "slow-applier", d.alias(i))
		}
	case 1:
		d.add("", center-2*time.Second, duration, "slow-applier", d.alias(behind))
	default:
		d.Faults = append(d.Faults, Fault{
			At: d.between(center-2*time.Second, center), For: duration, Kind: "split",
			Targets: []string{d.alias(0), d.alias(behind)},
		})
	}
}

// failPrimary adds a fault on the primary, usually not much longer than the detection time.
// Sometimes the primary returns fully isolated, or reachable only by gateways and replicas.
func (d *generator) failPrimary(at time.Duration) {
	kind, duration := d.pick(primaryFaultKinds...), d.between(time.Second, maxFaultDuration/2)
	switch {
	case strings.HasSuffix(kind, "-agent") && d.r.IntN(3) == 0:
		duration = longOutage
	case d.r.IntN(3) == 0:
		duration = d.between(maxFaultDuration/2, maxFaultDuration)
	}
	d.add("", at, duration, kind, d.alias(0))
	switch kind {
	case "unwatched": // no failover starts while replicas can still reach the primary
		d.add("", at, d.between(3*time.Second, maxFaultDuration), "pause-server", d.alias(0))
	case "pause-host", "kill-both", "kill-server", "pause-server":
		if d.r.IntN(3) == 0 {
			back := at + d.between(0, duration)
			d.add("", back, d.between(duration, maxFaultDuration+duration), d.pick("isolate", "unwatched", "partition"),
				d.alias(0))
		}
	}
}

// Fault kinds to choose from: at any time, for the primary, together with a primary failure, and
// during a failover.
var (
	allFaultKinds = []string{
		"kill-server", "kill-agent", "kill-both", "pause-server", "pause-agent", "pause-host", "isolate", "unwatched",
		"partition", "split", "cut",
		"etcd-outage", "kill-node", "pause-node", "disk-full", "slow-applier", "planned",
	}
	primaryFaultKinds = []string{
		"kill-server", "kill-both", "kill-both", "pause-host", "pause-server", "isolate", "isolate", "unwatched",
		"partition", "partition", "kill-agent", "pause-agent", "planned", "planned",
	}
	correlatedFaultKinds = []string{
		"slow-applier", "slow-applier", "split", "split", "cut", "isolate", "unwatched", "unwatched", "partition",
		"kill-server", "kill-agent", "pause-host", "pause-server",
		"pause-node", "kill-node", "etcd-outage",
	}
	failoverFaultKinds = []string{
		"kill-node", "pause-node", "kill-server", "kill-both", "kill-agent", "pause-host", "pause-server",
		"pause-agent", "isolate", "unwatched", "split", "partition",
		"slow-applier", "etcd-outage", "planned", "power-loss",
	}
)

// crashKinds lists the faults that take a server away.
var crashKinds = []string{"kill-server", "kill-server", "kill-both", "power-loss", "pause-host", "isolate"}

// add appends a fault. tablet is its target if the kind applies to tablets.
func (d *generator) add(on string, at, duration time.Duration, kind, tablet string) {
	f := Fault{On: on, At: at, For: duration, Kind: kind}
	all := append(d.names(), "etcd")
	switch kind {
	case "etcd-outage":
	case "cut":
		f.Targets = []string{d.pick(all...), d.pick(all...)}
	case "kill-node", "pause-node":
		f.Targets = []string{fmt.Sprintf("c%d", 1+d.r.IntN(d.Nodes))}
		if on != "" {
			f.Targets = []string{"acting"}
		}
	case "split":
		f.Targets = []string{tablet, d.pick(all...)}
	case "partition":
		f.Targets = []string{tablet}
		for _, name := range all {
			if name != tablet && d.r.IntN(3) == 0 {
				f.Targets = append(f.Targets, name)
			}
		}
	default:
		f.Targets = []string{tablet}
	}
	d.Faults = append(d.Faults, f)
}
