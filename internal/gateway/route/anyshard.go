package route

import (
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// Healthy reports whether the shard has a server for the session's tablet type that is not known to
// be down.
func (r *Router) Healthy(sh *discovery.Shard) bool {
	if r.Scope.Primary() || sh.Keyspace.IsSource() {
		return sh.Primary != nil && sh.Primary.Healthy()
	}
	return slices.ContainsFunc(sh.Replicas, func(ep *discovery.Endpoint) bool {
		return ep.Type == r.Scope.Type && ep.Healthy()
	})
}

// AnyShard returns a healthy shard of db for which avoid is false. With plan.HealthyKeyspace it may
// return a shard of another database, and db may be nil. If there is no such shard, it returns one
// for which the statement can wait. It does not allocate while db has a healthy shard.
func (r *Router) AnyShard(
	snap *discovery.Snapshot, db *discovery.Database, choice plan.Choice, avoid func(*discovery.Shard) bool,
) (*discovery.Shard, error) {
	if sh := r.healthyShard(snap, db, choice, avoid); sh != nil {
		return sh, nil
	}
	candidates := []*discovery.Database{db}
	if db == nil {
		candidates = r.databases(snap)
	}
	for _, database := range candidates {
		if n := uint32(len(database.Shards)); n > 0 {
			return database.Shards[r.ReplicaSeed%n], nil
		}
	}
	return nil, errcode.New(errcode.NotReady, "no keyspace has a serving shard")
}

// healthyShard is AnyShard, but returns nil if no shard qualifies.
func (r *Router) healthyShard(
	snap *discovery.Snapshot, db *discovery.Database, choice plan.Choice, avoid func(*discovery.Shard) bool,
) *discovery.Shard {
	if db != nil {
		if sh := r.healthyShardOf(snap, db, avoid); sh != nil || choice != plan.HealthyKeyspace {
			return sh
		}
	}
	// Keyspaces can have different server versions and settings, so their order is fixed.
	for _, other := range r.databases(snap) {
		if sh := r.healthyShardOf(snap, other, avoid); sh != nil {
			return sh
		}
	}
	return nil
}

func (r *Router) healthyShardOf(
	snap *discovery.Snapshot, db *discovery.Database, avoid func(*discovery.Shard) bool,
) *discovery.Shard {
	n := uint32(len(db.Shards))
	if n == 0 {
		return nil
	}
	// A session keeps to one shard. The copies of a reference table commit at different moments,
	// and the servers' clocks differ, so a session that alternated could see time run backwards.
	// The sessions of a shard that is down must not all move to its neighbor.
	home, fallback := r.ReplicaSeed%n, r.ReplicaSeed/n%n
	if Drifts(snap, db) {
		home, fallback = 0, 0
	}
	if sh := db.Shards[home]; r.Healthy(sh) && !avoid(sh) {
		return sh
	}
	for i := range n {
		if sh := db.Shards[(fallback+i)%n]; r.Healthy(sh) && !avoid(sh) {
			return sh
		}
	}
	return nil
}

// Drifts reports whether the schemas of a database's shards differ. All sessions then choose the
// same shard, so that SHOW CREATE TABLE and information_schema give them the same answer.
func Drifts(snap *discovery.Snapshot, db *discovery.Database) bool {
	return len(snap.Catalog.Database(db.Name).Drifts()) > 0
}

// databases returns serving databases that the user sees, by name. Visibility matters because a
// statement may refer to tables that were not checked against the user's permissions. A user who
// sees none gets the first database of each keyspace, and can still evaluate expressions.
func (r *Router) databases(snap *discovery.Snapshot) []*discovery.Database {
	var visible, hidden []*discovery.Database
	for _, name := range snap.KeyspaceNames() {
		switch db := snap.Keyspaces[name].First; {
		case len(db.Shards) == 0:
		case r.Visible == nil || r.Visible(name):
			visible = append(visible, db)
		default:
			hidden = append(hidden, db)
		}
	}
	// A first database is on all shards of its keyspace, so the others, of which there may be
	// thousands, would add no shard of it.
	if len(visible) > 0 || r.Visible == nil {
		return visible
	}
	for name, db := range snap.Databases {
		// Only statements that were checked for it may go to the source of an import.
		if len(db.Shards) > 0 && r.Visible(name) && !db.OnSource() {
			visible = append(visible, db)
		}
	}
	if len(visible) == 0 {
		return hidden
	}
	slices.SortFunc(visible, func(a, b *discovery.Database) int { return strings.Compare(a.Name, b.Name) })
	return visible
}

// Shard returns the shard that the statement uses now, if it started on sh.
func (h *BufferState) Shard(sh *discovery.Shard) *discovery.Shard {
	if h.substitute != nil {
		return h.substitute
	}
	return sh
}

// A statement with a choice waits only briefWait for a connection to each of its first
// maxFullServers servers. If those are all full, the cluster probably is, and it joins a queue.
const (
	briefWait      = 100 * time.Millisecond
	maxFullServers = 2
)

// BriefWait returns pool.Request.BriefWait for a statement that started on sh.
func (h *BufferState) BriefWait(sh *discovery.Shard) time.Duration {
	hasAlternative := h.Choice == plan.HealthyKeyspace || h.Choice == plan.HealthyShard && len(sh.Database.Shards) > 1
	if !hasAlternative || h.fullServers >= maxFullServers {
		return 0
	}
	return briefWait
}

// AvoidFull returns the server to try after the brief wait for ep has ended. If there is no other,
// that is ep, and the next wait is a whole one.
func (r *Router) AvoidFull(h *BufferState, sh *discovery.Shard, ep *discovery.Endpoint) *discovery.Endpoint {
	h.fullServers++
	if next := r.Substitute(h, sh); next != nil {
		return next
	}
	h.fullServers = maxFullServers
	return ep
}

// Substitute moves a statement that started on sh to a healthy shard that it has not tried, and
// returns that shard's server. It returns nil if there is none, or if h.Choice allows none. The
// earlier attempts must have had no effect.
func (r *Router) Substitute(h *BufferState, sh *discovery.Shard) *discovery.Endpoint {
	if h.Choice == plan.NoChoice {
		return nil
	}
	if r.moved(sh) { // the statement needs another plan, which Buffer reports
		return nil
	}
	return r.substituteIn(r.Snapshot(), h, sh)
}

func (r *Router) substituteIn(snap *discovery.Snapshot, h *BufferState, sh *discovery.Shard) *discovery.Endpoint {
	tried := func(other *discovery.Shard) bool {
		return slices.ContainsFunc(h.failedShards, other.Is)
	}
	if failed := h.Shard(sh); !tried(failed) {
		h.failedShards = append(h.failedShards, failed)
	}
	db := snap.Databases[sh.Database.Name]
	if db == nil {
		return nil
	}
	// The statement has reached a keyspace through the placeholder for its first database.
	if db.OnSource() && !sh.Keyspace.IsSource() {
		db = sh.Database
	}
	next := r.healthyShard(snap, db, h.Choice, tried)
	if next == nil {
		return nil
	}
	ep := next.Primary
	if !r.Scope.Primary() && !r.AvoidsReplicas {
		ep = r.replica(next)
	}
	if ep != nil {
		h.substitute = next
	}
	return ep
}
