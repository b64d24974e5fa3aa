package policy

import (
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"strings"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// ShardReservation returns the journal reservation that each recovery of a shard takes, so that
// only one runs at a time.
func ShardReservation(keyspace, shard string) string {
	return topo.RecoveryReservation(keyspace, shard)
}

// ParseShardReservation returns the KEYSPACE/SHARD of a reservation created by ShardReservation, or
// false for any other reservation.
func ParseShardReservation(reservation string) (string, bool) {
	return strings.CutPrefix(reservation, topo.RecoveryReservationPrefix)
}

// RecoveryReservations returns the reservations for a recovery. Most recoveries reserve the shard.
// One that clones data may take hours, so it reserves only its tablet's data and does not block
// other recoveries.
func RecoveryReservations(action analysis.Recovery, keyspace, shard, tablet string) []string {
	if action.MayClone() {
		return []string{dataReservationPrefix + tablet}
	}
	return []string{ShardReservation(keyspace, shard)}
}

// dataReservationPrefix starts the reservation on a tablet's data.
const dataReservationPrefix = "data of "

func shardPath(keyspace, shard string) string { return keyspace + "/" + shard }

// History is an immutable view of the running and finished recoveries of all shards at one revision
// of the journal. The caller must track how fresh it is. The zero value is an empty history.
type History struct {
	shards map[string]*shardHistory
	// copying maps a tablet alias to the workflow that is replacing the tablet's data.
	copying map[string]string
	// decoded caches decoded records so that the next History decodes only new ones.
	decoded  map[recordVersion]historyEntry
	awaiting []AwaitingWrite
}

// AwaitingWrite is a recovery that has finished its steps and waits for an acknowledged write.
type AwaitingWrite struct {
	topo.Finished
	Spec *orchv1.RecoverySpec
	// ObservedEnd is when the steps ended, on this node's clock.
	ObservedEnd time.Time
	// OutageBegan is the time of the last acknowledged write, or zero if it is unknown.
	OutageBegan time.Time
}

// recordVersion identifies a workflow record at one revision.
type recordVersion struct {
	id       string
	revision int64
}

// historyEntry is the decoded record of a finished workflow.
type historyEntry struct {
	// spec is nil if the workflow is not a recovery, or if a later release wrote a spec that cannot
	// be decoded.
	spec *orchv1.RecoverySpec
	// observedEnd is when the workflow ended, on this node's clock.
	observedEnd time.Time
}

// shardHistory is the history of one shard.
type shardHistory struct {
	running string
	past    []recovery.Attempt
	vetoed  map[string]time.Time
	// ended has the outcome, by Order, of each attempt that does not wait for a write.
	ended map[int64]recovery.Outcome
	// silentTerms has the terms in which no write has been acknowledged.
	silentTerms map[uint64]silentTerm
}

// silentTerm is a term whose primary has not acknowledged a write.
type silentTerm struct {
	// previous is the term before it. outageBegan is the last write of that term, or zero.
	previous    uint64
	outageBegan time.Time
}

// DeclinedID returns the journal ID for a declined recovery. The ID is the same for the same shard,
// action, finding and reason.
func DeclinedID(keyspace, shard string, action analysis.Recovery, finding string, reason recovery.BlockReason) string {
	h := fnv.New32a()
	fmt.Fprintf(h, "%s %s %s", shardPath(keyspace, shard), finding, reason) // never fails
	return fmt.Sprintf("%s.%s-declined-%08x", keyspace, strings.ReplaceAll(string(action), "_", "-"), h.Sum32())
}

// ReadHistory builds the History for a view that was received at the time now. It reuses unchanged
// entries from before, which may be nil.
func ReadHistory(v *topo.WorkflowsView, before *History, now time.Time) *History {
	b := &History{
		shards: map[string]*shardHistory{}, copying: map[string]string{},
		decoded: make(map[recordVersion]historyEntry, len(v.Finished)),
	}
	for reservation, id := range v.Reservations {
		if name, ok := ParseShardReservation(reservation); ok {
			b.shard(name).running = id
		}
		if alias, ok := strings.CutPrefix(reservation, dataReservationPrefix); ok {
			b.copying[alias] = id
		}
	}
	for _, f := range v.Finished {
		w := f.Record
		order := f.Revision
		// A rebuilt topology starts its revisions anew, so the fact may be too high.
		if finished, amended := workflow.Facts(w.GetFacts()).Number(recovery.FactFinishedRevision); amended {
			order = min(order, finished)
		}
		e := b.entry(topo.Finished{Record: w, Revision: order}, before, now)
		if e.spec == nil {
			continue
		}
		s, p := e.spec, b.shard(shardPath(e.spec.GetKeyspace(), e.spec.GetShard()))
		// A declined recovery changed nothing, so it causes no cooldown. Only a hook's veto matters
		// to other nodes.
		if w.GetState() == workflowv1.State_STATE_DECLINED {
			finding := analysis.Finding{Code: analysis.Code(s.GetCause()), Tablet: s.GetTablet()}.Key()
			// The record does not store the reason as a code, but its ID is derived from it.
			if w.GetId() == DeclinedID(s.GetKeyspace(), s.GetShard(), analysis.Recovery(w.GetKind()), finding,
				recovery.ByHook) {
				if p.vetoed == nil {
					p.vetoed = map[string]time.Time{}
				}
				p.vetoed[finding] = e.observedEnd
			}
			continue
		}
		// Empty unless a missing reply caused the failure.
		unresponsive, _ := workflow.Facts(w.GetFacts()).Texts(recovery.FactUnresponsive)
		p.past = append(p.past, recovery.Attempt{
			Cause: analysis.Code(s.GetCause()), Action: analysis.Recovery(w.GetKind()), Tablet: s.GetTablet(),
			Term:  s.GetTerm(),
			Order: order, Ended: w.GetUpdatedAt().AsTime(), ObservedEnd: e.observedEnd, Outcome: outcome(w),
			Evidence: s.GetStatements(), Unresponsive: unresponsive, Error: w.GetOperation().GetError(),
		})
		facts := workflow.Facts(w.GetFacts())
		began, _ := facts.Time(recovery.FactOutageBegan)
		term, _ := facts.Number(recovery.FactWriteTerm)
		silent := silentTerm{previous: s.GetTerm(), outageBegan: began}
		switch recovery.WriteStateOf(w) {
		case recovery.WriteAwaited:
			p.silentTerms[uint64(term)] = silent
			b.awaiting = append(b.awaiting,
				AwaitingWrite{Finished: f, Spec: s, ObservedEnd: e.observedEnd, OutageBegan: began})
		case recovery.TermEndedFirst:
			p.silentTerms[uint64(term)] = silent
			p.ended[order] = recovery.Cancelled
		default:
			p.ended[order] = outcome(w)
		}
	}
	for i, a := range b.awaiting {
		if a.OutageBegan.IsZero() {
			b.awaiting[i].OutageBegan = b.shard(shardPath(a.Spec.GetKeyspace(), a.Spec.GetShard())).outageBefore(
				a.Spec.GetTerm())
		}
	}
	return b
}

// outageBefore returns when the outage began if the primary of a term never ended it, and zero
// otherwise. Clients see one outage, however many failovers it takes.
func (h *shardHistory) outageBefore(term uint64) time.Time {
	for {
		silent, ok := h.silentTerms[term]
		// A repair within a term names that term as the previous one.
		if !ok || !silent.outageBegan.IsZero() || silent.previous >= term {
			return silent.outageBegan
		}
		term = silent.previous
	}
}

// AwaitingWrite returns the recoveries that wait for a write. The caller must not modify them.
func (b *History) AwaitingWrite() []AwaitingWrite { return b.awaiting }

// entry decodes a record, or reuses the entry from the previous History.
func (b *History) entry(f topo.Finished, before *History, now time.Time) historyEntry {
	w, at := f.Record, recordVersion{f.Record.GetId(), f.Revision}
	if before != nil {
		if e, ok := before.decoded[at]; ok {
			b.decoded[at] = e
			return e
		}
	}
	e := historyEntry{spec: new(orchv1.RecoverySpec), observedEnd: now}
	if !w.GetSpec().MessageIs(e.spec) || w.GetSpec().UnmarshalTo(e.spec) != nil {
		e.spec = nil
	}
	// A record that is new since the previous History has just ended. On the first read, only the
	// writer's timestamp is available.
	if latest := w.GetUpdatedAt().AsTime().Add(MaxSkew); before == nil && latest.Before(now) {
		e.observedEnd = latest
	}
	b.decoded[at] = e
	return e
}

func (b *History) shard(name string) *shardHistory {
	if b.shards[name] == nil {
		b.shards[name] = &shardHistory{ended: map[int64]recovery.Outcome{}, silentTerms: map[uint64]silentTerm{}}
	}
	return b.shards[name]
}

// outcome classifies how a recovery ended. One that timed out without a step error counts as
// canceled. Something external, such as a topology outage, delayed it, which is no evidence about
// the shard.
func outcome(w *workflowv1.Workflow) recovery.Outcome {
	switch w.GetState() {
	case workflowv1.State_STATE_DONE:
		return recovery.Done
	case workflowv1.State_STATE_CANCELLED:
		return recovery.Cancelled
	}
	if _, unneeded := workflow.Facts(w.GetFacts()).Text(recovery.FactUnneeded); unneeded {
		return recovery.Unneeded
	}
	if steps := w.GetOperation().GetSteps(); len(steps) > 0 &&
		!slices.ContainsFunc(steps, func(s *workflowv1.Step) bool { return s.GetLastError() != "" }) {
		return recovery.Cancelled
	}
	return recovery.Failed
}

// Running returns the ID of the shard's running recovery, or "" if there is none.
func (b *History) Running(keyspace, shard string) string {
	if p := b.shards[shardPath(keyspace, shard)]; p != nil {
		return p.running
	}
	return ""
}

// Copying returns the workflows that are replacing tablet data, by tablet alias. The caller must
// not modify the map.
func (b *History) Copying() map[string]string { return b.copying }

// Vetoed returns, by finding key, when this node last saw a hook's veto. The caller must not modify
// the map.
func (b *History) Vetoed(keyspace, shard string) map[string]time.Time {
	if p := b.shards[shardPath(keyspace, shard)]; p != nil {
		return p.vetoed
	}
	return nil
}

// Past returns the finished recoveries of a shard and marks those that an operator has
// acknowledged.
func (b *History) Past(keyspace, shard string, rec *orchv1.Policy) []recovery.Attempt {
	p := b.shards[shardPath(keyspace, shard)]
	if p == nil {
		return nil
	}
	out := slices.Clone(p.past)
	for i := range out {
		out[i].Acknowledged = Acknowledged(rec, keyspace, shard, out[i].Order, out[i].Ended)
	}
	return out
}

// Ended returns the outcomes, by action, of the recoveries that have finished since the History
// before.
func (b *History) Ended(before *History) map[analysis.Recovery][]recovery.Outcome {
	out := map[analysis.Recovery][]recovery.Outcome{}
	for name, p := range b.shards {
		var old map[int64]recovery.Outcome
		if q := before.shards[name]; q != nil {
			old = q.ended
		}
		for _, past := range p.past {
			result, ended := p.ended[past.Order]
			if _, counted := old[past.Order]; ended && !counted {
				out[past.Action] = append(out[past.Action], result)
			}
		}
	}
	return out
}

// Changed returns the shards, as KEYSPACE/SHARD, whose running or finished recoveries differ
// between the two histories.
func (b *History) Changed(before *History) []string {
	names := map[string]bool{}
	for _, pair := range [][2]*History{{b, before}, {before, b}} {
		for name, p := range pair[0].shards {
			q := pair[1].shards[name]
			if q == nil || q.running != p.running || len(q.past) != len(p.past) {
				names[name] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(names))
}

// FromRecord converts the policy record to the form that package recovery uses. An entry without a
// scope applies to the whole cluster.
func FromRecord(rec *orchv1.Policy) recovery.Policy {
	var p recovery.Policy
	for _, m := range rec.GetModes() {
		p.Modes = append(p.Modes, recovery.Mode{
			Scope: scopeFromRecord(m.GetScope()), Observe: m.GetObserve(), By: m.GetBy(),
		})
	}
	for _, w := range rec.GetWindows() {
		p.Windows = append(p.Windows, recovery.Window{
			Scope: scopeFromRecord(w.GetScope()), Freeze: w.GetFreeze(), ID: w.GetId(), Owner: w.GetOwner(),
			Reason: w.GetReason(),
			Until:  w.GetUntil().AsTime(),
		})
	}
	return p
}

func scopeFromRecord(s *orchv1.Scope) recovery.Scope {
	return recovery.Scope{Keyspace: s.GetKeyspace(), Shard: s.GetShard()}
}
