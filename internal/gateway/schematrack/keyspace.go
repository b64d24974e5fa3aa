package schematrack

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/prose"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

const (
	// fullReadInterval limits the effect of a change that the polls of a shard did not reveal.
	fullReadInterval = 15 * time.Minute
	// maxFullReads limits the whole schemas of a keyspace that are read at once, each of which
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

// keyspace is the state of one keyspace. Tracker.mu guards the fields that are not atomic.
type keyspace struct {
	name, dbName string
	// used is set by each statement and cleared by each tick. joined is the same for statements
	// whose plans depend on row estimates.
	used, joined atomic.Bool
	// current is true while the keyspace is active and has been brought up to date.
	current atomic.Bool
	// fullReads has an element for each read of a whole schema.
	fullReads chan struct{}

	topology *discovery.Keyspace
	shards   []*shard
	// versions is by tablet alias. It is nil until etcd has responded.
	versions  map[string]*bus.SchemaVersion
	stopWatch context.CancelFunc

	// active is true while statements use the keyspace. Only then does the Tracker start reads.
	active, closed bool
	unusedTicks    int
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
	merged    *catalog.Keyspace
}

func newKeyspace(name, dbName string) *keyspace {
	k := &keyspace{name: name, dbName: dbName, fullReads: make(chan struct{}, maxFullReads)}
	k.estimates.due.All = true
	return k
}

func (k *keyspace) newTicket() uint64 {
	k.tickets++
	return k.tickets
}

// follow makes the shards match the topology.
func (k *keyspace) follow(current *discovery.Keyspace, now time.Time) {
	if k.topology == current {
		return
	}
	k.topology = current
	before := make(map[string]*shard, len(k.shards))
	for _, s := range k.shards {
		before[s.target.Name] = s
	}
	k.shards = make([]*shard, len(current.Shards))
	for i, target := range current.Shards {
		s := before[target.Name]
		if s == nil {
			s = &shard{target: target}
		}
		delete(before, target.Name)
		k.shards[i] = s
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
		s.removed = true
		s.leavePrimary()
	}
}

// close ends all work for a keyspace that no longer exists.
func (k *keyspace) close() {
	k.closed = true
	k.deactivate()
	if k.stopWatch != nil {
		k.stopWatch()
	}
	for _, s := range k.shards {
		if s.read != nil {
			s.read.cancel()
		}
	}
}

// activate requests what has changed while the keyspace was idle.
func (k *keyspace) activate(now time.Time, hasEtcd bool) {
	k.active = true
	k.unusedTicks = 0
	k.assignVersions(now, hasEtcd)
	ticket := k.newTicket()
	for _, s := range k.shards {
		switch {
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
	k.review(now, hasEtcd)
}

func (k *keyspace) deactivate() {
	k.active = false
	k.current.Store(false)
	for _, s := range k.shards {
		s.disconnect()
	}
}

// leave ends a call that Tracker.enter has begun.
func (k *keyspace) leave() {
	k.waiters--
	k.used.Store(true)
}

// note requests the objects of an announced change.
func (k *keyspace) note(c bus.SchemaChange, ticket uint64, now time.Time) {
	k.announcedAt = now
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
	r.alone = !r.uniform
	for _, s := range k.shards {
		if c.Shard == "" || c.Shard == s.target.Name {
			s.request(r)
			s.noteChange(now)
		}
	}
	k.estimates.due.Add(shardschema.Changes{Names: r.changes.Names, All: r.changes.All})
}

// assignVersions gives each shard the version of its primary.
func (k *keyspace) assignVersions(now time.Time, hasEtcd bool) {
	for _, s := range k.shards {
		s.version = nil
		if hasEtcd && s.target.Primary != nil {
			s.version = k.versions[s.target.Primary.Alias]
			if s.version == nil && now.Before(s.graceUntil) {
				s.version = &bus.SchemaVersion{Behind: true}
			}
		}
		if s.version != nil {
			s.hadVersion = true
			s.disconnect()
		}
	}
}

// review compares each shard's schema with its announced version. It takes a new schema from
// another shard where it can, and otherwise requests a read.
func (k *keyspace) review(now time.Time, hasEtcd bool) {
	k.assignVersions(now, hasEtcd)
	known := k.knownSchemas()
	for _, s := range k.shards {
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
			if s.compared != s.version {
				s.compared = s.version
				s.baseline = s.version.Baseline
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
			s.request(request{ticket: k.newTicket()})
		}
	}
}

// knownSchemas returns the complete schemas in memory by fingerprint. Those of the last merge are
// included, because a cutover can replace all shards at once.
func (k *keyspace) knownSchemas() map[uint64]*shardschema.Schema {
	known := map[uint64]*shardschema.Schema{}
	add := func(schema *shardschema.Schema) {
		if schema != nil && len(schema.Unreadable) == 0 {
			known[schema.Fingerprint] = schema
		}
	}
	for _, v := range k.variants {
		add(v.schema)
	}
	for _, s := range k.shards {
		add(s.schema)
	}
	return known
}

// tick makes the periodic requests of an active keyspace, or finds that it has become idle.
func (k *keyspace) tick(now time.Time, sample int) {
	k.unusedTicks++
	if wasUsed := k.used.Swap(false); wasUsed || k.waiters > 0 {
		k.unusedTicks = 0
	}
	if k.unusedTicks >= idlePolls {
		k.deactivate()
		return
	}

	ticket := k.newTicket()
	for _, s := range k.shards {
		if s.version != nil || s.fullReadAt.IsZero() { // an agent makes the full reads itself
			s.fullReadAt = now
		}
		if s.read != nil || s.backlogUntil.Sub(now) > pollBacklog {
			continue
		}
		r := request{ticket: ticket, check: s.version == nil, throttled: true}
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

	if now.After(k.estimates.next) && k.joined.Swap(false) {
		// Always the same shard is asked, or the estimates of a skewed table would jump about.
		for i := range k.shards {
			if s := k.shards[(sample%len(k.shards)+i)%len(k.shards)]; s.err == nil {
				s.request(request{ticket: ticket, estimates: true, alone: true})
				k.estimates.next = now.Add(maxEstimateInterval) // until the read says otherwise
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
func (k *keyspace) hasServed(ticket uint64) bool {
	return slices.ContainsFunc(k.shards, func(s *shard) bool {
		return s.schema != nil && s.err == nil && !s.awaits(ticket)
	})
}

// isAwaited reports whether a caller must go on waiting.
func (k *keyspace) isAwaited(w wait, now time.Time) bool {
	served := k.hasServed(w.ticket)
	return slices.ContainsFunc(k.shards, func(s *shard) bool {
		if !s.awaits(w.ticket) {
			return false
		}
		isYoung := func(limit time.Duration) bool { return s.read == nil || now.Sub(s.read.startedAt) < limit }
		switch {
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

// failure returns the reason why the keyspace could not be read.
func (k *keyspace) failure() error {
	for _, s := range k.shards {
		if s.err != nil {
			return s.err
		}
	}
	return errors.New("no server has responded")
}

// variant is a schema, and the shards that have it.
type variant struct {
	schema *shardschema.Schema
	// shards describes them. It is empty if there is no other variant, so that the catalog and its
	// plans stay valid while shards fail and return.
	shards string
}

// merge updates k.merged and reports whether it has changed. It leaves out unreadable shards, whose
// schemas may be outdated. If no shard is readable, the last result stays in use.
func (k *keyspace) merge() (changed bool) {
	variants := variantsOf(k.shards, func(s *shard) bool {
		// A server without a free connection still serves statements, so its drift still matters.
		return s.err == nil || pool.IsBusy(s.err) && s.pending.changes.Empty()
	})
	switch {
	case len(variants) > 0:
	case k.merged != nil:
		variants = k.variants
	default: // a replica may have been read in place of its primary
		variants = variantsOf(k.shards, func(*shard) bool { return true })
	}
	same := slices.EqualFunc(variants, k.variants, func(a, b variant) bool {
		return a.schema.Fingerprint == b.schema.Fingerprint && a.shards == b.shards
	})
	if len(variants) == 0 || same && !k.estimates.changed {
		return false
	}

	inputs := make([]*catalog.Shard, len(variants))
	for i, v := range variants {
		inputs[i] = new(v.schema.Shard)
		inputs[i].Name = v.shards
	}
	// Merge adds up the estimates of its inputs, and these are already for the whole keyspace.
	inputs[0].Tables = k.estimates.applyTo(inputs[0].Tables)
	k.variants = variants
	k.merged = catalog.Merge(k.name, inputs...)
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
