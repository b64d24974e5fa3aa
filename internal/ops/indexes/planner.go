package indexes

import (
	"maps"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

const (
	// surplusDelay is how long an index table must be surplus before it is dropped. DDL creates
	// index tables before their table, and gives them two identities while it renames one. Neither
	// applies to a readable table with one identity, which gets readableSurplusDelay: gateways may
	// have stopped to maintain it, and it must be gone before its index comes back.
	surplusDelay, readableSurplusDelay = time.Minute, 3 * time.Second
	// The delay between builds of a table that stays unbuilt doubles from the minimum to the
	// maximum.
	minBuildDelay, maxBuildDelay = 5 * time.Second, time.Hour

	// An index is rebuilt if it has more than sweepFactor entries per row, plus minOrphans. The
	// numbers are the servers' estimates, which can be wrong by half.
	sweepFactor, minOrphans = 3, 100_000
	// sweepInterval keeps a wrong estimate from causing one rebuild after the other.
	sweepInterval = 24 * time.Hour
)

// planner makes the decisions of a Supervisor for one database. It does no I/O. What it remembers
// only delays work, so another node can take over without it. The zero value is ready to use.
type planner struct {
	// isWaiting is true if the last plan found work, whether or not that was due.
	isWaiting bool

	surplusSince map[string]time.Time // by index table
	builds       map[string]attempts  // by table
	sweptAt      map[string]time.Time // by table
}

// attempts describes the builds of a table since it was last complete.
type attempts struct {
	delay time.Duration
	next  time.Time
}

// work is what is due in a database.
type work struct {
	drop  []string // index tables
	build []string // tables
}

func (w work) isEmpty() bool { return len(w.drop) == 0 && len(w.build) == 0 }

// plan returns the work that is due.
func (p *planner) plan(s *survey, o *others) (todo work) {
	surplus := slices.Clone(s.Surplus)
	for _, x := range s.Wanted {
		// A TRUNCATE or a rebuild has been interrupted, unless a workflow is still filling this.
		if t := unfinished(x); t != nil && x.Readable() != nil {
			surplus = append(surplus, t)
		}
	}
	obstacle := o.keyspaceObstacle()
	since := map[string]time.Time{}
	for _, t := range s.indexTables() {
		hasOwner := func(match func(table string) bool) bool {
			return slices.ContainsFunc(t.Identities, func(id catalog.IndexIdentity) bool { return match(id.Table) })
		}
		// The workflow drops these before its streams start, but DDL can create them again.
		if hasOwner(func(table string) bool { return o.streamInto(table) != "" }) {
			todo.drop = append(todo.drop, t.Name)
			continue
		}
		if !slices.Contains(surplus, t) {
			continue
		}
		since[t.Name] = o.now
		if first, seen := p.surplusSince[t.Name]; seen {
			since[t.Name] = first
		}
		delay := surplusDelay
		if t.State == catalog.Readable && len(t.Identities) == 1 {
			delay = readableSurplusDelay
		}
		isUsable := !t.Partial && t.State != catalog.Retired
		isInBuild := isUsable && hasOwner(func(table string) bool {
			return o.holder(reservation(o.database,
				table)) != nil
		})
		isDue := o.now.Sub(since[t.Name]) >= delay
		if isDue && !isInBuild && obstacle == "" {
			todo.drop = append(todo.drop, t.Name)
		}
	}
	p.surplusSince = since

	unbuilt := map[string]bool{}
	if s.allowsBuilds() {
		for _, x := range s.Unbuilt() {
			unbuilt[x.Table.Name] = true
		}
	}
	maps.DeleteFunc(p.builds, func(table string, _ attempts) bool { return !unbuilt[table] })
	for _, table := range slices.Sorted(maps.Keys(unbuilt)) {
		if len(todo.build) < maxTables && !o.now.Before(p.builds[table].next) && mayStart(o, table) {
			todo.build = append(todo.build, table)
		}
	}
	p.isWaiting = len(since) > 0 || len(unbuilt) > 0 || len(todo.drop) > 0
	return todo
}

// mayStart reports whether an automatic build of a table can start now.
func mayStart(o *others, table string) bool {
	isClaimed := o.holder(automaticReservation(o.keyspace)) != nil || o.holder(reservation(o.database, table)) != nil
	return !isClaimed && o.keyspaceObstacle() == "" && o.tableObstacle(table) == ""
}

// noteBuild records that a build of the tables is about to start.
func (p *planner) noteBuild(tables []string, now time.Time) {
	if p.builds == nil {
		p.builds = map[string]attempts{}
	}
	for _, table := range tables {
		delay := min(max(2*p.builds[table].delay, minBuildDelay), maxBuildDelay)
		p.builds[table] = attempts{delay: delay, next: now.Add(delay)}
	}
}

// planSweep returns the tables whose indexes to rebuild, and assumes that the caller does so. sizes
// has the estimated rows of tables and index tables.
func (p *planner) planSweep(s *survey, o *others, sizes map[string]uint64) (tables []string) {
	if p.sweptAt == nil {
		p.sweptAt = map[string]time.Time{}
	}
	maps.DeleteFunc(p.sweptAt, func(_ string, at time.Time) bool { return o.now.Sub(at) >= sweepInterval })
	for _, x := range s.Wanted {
		name := x.Table.Name
		t := x.Readable()
		_, wasSwept := p.sweptAt[name]
		if t == nil || wasSwept || len(tables) == maxTables {
			continue
		}
		if sizes[t.Name] > sweepFactor*sizes[x.Def.Name]+minOrphans && mayStart(o, name) {
			p.sweptAt[name] = o.now
			tables = append(tables, name)
		}
	}
	return tables
}
