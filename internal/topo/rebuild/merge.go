package rebuild

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/archive"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
	"github.com/pelorusdb/pelorus/internal/topo/mirror"
)

// sources holds everything that a suspended store contains.
type sources struct {
	header lineage.Header
	// stored holds all keys of the store.
	stored map[string]topo.KV
	// archive is nil unless one was imported.
	archive *archive.Archive
	// copies holds the uploads since the last change of State, by tablet alias.
	copies map[string]mirror.Copy
	// witnessed is true if this node saw a write that the store lacks.
	witnessed bool
}

// cluster returns the ID of the cluster to rebuild. For an empty store, the tablets decide.
func (s *sources) cluster() string {
	if s.archive != nil {
		return s.archive.Cluster
	}
	best, votes := s.header.Cluster, map[string]int{}
	for _, alias := range slices.Sorted(maps.Keys(s.copies)) {
		if id := s.copies[alias].Seen.Cluster; id != "" && s.header.Phase == lineage.Lost {
			votes[id]++
			if votes[id] > votes[best] {
				best = id
			}
		}
	}
	return best
}

// base returns the position up to which the records are known to be complete.
func (s *sources) base() topo.Position {
	switch {
	case s.archive != nil:
		return s.archive.At
	case s.header.Phase == lineage.Restored:
		// The store's revision proves nothing, because any client can advance it.
		return topo.Position{Epoch: s.header.Epoch, Revision: s.header.Latest.Revision}
	}
	return topo.Position{}
}

// sharesRevisions reports whether a position can be compared with the store's revisions.
func (s *sources) sharesRevisions(at topo.Position) bool {
	return s.archive == nil && s.header.Phase == lineage.Restored && at.Epoch == s.header.Epoch
}

// Plan is the outcome of comparing a suspended store with the tablets.
type Plan struct {
	// Corrections describes the changes to the restored or imported records.
	Corrections []string
	// Unproven lists why the records may still be out of date. Only an operator can overrule them.
	Unproven []string

	src *sources
	// records holds the durable records to publish, without index entries. ModRevision is the
	// record's revision in its source, or 0 if the plan has changed it.
	records map[string]topo.KV
	// mirrored is the set of ranges of which some tablet has a copy.
	mirrored map[string]bool
	// names lists the keyspaces according to the newest copy that is ahead of the base.
	names []string
	// doubtful is true if only tablets say that the store has lost anything.
	doubtful bool
	// registered has the tablet records of the store, by alias. Unlike those in the copies, they
	// have passed the checks of package acl.
	registered map[string]*topov1.Tablet
	// leaseTTL is the longest lease of a primary that did not respond.
	leaseTTL time.Duration
	err      error
}

// merge starts from the archive or the store, and replaces each range of which a tablet has a newer
// copy. It does no I/O.
func merge(src *sources) *Plan {
	p := &Plan{src: src, records: map[string]topo.KV{}, mirrored: map[string]bool{}}
	p.registered = map[string]*topov1.Tablet{}
	for key, kv := range src.stored {
		if topo.Classify(key) == topo.ClassTablet {
			t := decode[topov1.Tablet](p, kv)
			p.registered[t.GetAlias()] = t
		}
		if topo.Classify(key) == topo.ClassShard && kv.ModRevision < src.header.StateRevision {
			p.doubtful = src.archive == nil && !src.witnessed
		}
		// An archive replaces the store's records, except for the tablets, which may have
		// registered since.
		if kv.Lease == 0 && (src.archive == nil || topo.Classify(key) == topo.ClassTablet) {
			p.records[key] = kv
		}
	}
	if src.header.Phase != lineage.Restored {
		// A control node that starts on an empty store takes it for a new cluster, and writes
		// its own version. Keeping that would finalize an upgrade.
		delete(p.records, topo.ClusterVersionKey)
	}
	if src.archive != nil {
		for _, r := range src.archive.Records {
			p.records[r.Key] = topo.KV{Key: r.Key, Value: r.Value, ModRevision: r.Revision}
		}
	}
	newest := p.newestRanges()
	for key := range newest[topo.NamesRange].Records {
		p.names = append(p.names, strings.TrimPrefix(key, topo.NamesRange))
	}
	delete(newest, topo.NamesRange)
	for _, prefix := range slices.Sorted(maps.Keys(newest)) {
		p.replaceRange(prefix, newest[prefix])
	}
	// Index entries are derived again from the final records.
	maps.DeleteFunc(p.records, func(key string, _ topo.KV) bool {
		return topo.Classify(key) == topo.ClassTransient || topo.Classify(key) == topo.ClassIndex
	})
	p.applyRegistrations()
	return p
}

// newestRanges returns the newest copy of each range, among those that are ahead of the base.
func (p *Plan) newestRanges() map[string]topo.Range {
	newest, cluster := map[string]topo.Range{}, p.src.cluster()
	for _, c := range p.src.copies {
		if c.Seen.Cluster != cluster {
			continue
		}
		// The tablet saw a write that the store lacks. Its copy is then newer even if other writers
		// have advanced the store's revision beyond it.
		diverged := p.src.sharesRevisions(c.Seen.At) && !p.src.header.Contains(c.Seen.Stamp)
		for prefix, r := range c.Ranges {
			if !c.Mirrors(prefix) {
				continue
			}
			// Never drop a whole keyspace on the evidence of a copy. The deletion may be the very
			// accident that the operator is recovering from.
			if name, ok := strings.CutPrefix(prefix, topo.KeyspacesRange); ok &&
				r.Records[topo.KeyspaceKey(strings.TrimSuffix(name, "/"))] == nil {
				continue
			}
			p.mirrored[prefix] = true
			if (diverged || r.At.After(p.src.base())) && r.At.After(newest[prefix].At) {
				newest[prefix] = r
			}
		}
	}
	return newest
}

func (p *Plan) replaceRange(prefix string, r topo.Range) {
	keys := slices.AppendSeq(slices.Collect(maps.Keys(r.Records)), maps.Keys(p.records))
	keys = slices.DeleteFunc(keys, func(key string) bool { return !mirror.Covers(prefix, key) })
	slices.Sort(keys)
	for _, key := range slices.Compact(keys) {
		old, had := p.records[key]
		value, has := r.Records[key]
		unchanged := has && bytes.Equal(old.Value, value)
		if had && (unchanged || p.supersedes(old, r.At)) {
			continue
		}
		verb := "taken from the tablets"
		p.records[key] = (topo.KV{Key: key, Value: value})
		if !has {
			verb = "removed, because it was deleted later"
			delete(p.records, key)
		}
		if topo.Classify(key) != topo.ClassTablet {
			p.correct("%s: %s", strings.TrimSuffix(key, "/record"), verb)
		}
		p.checkUndisputed(prefix, key)
	}
}

// checkUndisputed leaves a correction to the operator if it rests on the word of some tablets
// against that of others, or only on the word of tablets from other keyspaces. One stolen agent key
// could otherwise report a loss and then supply any record. The tablets of a shard are the
// authority on its terms in any case, so one of them is enough for the records of that shard.
func (p *Plan) checkUndisputed(prefix, key string) {
	if !p.doubtful {
		return
	}
	taken, exists := p.records[key]
	if exists && p.reachesOtherShard(taken) {
		p.unproven("no control node saw etcd lose data, and the record %s from the tablets has the name or the "+
			"address of another shard or tablet", key)
		return
	}
	keyspace, shard := topo.OwnerOfKey(key)
	witnessHosts := map[string]bool{}
	var agree, disagree []string
	for _, alias := range slices.Sorted(maps.Keys(p.src.copies)) {
		c, witness := p.src.copies[alias], p.registered[alias]
		r, mirrors := c.Ranges[prefix]
		if !mirrors && shard != "" { // most tablets of a large keyspace copy only their own shard
			r, mirrors = c.Ranges[topo.ShardRange(keyspace, shard)]
		}
		isInKeyspace := witness != nil && witness.GetKeyspace() == keyspace
		switch value, has := r.Records[key]; {
		case !mirrors || c.Seen.Cluster != p.src.cluster():
		case has != exists || !bytes.Equal(value, taken.Value):
			disagree = append(disagree, alias)
		case isInKeyspace && witness.GetShard() == shard:
			return
		default:
			agree = append(agree, alias)
			if isInKeyspace {
				witnessHosts[witness.GetHost()] = true
			}
		}
	}
	switch {
	case len(disagree) > 0:
		p.unproven("no control node saw etcd lose data, and the changes to %s that %s reported are unknown to %s",
			prefix, strings.Join(agree, ", "), strings.Join(disagree, ", "))
	case keyspace != "" && len(witnessHosts) < p.witnessHostsNeeded():
		p.unproven("no control node saw etcd lose data, and too few hosts of keyspace %s confirm the changes that "+
			"%s reported", keyspace, strings.Join(agree, ", "))
	}
}

// witnessHostsNeeded returns on how many hosts the tablets must be that confirm a keyspace's
// record. Such a record can name other keyspaces, so one host is enough only if it has all tablets.
func (p *Plan) witnessHostsNeeded() int {
	hosts := map[string]bool{}
	for _, t := range p.registered {
		hosts[t.GetHost()] = true
	}
	if len(hosts) > 1 {
		return 2
	}
	return 1
}

// reachesOtherShard reports whether a shard or tablet record from a copy would affect another shard
// than the one in its key. Readers go by a record's fields, and package acl has not checked those.
func (p *Plan) reachesOtherShard(kv topo.KV) bool {
	switch topo.Classify(kv.Key) {
	case topo.ClassShard:
		s := decode[topov1.Shard](p, kv)
		return kv.Key != topo.ShardKey(s.GetKeyspace(), s.GetName())
	case topo.ClassTablet:
		t := decode[topov1.Tablet](p, kv)
		for alias, other := range p.registered {
			isSameShard := other.GetKeyspace() == t.GetKeyspace() && other.GetShard() == t.GetShard()
			hasSameAgent := t.GetHost() != "" && topo.AgentAddr(other) == topo.AgentAddr(t)
			if !isSameShard && (alias == t.GetAlias() || hasSameAgent) {
				return true
			}
		}
		return t.SourceOf != nil || kv.Key != topo.TabletKey(t.GetKeyspace(), t.GetShard(), t.GetAlias())
	}
	return false
}

// supersedes reports whether a record of the store was written after a copy was taken.
func (p *Plan) supersedes(kv topo.KV, copied topo.Position) bool {
	switch class := topo.Classify(kv.Key); {
	case p.src.archive != nil:
		return false
	case kv.ModRevision > p.src.header.StateRevision:
		// During a suspension, an operator can replace users and vschemas. Recreated keyspaces and
		// shards only stand in for the real ones. So does the empty vschema that is created with a
		// keyspace, which would send the rows of all tables to one shard.
		isAppliedVSchema := class == topo.ClassVSchema && decode[topov1.VSchema](p, kv).GetJson() != ""
		return p.src.header.Phase == lineage.Lost && (class == topo.ClassUser || isAppliedVSchema)
	}
	return p.src.sharesRevisions(copied) && kv.ModRevision > copied.Revision
}

// applyRegistrations adds the tablets that registered during the suspension. An agent knows its
// addresses best, but control nodes own the type and the promotion rule.
func (p *Plan) applyRegistrations() {
	known := map[string]string{}
	for key, t := range decodeAll[topov1.Tablet](p, topo.ClassTablet) {
		if p.src.stored[key].ModRevision <= p.src.header.StateRevision {
			known[t.GetAlias()] = key
		}
	}
	for key, kv := range p.src.stored {
		if topo.Classify(key) != topo.ClassTablet || kv.ModRevision <= p.src.header.StateRevision {
			continue
		}
		t := decode[topov1.Tablet](p, kv)
		delete(p.records, known[t.GetAlias()]) // it has moved to another shard
		if old, ok := p.records[key]; ok {
			merged := decode[topov1.Tablet](p, old)
			t.Type, t.Promotion = nil, nil
			proto.Merge(merged, t)
			t = merged
		}
		p.put(key, t)
	}
}

func (p *Plan) correct(format string, args ...any) {
	p.Corrections = append(p.Corrections, fmt.Sprintf(format, args...))
}

// put encodes a record. Like decode, it stores a failure in p.err.
func (p *Plan) put(key string, rec proto.Message) {
	value, err := proto.MarshalOptions{Deterministic: true}.Marshal(rec)
	// Only a record that was stored in compressed form can be this large.
	if err == nil && len(value) > topo.MaxRecordSize {
		value, err = topo.Compress(value)
	}
	if err != nil {
		p.err = fmt.Errorf("encode %s: %w", key, err)
	}
	p.records[key] = topo.KV{Key: key, Value: value}
}

type message[M any] interface {
	*M
	proto.Message
}

func decode[M any, P message[M]](p *Plan, kv topo.KV) *M {
	rec := new(M)
	if err := topo.Unmarshal(kv.Value, P(rec)); err != nil {
		p.err = fmt.Errorf("the record at %s cannot be decoded: %w", kv.Key, err)
	}
	return rec
}

// decodeAll returns the plan's records of one class, by key.
func decodeAll[M any, P message[M]](p *Plan, class topo.Class) map[string]*M {
	out := map[string]*M{}
	for key, kv := range p.records {
		if topo.Classify(key) == class {
			out[key] = decode[M, P](p, kv)
		}
	}
	return out
}
