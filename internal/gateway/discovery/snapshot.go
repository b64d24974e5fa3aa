// Package discovery tracks which servers serve each shard. It watches the topology and publishes
// immutable snapshots. A snapshot maps a keyspace ID to its shard by binary search, and a shard to
// the connection pools of its primary and replicas.
//
// Package route selects among replicas and buffers statements.
package discovery

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sort"
	"sync/atomic"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Endpoint is a server that statements can be sent to. Its pool is shared between snapshots as long
// as its address stays the same.
type Endpoint struct {
	Alias  string
	Addr   string // host:port
	socket string // path of the server's Unix socket if it is on this machine
	Type   string // "primary", "replica", "rdonly"
	Pool   *pool.Pool
	Unfit  bool // the replica's agent reports that its data may differ
	Local  bool // the replica is in the gateway's cell
	// Keyspace selects a user's account on the server.
	Keyspace string
	Shard    string
	health   *health // shared like Pool

	// The following fields are set only for primaries. term is the primary's term, latestTerm is
	// the newest term seen for its shard, and writable is the signal for this term.
	term       uint64
	latestTerm *atomic.Uint64
	writable   *writableSignal
}

// ErrSuperseded means that the server was its shard's primary in a term that has ended.
var ErrSuperseded = errors.New("the shard has a newer primary")

// ErrNotWritable means that the recorded primary is read-only: it is fenced, or its promotion is
// not complete.
var ErrNotWritable = errors.New("the server is read-only, so it is no longer or not yet the primary")

// Get returns a connection from the pool. For a primary it makes two checks.
//
// It fails with ErrNotWritable while the server is read-only. The server may have been fenced and
// replaced without this gateway knowing, so even reads could be stale.
//
// It fails with ErrSuperseded if the gateway has seen a newer term, regardless of which snapshot e
// came from. Connections returned earlier are invalidated when that term is seen.
func (e *Endpoint) Get(ctx context.Context, class pool.Class, settings *pool.Settings) (*pool.Conn, error) {
	return e.acquire(ctx, pool.Request{Class: class, Settings: settings})
}

func (e *Endpoint) acquire(ctx context.Context, r pool.Request) (*pool.Conn, error) {
	if err := e.checkTerm(); err != nil {
		return nil, err
	}
	c, err := e.Pool.Acquire(ctx, r)
	if err != nil {
		return nil, err
	}
	// Check again. A connection obtained before the new term was seen gets invalidated, and one
	// obtained afterwards is rejected here.
	if err := e.checkTerm(); err != nil {
		c.Release()
		return nil, err
	}
	if e.latestTerm == nil {
		return c, nil
	}
	writable, err := c.Writable(ctx)
	if err == nil && !writable {
		err = fmt.Errorf("%s: %w", e.Alias, ErrNotWritable)
	}
	if err != nil {
		c.Release()
		return nil, err
	}
	e.writable.markWritable()
	return c, nil
}

// String names the server in messages, as in "zone1-101 (10.0.0.1:3306, shard shop/-80)".
func (e *Endpoint) String() string {
	return e.Alias + " (" + e.Addr + ", shard " + e.Keyspace + "/" + e.Shard + ")"
}

// GetFor is like Get for a user's statement that may write. It fails with a *pool.StallError if the
// statement writes and the server's commits are blocked.
func (e *Endpoint) GetFor(ctx context.Context, r pool.Request, write bool) (*pool.Conn, error) {
	if write && e.checkTerm() == nil {
		if err := e.Pool.AdmitWrite(ctx); err != nil {
			return nil, err
		}
	}
	c, err := e.acquire(ctx, r)
	if err != nil {
		return nil, err
	}
	if err := e.Pool.Stalled(); write && err != nil { // Get may have waited
		c.Release()
		return nil, err
	}
	c.SetWriting(write)
	return c, nil
}

func (e *Endpoint) checkTerm() error {
	if e.latestTerm == nil || e.latestTerm.Load() <= e.term {
		return nil
	}
	return fmt.Errorf("%s was primary in term %d: %w", e.Alias, e.term, ErrSuperseded)
}

// Shard is the state of one shard in a snapshot.
type Shard struct {
	Keyspace *Database
	Name     string
	Range    vindex.KeyRange
	Term     uint64
	Serving  bool // for the snapshot's tablet type
	record   *topov1.Shard
	Primary  *Endpoint       // nil if the shard has no primary
	Replicas []*Endpoint     // replica and rdonly tablets, sorted by alias
	demoted  *demotedPrimary // how the previous term ended; nil if unknown
}

// Is reports whether s and other, which may come from different snapshots, are the same shard.
func (s *Shard) Is(other *Shard) bool {
	return s.Name == other.Name && s.Keyspace.Name == other.Keyspace.Name
}

// demotedPrimary is the old primary of a planned reparent, with the IDs of the sessions known to be
// idle at its demotion.
type demotedPrimary struct {
	server *pool.Pool
	idle   []uint32
}

// WasIdleAtDemotion reports whether c belongs to the previous term's primary and, according to the
// shard record, was idle after that server became read-only. If so, a statement sent on c that got
// no response before the server closed it had no effect.
func (s *Shard) WasIdleAtDemotion(c *pool.Conn) bool {
	return s.demoted != nil && s.demoted.server == c.Pool() && slices.Contains(s.demoted.idle, c.ConnectionID())
}

// Keyspace is the state of one keyspace in a snapshot.
type Database struct {
	Name         string
	DBName       string            // the database on the servers
	Shards       []*Shard          // serving shards, sorted by key range
	byName       map[string]*Shard // index of Shards; nil if there are few
	nonServing   []*Shard          // all other shards
	tabletType   string            // set in a view for replica or rdonly traffic
	rulesVersion uint64            // number of routing rule changes so far
}

// Snapshot is an immutable view of the topology.
type Snapshot struct {
	Version   uint64
	Databases map[string]*Database
	VSchema   *vschema.Cluster
	Catalog   *catalog.Catalog // see Watcher.SetCatalog
	Links     *privilege.Links // replaced only when a vschema or routing rule changes
	// Layout is incremented when the set of serving shards or the routing rules change. Plans built
	// for an earlier layout are invalid.
	Layout uint64
	// Problems lists vschema errors. The affected keyspaces remain usable where possible.
	Problems []error
	// ServerVersion and Flavor come from the primary with the highest version, and are announced to
	// clients. They are empty if no primary is known.
	ServerVersion, Flavor string
	// Managed is true if that primary is run by Pelorus. Such servers take precedence, because an
	// adopted server may only be a migration source.
	Managed bool

	byTabletType map[string]*Snapshot // see For
}

// For returns the view of the snapshot for a tablet type. During a migration, read traffic can be
// switched to the target shards before writes.
func (s *Snapshot) For(tabletType string) *Snapshot {
	if r := s.byTabletType[tabletType]; r != nil {
		return r
	}
	return s
}

// WithCatalog returns a copy of s with a newer catalog, for a statement whose planning has loaded
// it. The copy keeps its Version, so a plan that is cached for it is not used again.
func (s *Snapshot) WithCatalog(c *catalog.Catalog) *Snapshot {
	if c == s.Catalog {
		return s
	}
	updated := *s
	updated.Catalog = c
	return &updated
}

// Names returns the sorted keyspace names.
func (s *Snapshot) Names() []string {
	names := make([]string, 0, len(s.Databases))
	for n := range s.Databases {
		names = append(names, n)
	}
	sort.Strings(names)
	return names
}

// Find returns the serving shard that holds the keyspace id, or nil. It does not allocate.
func (k *Database) Find(id []byte) *Shard {
	lo, hi := 0, len(k.Shards)
	for lo < hi { // the last shard whose start is not above id
		mid := (lo + hi) / 2
		if bytes.Compare(k.Shards[mid].Range.Start, id) <= 0 {
			lo = mid + 1
		} else {
			hi = mid
		}
	}
	if lo == 0 {
		return nil
	}
	sh := k.Shards[lo-1]
	if len(sh.Range.End) > 0 && bytes.Compare(id, sh.Range.End) >= 0 {
		return nil
	}
	return sh
}

// Shard returns the serving shard with the given name, or nil.
func (k *Database) Shard(name string) *Shard {
	if k.byName != nil {
		return k.byName[name]
	}
	for _, s := range k.Shards {
		if s.Name == name {
			return s
		}
	}
	return nil
}

// LookupShard returns the shard with the given name, serving or not, or nil.
func (k *Database) LookupShard(name string) *Shard {
	if sh := k.Shard(name); sh != nil {
		return sh
	}
	for _, s := range k.nonServing {
		if s.Name == name {
			return s
		}
	}
	return nil
}

// Replaced reports whether sh is no longer serving and other shards serve its key range.
func (k *Database) Replaced(sh *Shard) bool {
	return k.Shard(sh.Name) == nil && slices.ContainsFunc(k.Shards, func(s *Shard) bool {
		return s.Range.Intersects(sh.Range)
	})
}

// sameShards reports whether k and o have the same serving shards and routing rules.
func (k *Database) sameShards(o *Database) bool {
	return o != nil && k.rulesVersion == o.rulesVersion && slices.EqualFunc(k.Shards, o.Shards, func(a, b *Shard) bool {
		return a.Name == b.Name
	})
}

// MissingShard returns the error for a shard name that is not among the serving shards.
func (k *Database) MissingShard(name string) error {
	if slices.ContainsFunc(k.nonServing, func(s *Shard) bool { return s.Name == name }) {
		return errcode.New(errcode.Unsupported, "using shard "+k.Name+"/"+name+", which exists but is not serving,",
			"choose a shard from SHOW PELORUS SHARDS, or switch traffic to this one")
	}
	return errcode.New(errcode.NoSuchShard, k.Name, name)
}
