// Package route selects the shard and server for a session's statement. It resolves the session's
// target (database, shard and tablet type) and maps a fast-path plan's values to a shard. It also
// buffers statements during reparents and failovers.
//
// It gets the topology from package discovery and does not communicate with servers.
package route

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/hotkeys"
	"github.com/pelorusdb/pelorus/internal/redo/footprint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// Scope is the target of a session's unqualified statements. Scopes are interned, so they can be
// compared by pointer.
type Scope struct {
	Database string // "" when none is selected; may be a system schema such as information_schema
	Shard    string // USE ks:shard
	Type     string // "", "primary", "replica", "rdonly"
}

// Primary reports whether statements are sent to primaries.
func (s *Scope) Primary() bool { return s.Type == "" || s.Type == "primary" }

// maxScopes limits the intern table. A full table is cleared, which only causes statements to be
// planned again.
const maxScopes = 10_000

// Scopes interns scopes. Safe for concurrent use.
type Scopes struct {
	mu sync.Mutex
	m  map[Scope]*Scope
}

// NewScopes creates an empty table.
func NewScopes() *Scopes { return &Scopes{m: map[Scope]*Scope{}} }

// Intern returns the canonical pointer for s.
func (t *Scopes) Intern(s Scope) *Scope {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.m[s]; p != nil {
		return p
	}
	if len(t.m) >= maxScopes {
		t.m = map[Scope]*Scope{}
	}
	t.m[s] = &s
	return &s
}

// Parse parses the target of a USE statement: "ks", "ks:shard", "ks@replica", "ks:shard@replica" or
// a system schema. An omitted database means currentDatabase. The database and shard must exist.
func Parse(snap *discovery.Snapshot, currentDatabase, name string) (Scope, error) {
	database, typ, hasType := strings.Cut(name, "@")
	database, shard, _ := strings.Cut(database, ":")
	if hasType {
		switch typ {
		case "primary", "replica", "rdonly":
		default:
			return Scope{}, errcode.New(errcode.UnknownTargetType, typ)
		}
	}
	if database == "" {
		database = currentDatabase
	}
	db := snap.For(typ).Databases[database]
	switch {
	case db == nil && !SystemSchema(database):
		return Scope{}, errcode.New(errcode.NoSuchDatabase, database)
	case db != nil && shard != "" && db.Shard(shard) == nil:
		return Scope{}, db.MissingShard(shard)
	}
	return Scope{database, shard, typ}, nil
}

// SystemSchema reports whether name is a MySQL system schema.
func SystemSchema(name string) bool {
	switch strings.ToLower(name) {
	case "information_schema", "performance_schema", "mysql", "sys":
		return true
	}
	return false
}

// Router selects shards and servers for one session. All methods except Find and SetDatabases are
// safe for concurrent use.
type Router struct {
	// LastKey is the footprint.Hash of the keyspace ID by which the last call of Find has routed
	// LastPlan. That is nil if it has used none.
	LastPlan *plan.Fast
	LastKey  uint32

	Targets     *discovery.Watcher
	WaitPrimary time.Duration // how long a statement waits for a writable primary
	ReplicaSeed uint32        // spreads sessions over shards and replicas; should differ per session
	Scope       *Scope
	Limiter     *BufferLimiter   // limits buffered statements
	Keys        *hotkeys.Tracker // counts the keys that Find maps; may be nil
	Bytes       int              // the length of the running statement
	// OuterDatabases has the default databases that running stored code has replaced, starting with
	// the client's own.
	OuterDatabases []string
	// AvoidsReplicas sends the running statement to primaries, whatever the session asks for. A
	// replica may not have the rows where the vschema says.
	AvoidsReplicas bool
	// Visible reports whether the user may see a database. If it is nil, all databases are visible.
	Visible func(database string) bool
	// FreshReplica returns a server of the session's tablet type that is known to respond and to
	// be within the lag limit, or nil. It prefers the gateway's cell. It may be nil.
	FreshReplica func(sh *discovery.Shard) *discovery.Endpoint

	together []*discovery.Database // see Databases
	scratch  [64]byte              // keyspace ID buffer for Find
}

// Snapshot returns the current topology for the session's tablet type.
func (r *Router) Snapshot() *discovery.Snapshot { return r.Targets.Current().For(r.Scope.Type) }

// SetDatabases records the databases of the plan that is about to run.
func (r *Router) SetDatabases(snap *discovery.Snapshot, names []string) {
	clear(r.together)
	r.together = r.together[:0]
	if len(names) < 2 {
		return
	}
	for _, name := range names {
		if db := snap.Databases[name]; db != nil {
			r.together = append(r.together, db)
		}
	}
}

// Databases returns the databases of the running plan if it has several. A query for the shard of
// one may then use the tables of the others too.
func (r *Router) Databases() []*discovery.Database { return r.together }

// moved reports whether the running statement needs another plan, because rows that it expects on
// sh may now be elsewhere.
func (r *Router) moved(sh *discovery.Shard) bool {
	return r.Targets.Moved(sh) || slices.ContainsFunc(r.together, func(db *discovery.Database) bool {
		there := db.On(sh)
		return there != nil && r.Targets.Moved(there)
	})
}

// ErrMoved means that a shard is no longer serving and its rows have moved to other shards. Nothing
// was sent, and the caller must plan the statement again.
var ErrMoved = errors.New("its rows have moved to other shards")

func movedError(sh *discovery.Shard) error {
	return errcode.Wrap(errcode.NoPrimary, ErrMoved, sh.Keyspace.Name+"/"+sh.Name)
}

// ErrNotFast means that a statement with a fast-path plan needs the executor. Nothing was sent.
var ErrNotFast = errors.New("statement cannot use the fast path")

// ErrAnyShard means that the statement selects no shard, so the caller must choose one.
var ErrAnyShard = errors.New("any shard can run the statement")

// Find returns the shard of a fast plan, ErrNotFast or ErrAnyShard. It does not allocate.
func (r *Router) Find(
	snap *discovery.Snapshot, f *plan.Fast, sql []byte, slots []parse.Slot, params []vindex.Value,
) (*discovery.Shard, error) {
	r.LastPlan = nil
	if f.Database == "" {
		return nil, ErrAnyShard
	}
	db := snap.Databases[f.Database]
	if db == nil || len(db.Shards) == 0 {
		return nil, errcode.New(errcode.KeyspaceIncomplete, f.Database, "any key")
	}
	if name := r.Scope.Shard; name != "" || f.Kind == plan.OneShard {
		if name == "" {
			name = f.Shard
		}
		if sh := db.Shard(name); sh != nil {
			return sh, nil
		}
		return nil, db.MissingShard(name)
	}
	switch f.Kind {
	case plan.Unsharded, plan.AnyShard:
		if f.Choice == plan.NoChoice {
			return db.Shards[0], nil
		}
		return nil, ErrAnyShard
	case plan.Pinned:
		return shardForID(db, f.ID)
	}
	d, empty, err := r.locate(f, sql, slots, params)
	if err != nil {
		return nil, err
	}
	switch {
	case d.Kind == vindex.DestID:
		r.LastPlan = f
		r.LastKey = footprint.Hash(d.ID)
		return shardForID(db, d.ID)
	case d.Kind == vindex.DestNone && f.Strict:
		return nil, ErrNotFast // the executor names the column in its error
	case d.Kind == vindex.DestNone && empty:
		return nil, ErrAnyShard // no row can match, so any shard returns the empty result
	}
	return nil, ErrNotFast
}

func shardForID(db *discovery.Database, id []byte) (*discovery.Shard, error) {
	if sh := db.Find(id); sh != nil {
		return sh, nil
	}
	return nil, errcode.New(errcode.KeyspaceIncomplete, db.Name, fmt.Sprintf("keyspace id %x", id))
}

// locate maps the statement's values to a destination. empty is true if a DestNone result proves
// that no row can match.
func (r *Router) locate(
	f *plan.Fast, sql []byte, slots []parse.Slot, params []vindex.Value,
) (d vindex.Dest, empty bool, err error) {
	if f.Vindex != nil {
		v, err := f.Value.Resolve(sql, slots, params)
		if err != nil {
			return d, false, ErrNotFast
		}
		if d, err = f.Vindex.Map(v, r.scratch[:0]); err != nil {
			return d, false, ErrNotFast
		}
		if d.Kind == vindex.DestID {
			r.Keys.Count(f.Database, f.Vindex, []vindex.Value{v}, d.ID)
		}
		return d, d.Kind == vindex.DestNone && vindex.NoRows(d, v), nil
	}
	vs := make([]vindex.Value, len(f.Values))
	for i := range f.Values {
		v, err := f.Values[i].Resolve(sql, slots, params)
		if err != nil {
			return d, false, ErrNotFast
		}
		vs[i] = v
	}
	if d, err = f.Multi.MapMulti(vs, r.scratch[:0]); err != nil {
		return d, false, ErrNotFast
	}
	if d.Kind == vindex.DestID {
		r.Keys.Count(f.Database, f.Multi, vs, d.ID)
	}
	return d, false, nil
}

// NamedLockOwner returns the first database that has its own named locks, among those of the code
// that uses a lock, of the code that has called it, and of the session. It may return nil.
func (r *Router) NamedLockOwner(snap *discovery.Snapshot, databaseOfCode string) *discovery.Database {
	if snap.VSchema == nil {
		return nil
	}
	// The code of such a database must exclude itself for any caller. Other code must exclude the
	// sessions of its caller's database.
	callChain := append(slices.Clone(r.OuterDatabases), r.Scope.Database, databaseOfCode)
	for _, name := range slices.Backward(callChain) {
		if db := snap.VSchema.Database(name); db != nil && db.OwnNamedLocks {
			return snap.Databases[name]
		}
	}
	return nil
}

// NamedLockShard returns the shard whose primary holds the session's named locks (GET_LOCK). That
// is the home of the NamedLockOwner, or else the shard of the first unsharded keyspace by name. If
// all keyspaces are sharded, it is the first shard of the first keyspace. All gateways choose the
// same shard, even if it is down: see docs/design/outages.md.
func (r *Router) NamedLockShard(snap *discovery.Snapshot) (*discovery.Shard, error) {
	return r.namedLockShard(snap, r.Scope.Database)
}

// LockShardBesides returns a shard other than sh on which the stored code of one of the databases
// must take its named locks. It returns nil if sh can run all that code.
func (r *Router) LockShardBesides(
	snap *discovery.Snapshot, sh *discovery.Shard, databases []string,
) (*discovery.Shard, error) {
	for _, database := range databases {
		if lockShard, err := r.namedLockShard(snap, database); err != nil || !lockShard.Is(sh) {
			return lockShard, err
		}
	}
	return nil, nil
}

func (r *Router) namedLockShard(snap *discovery.Snapshot, databaseOfCode string) (*discovery.Shard, error) {
	if db := r.NamedLockOwner(snap, databaseOfCode); db != nil {
		home := db.HomeShard()
		if home == nil {
			return nil, errcode.New(errcode.KeyspaceIncomplete, db.Keyspace.Name, "database "+db.Name)
		}
		return home, nil
	}
	var fallback *discovery.Shard
	for _, n := range snap.KeyspaceNames() {
		shards := snap.Keyspaces[n].Shards
		if len(shards) == 1 {
			return shards[0], nil
		}
		if fallback == nil && len(shards) > 0 {
			fallback = shards[0]
		}
	}
	if fallback == nil {
		return nil, errcode.New(errcode.NotReady, "no keyspace has a serving shard")
	}
	return fallback, nil
}

// Endpoint chooses the server of a shard for the session's tablet type.
func (r *Router) Endpoint(ctx context.Context, sh *discovery.Shard, write bool) (*discovery.Endpoint, error) {
	if r.Scope.Primary() || r.AvoidsReplicas && !write {
		if sh.Primary != nil {
			return sh.Primary, nil
		}
		return r.Primary(ctx, sh)
	}
	if write {
		return nil, errcode.New(errcode.NotOnReplica, "the statement")
	}
	if ep := r.replica(sh); ep != nil {
		return ep, nil
	}
	return nil, errcode.New(errcode.NoReplica, r.Scope.Type, sh.Keyspace.Name+"/"+sh.Name)
}

// Primary returns the shard's current primary. If there is none, it waits for up to WaitPrimary.
func (r *Router) Primary(ctx context.Context, sh *discovery.Shard) (*discovery.Endpoint, error) {
	if !r.Limiter.acquire(r.Bytes) {
		return nil, bufferFullError(sh)
	}
	defer r.Limiter.release(r.Bytes)
	ctx, cancel := context.WithTimeout(ctx, r.WaitPrimary)
	defer cancel()
	for {
		// The channel is taken before the state is read, so that no change in between is missed.
		changed := r.Targets.Changed()
		if db := r.Targets.CurrentDatabase(sh); db != nil && db.Replaced(sh) {
			return nil, movedError(sh)
		}
		if primary := r.currentPrimary(sh); primary != nil {
			return primary, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, errcode.New(errcode.NoPrimary, sh.Keyspace.Name+"/"+sh.Name)
		}
	}
}
