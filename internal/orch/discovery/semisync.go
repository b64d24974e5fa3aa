package discovery

import (
	"time"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// semiSyncStart records since when a primary's commits have waited for an ACK in one term.
type semiSyncStart struct {
	term uint64
	// seenAt is the agent's time of the first report with semi-sync. position is from a later one,
	// because an agent reads the position before the settings.
	seenAt   time.Time
	position *string
}

// with returns the record after a status report.
func (h semiSyncStart) with(s *tabletv1.FullStatus) semiSyncStart {
	sv, ss := s.GetServer(), s.GetSemiSync()
	isWritable := sv != nil && sv.ReadOnly != nil && !sv.GetReadOnly()
	// A fence turns semi-sync off only after it has disconnected the clients. The agent reads its
	// reason before the server's state, so a report can show a new fence only as offline_mode.
	servesClients := isWritable && !sv.GetOfflineMode() && s.GetFenceReason() == ""
	if !servesClients || ss == nil || s.PrimaryTerm == nil {
		return h
	}
	waits := flavor.SemiSyncStatus{
		SourceEnabled: ss.SourceEnabled, WaitPoint: ss.WaitPoint, TimeoutMS: ss.TimeoutMs,
		WaitNoReplica: ss.WaitNoReplica,
	}.Lossless()
	switch at := s.GetTakenAt().AsTime(); {
	case !waits.IsTrue():
		return semiSyncStart{}
	case h.term != s.GetPrimaryTerm():
		return semiSyncStart{term: s.GetPrimaryTerm(), seenAt: at}
	case h.position == nil && at.After(h.seenAt):
		h.position = sv.Executed
	}
	return h
}

// forgetSemiSync resets the record of each primary that needs no semi-sync in a view, which may be
// nil. Its agent may turn semi-sync off while no report arrives. The caller must hold f.mu.
func (f *Fleet) forgetSemiSync(view *topo.KeyspaceView) {
	if view == nil {
		return
	}
	byShard := make(map[string]map[string]*topov1.Tablet)
	for alias, t := range view.Tablets {
		if byShard[t.GetShard()] == nil {
			byShard[t.GetShard()] = make(map[string]*topov1.Tablet)
		}
		byShard[t.GetShard()][alias] = t
	}
	for name, shard := range view.Shards {
		primary := shard.GetPrimary()
		if r, ok := f.reports[primary]; ok && !durability.SemiSync(view.Record, byShard[name], primary) {
			r.semiSync = semiSyncStart{}
			f.reports[primary] = r
		}
	}
}

// SemiSyncSince returns a GTID position after which every commit of a term's primary has waited for
// an ACK. It returns nil if this node has not seen one.
func (f *Fleet) SemiSyncSince(alias string, term uint64) *string {
	f.mu.Lock()
	defer f.mu.Unlock()
	if h := f.reports[alias].semiSync; h.term == term {
		return h.position
	}
	return nil
}
