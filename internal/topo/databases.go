package topo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Database is the stored state of a database: its record and its vschema. It may be shared and must
// not be modified. See docs/design/databases.md.
type Database struct {
	Name, Keyspace string
	// DBName is the name on the servers.
	DBName string
	// Record is never nil.
	Record   *topov1.Database
	Revision int64
	// VSchema is the vschema as JSON, and may be empty.
	VSchema         string
	VSchemaRevision int64
	// Generation grows with each change of the vschema or the home. Unlike a revision, it survives
	// an export and import of the topology. It is 0 if unknown.
	Generation uint64
	// Redefinitions is nil until DDL changes a table on which the plans of writes depend.
	Redefinitions *topov1.Redefinitions
	// Barriers are stored with the vschema, and a change of them starts a generation.
	Barriers vschema.Barriers
	// sharded is the vschema's field of that name.
	sharded bool
}

// IsFirst reports whether d is the first database of its keyspace, with whose record it is created
// and deleted. Prefer a method that names the property which matters; docs/design/decisions.md
// lists them.
func (d *Database) IsFirst() bool { return d.Name == d.Keyspace }

// IsPermanent reports whether every server of the keyspace has the database and its grants from
// the start, and never drops it. The first database is, because connections select it at login.
func (d *Database) IsPermanent() bool { return d.IsFirst() }

// IsOnEveryShard reports whether all shards of the keyspace have the database, including those that
// a reshard will add.
func (d *Database) IsOnEveryShard() bool { return d.IsPermanent() || d.sharded }

// IsCreatedOn reports whether the servers of a shard should now have the database in addition to
// the permanent one.
func (d *Database) IsCreatedOn(shard string) bool {
	return !d.IsPermanent() && d.IsVisible() && d.BelongsOn(shard)
}

// Qualifier returns the name that selects the database within its keyspace, in records and in the
// IDs of tables. It is "" for the first database, which the keyspace's name selects.
func (d *Database) Qualifier() string {
	if d.IsFirst() {
		return ""
	}
	return d.Name
}

// Home returns the keyspace ID of the unsharded tables.
func (d *Database) Home() []byte { return d.Record.GetHome() }

// IsVisible reports whether gateways know the database. They do not while it is being created or
// dropped, unless it is a first database.
func (d *Database) IsVisible() bool {
	return d.IsPermanent() || d.Record.GetState() == topov1.DatabaseState_DATABASE_STATE_SERVING
}

// IsDropped reports whether d is a first database that clients have dropped and not created again.
// Everything but clients still uses it.
func (d *Database) IsDropped() bool {
	return d.IsPermanent() && IsGone(d.Record.GetState())
}

// IsGone reports whether a database in a state has been dropped, or is being dropped.
func IsGone(state topov1.DatabaseState) bool {
	return state == topov1.DatabaseState_DATABASE_STATE_DROPPING || state == topov1.DatabaseState_DATABASE_STATE_DROPPED
}

// IsKeptOn reports whether the servers of a shard, serving or not, need grants on the database.
func (d *Database) IsKeptOn(shard string) bool {
	// Until the check has passed, the name may be that of a database which Pelorus does not manage.
	isCreating := d.Record.GetState() == topov1.DatabaseState_DATABASE_STATE_CREATING
	if isCreating && d.Record.GetOperation().GetPhase() != topov1.DatabasePhase_DATABASE_PHASE_APPLYING {
		return false
	}
	return d.BelongsOn(shard) || slices.Contains(d.Record.GetExtraShards(), shard)
}

// BelongsOn reports whether a shard of the keyspace must have the database in order to serve. A
// shard may also have other databases, such as one that is being moved or spread, so false is no
// reason to drop anything.
func (d *Database) BelongsOn(shard string) bool {
	return d.IsOnEveryShard() || d.IsHome(shard)
}

// IsHome reports whether the key range of a shard contains the home.
func (d *Database) IsHome(shard string) bool {
	keys, err := vindex.ParseShardName(shard)
	return err == nil && keys.Contains(d.Home())
}

// Input returns the database's definition for vschema.NewCluster, without Shards.
func (d *Database) Input() vschema.Input {
	return vschema.Input{
		JSON: d.VSchema, Keyspace: d.Keyspace, Home: d.Home(), Generation: d.Generation, Barriers: d.Barriers,
		AutoShard: d.Record.GetSharding() == topov1.Sharding_SHARDING_AUTO,
	}
}

// ResolvedDatabase is a database with the shards that serve it.
type ResolvedDatabase struct {
	*Database
	// Spread is true if every shard defines the database's objects, so that tables can be sharded.
	// Otherwise the database is compact.
	Spread bool
	// Shards are the serving shards that have the database, in the order of their ranges: all of
	// the keyspace, or only the home shard of a compact database.
	Shards []*topov1.Shard
}

// HomeShard returns the serving shard of the unsharded tables, or nil if there is none.
func (d *ResolvedDatabase) HomeShard() *topov1.Shard {
	for _, shard := range d.Shards {
		if d.IsHome(shard.GetName()) {
			return shard
		}
	}
	return nil
}

// Resolve selects the serving shards that have d, from the shards of its keyspace in any order.
func (d *Database) Resolve(shards []*topov1.Shard) *ResolvedDatabase {
	r := &ResolvedDatabase{Database: d, Spread: d.sharded}
	for _, shard := range shards {
		if shard.GetServing() && d.BelongsOn(shard.GetName()) {
			r.Shards = append(r.Shards, shard)
		}
	}
	slices.SortFunc(r.Shards, func(a, b *topov1.Shard) int { return CompareShards(a.GetName(), b.GetName()) })
	hasAllKeys := func(shard *topov1.Shard) bool {
		keys, err := vindex.ParseShardName(shard.GetName())
		return err == nil && keys.IsComplete()
	}
	// Every shard has the first database, even without a vschema.
	if d.IsPermanent() && len(r.Shards) > 0 && !slices.ContainsFunc(r.Shards, hasAllKeys) {
		r.Spread = true
	}
	return r
}

// ResolveDatabase finds the keyspace and the serving shards of a database. The error is ErrNotFound
// unless the database IsVisible.
func (t *Topo) ResolveDatabase(ctx context.Context, name string) (*ResolvedDatabase, error) {
	d, err := t.Database(ctx, name)
	if err != nil {
		return nil, err
	}
	if !d.IsVisible() {
		return nil, fmt.Errorf("database %s is being created or dropped: %w", name, ErrNotFound)
	}
	shards, err := t.Shards(ctx, d.Keyspace)
	if err != nil {
		return nil, err
	}
	return d.Resolve(shards), nil
}

// ResolveDatabases is ResolveDatabase for the visible databases of a keyspace, as of one revision.
// They are sorted by name.
func (t *Topo) ResolveDatabases(ctx context.Context, keyspace string) ([]*ResolvedDatabase, error) {
	databases, shards, err := t.readKeyspace(ctx, keyspace)
	var resolved []*ResolvedDatabase
	for _, d := range databases {
		if d.IsVisible() {
			resolved = append(resolved, d.Resolve(shards))
		}
	}
	return resolved, err
}

// Database returns a database in any state, or ErrNotFound.
func (t *Topo) Database(ctx context.Context, name string) (d *Database, err error) {
	err = t.inKeyspaceOf(ctx, name, func(keyspace string) (err error) {
		d, err = t.databaseIn(ctx, keyspace, name)
		return err
	})
	return d, err
}

func (t *Topo) databaseIn(ctx context.Context, keyspace, name string) (*Database, error) {
	kvs, _, err := t.List(ctx, databasePrefix(keyspace, name))
	if err != nil {
		return nil, fmt.Errorf("read database %s: %w", name, err)
	}
	databases, err := decodeDatabases(keyspace, byKey(kvs))
	if err == nil && databases[name] == nil {
		err = ErrNotFound
	}
	if err != nil {
		return nil, fmt.Errorf("read database %s: %w", name, err)
	}
	return databases[name], nil
}

// Databases returns the databases of a keyspace in all states, sorted by name.
// The error is ErrNotFound if the keyspace does not exist.
func (t *Topo) Databases(ctx context.Context, keyspace string) ([]*Database, error) {
	databases, _, err := t.readKeyspace(ctx, keyspace)
	return databases, err
}

// DatabaseOnServers returns the database that has a name on the servers of a keyspace, or "".
func (t *Topo) DatabaseOnServers(ctx context.Context, keyspace, dbName string) (string, error) {
	kv, err := t.Get(ctx, serverNameKey(keyspace, dbName))
	if err != nil && !errors.Is(err, ErrNotFound) {
		return "", fmt.Errorf("find database %s on the servers of %s: %w", dbName, keyspace, err)
	}
	return string(kv.Value), nil
}

// CountDatabases returns the number of each keyspace's databases.
func (t *Topo) CountDatabases(ctx context.Context) (map[string]int, error) {
	names, _, err := t.List(ctx, DatabaseNamesRange)
	if err != nil {
		return nil, fmt.Errorf("list the databases: %w", err)
	}
	counts := map[string]int{}
	for _, kv := range names {
		counts[string(kv.Value)]++
	}
	return counts, nil
}

type databasePath struct{ keyspace, name string }

// inKeyspaceOf calls read with the keyspace of a database, or returns ErrNotFound. read must return
// ErrNotFound if that keyspace has no record of the database.
//
// One DDL statement reads its database many times, so the last keyspace is tried before the index.
// The records and the index change in one transaction, so a record proves the guess right.
func (t *Topo) inKeyspaceOf(ctx context.Context, database string, read func(keyspace string) error) error {
	if last := t.lastFound.Load(); last != nil && last.name == database {
		if err := read(last.keyspace); !errors.Is(err, ErrNotFound) {
			return err
		}
	}
	keyspace, err := t.keyspaceOf(ctx, database)
	if err != nil {
		return err
	}
	// The name can be part of a client's statement, whose buffer is reused.
	t.lastFound.Store(&databasePath{keyspace, strings.Clone(database)})
	return read(keyspace)
}

// keyspaceOf returns the keyspace of a database, or ErrNotFound.
func (t *Topo) keyspaceOf(ctx context.Context, database string) (string, error) {
	kv, err := t.Get(ctx, databaseNameKey(database))
	if err != nil {
		return "", fmt.Errorf("read database %s: %w", database, err)
	}
	return string(kv.Value), nil
}

// readKeyspace returns the sorted databases and shards of a keyspace at one revision.
func (t *Topo) readKeyspace(ctx context.Context, keyspace string) ([]*Database, []*topov1.Shard, error) {
	fail := func(err error) ([]*Database, []*topov1.Shard, error) {
		return nil, nil, fmt.Errorf("read keyspace %s: %w", keyspace, err)
	}
	kvs, _, err := t.List(ctx, keyspacePrefix(keyspace))
	if err != nil {
		return fail(err)
	}
	stored := byKey(kvs)
	if _, exists := stored[keyspaceKey(keyspace)]; !exists {
		return fail(ErrNotFound)
	}
	databases, err := decodeDatabases(keyspace, stored)
	if err != nil {
		return fail(err)
	}
	shards, err := decodeAll[topov1.Shard](kvs, func(key string) bool { return Classify(key) == ClassShard })
	if err != nil {
		return fail(err)
	}
	slices.SortFunc(shards, func(a, b *topov1.Shard) int { return CompareShards(a.GetName(), b.GetName()) })
	byName := func(a, b *Database) int { return cmp.Compare(a.Name, b.Name) }
	return slices.SortedFunc(maps.Values(databases), byName), shards, nil
}

func byKey(kvs []KV) map[string]KV {
	m := make(map[string]KV, len(kvs))
	for _, kv := range kvs {
		m[kv.Key] = kv
	}
	return m
}

// databaseDecoder turns the keys of a keyspace into its databases. It decodes only the records that
// have changed since its last call.
type databaseDecoder struct {
	keyspace string
	records  *decoder[topov1.Database, *topov1.Database]
	vschemas *decoder[topov1.VSchema, *topov1.VSchema]
	last     map[string]*Database
}

func newDatabaseDecoder(keyspace string, log *slog.Logger) *databaseDecoder {
	return &databaseDecoder{
		keyspace: keyspace,
		records:  newDecoder[topov1.Database](log),
		vschemas: newDecoder[topov1.VSchema](log),
	}
}

// DecodeDatabases returns the databases by name among the keys of a keyspace, such as those of an
// export.
func DecodeDatabases(keyspace string, kvs []KV) (map[string]*Database, error) {
	return decodeDatabases(keyspace, byKey(kvs))
}

// decodeDatabases is databaseDecoder.decode for a single read, which fails on a damaged record.
func decodeDatabases(keyspace string, kvs map[string]KV) (map[string]*Database, error) {
	x := newDatabaseDecoder(keyspace, slog.New(slog.DiscardHandler))
	databases := x.decode(kvs)
	return databases, cmp.Or(x.records.err, x.vschemas.err)
}

// decode returns the databases by name.
func (x *databaseDecoder) decode(kvs map[string]KV) map[string]*Database {
	x.last = x.build(kvs)
	x.records.prune(kvs)
	x.vschemas.prune(kvs)
	return x.last
}

// follow is decode for each snapshot of one watch in turn. Every process watches the databases, and
// one CREATE DATABASE makes several changes, so it looks only at the databases that have changed.
func (x *databaseDecoder) follow(s snapshot) map[string]*Database {
	if x.last == nil || !s.delta.isKnown {
		return x.decode(s.kvs)
	}
	var names []string
	for _, key := range s.delta.keys {
		if _, name := DatabaseOfKey(key); name != "" {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return x.last
	}
	var keys []string
	for _, name := range names {
		keys = append(keys, databaseKey(x.keyspace, name), vschemaKey(x.keyspace, name))
	}
	some := map[string]KV{}
	for _, key := range keys {
		if kv, exists := s.kvs[key]; exists {
			some[key] = kv
		} else {
			delete(x.records.seen, key)
			delete(x.vschemas.seen, key)
		}
	}
	next := maps.Clone(x.last)
	for _, name := range names {
		delete(next, name)
	}
	maps.Copy(next, x.build(some))
	x.last = next
	return next
}

// build returns the databases whose records are among kvs.
func (x *databaseDecoder) build(kvs map[string]KV) map[string]*Database {
	keyspace := x.keyspace
	databases := map[string]*Database{}
	for key, kv := range kvs {
		if Classify(key) != ClassDatabase {
			continue
		}
		rec := x.records.get(kv)
		if rec == nil {
			continue
		}
		name := rec.GetName()
		databases[name] = &Database{
			Name: name, Keyspace: keyspace, DBName: cmp.Or(rec.GetDbName(), name),
			Record: rec, Revision: kv.ModRevision,
		}
	}
	for name, d := range databases {
		kv, ok := kvs[vschemaKey(keyspace, name)]
		if !ok {
			continue
		}
		rec := x.vschemas.get(kv)
		d.VSchema = rec.GetJson()
		if rec == nil {
			// An empty vschema would send the rows of all tables to the home.
			d.VSchema = "the stored record cannot be decoded"
		}
		d.VSchemaRevision = kv.ModRevision
		d.Generation = rec.GetGeneration()
		d.Redefinitions = rec.GetRedefinitions()
		d.Barriers = BarriersOf(rec)
		// Each change of one database comes here, and must not parse the vschemas of all.
		if last := x.last[name]; last != nil && last.VSchema == d.VSchema {
			d.sharded = last.sharded
		} else {
			d.sharded = vschema.IsSharded(d.VSchema)
		}
	}
	return databases
}
