package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/test/sim/engine"

	"google.golang.org/protobuf/proto"
)

// etcdTimeout is how long a client waits for a response from etcd.
const etcdTimeout = 800 * time.Millisecond

// errEtcdUnavailable indicates an etcd timeout. The outcome of the request is unknown.
var errEtcdUnavailable = errors.New("etcd is not responding")

// etcd models a linearizable store with leases and watches as a single actor. Member failures
// appear as outages. Leases survive an outage, as they do after a leader election.
type etcd struct {
	w     *world
	actor *engine.Actor
	// outageUntil is when the current outage ends.
	outageUntil time.Duration
	rev         int64
	kvs         map[string]topo.KV
	leases      map[topo.LeaseID]*grant
	watchers    []*watcher
	cached      *snapshot
	workflows   map[string]topo.WorkflowEntry
}

type grant struct {
	ttl time.Duration
	end time.Duration
}

// snapshot holds all records of the shard at one revision. It is shared and immutable.
type snapshot struct {
	rev          int64
	keyspace     *topov1.Keyspace
	shard        *topov1.Shard
	shardRev     int64
	tablets      []*topov1.Tablet
	lease        *topov1.Lease
	open         []topo.WorkflowEntry
	finished     []topo.Finished
	reservations map[string]string
	// nodes lists the registered control nodes.
	nodes []string
}

// watcher is notified of changes in order until its actor is killed.
type watcher struct {
	actor       *engine.Actor
	incarnation int
	lastRev     int64
	callback    func(*snapshot)
}

func newEtcd(w *world) *etcd {
	e := &etcd{w: w, kvs: map[string]topo.KV{}, leases: map[topo.LeaseID]*grant{}}
	e.workflows = map[string]topo.WorkflowEntry{}
	e.actor = w.Actor("etcd", w.host("etcd"))
	e.actor.Start()
	e.expire()
	return e
}

// startOutage makes etcd unresponsive for d. Lease TTLs restart when the outage ends.
func (e *etcd) startOutage(d time.Duration) {
	e.outageUntil = max(e.outageUntil, e.w.Now()+d)
	for _, g := range e.leases {
		g.end = max(g.end, e.outageUntil+g.ttl)
	}
}

func (e *etcd) unavailable() bool { return e.w.Now() < e.outageUntil }

// expire deletes the keys of expired leases. Like etcd, it checks twice per second.
func (e *etcd) expire() {
	e.w.After(500*time.Millisecond, e.expire)
	if e.unavailable() {
		return
	}
	var ended []topo.LeaseID
	for id, g := range e.leases {
		if e.w.Now() >= g.end {
			ended = append(ended, id)
		}
	}
	slices.Sort(ended)
	for _, id := range ended {
		e.revoke(id)
	}
	for _, wa := range e.watchers {
		e.notify(wa)
	}
}

func (e *etcd) revoke(id topo.LeaseID) {
	delete(e.leases, id)
	var ops []topo.Op
	for key, kv := range e.kvs {
		if kv.Lease == id {
			ops = append(ops, topo.Op{Key: key, Delete: true})
			if strings.HasPrefix(key, "leases/") {
				e.w.trigger(leaseExpired)
			}
		}
	}
	if len(ops) > 0 {
		e.commit(ops)
	}
}

// txn applies ops if all comparisons hold.
func (e *etcd) txn(cmps []topo.Cmp, ops []topo.Op) (int64, error) {
	for _, c := range cmps {
		if e.kvs[c.Key].ModRevision != c.Revision {
			return 0, topo.ErrConflict
		}
	}
	for _, op := range ops {
		if op.Lease != 0 && e.leases[op.Lease] == nil {
			return 0, fmt.Errorf("lease %d: %w", op.Lease, topo.ErrNotFound)
		}
	}
	e.commit(ops)
	return e.rev, nil
}

func (e *etcd) commit(ops []topo.Op) {
	e.rev++
	for _, op := range ops {
		if op.Delete {
			delete(e.kvs, op.Key)
		} else {
			e.kvs[op.Key] = topo.KV{Key: op.Key, Value: op.Value, ModRevision: e.rev, Lease: op.Lease}
		}
	}
	e.cached = nil
	for _, wa := range e.watchers {
		e.notify(wa)
	}
}

// notify sends the current state to a watcher. expire resends it in case the message was lost.
func (e *etcd) notify(wa *watcher) {
	if !wa.actor.Up() || wa.actor.Incarnation() != wa.incarnation || e.unavailable() ||
		!e.w.Linked(e.actor.Host, wa.actor.Host) {
		return
	}
	s := e.snapshot()
	e.w.Send(e.actor.Host, wa.actor, func() {
		if s.rev >= wa.lastRev {
			wa.lastRev = s.rev
			wa.callback(s)
		}
	})
}

// watch sends the records to an actor now and after each change, until the actor is killed.
func (e *etcd) watch(a *engine.Actor, callback func(*snapshot)) {
	e.watchers = slices.DeleteFunc(e.watchers, func(wa *watcher) bool {
		return wa.incarnation != wa.actor.Incarnation()
	})
	wa := &watcher{actor: a, incarnation: a.Incarnation(), callback: callback}
	e.watchers = append(e.watchers, wa)
	e.notify(wa)
}

// snapshot decodes the records, once for each revision.
func (e *etcd) snapshot() *snapshot {
	if e.cached != nil {
		return e.cached
	}
	s := &snapshot{rev: e.rev, reservations: map[string]string{}}
	for _, kv := range e.list("") {
		switch key := kv.Key; {
		case key == "keyspaces/"+keyspaceName+"/record":
			s.keyspace = decode[topov1.Keyspace](kv)
		case key == "keyspaces/"+keyspaceName+"/shards/"+shardName+"/record":
			s.shard, s.shardRev = decode[topov1.Shard](kv), kv.ModRevision
		case strings.HasPrefix(key, "keyspaces/") && strings.Contains(key, "/tablets/"):
			s.tablets = append(s.tablets, decode[topov1.Tablet](kv))
		case strings.HasPrefix(key, "leases/"):
			s.lease = decode[topov1.Lease](kv)
		case strings.HasPrefix(key, "workflows/open/"):
			s.open = append(s.open, topo.WorkflowEntry{
				Record: e.workflow(kv), Revision: kv.ModRevision,
			})
		case strings.HasPrefix(key, "workflows/finished/"):
			s.finished = append(s.finished, topo.Finished{
				Record: e.workflow(kv), Revision: kv.ModRevision,
			})
		case strings.HasPrefix(key, "workflows/reservations/"):
			s.reservations[strings.TrimPrefix(key, "workflows/reservations/")] = string(kv.Value)
		case strings.HasPrefix(key, nodesPrefix):
			s.nodes = append(s.nodes, string(kv.Value))
		}
	}
	e.cached = s
	return s
}

// workflow decodes a workflow record, once for each of its revisions.
func (e *etcd) workflow(kv topo.KV) *workflowv1.Workflow {
	if e.workflows[kv.Key].Revision != kv.ModRevision {
		e.workflows[kv.Key] = topo.WorkflowEntry{Record: decode[workflowv1.Workflow](kv), Revision: kv.ModRevision}
	}
	return e.workflows[kv.Key].Record
}

func (e *etcd) list(prefix string) []topo.KV {
	var out []topo.KV
	for key, kv := range e.kvs {
		if strings.HasPrefix(key, prefix) {
			out = append(out, kv)
		}
	}
	slices.SortFunc(out, func(a, b topo.KV) int { return strings.Compare(a.Key, b.Key) })
	return out
}

func decode[T any, M interface {
	*T
	proto.Message
}](kv topo.KV) *T {
	rec := M(new(T))
	if err := proto.Unmarshal(kv.Value, rec); err != nil {
		panic(fmt.Sprintf("the record at %s cannot be decoded: %v", kv.Key, err)) // only the simulator writes records
	}
	return rec
}

// client implements topo.Store for one simulated process, so that it can use the real package topo.
type client struct {
	e *etcd
	p *engine.Proc
}

// topology returns a topo.Topo that sends its requests from process p.
func (w *world) topology(p *engine.Proc) *topo.Topo { return topo.New(&client{w.etcd, p}) }

// callEtcd runs a request on etcd over the simulated network.
func callEtcd[T any](c *client, do func() (T, error)) (T, error) {
	v, err := engine.Call(c.p, c.e.actor, etcdTimeout, func(q *engine.Proc) (T, error) {
		if !q.Until(etcdTimeout, 50*time.Millisecond, func() bool { return !c.e.unavailable() }) {
			var none T
			return none, errEtcdUnavailable
		}
		return do()
	})
	if errors.Is(err, engine.ErrTimeout) || errors.Is(err, engine.ErrRefused) {
		err = errEtcdUnavailable
	}
	return v, err
}

// Get implements topo.Store.
func (c *client) Get(_ context.Context, key string) (topo.KV, error) {
	return callEtcd(c, func() (topo.KV, error) {
		kv, ok := c.e.kvs[key]
		if !ok {
			return kv, topo.ErrNotFound
		}
		return kv, nil
	})
}

// List implements topo.Store.
func (c *client) List(_ context.Context, prefix string) ([]topo.KV, int64, error) {
	kvs, err := callEtcd(c, func() ([]topo.KV, error) { return c.e.list(prefix), nil })
	return kvs, c.e.rev, err
}

// Txn implements topo.Store.
func (c *client) Txn(_ context.Context, cmps []topo.Cmp, ops []topo.Op) (int64, error) {
	return callEtcd(c, func() (int64, error) { return c.e.txn(cmps, ops) })
}

// Grant implements topo.Store.
func (c *client) Grant(_ context.Context, ttl time.Duration) (topo.LeaseID, error) {
	return callEtcd(c, func() (topo.LeaseID, error) {
		c.e.rev++
		id := topo.LeaseID(c.e.rev)
		c.e.leases[id] = &grant{ttl: ttl, end: c.e.w.Now() + ttl}
		return id, nil
	})
}

// KeepAlive implements topo.Store.
func (c *client) KeepAlive(_ context.Context, id topo.LeaseID) (time.Duration, error) {
	return callEtcd(c, func() (time.Duration, error) {
		g := c.e.leases[id]
		if g == nil {
			return 0, topo.ErrNotFound
		}
		g.end = c.e.w.Now() + g.ttl
		return g.ttl, nil
	})
}

// TimeToLive implements topo.Store.
func (c *client) TimeToLive(_ context.Context, id topo.LeaseID) (left, granted time.Duration, err error) {
	g, err := callEtcd(c, func() (grant, error) {
		if g := c.e.leases[id]; g != nil {
			return *g, nil
		}
		return grant{}, topo.ErrNotFound
	})
	return g.end - c.e.w.Now(), g.ttl, err
}

// Revoke implements topo.Store.
func (c *client) Revoke(_ context.Context, id topo.LeaseID) error {
	_, err := callEtcd(c, func() (struct{}, error) {
		c.e.revoke(id)
		return struct{}{}, nil
	})
	return err
}

// Watch is not supported. Simulated processes use etcd.watch instead.
func (c *client) Watch(context.Context, string, int64) (<-chan []topo.Event, error) {
	return nil, errors.New("the simulated client does not support Watch")
}

// Close implements topo.Store.
func (c *client) Close() error { return nil }
