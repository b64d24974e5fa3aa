// Package evidence assembles the known state of a shard. Its inputs are the topology records, each
// agent's status, the replicas' and peers' views of the primary, and the results of connection
// attempts. Build turns them into a Snapshot, in which every value is either a fact with a source
// and time or unknown with a reason.
//
// The package is pure and only describes. Missing or stale data is unknown, and never makes a
// tablet appear healthy or failed. Package analysis draws the conclusions.
package evidence

import (
	"cmp"
	"maps"
	"slices"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

const (
	// AgentSilenceTimeout is how long an open status stream may be idle before the agent counts as
	// silent. Agents report at least every 500 ms, so this is two missed reports.
	AgentSilenceTimeout = 1500 * time.Millisecond
	// RecordsMaxAge is how long records remain valid after the topology last confirmed them. It
	// allows for an etcd leader election, which takes up to two seconds.
	RecordsMaxAge = 5 * time.Second
)

// Reachability is the result of the latest connection attempts to an agent or server.
type Reachability uint8

// Reachability values. If no attempt was made, the fact is unknown.
const (
	Reachable Reachability = iota + 1 // the peer responded, possibly with an error
	Refused                           // the host refused the connection
	Silent                            // no response, or the connection broke
)

// String returns the reachability as one word.
func (s Reachability) String() string {
	switch s {
	case Reachable:
		return "reachable"
	case Refused:
		return "refused"
	case Silent:
		return "silent"
	}
	return "unknown"
}

// Contact is a reachability and the time since which it has held, on the observer's clock.
type Contact struct {
	Reachability Reachability
	Since        time.Time
}

// String formats the contact for display.
func (c Contact) String() string {
	return c.Reachability.String() + " since " + c.Since.UTC().Format("15:04:05.000")
}

// View is one observer's view of one tablet. The agent is observed through its status stream, and
// the server over SQL with the dba account.
type View struct {
	// Observer is the name of this control node or the alias of the observing tablet.
	Observer string
	Agent    fact.Fact[Contact]
	Server   fact.Fact[Contact]
}

// Lease is the primary lease as recorded in the topology. Holder is empty if the lease is not held.
type Lease struct {
	Holder string
	Term   uint64
}

// String formats the lease. Do not change the text: it is part of recovery.Statements, which are
// stored and compared.
func (l Lease) String() string {
	if l.Holder == "" {
		return "not held"
	}
	return "held by " + l.Holder
}

// LeaseOf converts a lease record that was read at the given time to a fact. rec is nil if the
// lease was not held.
func LeaseOf(rec *topov1.Lease, at time.Time) fact.Fact[Lease] {
	return fact.Known(Lease{Holder: rec.GetAlias(), Term: rec.GetTerm()}, at, "topology")
}

// Input is the raw data that an observer has collected about one shard.
type Input struct {
	// Observer is the name of the observing control node. Release is the version of its binary.
	Observer, Release string
	// Keyspace, Shard and Tablets are the records. RecordsAt is when the topology last confirmed
	// that they are current; zero if it never did.
	Keyspace  *topov1.Keyspace
	Shard     *topov1.Shard
	Tablets   []*topov1.Tablet
	RecordsAt time.Time
	// RecordsDelay is added to RecordsMaxAge while the topology responds slowly.
	RecordsDelay time.Duration
	// Lease is unknown while the topology is unreachable.
	Lease fact.Fact[Lease]
	// Reports holds the latest observation of each agent, by alias.
	Reports map[string]Observation
	// Servers holds the results of this observer's SQL probes, by alias.
	Servers map[string]fact.Fact[Contact]
	// Resumed is when the observer last resumed from a pause, or zero if it was never paused.
	// Silence before that time does not count, because the observer was not receiving.
	Resumed time.Time
}

// Snapshot is an immutable view of one shard at one point in time.
type Snapshot struct {
	Keyspace, Shard   string
	Now               time.Time
	Observer, Release string
	// Policy is the durability policy in the keyspace record. If it is unspecified, the number of
	// replicas determines it.
	Policy fact.Fact[topov1.Durability]
	// PrimaryCells and VacatingTablets are the lists in the keyspace record.
	PrimaryCells, VacatingTablets fact.Fact[[]string]
	// Term and Primary come from the shard record. They are 0 and "" until the shard is
	// initialized.
	Term    fact.Fact[uint64]
	Primary fact.Fact[string]
	Lease   fact.Fact[Lease]
	// Listed is true if Tablets is the complete list of the shard's tablets.
	Listed fact.Fact[bool]
	// Tablets is sorted by alias.
	Tablets []*Tablet
}

// Tablet holds the facts about one tablet.
type Tablet struct {
	Alias string
	// These facts come from the tablet record.
	Cell          fact.Fact[string]
	Type          fact.Fact[topov1.TabletType]
	Host          fact.Fact[string]
	Port          fact.Fact[uint32]
	RecordVersion fact.Fact[string]
	RecordFlavor  fact.Fact[string]
	Promotion     fact.Fact[topov1.Promotion]
	// Restoring is true for a semi-sync replica that is out of service for a clone.
	Restoring fact.Fact[bool]
	// Own is this observer's view. Others holds the views of the other tablets' agents, sorted by
	// alias.
	Own    View
	Others []View
	// ReceivedAt is when the latest report arrived, on the observer's clock.
	ReceivedAt fact.Fact[time.Time]
	Status     Status
}

// Path returns KEYSPACE/SHARD.
func (w *Snapshot) Path() string { return w.Keyspace + "/" + w.Shard }

// Tablet returns the tablet with the given alias, or nil.
func (w *Snapshot) Tablet(alias string) *Tablet {
	for _, t := range w.Tablets {
		if t.Alias == alias {
			return t
		}
	}
	return nil
}

// Build creates the snapshot for the time now. It is the only place that checks ages. A report is
// unknown if it is older than MaxAge or its stream has broken. Records are unknown if the topology
// has not confirmed them within RecordsMaxAge. Data from before Resumed is always stale, because
// ages exclude the time for which this host was suspended.
func Build(in Input, now time.Time) *Snapshot {
	w := &Snapshot{
		Keyspace: in.Shard.GetKeyspace(), Shard: in.Shard.GetName(), Now: now, Observer: in.Observer,
		Release: in.Release,
		Lease:   in.Lease.Fresh(now, in.maxAge(RecordsMaxAge+in.RecordsDelay, now)),
	}
	rec := recordReader(in, now)
	if in.Keyspace == nil {
		w.Policy = fact.Missing[topov1.Durability](fact.NeverReported, "the keyspace has no record")
		w.PrimaryCells = fact.Missing[[]string](fact.NeverReported, "the keyspace has no record")
		w.VacatingTablets = w.PrimaryCells
	} else {
		// An absent list counts as empty. Without primary cells, no primary is moved for its cell.
		cells, vacating := in.Keyspace.GetPrimaryCells(), in.Keyspace.GetVacatingTablets()
		w.PrimaryCells = fact.Map(rec.always(true), func(bool) []string { return cells.GetNames() })
		w.VacatingTablets = fact.Map(rec.always(true), func(bool) []string { return vacating.GetNames() })
		w.Policy = fact.Map(rec.always(in.Keyspace.Durability != nil), func(set bool) topov1.Durability {
			return in.Keyspace.GetDurability()
		})
	}
	if in.Shard == nil {
		w.Term = fact.Missing[uint64](fact.NeverReported, "the shard has no record")
		w.Primary = fact.Missing[string](fact.NeverReported, "the shard has no record")
	} else {
		// In a record that exists, an absent term or primary means an uninitialized shard, not
		// unknown.
		w.Term = fact.Map(rec.always(true), func(bool) uint64 { return in.Shard.GetTerm() })
		w.Primary = fact.Map(rec.always(true), func(bool) string { return in.Shard.GetPrimary() })
	}
	w.Listed = rec.always(in.Tablets != nil)
	records := slices.SortedFunc(slices.Values(in.Tablets), func(a, b *topov1.Tablet) int {
		return cmp.Compare(a.GetAlias(), b.GetAlias())
	})
	for _, t := range records {
		w.Tablets = append(w.Tablets, buildTablet(in, rec, t, now))
	}
	w.addPeers()
	return w
}

// maxAge limits age to the time since the observer resumed.
func (in Input) maxAge(age time.Duration, now time.Time) time.Duration {
	return min(age, now.Sub(in.Resumed))
}

// recordReader returns a reader for topology records. All its facts are unknown if the topology has
// not confirmed the records recently.
func recordReader(in Input, now time.Time) *reader {
	r := &reader{at: in.RecordsAt, source: "topology"}
	switch {
	case in.RecordsAt.IsZero():
		r.missing, r.why = fact.NeverReported, "the topology has not been read"
	case now.Sub(in.RecordsAt) > in.maxAge(RecordsMaxAge+in.RecordsDelay, now):
		r.missing, r.why = fact.Stale, "the topology has not confirmed its records since "+
			in.RecordsAt.UTC().Format("15:04:05.000")
	default:
		return r
	}
	r.invalid = true
	return r
}

func buildTablet(in Input, rec *reader, t *topov1.Tablet, now time.Time) *Tablet {
	alias := t.GetAlias()
	o := in.Reports[alias]
	out := &Tablet{
		Alias: alias, Cell: field(rec, "", t.Cell), Type: enum(rec, "", t.Type), Host: field(rec, "", t.Host),
		Port:          field(rec, "", t.MysqlPort),
		RecordVersion: field(rec, "", t.ServerVersion), RecordFlavor: field(rec, "", t.Flavor),
		Restoring: fact.Map(enum(rec, "", t.Type), func(topov1.TabletType) bool { return durability.Restoring(t) }),
		// An unset promotion rule means neutral, not unknown.
		Promotion: fact.Map(rec.always(true), func(bool) topov1.Promotion { return t.GetPromotion() }),
		Own: View{
			Observer: in.Observer, Agent: agentContact(in, o, now),
			Server: in.Servers[alias].Fresh(now, in.maxAge(MaxAge, now)),
		},
	}
	r := statusReader(in, o, alias, now)
	if o.Status != nil {
		out.ReceivedAt = fact.Map(r.always(true), func(bool) time.Time { return o.ReceivedAt })
	}
	out.Status = readStatus(r, o.Status)
	return out
}

// agentContact derives an agent's reachability from whether its status stream is active, idle or
// broken.
func agentContact(in Input, o Observation, now time.Time) fact.Fact[Contact] {
	// This node received nothing while it was paused, so silence counts only from when it resumed.
	lastSeen := o.ReceivedAt
	if in.Resumed.After(lastSeen) {
		lastSeen = in.Resumed
	}
	switch {
	case o.Unreachable != "" && o.TriedAt.Before(in.Resumed):
		return fact.Missing[Contact](fact.Stale, "no connection attempt since this node resumed")
	// A failed authentication may be this node's fault, and must not make the agent look dead.
	case o.Unreachable != "" && o.Rejected:
		return fact.Missing[Contact](fact.QueryFailed, o.Unreachable)
	case o.Unreachable != "" && o.Refused:
		return fact.Known(Contact{Refused, o.Since}, o.TriedAt, in.Observer).Fresh(now, MaxContactAge)
	case o.Unreachable != "":
		return fact.Known(Contact{Silent, o.Since}, o.TriedAt, in.Observer).Fresh(now, maxSilentAge)
	case o.Status == nil:
		return fact.Missing[Contact](fact.NeverReported, "the agent has not been reached yet")
	case now.Sub(o.ReceivedAt) <= AgentSilenceTimeout:
		return fact.Known(Contact{Reachable, o.ReceivedAt}, o.ReceivedAt, in.Observer)
	case now.Sub(lastSeen) <= AgentSilenceTimeout:
		return fact.Missing[Contact](fact.Stale, "no report since this node resumed")
	}
	// The stream is still open, as it is when the agent is paused or its host has lost power.
	return fact.Known(Contact{Silent, lastSeen}, now, in.Observer)
}

// MaxContactAge is how long the result of a connection attempt remains valid. An unreachable agent
// is retried at least every five seconds, plus up to 50% jitter.
const MaxContactAge = 8 * time.Second

// maxSilentAge is the equivalent for a peer that accepts connections but does not respond, where
// each attempt takes another five seconds.
const maxSilentAge = 15 * time.Second

// statusReader returns a reader for a status report. If the report is missing or stale, all its
// facts are unknown with that reason.
func statusReader(in Input, o Observation, alias string, now time.Time) *reader {
	r := &reader{at: o.ReceivedAt, source: alias, unknowns: o.Status.GetUnknowns()}
	switch {
	// A broken stream invalidates even a recent report: the tablet may have failed just after it.
	case o.Unreachable != "":
		r.missing, r.why = fact.Unreachable, o.Unreachable
	case o.Status == nil:
		r.missing, r.why = fact.NeverReported, "no report yet"
	case o.Stale(now), o.ReceivedAt.Before(in.Resumed):
		r.missing, r.why = fact.Stale,
			"the last report arrived "+now.Sub(o.ReceivedAt).Round(time.Millisecond).String()+" ago"
	default:
		return r
	}
	r.invalid = true
	return r
}

// addPeers converts the agents' reports about their peers to views of those peers. An agent that
// reports nothing about a tablet contributes a view with unknown facts, because it might be the
// only observer that can reach the tablet.
func (w *Snapshot) addPeers() {
	for _, seen := range w.Tablets {
		for _, observer := range w.Tablets {
			if observer != seen {
				seen.Others = append(seen.Others, observer.viewOf(seen.Alias))
			}
		}
		slices.SortStableFunc(seen.Others, func(a, b View) int { return cmp.Compare(a.Observer, b.Observer) })
	}
}

func (t *Tablet) viewOf(alias string) View {
	for _, p := range t.Status.Peers {
		if fact.EqualTo(p.Alias, alias).IsTrue() {
			return View{
				Observer: t.Alias, Agent: contact(p.Agent, p.AgentSince), Server: contact(p.Server, p.ServerSince),
			}
		}
	}
	return View{Observer: t.Alias}
}

// contact combines a peer's reachability and its age. tabletv1.Contact has the same numeric values
// as Reachability. Without an age, the contact dates from the report.
func contact(reachability fact.Fact[tabletv1.Contact], age fact.Fact[time.Duration]) fact.Fact[Contact] {
	return fact.Map(reachability, func(c tabletv1.Contact) Contact {
		return Contact{Reachability(c), reachability.At().Add(-age.OrElse(0))}
	})
}

// Aliases returns the sorted keys of m.
func Aliases[T any](m map[string]T) []string { return slices.Sorted(maps.Keys(m)) }
