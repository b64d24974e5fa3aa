// Package discovery tracks which servers serve each shard. It watches the topology and publishes
// immutable snapshots. A snapshot maps a keyspace ID to its shard by binary search, and a shard to
// the connection pools of its primary and replicas.
//
// Package route selects among replicas and buffers statements.
package discovery

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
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
	// Restarting is true from shortly before the server stops until it is back.
	Restarting bool
	// SpareBytes is the disk space that temporary tables may use, or nil if that is unknown.
	SpareBytes *uint64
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

// Shard is the state of one shard in a snapshot, as reached through one of its databases. Each
// database has its own values, which share the endpoints, so compare shards with Is.
type Shard struct {
	Keyspace *Keyspace
	// Database is the database whose Shards has this value. For a value from a Keyspace, it is the
	// first database.
	Database *Database
	Name     string
	Range    vindex.KeyRange
	Term     uint64
	Serving  bool // for the snapshot's tablet type
	record   *topov1.Shard
	Primary  *Endpoint       // nil if the shard has no primary
	Replicas []*Endpoint     // replica and rdonly tablets, sorted by alias
	demoted  *demotedPrimary // how the previous term ended; nil if unknown
}

// Is reports whether s and other, which may come from different snapshots and databases, are the
// same physical shard.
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

// Snapshot is an immutable view of the topology.
type Snapshot struct {
	Version   uint64
	Keyspaces map[string]*Keyspace
	// Databases lacks those that are being created or dropped.
	Databases map[string]*Database
	VSchema   *vschema.Cluster
	Catalog   *catalog.Catalog // see Watcher.SetCatalog
	Links     *privilege.Links // replaced only when the links change
	// Layout is incremented when a database is dropped, or its serving shards, its home or the
	// routing rules change. Plans built for an earlier layout are invalid.
	Layout uint64
	// Problems lists vschema errors. The affected databases remain usable where possible.
	Problems []error
	// ServerVersion and Flavor come from the primary with the highest version, and are announced to
	// clients. They are empty if no primary is known.
	ServerVersion, Flavor string
	// Managed is true if that primary is run by Pelorus. Such servers take precedence, because an
	// adopted server may only be a migration source.
	Managed bool
	// HasSource is true if the source of an import serves some database.
	HasSource bool
	// Binlogs has the merged binlogs that are enabled, by keyspace.
	Binlogs map[string]*topov1.MergedBinlog

	byTabletType map[string]*Snapshot // see For
	changes      changes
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

// KeyspaceNames returns the sorted names of the keyspaces, without the sources of imports. Work
// that may run anywhere must not go to those.
func (s *Snapshot) KeyspaceNames() []string {
	isSource := func(name string) bool { return s.Keyspaces[name].IsSource() }
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.Keyspaces)), isSource)
}

// DatabaseNames returns the sorted names of the databases, of which there may be thousands.
func (s *Snapshot) DatabaseNames() []string { return slices.Sorted(maps.Keys(s.Databases)) }

// KeyspaceOf returns the keyspace of a database, or nil if there is no such database.
func (s *Snapshot) KeyspaceOf(database string) *Keyspace {
	if db := s.Databases[database]; db != nil {
		return db.Keyspace
	}
	return nil
}
