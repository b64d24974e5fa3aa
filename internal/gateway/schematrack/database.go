package schematrack

import (
	"cmp"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

const (
	// fullReadInterval limits the effect of a change that the polls of a shard did not reveal.
	fullReadInterval = 15 * time.Minute
	// maxFullReads limits the whole schemas of a database that are read at once, each of which
	// takes its own memory until it turns out to equal another.
	maxFullReads = 8
	// maxNamedShards limits the shards that the description of a drift lists.
	maxNamedShards = 8

	// A check for unannounced changes adds costFactor times its duration to the shard's backlog,
	// which shrinks in real time. Checks thus use at most a tenth of one server connection. Those
	// for failed statements stop at a lower backlog, so they cannot starve the polls.
	costFactor   = 10
	minCost      = 5 * time.Millisecond
	checkBacklog = 15 * time.Second
	pollBacklog  = 20 * time.Second
	maxBacklog   = time.Minute
)

// database is the state of one database. Tracker.mu guards the fields that are not atomic.
type database struct {
	name, dbName string
	// id distinguishes the database from a dropped one with the same name.
	id      uint64
	isFirst bool
	// onSource is true if the source of an import serves the database.
	onSource bool
	// watch and servers are shared with other databases.
	watch   *versionWatch
	servers servers

	// used is set by each statement and cleared by each tick. needsEstimates is the same for
	// statements that depend on row estimates or outdate them.
	used, needsEstimates atomic.Bool
	// current is true while the database is active and has been brought up to date.
	current atomic.Bool
	// fullReads has an element for each read of a whole schema.
	fullReads chan struct{}

	topology *discovery.Database
	shards   []*shard
	home     *shard // may be nil

	// active is true while statements use the database. Only then does the Tracker start reads.
	active, closed bool
	unusedTicks    int
	idleSince      time.Time
	waiters        int
	// reloading counts the changes being applied. Run does not publish meanwhile, so that a change
	// does not appear as drift while some shards have yet to be read.
	reloading int
	// tickets counts the callers that have made requests. It orders them.
	tickets uint64
	// announcedAt is the time of the last bus.SchemaChange.
	announcedAt time.Time

	estimates estimates
	variants  []variant // from which merged was built
	merged    *catalog.Database
	// confirmed is the last schema on which all known shards, and most of all, agreed, or nil.
	confirmed *shardschema.Schema
	// doubters describes the shards that merged takes to lack all code, or is empty.
	doubters string
}

func newDatabase(current *discovery.Database, watch *versionWatch, servers servers) *database {
	db := &database{
		name: current.Name, dbName: current.DBName, id: current.Record.GetId(), isFirst: current.IsFirst(),
		onSource: current.OnSource(),
		watch:    watch, servers: servers, idleSince: time.Now(), fullReads: make(chan struct{}, maxFullReads),
	}
	db.estimates.due.All = true
	return db
}

// is reports whether current, which may be nil, is still the same database.
func (db *database) is(current *discovery.Database) bool {
	if current == nil || current.Keyspace.Name != db.watch.keyspace {
		return false
	}
	return current.DBName == db.dbName && current.Record.GetId() == db.id
}

func (db *database) newTicket() uint64 {
	db.tickets++
	return db.tickets
}

// follow makes the shards match the topology.
func (db *database) follow(current *discovery.Database, now time.Time) {
	if db.topology == current {
		return
	}
	db.topology = current
	before := make(map[string]*shard, len(db.shards))
	for _, s := range db.shards {
		before[s.target.Name] = s
	}
	db.shards = make([]*shard, len(current.Shards))
	db.home = nil
	home := current.HomeShard()
	for i, target := range current.Shards {
		s := before[target.Name]
		if s == nil {
			s = &shard{target: target}
		}
		delete(before, target.Name)
		db.shards[i] = s
		if target == home {
			db.home = s
		}
		oldPrimary := s.primary()
		s.target = target
		if s.primary() == oldPrimary {
			continue
		}
		// The schema stays. Polling the new primary at once would read all of it again, because
		// its counters say nothing about the old one's.
		s.leavePrimary()
		s.err = nil
		if s.hadVersion {
			s.graceUntil = now.Add(bus.VersionDelay)
		}
	}
	for _, s := range before {
		s.leavePrimary()
	}
}

// close ends all work for a database that no longer exists, or is evicted.
func (db *database) close() {
	db.closed = true
	db.deactivate()
	for _, s := range db.shards {
		if s.read != nil {
			s.read.cancel()
		}
	}
}

// activate requests what has changed while the database was idle.
func (db *database) activate(now time.Time, hasEtcd bool) {
	db.active = true
	db.unusedTicks = 0
	db.assignVersions(now, hasEtcd)
	ticket := db.newTicket()
	for _, s := range db.shards {
		switch {
		case s.version == nil && db.servers.isUnchanged(s, now):
		case s.version == nil:
			s.request(request{ticket: ticket, check: true})
		// The version covers the DDL of the meantime, in fewer reads than its announcements would.
		case s.versionIsNewest(now):
			s.pending = request{}
			s.err = nil
		case s.err != nil:
			s.request(request{ticket: ticket})
		}
	}
	db.review(now, hasEtcd)
}

func (db *database) deactivate() {
	db.active = false
	db.current.Store(false)
	db.idleSince = time.Now()
}

// leave ends a call that Tracker.enter has begun.
func (db *database) leave() {
	db.waiters--
	db.used.Store(true)
}

// note requests the objects of an announced change.
func (db *database) note(c bus.SchemaChange, ticket uint64, now time.Time) {
	db.announcedAt = now
	r := request{ticket: ticket, changes: shardschema.ChangesOf(c.Object, c.Names)}
	if c.Phase == "" {
		// A statement that failed may still have changed any of the shards.
		r.uniform = c.Succeeded && c.Shard == ""
		if c.Succeeded {
			r.announced = shardschema.CountersOf(c.Verb, c.Object)
		}
	} else {
		r.uniform = c.AllSwapped // a cutover runs more than one statement, so none is counted
	}
	// A server that omits a new trigger would look as if the statement had changed nothing.
	r.alone = !r.uniform || c.Object == "TRIGGER"
	for _, s := range db.shards {
		if c.Shard == "" || c.Shard == s.target.Name {
			s.request(r)
			s.noteChange(now)
		}
	}
	db.estimates.due.Add(shardschema.Changes{Names: r.changes.Names, All: r.changes.All})
}

// assignVersions gives each shard the version of its primary.
func (db *database) assignVersions(now time.Time, hasEtcd bool) {
	for _, s := range db.shards {
		s.agent = nil
		s.version = nil
		if hasEtcd && s.target.Primary != nil {
			s.agent = db.watch.versions[s.target.Primary.Alias]
			s.version = s.agent.Of(db.dbName)
			if s.agent == nil && now.Before(s.graceUntil) {
				s.version = &bus.SchemaVersion{Behind: true}
			}
		}
		if s.version != nil {
			s.hadVersion = true
		}
	}
}

// review compares each shard's schema with its announced version. It takes a new schema from
// another shard where it can, and otherwise requests a read.
func (db *database) review(now time.Time, hasEtcd bool) {
	db.assignVersions(now, hasEtcd)
	known := db.knownSchemas()
	for _, s := range db.shards {
		if s.read != nil {
			continue
		}
		// An older version could match a schema that another shard still has, and so undo a change
		// whose client has been told that all gateways know it.
		if s.versionIsNewest(now) && !s.pending.needsServer() {
			if s.recheck {
				s.recheck = false
				s.compared = nil
			}
			if same := known[s.summary().Fingerprint]; same != nil && s.compared != s.version {
				s.schema = same
			}
		}

		if s.matchesVersion() {
			if s.compared != s.version || s.adopted != s.agent.Baseline {
				s.compared = s.version
				s.adopted = s.agent.Baseline
				s.baseline = s.adopted
			}
			if !s.pending.needsServer() {
				s.pending = request{}
				s.err = nil
			}
			continue
		}
		isOutdated := s.schema == nil || s.summary() != nil && s.compared != s.version
		// A shard that has failed is tried again by the next tick.
		if isOutdated && s.err == nil && s.pending.ticket == 0 {
			s.request(request{ticket: db.newTicket()})
		}
	}
}

// knownSchemas returns the complete schemas in memory by fingerprint. Those of the last merge are
// included, because a cutover can replace all shards at once.
func (db *database) knownSchemas() map[uint64]*shardschema.Schema {
	known := map[uint64]*shardschema.Schema{}
	add := func(schema *shardschema.Schema) {
		if schema != nil && len(schema.Unreadable) == 0 {
			known[schema.Fingerprint] = schema
		}
	}
	for _, v := range db.variants {
		add(v.schema)
	}
	for _, s := range db.shards {
		add(s.schema)
	}
	return known
}

// tick makes the periodic requests of an active database, or finds that it has become idle.
func (db *database) tick(now time.Time) {
	db.unusedTicks++
	if wasUsed := db.used.Swap(false); wasUsed || db.waiters > 0 {
		db.unusedTicks = 0
	}
	if db.unusedTicks >= idlePolls {
		db.deactivate()
		return
	}

	ticket := db.newTicket()
	for _, s := range db.shards {
		if s.version != nil || s.fullReadAt.IsZero() { // an agent makes the full reads itself
			s.fullReadAt = now
		}
		if s.read != nil || s.backlogUntil.Sub(now) > pollBacklog {
			continue
		}
		r := request{ticket: ticket, check: s.version == nil && !s.isPolled(), throttled: true}
		if now.Sub(s.fullReadAt) > fullReadInterval {
			s.fullReadAt = now
			r.changes.All = true
		}
		// If the agent cannot open them either, it will announce when it can.
		if s.schema != nil && !s.matchesVersion() {
			r.changes.Add(shardschema.Changes{Names: s.schema.Unreadable})
		}
		if r.needsServer() || s.err != nil {
			s.request(r)
		}
	}

	if now.After(db.estimates.next) && db.needsEstimates.Swap(false) {
		// Only the home has the rows of the unsharded tables.
		first := max(slices.Index(db.shards, db.home), 0)
		for i := range db.shards {
			if s := db.shards[(first+i)%len(db.shards)]; s.err == nil {
				s.request(request{ticket: ticket, estimates: true, alone: true})
				db.estimates.next = now.Add(maxEstimateInterval) // until the read says otherwise
				break
			}
		}
	}
}

// wait says which reads a caller waits for.
type wait struct {
	ticket uint64 // the requests up to this one
	// straggler is how long a read is waited for that the caller can do without.
	straggler time.Duration
	// retries makes the caller wait for shards that have failed before: briefly, or to the end of
	// the attempt if no other shard can be read.
	retries bool
}

// hasServed reports whether a readable shard has served all requests up to the ticket.
func (db *database) hasServed(ticket uint64) bool {
	return slices.ContainsFunc(db.shards, func(s *shard) bool {
		return s.schema != nil && s.err == nil && !s.awaits(ticket)
	})
}

// isAwaited reports whether a caller must go on waiting.
func (db *database) isAwaited(w wait, now time.Time) bool {
	served := db.hasServed(w.ticket)
	return slices.ContainsFunc(db.shards, func(s *shard) bool {
		if !s.awaits(w.ticket) {
			return false
		}
		isYoung := func(limit time.Duration) bool { return s.read == nil || now.Sub(s.read.startedAt) < limit }
		switch {
		// Its agent announces a schema that has not been read, and may contradict the others' code.
		case s.err == nil && s.schema == nil && s.summary() != nil:
			return true
		case s.err == nil:
			return !served || isYoung(w.straggler)
		// A shard that has failed may be back, but more likely it still hangs.
		case w.retries:
			return !served || isYoung(stragglerTimeout)
		default:
			return !served && isYoung(stragglerTimeout)
		}
	})
}

// failure returns the reason why the database could not be read.
func (db *database) failure() error {
	for _, s := range db.shards {
		if s.err != nil {
			return s.err
		}
	}
	return errors.New("no server has responded")
}

// size returns the number of tables that the database keeps in memory, plus a few for itself.
func (db *database) size() int {
	n := 5
	for _, v := range db.variants {
		n += len(v.schema.Tables)
	}
	return n
}

// variant is a schema, and the shards that have it.
type variant struct {
	schema *shardschema.Schema
	// shards describes them. It is empty if there is no other variant, so that the catalog and its
	// plans stay valid while shards fail and return.
	shards string
}

// merge updates db.merged and reports whether it has changed. It leaves out unreadable shards,
// whose schemas may be outdated, unless they differ from the others in code. If no shard is
// readable, the last result stays in use.
func (db *database) merge() (changed bool) {
	isReadable := func(s *shard) bool {
		// A server without a free connection still serves statements, so its drift still matters.
		return s.err == nil || pool.IsBusy(s.err) && s.pending.changes.Empty()
	}
	variants := variantsOf(db.shards, isReadable)
	switch {
	case len(variants) > 0:
		// No DDL has completed without an unreadable shard, so code that it lacks is in doubt. So
		// is the absence of a trigger that it has.
		readable := variants
		variants = variantsOf(db.shards, func(s *shard) bool {
			contradicts := func(v variant) bool { return needsConfirmation(s.schema, v.schema) }
			return isReadable(s) || slices.ContainsFunc(readable, contradicts)
		})
	case db.merged != nil:
		variants = db.variants
	default: // a replica may have been read in place of its primary
		variants = variantsOf(db.shards, func(*shard) bool { return true })
	}
	// Of equally long definitions, Merge takes the first. The rows of an unsharded table are at the
	// home, so no other shard's definition of it matters.
	if len(variants) > 1 && db.home != nil && db.home.schema != nil {
		atHome := db.home.schema.Fingerprint
		at := slices.IndexFunc(variants, func(v variant) bool { return v.schema.Fingerprint == atHome })
		if at > 0 {
			variants = slices.Concat(variants[at:at+1], variants[:at], variants[at+1:])
		}
	}
	same := slices.EqualFunc(variants, db.variants, func(a, b variant) bool {
		return a.schema.Fingerprint == b.schema.Fingerprint && a.shards == b.shards
	})
	if len(variants) == 0 {
		return false
	}
	doubters := db.confirm(variants)
	if same && doubters == db.doubters && !db.estimates.changed {
		return false
	}

	inputs := make([]*catalog.Shard, len(variants))
	for i, v := range variants {
		inputs[i] = new(v.schema.Shard)
		inputs[i].Name = v.shards
	}
	// Merge adds up the estimates of its inputs, and these are already for the whole database.
	inputs[0].Tables = db.estimates.applyTo(inputs[0].Tables)
	if doubters != "" {
		inputs[0].Name = cmp.Or(inputs[0].Name, db.describeShards(true))
		inputs = append(inputs, withoutCode(*inputs[0], doubters+" (not read yet)"))
	}
	db.variants = variants
	db.doubters = doubters
	db.merged = catalog.Merge(db.name, inputs...)
	isHomeKnown := db.home != nil && db.home.schema != nil
	if doubters != "" && len(variants) == 1 && isHomeKnown {
		for _, drift := range db.merged.Drifts() {
			drift.OnlyUnconfirmed = true
		}
	}
	return true
}

// variantsOf returns the distinct schemas of the selected shards, in the order of the shards.
func variantsOf(shards []*shard, selected func(*shard) bool) (variants []variant) {
	names := map[uint64][]string{}
	for _, s := range shards {
		if s.schema == nil || !selected(s) {
			continue
		}
		fingerprint := s.schema.Fingerprint
		if names[fingerprint] == nil {
			variants = append(variants, variant{schema: s.schema})
		}
		names[fingerprint] = append(names[fingerprint], s.target.Name)
	}
	if len(variants) > 1 {
		for i, v := range variants {
			variants[i].shards = prose.List(names[v.schema.Fingerprint], maxNamedShards)
		}
	}
	return variants
}
