// Package recovery decides whether a recovery may run and which tablet becomes primary. It checks
// operator policy, cooldowns and running recoveries. It also plans reparents: it verifies that a
// planned reparent is safe, selects a failover candidate that loses no acknowledged transaction,
// and selects the first primary of a shard.
//
// The package is pure. It takes observations and returns a decision, a plan or an error, and
// package reparent performs the plan. An unknown fact never counts in favor of acting.
package recovery

import (
	"fmt"
	"slices"
	"strings"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// Tablet is a tablet record with a fresh status. Status is nil if the agent did not respond.
type Tablet struct {
	Record      *topov1.Tablet
	Status      *tabletv1.FullStatus
	Unreachable string
	Rejected    bool // Unreachable is an authentication failure
}

// Shard holds the records and tablet statuses on which a decision is based.
type Shard struct {
	Keyspace *topov1.Keyspace
	Record   *topov1.Shard
	Tablets  map[string]Tablet
}

// Plan names the next primary and its replicas.
type Plan struct {
	// Old is the alias of the current primary. It is empty for an uninitialized shard.
	Old string
	New string
	// Term is the new primary term.
	Term uint64
	// CatchUp is the alias of a replica that is ahead of New but is not to be promoted. New
	// replicates from it before the promotion. It is empty if New has all transactions.
	CatchUp string
	// PromotionPosition is the position that New has after it has caught up, to be stored in the
	// shard record. Only an emergency plan knows it in advance.
	PromotionPosition gtid.Position
	// SemiSync is true if commits on the new primary must wait for an ACK.
	SemiSync bool
	// Replicas lists all other tablets in order, including the old primary.
	Replicas []string
	// Notes holds remarks on the decision for the operator.
	Notes []string
}

// Path returns KEYSPACE/SHARD.
func (s Shard) Path() string { return s.Record.GetKeyspace() + "/" + s.Record.GetName() }

// aliases returns all aliases in order, so that decisions do not depend on the order of a map.
func (s Shard) aliases() []string {
	out := make([]string, 0, len(s.Tablets))
	for alias := range s.Tablets {
		out = append(out, alias)
	}
	slices.Sort(out)
	return out
}

func (s Shard) records() map[string]*topov1.Tablet {
	out := make(map[string]*topov1.Tablet, len(s.Tablets))
	for alias, t := range s.Tablets {
		out[alias] = t.Record
	}
	return out
}

// plan builds the plan for promoting next.
func (s Shard) plan(next string, notes []string) Plan {
	p := Plan{
		Old: s.Record.GetPrimary(), New: next, Term: s.Record.GetTerm() + 1,
		SemiSync: durability.SemiSync(s.Keyspace, s.records(), next), Notes: append(notes, s.outsideNotes(next)...),
	}
	for _, alias := range s.aliases() {
		if alias != next {
			p.Replicas = append(p.Replicas, alias)
		}
	}
	return p
}

// Promotable reports whether a tablet's type and promotion rule allow it to become primary.
func Promotable(rec *topov1.Tablet) bool {
	return durability.Acknowledges(rec) && rec.GetPromotion() != topov1.Promotion_PROMOTION_MUST_NOT
}

// promotionRank orders tablets by promotion rule. Among otherwise equal candidates, the lowest rank
// wins.
func (t Tablet) promotionRank() int {
	switch t.Record.GetPromotion() {
	case topov1.Promotion_PROMOTION_PREFER:
		return 0
	case topov1.Promotion_PROMOTION_PREFER_NOT:
		return 2
	case topov1.Promotion_PROMOTION_MUST_NOT:
		return 3
	}
	return 1
}

// version returns the reported server version, or the one in the tablet record if the agent or
// server did not respond. It returns nil if the version is unknown.
func (t Tablet) version() *flavor.Flavor {
	text, name := t.Status.GetServer().GetVersion(), t.Status.GetServer().GetFlavor()
	// The record may predate an upgrade, so it is no substitute for a running server's report.
	if text == "" && (t.Status == nil || t.Responding() == fact.False) {
		text, name = t.Record.GetServerVersion(), t.Record.GetFlavor()
	}
	// Detect recognizes MariaDB by the version string alone.
	if name == "mariadb" && !strings.Contains(strings.ToLower(text), "mariadb") {
		text += "-MariaDB"
	}
	fl, _, err := flavor.Detect(text)
	if err != nil {
		return nil
	}
	return fl
}

// versionsCompatible reports whether all given replicas can replicate from next, with a reason if
// not. A replica can if it runs the same or a newer version. The result is unknown if a version is
// unknown.
func (s Shard) versionsCompatible(next string, replicas []string) (fact.Truth, string) {
	source := s.Tablets[next].version()
	ok, why := fact.True, ""
	for _, alias := range replicas {
		if alias == next {
			continue
		}
		mine := s.Tablets[alias].version()
		switch {
		case source == nil:
			return fact.Unknown, fmt.Sprintf("the version of %s is not known", next)
		// The loop continues, because a later replica may make the result certainly false.
		case mine == nil:
			ok, why = fact.Unknown, fmt.Sprintf("the version of %s is not known", alias)
		case !mine.CanReplicateFrom(source):
			return fact.False, fmt.Sprintf("%s (%s) cannot replicate from %s (%s)", alias, mine, next, source)
		}
	}
	return ok, why
}

// checkRequested returns an error if the topology records alone rule out promoting the requested
// tablet.
func (s Shard) checkRequested(requested string) error {
	t, ok := s.Tablets[requested]
	if !ok {
		return errcode.Refused("tablet %s is not in shard %s", requested, s.Path())
	}
	if t.Record.GetPromotion() == topov1.Promotion_PROMOTION_MUST_NOT {
		return errcode.Refused(
			"the promotion rule of tablet %s does not allow it to become primary", requested)
	}
	if !Promotable(t.Record) {
		return errcode.Refused(
			"tablet %s is of type %s; only a replica can become primary",
			requested, TypeName(t.Record.GetType()))
	}
	return nil
}

// TypeName returns the user-facing name of a tablet type.
func TypeName(t topov1.TabletType) string {
	return strings.ToLower(strings.TrimPrefix(t.String(), "TABLET_TYPE_"))
}

// gtidFlavor returns the tablet's GTID flavor from its status, falling back to its record.
func (t Tablet) gtidFlavor() gtid.Flavor {
	flavor := t.Record.GetFlavor()
	if reported := t.Status.GetServer().GetFlavor(); reported != "" {
		flavor = reported
	}
	switch flavor {
	case "mysql":
		return gtid.MySQL
	case "mariadb":
		return gtid.MariaDB
	}
	return gtid.NoFlavor
}

// position parses a reported position. The result is unknown if text is nil or invalid.
func (t Tablet) position(text *string) gtid.Position {
	if text == nil || t.gtidFlavor() == gtid.NoFlavor {
		return gtid.Position{}
	}
	p, err := gtid.Parse(t.gtidFlavor(), *text)
	if err != nil {
		return gtid.Position{}
	}
	return p
}

// Executed returns the server's executed position, which is unknown if it was not reported.
func (t Tablet) Executed() gtid.Position {
	if t.Status == nil || t.Status.Server == nil {
		return gtid.Position{}
	}
	return t.position(t.Status.Server.Executed)
}

// Responding reports whether the tablet's server responds to its agent.
func (t Tablet) Responding() fact.Truth {
	if t.Status == nil || t.Status.Server == nil {
		return fact.Unknown
	}
	return truth(t.Status.Server.Responding)
}

// writable reports whether the server is neither fenced nor read-only.
func (t Tablet) writable() fact.Truth {
	if t.Status == nil || t.Status.Server == nil {
		return fact.Unknown
	}
	return fact.And(truth(t.Status.Fenced).Not(), truth(t.Status.Server.ReadOnly).Not())
}

// WritableInTerm reports whether status shows a primary that accepts writes in the given term or a
// later one.
func WritableInTerm(status *tabletv1.FullStatus, term uint64) fact.Truth {
	t := Tablet{Status: status}
	if status == nil {
		return fact.Unknown
	}
	return fact.And(t.Responding(), t.writable(), is(status.Term, func(v uint64) bool { return v >= term }))
}

// FactUnneeded is the workflow fact that records why an emergency reparent was no longer needed.
// That outcome is not a failure and does not block another attempt.
const FactUnneeded = "unneeded"

// FactNotWritable is the workflow fact that records why the new primary had not become writable
// when a completed reparent stopped waiting for it.
const FactNotWritable = "not_writable"

// FactUnresponsive is the workflow fact that lists the replicas that did not respond to a failed
// emergency reparent. See Attempt.
const FactUnresponsive = "unresponsive"

// Serves reports whether status shows a primary that accepts writes in the given term and whose
// commits complete promptly.
func Serves(status *tabletv1.FullStatus, term uint64) fact.Truth {
	sv := status.GetServer()
	// A writable server proves little, because its commits may all be waiting for an ACK.
	if sv == nil || sv.CommitBlockedFor == nil {
		return fact.Unknown
	}
	return fact.And(WritableInTerm(status, term),
		fact.Of(sv.GetCommitBlockedFor().AsDuration() < analysis.MaxHealthyCommitTime))
}

// maxCandidateLag is the lag above which promoting a replica would exceed the reparent timeout or
// block clients for a long time.
const maxCandidateLag = 30 * time.Second

// delay returns the replica's SOURCE_DELAY, or zero if it was not reported.
func (t Tablet) delay() time.Duration { return t.Status.GetReplication().GetDelay().AsDuration() }

// applierStalled reports whether a replica is known not to keep up with its relay log: its applier
// has failed, waits for a lock, has a configured delay, or is far behind.
func (t Tablet) applierStalled() bool {
	if t.Status == nil {
		return false
	}
	if r := t.Status.Replication; r != nil {
		stopped := is(r.Applier, func(v string) bool { return v == "No" })
		if fact.And(stopped, is(r.LastSqlErrno, func(v uint32) bool { return v != 0 })) == fact.True {
			return true
		}
	}
	lag := t.Status.GetLag().GetHeartbeatLag()
	farBehind := lag != nil && lag.AsDuration() > maxCandidateLag
	return t.Status.GetReplication().GetApplierBlocked() || t.delay() > 0 || farBehind
}

// replicating reports whether both replication threads are running and the source is src.
func (t Tablet) replicating(src *topov1.Tablet) fact.Truth {
	if t.Status == nil || t.Status.Replication == nil {
		return fact.Unknown
	}
	return fact.And(t.receiving(src), is(t.Status.Replication.Applier, func(v string) bool { return v == "Yes" }))
}

// receiving reports whether the receiver is connected to src. Such a replica can send ACKs even if
// its applier is stopped.
func (t Tablet) receiving(src *topov1.Tablet) fact.Truth {
	if t.Status == nil || t.Status.Replication == nil {
		return fact.Unknown
	}
	r := t.Status.Replication
	return fact.And(
		is(r.Receiver, func(v string) bool { return v == "Yes" }),
		is(r.SourcePort, func(v uint32) bool { return v == src.GetMysqlPort() }),
		is(r.SourceHost, func(v string) bool { return v == src.GetHost() }),
	)
}

func truth(b *bool) fact.Truth { return is(b, func(v bool) bool { return v }) }

func is[T any](p *T, pred func(T) bool) fact.Truth {
	switch {
	case p == nil:
		return fact.Unknown
	case pred(*p):
		return fact.True
	}
	return fact.False
}

// require returns nil if cond is true, a RefusedByState error if it is false, and an
// EvidenceMissing error if it is unknown.
func require(cond fact.Truth, what string, t Tablet) error {
	switch cond {
	case fact.True:
		return nil
	case fact.False:
		return errcode.Refused("precondition not met: %s", what)
	}
	if t.Status == nil && t.Unreachable != "" {
		what += " (agent error: " + t.Unreachable + ")"
	}
	return errcode.New(errcode.EvidenceMissing, "whether "+what)
}

// CheckRecordCurrent returns an error if tablets have stored a later term than the shard record.
// The topology was then restored from an old backup, and the record's next term has already been
// used. If more tablets agree with the record, the others are assumed to come from a deleted shard.
func (s Shard) CheckRecordCurrent() error {
	var same, later int
	var newer string
	for _, alias := range s.aliases() {
		switch st := s.Tablets[alias].Status; {
		// An agent that has not reported a term takes neither side.
		case st.GetTermPrimary() == "":
		case st.GetTerm() > s.Record.GetTerm():
			newer = alias
			later++
		case st.GetTerm() == s.Record.GetTerm() && st.GetTermPrimary() == s.Record.GetPrimary():
			same++
		}
	}
	if later == 0 || same > later {
		return nil
	}
	st := s.Tablets[newer].Status
	return errcode.Refused(
		"the record of shard %s has term %d, but %s reports that %s is primary in term %d; if the topology was "+
			"restored from an old backup, repair the record first (see \"pelorus orchestrator analyse %s\"), or "+
			"remove %s if it belongs to a deleted shard",
		s.Path(), s.Record.GetTerm(), newer, st.GetTermPrimary(), st.GetTerm(), s.Path(), newer)
}
