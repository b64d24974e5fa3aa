package rebuild

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/dbstate"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
	"github.com/pelorusdb/pelorus/internal/upgrade"
)

// verifyKind is the only kind of workflow that changes no data, so an old journal of it can resume.
const verifyKind = "verify"

// prove advances each shard to the newest term that its tablets report, and lists what remains
// uncertain. statuses holds the responses by alias. It does no I/O.
func (p *Plan) prove(statuses map[string]*tabletv1.FullStatus, now time.Time) {
	// Publishing such a version would stop this node, and every process of its release.
	if err := upgrade.AdmitRecord(upgrade.Own(), string(p.records[topo.ClusterVersionKey].Value)); err != nil {
		p.unproven("the records are for another release: %v", err)
	}
	shards, members := decodeAll[topov1.Shard](p, topo.ClassShard), map[string][]string{}
	for _, t := range decodeAll[topov1.Tablet](p, topo.ClassTablet) {
		key := topo.ShardKey(t.GetKeyspace(), t.GetShard())
		members[key] = append(members[key], t.GetAlias())
		if shards[key] == nil && !p.hasCopy(t.GetKeyspace()) && statuses[t.GetAlias()].GetLease().GetTerm() > 0 {
			p.unproven("%s is the primary of %s/%s, which has no record", t.GetAlias(), t.GetKeyspace(), t.GetShard())
		}
	}
	cluster := p.src.cluster()
	for _, key := range slices.Sorted(maps.Keys(shards)) {
		rec := shards[key]
		if rec.GetTerm() == 0 && p.hasCopy(rec.GetKeyspace()) {
			continue // any term that its tablets know belongs to a deleted shard of the same name
		}
		slices.Sort(members[key])
		p.advanceTerm(key, rec, members[key], statuses, now)
		// A primary that does not respond may still rely on its lease, which publish must wait out.
		if statuses[rec.GetPrimary()] == nil {
			t := decode[topov1.Tablet](p, p.records[topo.TabletKey(rec.GetKeyspace(), rec.GetName(), rec.GetPrimary())])
			p.leaseTTL = max(p.leaseTTL, time.Duration(t.GetLeaseSeconds())*time.Second)
		}
		silent := slices.DeleteFunc(slices.Clone(members[key]), func(alias string) bool {
			c, uploaded := p.src.copies[alias]
			sameCluster := c.Seen.Cluster == cluster || c.Seen.Cluster == ""
			return statuses[alias] != nil && uploaded && sameCluster
		})
		switch {
		case !termProven(rec, len(members[key]), silent, statuses[rec.GetPrimary()]):
			p.unproven("%s may have a newer primary than in term %d, and these tablets have not reported: %s",
				path(rec), rec.GetTerm(), strings.Join(silent, ", "))
		case rec.GetTerm() > 0 && !p.hasCopy(rec.GetKeyspace()) && p.src.header.Phase != lineage.Lost:
			p.unproven("no tablet has a copy of keyspace %s, so a later cutover cannot be ruled out", rec.GetKeyspace())
		}
	}
	for _, name := range p.names {
		if _, ok := p.records[topo.KeyspaceKey(name)]; !ok {
			p.unproven("no tablet of keyspace %s has reported", name)
		}
	}
	if len(decodeAll[topov1.Keyspace](p, topo.ClassKeyspace)) == 0 && p.src.header.Phase == lineage.Lost {
		p.unproven("no tablet has reported a keyspace")
	}
	slices.Sort(p.Unproven)
	p.Unproven = slices.Compact(p.Unproven)
	p.settleWorkflows(now)
	p.settleDatabases()
}

// settleDatabases ends the operations on databases that must not be resumed from old records.
func (p *Plan) settleDatabases() {
	records := decodeAll[topov1.Database](p, topo.ClassDatabase)
	for _, key := range slices.Sorted(maps.Keys(records)) {
		rec := records[key]
		switch next := dbstate.Interrupted(rec); next {
		case rec:
		case nil:
			delete(p.records, key)
			delete(p.records, topo.VSchemaKey(topo.DatabaseOfKey(key)))
			p.correct("database %s: removed, because its creation had not been decided", rec.GetName())
		default:
			p.put(key, next)
			p.correct("database %s: its unfinished operation is not resumed; repeat it if needed", rec.GetName())
		}
	}
}

// termProven reports whether the shard cannot have a newer term than rec. The primary of a newer
// term would be one of the other tablets and would know that term.
func termProven(rec *topov1.Shard, tablets int, silent []string, primary *tabletv1.FullStatus) bool {
	switch {
	case len(silent) == 0:
		return true
	case len(silent) == tablets:
		return !rec.GetServing() // retired shards are often switched off
	case slices.Contains(silent, rec.GetPrimary()):
		return len(silent) == 1
	}
	// A failover waits until the old primary can no longer confirm its leadership.
	return primary.GetLease().GetTerm() == rec.GetTerm() && primary.GetLease().GetLeadershipLeft() != nil
}

// advanceTerm applies the terms that agents persist before they act on them. A copy is saved
// asynchronously, so it can be behind.
func (p *Plan) advanceTerm(
	key string, rec *topov1.Shard, members []string, statuses map[string]*tabletv1.FullStatus, now time.Time,
) {
	for _, alias := range members {
		if s := statuses[alias]; s.GetTerm() > rec.GetTerm() && s.GetTermPrimary() != "" {
			p.correct("%s: %s is primary in term %d, according to %s",
				path(rec), s.GetTermPrimary(), s.GetTerm(), alias)
			rec.Term, rec.Primary, rec.PrimarySince, rec.Switchover = s.Term, s.TermPrimary, timestamppb.New(now), nil
			p.put(key, rec)
		}
	}
	// An agent can know a term without its primary, so the loop above may have left the record
	// behind.
	for _, alias := range members {
		if s := statuses[alias]; s.GetTerm() > rec.GetTerm() {
			p.unproven("%s has seen term %d of %s, but no tablet names its primary", alias, s.GetTerm(), path(rec))
		} else if other := s.GetTermPrimary(); s.GetTerm() == rec.GetTerm() && other != "" &&
			other != rec.GetPrimary() {
			p.unproven("both %s and %s are named as primary of %s in term %d",
				other, rec.GetPrimary(), path(rec), s.GetTerm())
		}
	}
}

// settleWorkflows ends the workflows whose journal may be out of date, without running or undoing
// any step. It also removes the revisions that other records refer to.
func (p *Plan) settleWorkflows(now time.Time) {
	open := decodeAll[workflowv1.Workflow](p, topo.ClassOpenWorkflow)
	for _, key := range slices.Sorted(maps.Keys(open)) {
		w := open[key]
		if w.Owner != nil {
			w.Owner.Token = nil // a revision that no new lock could exceed
		}
		movement, moving := p.records[topo.MovementsRange+w.GetId()]
		switch {
		// A journal may resume only if the tablets had a copy of it and nothing is in doubt.
		case w.GetKind() == verifyKind, moving && p.mirrored[key] && len(p.Unproven) == 0:
		// The movement still exists, so its workflow is kept for an operator to resume or cancel.
		case moving && (p.mirrored[key] || movement.ModRevision != 0):
			if s := w.GetState(); s == workflowv1.State_STATE_RUNNING || s == workflowv1.State_STATE_UNDOING ||
				s == workflowv1.State_STATE_PENDING {
				w.State = workflowv1.State_STATE_PAUSED.Enum()
				p.correct("workflow %s: paused, because its journal may be out of date", w.GetId())
			}
		default:
			delete(p.records, key)
			key = topo.FinishedWorkflowKey(w)
			if _, finished := p.records[key]; finished {
				continue
			}
			w.State, w.WaitingFor = workflowv1.State_STATE_CANCELLED.Enum(), nil
			if op := w.GetOperation(); op != nil {
				op.EndedAt = timestamppb.New(now)
				op.Error = new("etcd lost data, so the outcome is unknown; no step was resumed or rolled back")
			}
			p.correct("workflow %s: closed, because its journal may be out of date", w.GetId())
		}
		p.put(key, w)
	}
	for key, policy := range decodeAll[orchv1.Policy](p, topo.ClassPolicy) {
		for _, ack := range policy.GetAcknowledgements() {
			ack.Revision = nil // its time is compared instead
		}
		p.put(key, policy)
	}
}

// recreated reports whether an operator has created and initialized all serving shards again.
func (p *Plan) recreated() bool {
	for key, rec := range decodeAll[topov1.Shard](p, topo.ClassShard) {
		if rec.GetServing() && rec.GetTerm() > 0 && decode[topov1.Shard](p, p.src.stored[key]).GetTerm() == 0 {
			return false
		}
	}
	return p.src.hasKeyspace()
}

func (s *sources) hasKeyspace() bool {
	for key := range s.stored {
		if topo.Classify(key) == topo.ClassKeyspace {
			return true
		}
	}
	return false
}

func (p *Plan) hasCopy(keyspace string) bool { return p.mirrored[topo.KeyspaceRange(keyspace)] }

func (p *Plan) unproven(format string, args ...any) {
	p.Unproven = append(p.Unproven, fmt.Sprintf(format, args...))
}

func path(rec *topov1.Shard) string { return rec.GetKeyspace() + "/" + rec.GetName() }
