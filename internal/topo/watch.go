package topo

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"sort"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
)

// KeyspaceView is an immutable snapshot of a keyspace at one revision. It may be shared and must
// not be modified.
type KeyspaceView struct {
	Name string
	// Record is nil if the keyspace does not exist. Tablets may register before it is created.
	Record *topov1.Keyspace
	// Databases holds the databases in all states by name.
	Databases map[string]*Database
	Shards    map[string]*topov1.Shard
	// Tablets holds the tablets of all shards, keyed by alias.
	Tablets  map[string]*topov1.Tablet
	Revision int64
	// Epoch is described at Topo.Epoch.
	Epoch int64
}

// ShardView is an immutable snapshot of a shard at one revision.
type ShardView struct {
	// Shard is nil while there is no record.
	Shard *topov1.Shard
	// ShardRevision is the record's modification revision, or 0 if there is no record.
	ShardRevision int64
	Tablets       map[string]*topov1.Tablet
	Revision      int64
}

// GlobalView is an immutable snapshot of the cluster-wide records.
type GlobalView struct {
	// RoutingRules is the rules as JSON, or empty if none are set.
	RoutingRules string
	Users        map[string]*topov1.User
	// Revision increases with each change to the view.
	Revision int64
}

const (
	// minRelistDelay and maxRelistDelay bound the backoff before relisting after a lost watch.
	// Watchers recover quickly from a brief failure without flooding the store during an outage.
	minRelistDelay = 50 * time.Millisecond
	maxRelistDelay = 2 * time.Second
	// resyncInterval is how often a healthy watch relists, with up to 50% jitter. It limits the
	// effect of a restore that package lineage did not detect. A thousand watchers cause about five
	// lists per second.
	resyncInterval = 3 * time.Minute
)

// snapshot holds all keys with a prefix at one revision. The map is immutable once watchPrefix has
// sent it.
type snapshot struct {
	kvs      map[string]KV
	revision int64
	epoch    int64
	delta    delta
}

// maxDeltaKeys limits a delta that grows while its receiver is busy.
const maxDeltaKeys = 256

// delta lists the keys in which a snapshot may differ from the previous one on its channel. The
// zero value stands for any keys.
type delta struct {
	keys    []string
	isKnown bool
}

func (d *delta) add(other delta) {
	if !d.isKnown || !other.isKnown || len(d.keys)+len(other.keys) > maxDeltaKeys {
		*d = delta{}
		return
	}
	d.keys = append(d.keys, other.keys...)
}

// watchPrefix sends a snapshot of a prefix initially and after each change, and closes the channel
// when ctx ends. Changes are coalesced for a slow receiver. During a store outage it sends nothing,
// so the receiver keeps its last snapshot. It relists afterward.
func (t *Topo) watchPrefix(ctx context.Context, prefix string) <-chan snapshot {
	out := make(chan snapshot)
	go func() {
		defer close(out)
		f := prefixWatcher{topo: t, prefix: prefix, out: out}
		backoff := retry.Backoff{Min: minRelistDelay, Max: maxRelistDelay}
		for attempt := 1; ctx.Err() == nil; attempt++ {
			if f.run(ctx) {
				attempt = 1
			}
			_ = retry.Sleep(ctx, backoff.Delay(attempt)) // the loop checks ctx
		}
	}()
	return out
}

// prefixWatcher holds the state of one watchPrefix call.
type prefixWatcher struct {
	topo   *Topo
	prefix string
	out    chan<- snapshot
	// state is nil before the first list. Once it has been sent, it is copied on write.
	state    map[string]KV
	revision int64
	epoch    int64
	shared   bool
	pending  bool
	delta    delta // since the last snapshot that was sent
}

func (f *prefixWatcher) snapshot() snapshot {
	return snapshot{kvs: f.state, revision: f.revision, epoch: f.epoch, delta: f.delta}
}

func (f *prefixWatcher) noteSent() {
	f.pending = false
	f.shared = true
	f.delta = delta{isKnown: true}
}

// run lists the prefix and sends snapshots until the watch is lost. It reports whether the watch
// was established.
func (f *prefixWatcher) run(ctx context.Context) bool {
	epoch := f.topo.Epoch()
	kvs, rev, err := f.topo.List(ctx, f.prefix)
	if err != nil {
		f.logFailure(ctx, "topology list failed; keeping the previous view", err)
		return false
	}
	if epoch != f.topo.Epoch() {
		return true // the list may belong to either epoch
	}
	// Revisions can repeat across epochs, so the old state must not be compared with the new list.
	if epoch != f.epoch {
		f.epoch, f.state = epoch, nil
	}
	f.replace(kvs, rev)
	// Send the snapshot first, because starting the watch may block for the length of an outage.
	f.flush(ctx)
	watch, stop := context.WithCancel(ctx)
	defer stop()
	events, err := f.topo.Watch(watch, f.prefix, rev)
	if err != nil {
		f.logFailure(ctx, "topology watch failed; keeping the previous view", err)
		events = closedEvents()
	}
	resync := time.NewTimer(resyncInterval + rand.N(resyncInterval/2)) // with jitter
	defer resync.Stop()
	for {
		// A nil channel disables the send, and events keep being applied while the receiver is
		// busy.
		var out chan<- snapshot
		if f.pending {
			out = f.out
		}
		select {
		case <-ctx.Done():
			return true
		case <-resync.C:
			return err == nil
		case batch, ok := <-events:
			if !ok {
				f.flush(ctx)
				return err == nil
			}
			f.apply(batch)
		case out <- f.snapshot():
			f.noteSent()
		}
	}
}

// flush briefly tries to send the pending snapshot. A busy receiver gets it later.
func (f *prefixWatcher) flush(ctx context.Context) {
	if !f.pending {
		return
	}
	select {
	case f.out <- f.snapshot():
		f.noteSent()
	case <-ctx.Done():
	case <-time.After(minRelistDelay):
	}
}

func (f *prefixWatcher) logFailure(ctx context.Context, msg string, err error) {
	if ctx.Err() == nil {
		f.topo.log.LogAttrs(ctx, slog.LevelWarn, msg, slog.String("prefix", f.prefix), slog.Any("error", err))
	}
}

// replace installs the result of a list and marks it pending if it differs from the current state.
func (f *prefixWatcher) replace(kvs []KV, rev int64) {
	next := byKey(kvs)
	// The values are compared too, because a restored store can reuse revisions.
	same := f.state != nil && maps.EqualFunc(f.state, next, func(a, b KV) bool {
		return a.ModRevision == b.ModRevision && bytes.Equal(a.Value, b.Value)
	})
	f.revision = rev
	if !same {
		f.state, f.shared, f.pending = next, false, true
		f.delta = delta{}
	}
}

func (f *prefixWatcher) apply(batch []Event) {
	if len(batch) == 0 {
		return
	}
	// The receiver may still be reading the map.
	if f.shared {
		f.state, f.shared = maps.Clone(f.state), false
	}
	for _, e := range batch {
		if e.Deleted {
			delete(f.state, e.KV.Key)
		} else {
			f.state[e.KV.Key] = e.KV
		}
		f.revision = max(f.revision, e.KV.ModRevision)
		f.delta.add(delta{keys: []string{e.KV.Key}, isKnown: true})
	}
	f.pending = true
}

func closedEvents() <-chan []Event {
	c := make(chan []Event)
	close(c)
	return c
}

// views converts snapshots to views by calling build for each in order, so build can reuse records
// it decoded earlier.
func views[V any](ctx context.Context, in <-chan snapshot, build func(snapshot) (V, bool)) <-chan V {
	out := make(chan V)
	go func() {
		defer close(out)
		var view V
		var send chan<- V
		for {
			select {
			case s, ok := <-in:
				if !ok {
					return
				}
				if v, changed := build(s); changed {
					view, send = v, out
				}
			case send <- view:
				send = nil
			case <-ctx.Done():
				return
			}
		}
	}()
	return out
}

// decoder caches decoded records so that only changed ones are decoded again. If decoding fails it
// keeps the previous version, so that a bad record from a newer release cannot make a keyspace
// disappear.
type decoder[M any, P interface {
	*M
	proto.Message
}] struct {
	log  *slog.Logger
	seen map[string]decoded[M]
	err  error // the last failure
}

type decoded[M any] struct {
	kv  KV
	rec *M
}

func newDecoder[M any, P interface {
	*M
	proto.Message
}](log *slog.Logger) *decoder[M, P] {
	return &decoder[M, P]{log: log, seen: make(map[string]decoded[M])}
}

// get returns the decoded record of kv, or nil if no version of it has been decodable.
func (d *decoder[M, P]) get(kv KV) *M {
	old, ok := d.seen[kv.Key]
	if ok && old.kv.ModRevision == kv.ModRevision && bytes.Equal(old.kv.Value, kv.Value) {
		// A restored store can reuse revisions.
		return old.rec
	}
	rec := P(new(M))
	if err := Unmarshal(kv.Value, rec); err != nil {
		d.log.Error("cannot decode topology record; keeping the previous version", "key", kv.Key, "error", err)
		rec = old.rec
		d.err = fmt.Errorf("the record at %s cannot be decoded: %w", kv.Key, err)
	}
	d.seen[kv.Key] = decoded[M]{kv: kv, rec: rec}
	return rec
}

// prune evicts cached records whose keys are not in kvs.
func (d *decoder[M, P]) prune(kvs map[string]KV) {
	for key := range d.seen {
		if _, ok := kvs[key]; !ok {
			delete(d.seen, key)
		}
	}
}

// WatchKeyspaces sends the sorted names of all keyspaces initially and after each change until ctx
// ends.
func (t *Topo) WatchKeyspaces(ctx context.Context) <-chan []string {
	var last []string
	first := true
	return views(ctx, t.watchPrefix(ctx, namesPrefix), func(s snapshot) ([]string, bool) {
		names := make([]string, 0, len(s.kvs))
		for key := range s.kvs {
			names = append(names, strings.TrimPrefix(key, namesPrefix))
		}
		sort.Strings(names)
		// Creating a shard rewrites its keyspace's name key, which is no change to the list.
		changed := first || strings.Join(names, "/") != strings.Join(last, "/")
		first, last = false, names
		return names, changed
	})
}

// WatchKeyspace sends a view of the keyspace initially and after each change until ctx ends.
// Changes are coalesced for a slow receiver. It sends nothing while the store is unreachable, and
// the receiver should keep using the last view.
func (t *Topo) WatchKeyspace(ctx context.Context, keyspace string) <-chan *KeyspaceView {
	records := newDecoder[topov1.Keyspace](t.log)
	databases := newDatabaseDecoder(keyspace, t.log)
	ofDatabases := databasesPrefix(keyspace)
	shards := newDecoder[topov1.Shard](t.log)
	tablets := newDecoder[topov1.Tablet](t.log)
	return views(ctx, t.watchPrefix(ctx, keyspacePrefix(keyspace)), func(s snapshot) (*KeyspaceView, bool) {
		v := &KeyspaceView{
			Name: keyspace, Revision: s.revision, Epoch: s.epoch,
			Shards: make(map[string]*topov1.Shard), Tablets: make(map[string]*topov1.Tablet),
		}
		for key, kv := range s.kvs {
			if strings.HasPrefix(key, ofDatabases) { // there can be thousands, and parsing allocates
				continue
			}
			switch kind, _, shard, alias := parseKeyspaceKey(key); kind {
			case ClassKeyspace:
				v.Record = records.get(kv)
			case ClassShard:
				putNotNil(v.Shards, shard, shards.get(kv))
			case ClassTablet:
				putNotNil(v.Tablets, alias, tablets.get(kv))
			}
		}
		v.Databases = databases.follow(s)
		shards.prune(s.kvs)
		tablets.prune(s.kvs)
		return v, true
	})
}

// WatchKeyspaceRecord sends the keyspace record, or nil if there is none, initially and after each
// change until ctx ends.
func (t *Topo) WatchKeyspaceRecord(ctx context.Context, keyspace string) <-chan *topov1.Keyspace {
	records, key := newDecoder[topov1.Keyspace](t.log), keyspaceKey(keyspace)
	return views(ctx, t.watchPrefix(ctx, key), func(s snapshot) (*topov1.Keyspace, bool) {
		kv, ok := s.kvs[key]
		if !ok {
			return nil, true
		}
		rec := records.get(kv)
		return rec, rec != nil
	})
}

// WatchShard is WatchKeyspace for one shard.
func (t *Topo) WatchShard(ctx context.Context, keyspace, shard string) <-chan *ShardView {
	shards := newDecoder[topov1.Shard](t.log)
	tablets := newDecoder[topov1.Tablet](t.log)
	return views(ctx, t.watchPrefix(ctx, shardPrefix(keyspace, shard)), func(s snapshot) (*ShardView, bool) {
		v := &ShardView{Revision: s.revision, Tablets: make(map[string]*topov1.Tablet)}
		for key, kv := range s.kvs {
			switch kind, _, _, alias := parseKeyspaceKey(key); kind {
			case ClassShard:
				v.Shard, v.ShardRevision = shards.get(kv), kv.ModRevision
			case ClassTablet:
				putNotNil(v.Tablets, alias, tablets.get(kv))
			}
		}
		tablets.prune(s.kvs)
		return v, true
	})
}

// WatchGlobal sends the routing rules and users once both have been read, and after each change
// until ctx ends.
func (t *Topo) WatchGlobal(ctx context.Context) <-chan *GlobalView {
	both := merged(ctx, t.watchPrefix(ctx, routingRulesKey), t.watchPrefix(ctx, usersPrefix))
	ruleRecords := newDecoder[topov1.RoutingRules](t.log)
	userRecords := newDecoder[topov1.User](t.log)
	return views(ctx, both, func(s snapshot) (*GlobalView, bool) {
		v := &GlobalView{Revision: s.revision, Users: make(map[string]*topov1.User)}
		for key, kv := range s.kvs {
			if key == routingRulesKey {
				v.RoutingRules = ruleRecords.get(kv).GetJson()
			} else if name, ok := strings.CutPrefix(key, usersPrefix); ok {
				putNotNil(v.Users, name, userRecords.get(kv))
			}
		}
		userRecords.prune(s.kvs)
		return v, true
	})
}

// merged returns a channel with the results of mergeSnapshots. a and b must end with ctx.
func merged(ctx context.Context, a, b <-chan snapshot) <-chan snapshot {
	both := make(chan snapshot)
	go func() {
		defer close(both)
		mergeSnapshots(ctx, a, b, both)
	}()
	return both
}

// mergeSnapshots sends the union of the latest snapshots from a and b once both have delivered one.
// It returns when either channel is closed.
func mergeSnapshots(ctx context.Context, a, b <-chan snapshot, out chan<- snapshot) {
	var last [2]snapshot
	var union snapshot
	var send chan<- snapshot
	var unsent delta
	for {
		var ok bool
		select {
		case last[0], ok = <-a:
			unsent.add(last[0].delta)
		case last[1], ok = <-b:
			unsent.add(last[1].delta)
		case send <- union:
			send = nil
			unsent = delta{isKnown: true}
			continue
		case <-ctx.Done():
			return
		}
		if !ok {
			return
		}
		// A view with only one half would look as if the other had been deleted.
		if last[0].kvs == nil || last[1].kvs == nil {
			continue
		}
		// Cloning a key is much cheaper than inserting it, and b is the larger.
		union = snapshot{kvs: maps.Clone(last[1].kvs), revision: max(last[0].revision, last[1].revision), delta: unsent}
		maps.Copy(union.kvs, last[0].kvs)
		send = out
	}
}

func putNotNil[M any](m map[string]*M, key string, rec *M) {
	if rec != nil {
		m[key] = rec
	}
}
