package analysis

import (
	"fmt"
	"slices"
	"time"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// analyzer is the analysis context: a shard snapshot and the predicates from which rules are built.
// Every predicate is monotonic: with fewer known facts, its result is either unchanged or unknown.
type analyzer struct {
	snapshot *evidence.Snapshot
	// primary is the primary named in the shard record, or a placeholder with no known facts.
	primary *evidence.Tablet
	// errantCache caches errant transactions by tablet alias, because several rules need them.
	errantCache map[string]fact.Fact[string]
	// crossCellCache and semiSyncCache cache the results of hasCrossCellAcker and semiSync.
	crossCellCache, semiSyncCache *fact.Truth
	// trace, if not nil, records the facts that are read.
	trace *trace
}

// typicalFactCount is the initial capacity of a trace. Most rules read no more facts than this.
const typicalFactCount = 16

// trace lists the facts that a rule read, without duplicates.
type trace struct {
	used  []UsedFact
	unmet string // see require
}

func newAnalyzer(w *evidence.Snapshot) *analyzer {
	s := &analyzer{snapshot: w, primary: &evidence.Tablet{}, errantCache: map[string]fact.Fact[string]{}}
	if alias, known := w.Primary.Get(); known {
		s.primary.Alias = alias
		if t := w.Tablet(alias); t != nil {
			s.primary = t
		}
	}
	return s
}

const shard = "shard"

// use records f in the current trace, if any, and returns f.
func use[T any](s *analyzer, subject, name string, f fact.Fact[T]) fact.Fact[T] {
	if s.trace == nil {
		return f
	}
	if !slices.ContainsFunc(s.trace.used, func(u UsedFact) bool { return u.Subject == subject && u.Name == name }) {
		u := UsedFact{
			Subject: subject, Name: name, Text: f.String(), Known: f.IsKnown(), Source: f.Source(), At: f.At(),
		}
		if v, known := f.Get(); known {
			u.Value = fmt.Sprint(v)
		}
		s.trace.used = append(s.trace.used, u)
	}
	return f
}

func (s *analyzer) isPrimary(t *evidence.Tablet) fact.Truth {
	return fact.EqualTo(use(s, shard, "primary", s.snapshot.Primary), t.Alias)
}

// hasPrimary reports whether the shard has been initialized with a primary.
func (s *analyzer) hasPrimary() fact.Truth {
	return fact.And(fact.Above(use(s, shard, "term", s.snapshot.Term), 0),
		fact.Is(use(s, shard, "primary", s.snapshot.Primary), func(a string) bool { return a != "" }))
}

func (s *analyzer) typeIn(t *evidence.Tablet, types ...topov1.TabletType) fact.Truth {
	return fact.Is(use(s, t.Alias, "type", t.Type), func(typ topov1.TabletType) bool {
		return slices.Contains(types, typ)
	})
}

// shouldReplicate reports whether t should replicate from the primary. Drained, backup and restore
// tablets should not. Type PRIMARY is included because a former primary's tablet record may still
// have it.
func (s *analyzer) shouldReplicate(t *evidence.Tablet) fact.Truth {
	return fact.And(s.hasPrimary(), s.isPrimary(t).Not(), s.typeIn(t, topov1.TabletType_TABLET_TYPE_PRIMARY,
		topov1.TabletType_TABLET_TYPE_REPLICA, topov1.TabletType_TABLET_TYPE_RDONLY,
		topov1.TabletType_TABLET_TYPE_SPARE))
}

func (s *analyzer) responding(t *evidence.Tablet) fact.Truth {
	return fact.Holds(use(s, t.Alias, "server.responding", t.Status.Server.Responding))
}

func (s *analyzer) readOnly(t *evidence.Tablet) fact.Truth {
	return fact.Holds(use(s, t.Alias, "server.read_only", t.Status.Server.ReadOnly))
}

func (s *analyzer) fenced(t *evidence.Tablet) fact.Truth {
	return fact.Holds(use(s, t.Alias, "fenced", t.Status.Fenced))
}

// believesPrimary reports whether the agent of t considers its own server the primary.
func (s *analyzer) believesPrimary(t *evidence.Tablet) fact.Truth {
	return fact.EqualTo(use(s, t.Alias, "own_type", t.Status.OwnType), topov1.TabletType_TABLET_TYPE_PRIMARY)
}

// agentTerm is the newest term that a tablet's agent has seen.
func (s *analyzer) agentTerm(t *evidence.Tablet) fact.Fact[uint64] {
	return use(s, t.Alias, "term", t.Status.Term)
}

func (s *analyzer) term() fact.Fact[uint64] { return use(s, shard, "term", s.snapshot.Term) }

// termPrimary returns the primary of the agent's newest term, as the agent once read it from the
// shard record.
func (s *analyzer) termPrimary(t *evidence.Tablet) fact.Fact[string] {
	return use(s, t.Alias, "term_primary", t.Status.TermPrimary)
}

// knowsLatestTerm reports whether the term stored by t is certain to be the shard's latest. The
// primary of that term must be registered, but need not respond. All other tablets must report the
// same term and primary. A tablet with an older term may belong to a new shard of the same name,
// whose primary must not be replaced.
func (s *analyzer) knowsLatestTerm(t *evidence.Tablet) fact.Truth {
	var registered []fact.Truth
	all := []fact.Truth{fact.Holds(use(s, shard, "tablets", s.snapshot.Listed))}
	for _, o := range s.snapshot.Tablets {
		wasPrimary := fact.EqualTo(s.termPrimary(t), o.Alias)
		registered = append(registered, wasPrimary)
		agrees := fact.And(fact.Equal(s.termPrimary(o), s.termPrimary(t)), fact.Equal(s.agentTerm(o), s.agentTerm(t)))
		all = append(all, s.require(fact.Or(wasPrimary, agrees), "%s reports term %v with primary %v",
			o.Alias, shown(o.Status.Term), shown(o.Status.TermPrimary)))
	}
	return fact.And(fact.And(all...), s.require(fact.Or(registered...),
		"the primary of that term, %v, is not registered", shown(t.Status.TermPrimary)))
}

// agentIsCurrentPrimary reports whether the agent of t is in the shard's term and considers its
// server the primary.
func (s *analyzer) agentIsCurrentPrimary(t *evidence.Tablet) fact.Truth {
	return fact.And(
		s.require(s.believesPrimary(t), "the agent of %s acts as %s", t.Alias, shownType(t.Status.OwnType)),
		s.requireTerm(fact.Equal(s.agentTerm(t), s.term()), t))
}

// agent reports whether the reachability of t's agent from this node is one of states.
func (s *analyzer) agent(t *evidence.Tablet, states ...evidence.Reachability) fact.Truth {
	return fact.Is(use(s, t.Alias, "agent contact", t.Own.Agent), func(c evidence.Contact) bool {
		return slices.Contains(states, c.Reachability)
	})
}

// server reports whether the reachability of t's server from this node, over SQL, is one of states.
func (s *analyzer) server(t *evidence.Tablet, states ...evidence.Reachability) fact.Truth {
	return fact.Is(use(s, t.Alias, "server contact", t.Own.Server), func(c evidence.Contact) bool {
		return slices.Contains(states, c.Reachability)
	})
}

// serverSeen reports whether any observer (this node or a peer agent) found t's server in the given
// reachability state.
func (s *analyzer) serverSeen(t *evidence.Tablet, state evidence.Reachability) fact.Truth {
	out := []fact.Truth{s.server(t, state)}
	for _, v := range t.Others {
		out = append(out,
			fact.Is(use(s, t.Alias, "server contact of "+v.Observer, v.Server), func(c evidence.Contact) bool {
				return c.Reachability == state
			}))
	}
	return fact.Or(out...)
}

// agentSeen reports whether any observer found t's agent in one of the given reachability states.
func (s *analyzer) agentSeen(t *evidence.Tablet, states ...evidence.Reachability) fact.Truth {
	out := []fact.Truth{s.agent(t, states...)}
	for _, v := range t.Others {
		out = append(out,
			fact.Is(use(s, t.Alias, "agent contact of "+v.Observer, v.Agent), func(c evidence.Contact) bool {
				return slices.Contains(states, c.Reachability)
			}))
	}
	return fact.Or(out...)
}

// vote holds the value of a predicate for one replica, and whether that replica is eligible to
// vote.
type vote struct{ counts, value fact.Truth }

// votes evaluates pred for every replica. A replica is eligible if it is configured to replicate
// from the primary, its own server responds, and it passes all filters.
func (s *analyzer) votes(pred func(*evidence.Tablet) fact.Truth, filters ...func(*evidence.Tablet) fact.Truth) []vote {
	var out []vote
	for _, t := range s.snapshot.Tablets {
		if t == s.primary {
			continue
		}
		counts := []fact.Truth{s.shouldReplicate(t), s.responding(t), s.replicatesFromPrimary(t)}
		for _, filter := range filters {
			counts = append(counts, filter(t))
		}
		out = append(out, vote{fact.And(counts...), pred(t)})
	}
	return out
}

// replicatesFromPrimary reports whether the configured source of t is the primary.
func (s *analyzer) replicatesFromPrimary(t *evidence.Tablet) fact.Truth {
	r, p := t.Status.Replication, s.primary
	use(s, t.Alias, "replication.configured", r.Configured)
	use(s, t.Alias, "replication.source_host", r.SourceHost)
	use(s, t.Alias, "replication.source_port", r.SourcePort)
	use(s, p.Alias, "host", p.Host)
	use(s, p.Alias, "port", p.Port)
	return t.ReplicatesFrom(p)
}

// traceReceiver traces the facts about t's connection to its source and returns t.
func (s *analyzer) traceReceiver(t *evidence.Tablet) *evidence.Tablet {
	r := t.Status.Replication
	use(s, t.Alias, "replication.receiver", r.Receiver)
	use(s, t.Alias, "replication.last_io_errno", r.LastIOErrno)
	use(s, t.Alias, "replication.last_io_error", r.LastIOError)
	use(s, t.Alias, "replication.silent_for", r.SilentFor)
	use(s, t.Alias, "replication.last_heartbeat_at", r.LastHeartbeatAt)
	return t
}

func (s *analyzer) lostSource(t *evidence.Tablet) fact.Truth { return s.traceReceiver(t).LostSource() }
func (s *analyzer) connected(t *evidence.Tablet) fact.Truth  { return s.traceReceiver(t).Receiving() }
func (s *analyzer) refused(t *evidence.Tablet) fact.Truth    { return s.traceReceiver(t).SourceRefused() }

// promotable reports whether t is connected to the primary, responds, and has a tablet type that
// can be promoted.
func (s *analyzer) promotable(t *evidence.Tablet) fact.Truth {
	return fact.And(s.connected(t), s.responding(t), s.typeIn(t, topov1.TabletType_TABLET_TYPE_REPLICA))
}

// stuckInPreviousTerm reports whether t is still in the previous primary term, has not been pointed
// at the current primary, and cannot reach that primary's server.
func (s *analyzer) stuckInPreviousTerm(t *evidence.Tablet) fact.Truth {
	unreachable := s.cannotReachPrimary(t)
	before := fact.Both(use(s, t.Alias, "primary_term", t.Status.PrimaryTerm), s.term(), func(own, now uint64) bool {
		return own > 0 && own+1 == now
	})
	return fact.And(s.responding(t), s.replicatesFromPrimary(t).Not(), before, unreachable)
}

// cannotReachPrimary reports whether the agent of t fails to reach the primary's server.
func (s *analyzer) cannotReachPrimary(t *evidence.Tablet) fact.Truth {
	unreachable := fact.Unknown
	for _, v := range s.primary.Others {
		if v.Observer == t.Alias {
			unreachable = fact.Is(use(s, s.primary.Alias, "server contact of "+v.Observer, v.Server),
				func(c evidence.Contact) bool {
					return c.Reachability == evidence.Refused || c.Reachability == evidence.Silent
				})
		}
	}
	return unreachable
}

// everyAcker reports whether the predicate holds for every tablet that may send semi-sync ACKs,
// regardless of its source. It is false if there is no such tablet.
func (s *analyzer) everyAcker(holds func(*evidence.Tablet) fact.Truth) fact.Truth {
	// With an incomplete list, the tablet that disagrees may be the missing one.
	if !fact.Holds(use(s, shard, "tablets", s.snapshot.Listed)).IsTrue() {
		return fact.Unknown
	}
	all, one := fact.True, fact.False
	for _, t := range s.snapshot.Tablets {
		if t != s.primary {
			acks := s.mayAck(t)
			all, one = fact.And(all, fact.Or(acks.Not(), holds(t))), fact.Or(one, acks)
		}
	}
	return fact.And(all, one)
}

// some reports whether pred holds for at least one replica.
func (s *analyzer) some(pred func(*evidence.Tablet) fact.Truth) fact.Truth {
	return s.quorum(pred, func(int) int { return 1 })
}

// majority reports whether pred holds for more than half of the replicas. It is false if there are
// none.
func (s *analyzer) majority(pred func(*evidence.Tablet) fact.Truth) fact.Truth {
	return s.quorum(pred, func(n int) int { return n/2 + 1 })
}

// majorityOfAckers is like majority, but counts only replicas that may send semi-sync ACKs. Other
// replicas may be offline for a long time and are not needed.
func (s *analyzer) majorityOfAckers(pred func(*evidence.Tablet) fact.Truth) fact.Truth {
	return s.quorum(pred, func(n int) int { return n/2 + 1 }, s.mayAck)
}

// every reports whether pred holds for all replicas. It is false if there are none.
func (s *analyzer) every(pred func(*evidence.Tablet) fact.Truth) fact.Truth {
	return s.quorum(pred, func(n int) int { return max(1, n) })
}

// quorum reports whether pred holds for at least needed(n) of the n eligible replicas. A replica of
// unknown eligibility counts toward n with an unknown vote, which keeps the result monotonic.
func (s *analyzer) quorum(
	pred func(*evidence.Tablet) fact.Truth, needed func(int) int, filters ...func(*evidence.Tablet) fact.Truth,
) fact.Truth {
	if !fact.Holds(use(s, shard, "tablets", s.snapshot.Listed)).IsTrue() ||
		!use(s, shard, "primary", s.snapshot.Primary).IsKnown() {
		return fact.Unknown
	}
	var votes []fact.Truth
	for _, v := range s.votes(pred, filters...) {
		switch v.counts {
		case fact.True:
			votes = append(votes, v.value)
		case fact.Unknown:
			votes = append(votes, fact.Unknown)
		}
	}
	return fact.AtLeast(needed(len(votes)), votes...)
}

// serverDown reports whether the agent of t observes directly that its server is dead or still
// starting. A running server that responds slowly is not down.
func (s *analyzer) serverDown(t *evidence.Tablet) fact.Truth {
	sv := t.Status.Server
	return fact.And(s.responding(t).Not(), fact.Or(
		fact.Holds(use(s, t.Alias, "server.running", sv.Running)).Not(),
		fact.Holds(use(s, t.Alias, "server.starting", sv.Starting)),
		s.server(t, evidence.Refused),
	))
}

// primaryHoldsLease reports whether the lease holder is the primary named in the shard record.
func (s *analyzer) primaryHoldsLease() fact.Truth {
	return fact.Both(use(s, shard, "lease", s.snapshot.Lease), use(s, shard, "primary", s.snapshot.Primary),
		func(l evidence.Lease, p string) bool { return l.Holder == p })
}

// acker reports whether semi-sync ACKs from t count for the primary's commits. It restates the rule
// of package durability in three-valued logic.
func (s *analyzer) acker(t *evidence.Tablet) fact.Truth {
	cross := fact.EqualTo(use(s, shard, "durability", s.snapshot.Policy), topov1.Durability_DURABILITY_CROSS_CELL)
	return fact.And(s.mayAck(t), fact.Or(cross.Not(), s.inOtherCell(t), s.hasCrossCellAcker().Not()))
}

// hasCrossCellAcker reports whether any replica that may send ACKs is in a different cell from the
// primary.
func (s *analyzer) hasCrossCellAcker() fact.Truth {
	return s.memoize(&s.crossCellCache, func() fact.Truth {
		// An unlisted tablet could be in another cell, so the result is never false without the
		// list.
		across := []fact.Truth{fact.Holds(use(s, shard, "tablets", s.snapshot.Listed)).Not()}
		for _, t := range s.snapshot.Tablets {
			across = append(across, fact.And(s.mayAck(t), s.inOtherCell(t)))
		}
		return fact.Or(across...)
	})
}

// memoize caches a result that is the same for all rules. It bypasses the cache while tracing, so
// that the facts are recorded.
func (s *analyzer) memoize(cached **fact.Truth, compute func() fact.Truth) fact.Truth {
	if s.trace != nil {
		return compute()
	}
	if *cached == nil {
		v := compute()
		*cached = &v
	}
	return **cached
}

// mayAck reports whether t is a replica whose tablet type may send semi-sync ACKs.
func (s *analyzer) mayAck(t *evidence.Tablet) fact.Truth {
	return fact.And(s.isPrimary(t).Not(),
		s.typeIn(t, topov1.TabletType_TABLET_TYPE_PRIMARY, topov1.TabletType_TABLET_TYPE_REPLICA))
}

// inOtherCell reports whether t is in a different cell from the primary.
func (s *analyzer) inOtherCell(t *evidence.Tablet) fact.Truth {
	return fact.Equal(use(s, t.Alias, "cell", t.Cell), use(s, s.primary.Alias, "cell", s.primary.Cell)).Not()
}

// semiSync reports whether the durability policy requires commits to wait for an ACK.
func (s *analyzer) semiSync() fact.Truth { return s.memoize(&s.semiSyncCache, s.mustWait) }

func (s *analyzer) mustWait() fact.Truth {
	policy := use(s, shard, "durability", s.snapshot.Policy)
	byNumber := fact.EqualTo(policy, topov1.Durability_DURABILITY_UNSPECIFIED)
	one, two := fact.Unknown, fact.Unknown
	if fact.Holds(use(s, shard, "tablets", s.snapshot.Listed)).IsTrue() {
		var ackers []fact.Truth
		for _, t := range s.snapshot.Tablets {
			// A replica that is being cloned still counts, or a shard of three would lose semi-sync
			// meanwhile.
			restoring := fact.And(s.isPrimary(t).Not(), fact.Holds(use(s, t.Alias, "restoring", t.Restoring)))
			ackers = append(ackers, fact.Or(s.acker(t), restoring))
		}
		one, two = fact.AtLeast(durability.Acks, ackers...), fact.AtLeast(2*durability.Acks, ackers...)
	}
	// Without an explicit policy, semi-sync needs a second replica, so that losing one does not
	// block commits.
	return fact.And(fact.EqualTo(policy, topov1.Durability_DURABILITY_NONE).Not(),
		fact.Or(fact.And(byNumber.Not(), one), fact.And(byNumber, two)))
}

// errant returns the errant transactions of t.
func (s *analyzer) errant(t *evidence.Tablet) fact.Fact[string] {
	if s.trace != nil {
		s.traceErrant(t)
	}
	f, ok := s.errantCache[t.Alias]
	if !ok {
		f = t.Errant(s.primary, s.snapshot.Term)
		s.errantCache[t.Alias] = f
	}
	return use(s, t.Alias, "errant transactions", f)
}

// traceErrant traces the facts from which errant transactions are computed. The origin of a
// transaction is identified by server ID on MariaDB and by server UUID on MySQL.
func (s *analyzer) traceErrant(t *evidence.Tablet) {
	p := s.primary
	use(s, p.Alias, "primary_term", p.Status.PrimaryTerm)
	s.traceFlavor(t)
	s.traceFlavor(p)
	use(s, t.Alias, "server.executed", t.Status.Server.Executed)
	use(s, p.Alias, "server.executed", p.Status.Server.Executed)
	switch p.Status.Server.Flavor.OrElse("") {
	case "mariadb":
		use(s, p.Alias, "server.server_id", p.Status.Server.ServerID)
		use(s, p.Alias, "server.binlog_state", p.Status.Server.BinlogState)
		use(s, t.Alias, "server.binlog_state", t.Status.Server.BinlogState)
		use(s, t.Alias, "primary_term", t.Status.PrimaryTerm)
		// These are called only to trace the facts that they read.
		s.replicatesFromPrimary(t)
		s.receiverFails(t)
		s.applierFails(t)
	case "mysql":
		use(s, p.Alias, "server.server_uuid", p.Status.Server.ServerUUID)
	}
}

func (s *analyzer) traceFlavor(t *evidence.Tablet) {
	use(s, t.Alias, "server.flavor", t.Status.Server.Flavor)
}

// canReplicate reports whether the primary is ready and t has no errant transactions.
func (s *analyzer) canReplicate(t *evidence.Tablet) fact.Truth {
	return fact.And(s.primaryReady(),
		s.require(fact.EqualTo(s.errant(t), ""), "%s has errant transactions: %v", t.Alias, shown(s.errant(t))))
}

// primaryReady reports whether the primary responds and has recorded the shard's current term in
// the sidecar database.
func (s *analyzer) primaryReady() fact.Truth {
	p := s.primary
	return fact.And(s.require(s.responding(p), "the primary %s does not respond", p.Alias),
		s.require(fact.Equal(use(s, p.Alias, "primary_term", p.Status.PrimaryTerm), s.term()),
			"the server of the primary %s is in term %v, but the shard is in term %v",
			p.Alias, shown(p.Status.PrimaryTerm), shown(s.snapshot.Term)))
}

func (s *analyzer) receiver(t *evidence.Tablet, state string) fact.Truth {
	return fact.EqualTo(use(s, t.Alias, "replication.receiver", t.Status.Replication.Receiver), state)
}

func (s *analyzer) applier(t *evidence.Tablet, state string) fact.Truth {
	return fact.EqualTo(use(s, t.Alias, "replication.applier", t.Status.Replication.Applier), state)
}

func (s *analyzer) configured(t *evidence.Tablet) fact.Truth {
	return fact.Holds(use(s, t.Alias, "replication.configured", t.Status.Replication.Configured))
}

func (s *analyzer) receiverFails(t *evidence.Tablet, kinds ...flavor.Failure) fact.Truth {
	use(s, t.Alias, "replication.last_io_errno", t.Status.Replication.LastIOErrno)
	use(s, t.Alias, "replication.last_io_error", t.Status.Replication.LastIOError)
	return fact.Is(t.ReceiverFailure(), func(f flavor.Failure) bool { return slices.Contains(kinds, f) })
}

func (s *analyzer) applierFails(t *evidence.Tablet, kinds ...flavor.Failure) fact.Truth {
	use(s, t.Alias, "replication.last_sql_errno", t.Status.Replication.LastSQLErrno)
	return fact.Is(t.ApplierFailure(), func(f flavor.Failure) bool { return slices.Contains(kinds, f) })
}

// applierBroken reports whether the applier of t has stopped with an error that a retry cannot fix.
func (s *analyzer) applierBroken(t *evidence.Tablet) fact.Truth {
	return fact.And(s.configured(t), s.applier(t, "No"), s.applierFails(t, flavor.Diverged, flavor.OtherFailure))
}

// diskFull reports whether the disk of t is full.
func (s *analyzer) diskFull(t *evidence.Tablet) fact.Truth {
	return fact.Is(use(s, t.Alias, "server.disk_free_bytes", t.Status.Server.DiskFreeBytes), func(n uint64) bool {
		return n < fullDiskBytes
	})
}

// delayed reports whether t is a delayed replica (SOURCE_DELAY).
func (s *analyzer) delayed(t *evidence.Tablet) fact.Truth {
	return fact.Above(use(s, t.Alias, "replication.delay", t.Status.Replication.Delay), 0)
}

// diskUnwritable reports whether the disk of t is full or read-only.
func (s *analyzer) diskUnwritable(t *evidence.Tablet) fact.Truth {
	return fact.Or(s.diskFull(t), fact.Holds(use(s, t.Alias, "server.disk_read_only", t.Status.Server.DiskReadOnly)))
}

const diskUnwritableText = "its disk is full or read-only"

// hasHealthyDisk reports whether t is a responding replica whose disk is fit for a primary. A
// primary is replaced for a disk problem only if such a replica exists.
func (s *analyzer) hasHealthyDisk(t *evidence.Tablet) fact.Truth {
	sv := t.Status.Server
	return fact.And(
		fact.Is(use(s, t.Alias, "server.disk_free_bytes", sv.DiskFreeBytes), func(n uint64) bool {
			return n >= MinCandidateFreeBytes
		}),
		fact.Holds(use(s, t.Alias, "server.disk_read_only", sv.DiskReadOnly)).Not(),
		fact.Is(use(s, t.Alias, "server.disk_blocked_for", sv.DiskBlockedFor), func(d time.Duration) bool {
			return d < time.Second
		}),
		s.responding(t), s.typeIn(t, topov1.TabletType_TABLET_TYPE_REPLICA))
}
