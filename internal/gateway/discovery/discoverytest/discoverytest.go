// Package discoverytest builds snapshots for unit tests, without a topology.
package discoverytest

import (
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Keyspace returns a keyspace with its first database. The shards must be sorted by range. It marks
// them as serving, and sets their Keyspace and Database.
func Keyspace(name string, shards ...*discovery.Shard) *discovery.Keyspace {
	ks := &discovery.Keyspace{Name: name, Shards: shards}
	ks.First = &discovery.Database{
		Name: name, DBName: name, Keyspace: ks, Shards: shards, Record: &topov1.Database{Home: vschema.DefaultHome()},
	}
	for _, sh := range shards {
		sh.Keyspace = ks
		sh.Database = ks.First
		sh.Serving = true
	}
	return ks
}

// Snapshot returns a snapshot with the keyspaces and their first databases.
func Snapshot(keyspaces ...*discovery.Keyspace) *discovery.Snapshot {
	snap := &discovery.Snapshot{Keyspaces: map[string]*discovery.Keyspace{},
		Databases: map[string]*discovery.Database{}}
	for _, ks := range keyspaces {
		snap.Keyspaces[ks.Name] = ks
		snap.Databases[ks.Name] = ks.First
	}
	return snap
}
