package discovery

import (
	"bytes"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// Keyspace is a set of shards in a snapshot. Connections, transactions, snapshots and failovers
// belong to keyspaces. Names in SQL belong to a Database.
type Keyspace struct {
	Name   string
	Shards []*Shard // serving shards, sorted by key range
	// First is the database with the keyspace's name. It has the same Shards. It is a placeholder,
	// which Snapshot.Databases lacks, if there is none or the source of an import serves it.
	First *Database
	// Renamed has the databases with another name on the servers. Most keyspaces have none.
	Renamed rewrite.Databases
	// Import is set if the keyspace stands for the source of that import.
	Import *topov1.Import
	// Binlog is nil unless the keyspace has a merged binlog.
	Binlog *topov1.MergedBinlog
	// HasRenamingCode is true if one of its databases satisfies topo.HasRenamingCode.
	HasRenamingCode bool
	// CommitsLost is true from a failover that may have lost commits of a serving shard, until the
	// keyspace's global indexes have been dropped.
	CommitsLost bool

	// swaps grows with each swap that this gateway sees in the keyspace. exposedSwaps is its value
	// when HasRenamingCode was last true.
	swaps, exposedSwaps uint64

	index        map[string]int // positions in Shards by name; nil if there are few
	nonServing   []*Shard       // all other shards
	tabletType   string         // set in a view for replica or rdonly traffic
	rulesVersion uint64         // number of routing rule changes so far
}

// Database is a database in a snapshot.
type Database struct {
	Name     string
	DBName   string // the name on the servers
	Keyspace *Keyspace
	// Shards are the serving shards that have the database, sorted by key range: all of the
	// keyspace, or only the home shard of a compact database.
	Shards []*Shard
	// Record has the home, the ID and the options. Snapshot.VSchema has the generation.
	Record *topov1.Database
	// Redefinitions belongs to the generation in Snapshot.VSchema. It may be nil.
	Redefinitions *topov1.Redefinitions
	// Import is the import that has the database, whichever side serves it, or nil.
	Import *topov1.Import

	placeholder bool // see Keyspace.First
	onlyAtHome  bool // it is compact, and not a first database
	// moving is vschema.Document.Moving.
	moving map[string]vschema.MoveDoc
}

// maxScannedShards is the number of shards up to which a search by name compares all names.
const maxScannedShards = 8

// newKeyspace returns a keyspace with a copy of each of the shards, of which serves selects the
// serving ones.
func newKeyspace(name string, shards []*Shard, serves func(*Shard) bool) *Keyspace {
	ks := &Keyspace{Name: name}
	for _, original := range shards {
		sh := *original
		sh.Keyspace = ks
		sh.Serving = serves(original)
		if sh.Serving {
			ks.Shards = append(ks.Shards, &sh)
			ks.CommitsLost = ks.CommitsLost || sh.record.GetCommitsLost()
		} else {
			ks.nonServing = append(ks.nonServing, &sh)
		}
	}
	slices.SortFunc(ks.Shards, func(a, b *Shard) int { return bytes.Compare(a.Range.Start, b.Range.Start) })
	// A scatter query looks up every shard by name.
	if len(ks.Shards) > maxScannedShards {
		ks.index = make(map[string]int, len(ks.Shards))
		for i, sh := range ks.Shards {
			ks.index[sh.Name] = i
		}
	}
	return ks
}

// addDatabase returns the snapshot's value for a database of ks, and sets First if it is that.
// spread is the field Sharded of its compiled vschema.
func (ks *Keyspace) addDatabase(stored *topo.Database, spread bool) *Database {
	db := &Database{
		Name: stored.Name, DBName: stored.DBName, Keyspace: ks, Record: stored.Record,
		Redefinitions: stored.Redefinitions,
	}
	if db.DBName != db.Name && db.DBName != "" {
		ks.Renamed = append(ks.Renamed, rewrite.Database{Name: db.Name, DBName: db.DBName})
	}
	if stored.IsFirst() {
		ks.First = db
		db.Shards = ks.Shards
		for _, sh := range slices.Concat(ks.Shards, ks.nonServing) {
			sh.Database = db
		}
		return db
	}
	shards := ks.Shards
	if !spread {
		db.onlyAtHome = true
		shards = nil
		if home := findShard(ks.Shards, stored.Home()); home != nil {
			shards = []*Shard{home}
		}
	}
	copies := make([]Shard, len(shards))
	db.Shards = make([]*Shard, len(shards))
	for i, sh := range shards {
		copies[i] = *sh
		copies[i].Database = db
		db.Shards[i] = &copies[i]
	}
	return db
}

// findShard returns the one of the sorted shards that contains a keyspace ID, or nil.
func findShard(shards []*Shard, id []byte) *Shard {
	lo, hi := 0, len(shards)
	for lo < hi { // the last shard whose start is not above id
		mid := (lo + hi) / 2
		if bytes.Compare(shards[mid].Range.Start, id) <= 0 {
			lo = mid + 1
		} else {
			hi = mid
		}
	}
	if lo == 0 || !shards[lo-1].Range.Contains(id) {
		return nil
	}
	return shards[lo-1]
}

// namedShard returns the shard with a name, or nil. index is nil or has the positions in shards.
func namedShard(shards []*Shard, index map[string]int, name string) *Shard {
	if index != nil {
		if i, ok := index[name]; ok {
			return shards[i]
		}
		return nil
	}
	for _, sh := range shards {
		if sh.Name == name {
			return sh
		}
	}
	return nil
}

// Shard returns the serving shard with the given name, or nil.
func (ks *Keyspace) Shard(name string) *Shard { return namedShard(ks.Shards, ks.index, name) }

// LookupShard returns the shard with the given name, serving or not, or nil.
func (ks *Keyspace) LookupShard(name string) *Shard {
	if sh := ks.Shard(name); sh != nil {
		return sh
	}
	return namedShard(ks.nonServing, nil, name)
}

// Replaced reports whether sh is no longer serving and other shards serve its key range.
func (ks *Keyspace) Replaced(sh *Shard) bool {
	return ks.Shard(sh.Name) == nil && slices.ContainsFunc(ks.Shards, func(s *Shard) bool {
		return s.Range.Intersects(sh.Range)
	})
}

// IsFirst reports whether db is the first database of its keyspace, which is the default database
// of new connections to its servers.
func (db *Database) IsFirst() bool { return db == db.Keyspace.First }

// IsDropped is topo.Database.IsDropped. Any other database leaves the snapshot when it is dropped.
func (db *Database) IsDropped() bool { return topo.IsGone(db.Record.GetState()) }

// Is reports whether other, which may be nil or from another snapshot, is the same database and not
// a successor with its name.
func (db *Database) Is(other *Database) bool {
	if other == nil || db.Record.GetId() != other.Record.GetId() {
		return false
	}
	// A first database keeps its ID.
	return db.Record.GetCreatedAt().AsTime().Equal(other.Record.GetCreatedAt().AsTime())
}

// OnServers returns db as the default database of a connection.
func (db *Database) OnServers() pool.Database {
	if db.placeholder {
		return pool.NoDatabase()
	}
	// The servers never drop a first database. Without an ID, it equals the pool's own default, so
	// that a connection does not select it again.
	if db.IsFirst() {
		return pool.Database{Name: db.DBName}
	}
	return pool.Database{Name: db.DBName, ID: db.Record.GetId()}
}

// Home returns the keyspace ID of the unsharded tables.
func (db *Database) Home() []byte { return db.Record.GetHome() }

// HomeShard returns the serving shard of the unsharded tables, or nil.
func (db *Database) HomeShard() *Shard { return db.Find(db.Home()) }

// Find returns the serving shard that has the database and contains the keyspace ID, or nil. It
// does not allocate.
func (db *Database) Find(id []byte) *Shard { return findShard(db.Shards, id) }

// Shard returns the serving shard with the given name if it has the database, or nil.
func (db *Database) Shard(name string) *Shard {
	if db.onlyAtHome {
		return namedShard(db.Shards, nil, name)
	}
	return namedShard(db.Shards, db.Keyspace.index, name)
}

// On returns db's value for the physical shard sh, which may come from another database or
// snapshot. It returns nil if that shard does not serve db.
func (db *Database) On(sh *Shard) *Shard {
	if sh.Keyspace.Name != db.Keyspace.Name {
		return nil
	}
	return db.Shard(sh.Name)
}

// Replaced reports whether sh no longer serves the database, because other shards do in its place.
// That follows a reshard, the move of a compact database, or the switch of an import.
func (db *Database) Replaced(sh *Shard) bool {
	if db.OnSource() != sh.Keyspace.IsSource() {
		return true
	}
	if db.onlyAtHome {
		return len(db.Shards) > 0 && db.On(sh) == nil
	}
	return db.Keyspace.Replaced(sh)
}

// IsReadView reports whether db comes from a view in which replica reads use other shards than
// writes. See Snapshot.For.
func (db *Database) IsReadView() bool { return db.Keyspace.tabletType != "" }

// sameRouting reports whether db and other, from another snapshot, are the same database with the
// same home and routing rules, and no table has switched its placement since other.
func (db *Database) sameRouting(other *Database) bool {
	sameRules := db.Keyspace.rulesVersion == other.Keyspace.rulesVersion
	if !db.Is(other) || !sameRules || db.ChangedSides(other) {
		return false
	}
	for table, m := range db.moving {
		if m.Unreplicated != "" && m.Unreplicated != other.moving[table].Unreplicated {
			return false
		}
	}
	return bytes.Equal(db.Home(), other.Home())
}

// MissingShard returns the error for a shard name for which Shard returns nil.
func (db *Database) MissingShard(name string) error {
	ks := db.Keyspace
	sh := ks.LookupShard(name)
	switch {
	case sh == nil:
		return errcode.New(errcode.NoSuchShard, ks.Name, name)
	case !sh.Serving:
		return errcode.New(errcode.Unsupported, "using shard "+ks.Name+"/"+name+", which exists but is not serving,",
			"choose a shard from SHOW PELORUS SHARDS, or switch traffic to this one")
	case len(db.Shards) == 0:
		return errcode.New(errcode.KeyspaceIncomplete, ks.Name, "database "+db.Name)
	}
	return errcode.New(errcode.NotOnShard, db.Name, name, db.Shards[0].Name)
}
