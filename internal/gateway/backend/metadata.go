package backend

import (
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// describer returns the shard that answers for a database in information_schema. Every shard of a
// spread database has the definitions, but only the home has its events, and the sizes and
// AUTO_INCREMENT values of its unsharded tables.
func (r *Statement) describer(db *discovery.Database) (Target, error) {
	b, home := r.b, db.HomeShard()
	if home != nil && b.Route.Healthy(home) && !b.Tx.snapshot.lacks(home) {
		return Target{home, plan.HealthyShard}, nil
	}
	return b.anyShard(r.snap, db.Name, plan.HealthyShard)
}

// Describers implements exec.Session.
func (r *Statement) Describers(databases []string) (list []exec.Describer) {
	type keyspaceUse struct {
		positions map[string]int // in list, by shard name
		isFixed   bool           // one of the databases is not on all shards
	}
	keyspaces := map[*discovery.Keyspace]*keyspaceUse{}
	for _, name := range databases {
		// The plan may have been made for another user.
		db := r.snap.Databases[name]
		isVisible := r.b.Route.Visible == nil || r.b.Route.Visible(name)
		if db == nil || db.IsDropped() || !isVisible {
			continue
		}
		to, err := r.describer(db)
		if err != nil { // a database that does not serve yet must not hide the others
			continue
		}
		use := keyspaces[db.Keyspace]
		if use == nil {
			use = &keyspaceUse{positions: map[string]int{}}
			keyspaces[db.Keyspace] = use
		}
		use.isFixed = use.isFixed || len(db.Shards) < len(db.Keyspace.Shards)
		at, isListed := use.positions[to.Shard.Name]
		if !isListed {
			at = len(list)
			use.positions[to.Shard.Name] = at
			list = append(list, exec.Describer{Shard: exec.ShardRef{Database: name, Shard: to.Shard.Name}})
		}
		list[at].Databases = append(list[at].Databases, name)
	}
	// Another shard can replace one that turns out to be down, provided that it has the databases
	// and no query of its own. Two queries could not share the connection of a transaction.
	for _, use := range keyspaces {
		for _, at := range use.positions {
			if !use.isFixed && len(use.positions) == 1 {
				list[at].Shard = exec.HomeOrAnyShard(list[at].Shard.Database)
			}
		}
	}
	if len(list) == 0 { // for the system schemas and the columns of the result
		list = append(list, exec.Describer{Shard: exec.AnyShard("")})
	}
	return list
}
