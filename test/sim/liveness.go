package sim

import (
	"fmt"
	"slices"
	"time"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

const (
	// healthyWithin is how long after the last fault the shard may take to become healthy. It
	// allows for a clone that times out, its cooldown and another clone.
	healthyWithin = 6 * time.Minute
	// upgradeDelay is how long after the last fault agents keep omitting their hidden fields. A
	// recovery may wait for such a field.
	upgradeDelay = 20 * time.Second
	// maxHealthyBacklog is the number of transactions by which a healthy replica may be behind.
	maxHealthyBacklog = 5
)

// unhealthyReason describes why the shard is unhealthy, or returns "" if it is healthy. A write
// must have succeeded after since.
func (j *checker) unhealthyReason(since time.Duration) string {
	v := j.w.etcd.snapshot()
	p := j.w.tablet(v.shard.GetPrimary())
	switch s := p.server; {
	case !s.acceptsWrites() || !s.canCommit() || s.ackWait() > time.Second || s.lastTerm() != v.shard.GetTerm():
		return fmt.Sprintf("the primary of term %d is %v, %v", v.shard.GetTerm(), s, p.agent)
	case j.wroteAt <= max(since, j.openedAt):
		return "no write has succeeded"
	case len(v.open) > 0:
		return "workflow " + v.open[0].Record.GetId() + " is open"
	}
	for _, t := range j.w.tablets {
		if rec := j.w.record(v, t.alias); rec.GetType() != wantedType(t == p) || rec.GetRestore() != nil {
			return fmt.Sprintf("%s has type %v", t.alias, rec.GetType())
		}
	}
	ackers := durability.Ackers(v.keyspace, j.w.records(v), p.alias)
	for _, t := range j.w.tabletsExcept(p) {
		if reason := j.unhealthyReplica(t.server, p.server, ackers); reason != "" {
			return fmt.Sprintf("%s: %v, %v", reason, t.server, t.agent)
		}
	}
	for _, t := range j.w.tabletsExcept(p) {
		if j.isMisplaced(p.alias) && !j.isMisplaced(t.alias) && len(lacking(p.server.binlog, t.server.binlog)) == 0 {
			return "the primary has not returned to " + t.alias
		}
	}
	return ""
}

// isMisplaced reports whether a tablet is outside the primary cell, if there is one.
func (j *checker) isMisplaced(alias string) bool {
	return j.w.spec.PrimaryCell != "" && alias[:1] != j.w.spec.PrimaryCell
}

func wantedType(primary bool) topov1.TabletType {
	if primary {
		return topov1.TabletType_TABLET_TYPE_PRIMARY
	}
	return topov1.TabletType_TABLET_TYPE_REPLICA
}

func (j *checker) unhealthyReplica(s, primary *server, ackers []string) string {
	d, errant := primary.dumps[s], lacking(primary.binlog, s.binlog)
	switch {
	case !s.Up() || !s.fenced() || d == nil || !s.receiver.connectedVia(primary, d):
		return "a replica is not connected"
	case d.semi != slices.Contains(ackers, s.tab.alias):
		return "a replica has the wrong semi-sync setting"
	case j.w.spec.semiSync() && d.semi && len(ackers) == 1 && slices.ContainsFunc(errant, (*txn).byOperator):
		// Cloning the only semi-sync replica would stop the shard's writes, so it needs --force.
		return ""
	case len(errant) > 0:
		return "a replica has errant transactions"
	case !s.applier || len(lacking(s.binlog, primary.binlog)) > maxHealthyBacklog:
		return "a replica is behind"
	}
	return ""
}

// dataLost reports whether the faults have destroyed every copy of a transaction that the primary
// was elected with. It may have been acknowledged, so the shard must then stay down.
func (j *checker) dataLost() bool {
	p := j.w.tablet(j.w.etcd.snapshot().shard.GetPrimary())
	if !j.w.spec.semiSync() || p.agent.requiredBound() == "" {
		return false
	}
	return slices.ContainsFunc(p.lostRelay, func(lost *txn) bool {
		return !slices.ContainsFunc(j.w.tablets, func(t *tablet) bool { return t.server.has(lost) })
	})
}

// lacking returns the transactions in want that log does not have.
func lacking(log, want []*txn) []*txn {
	for len(log) > 0 && len(want) > 0 && log[0] == want[0] {
		log, want = log[1:], want[1:]
	}
	have := make(map[*txn]bool, len(log))
	for _, t := range log {
		have[t] = true
	}
	return slices.DeleteFunc(slices.Clone(want), func(t *txn) bool { return have[t] })
}
