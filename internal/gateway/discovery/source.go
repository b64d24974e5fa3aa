package discovery

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// The source of an import appears in snapshots as the only shard of a keyspace of its own. While
// it serves, the imported databases are compact databases of that keyspace. See
// docs/design/import.md.

// source is the state of an import's source that outlives snapshots.
type source struct {
	endpoint *Endpoint
	// record is the latest one. Each login reads its password, so a new one needs no new pool,
	// and the gateway's own credentials may be reloaded before or after it is sealed again.
	record atomic.Pointer[topov1.Import]
}

// IsSource reports whether ks stands for the source of an import.
func (ks *Keyspace) IsSource() bool { return ks.Import != nil }

// OnSource reports whether the source of an import serves db, which may be nil.
func (db *Database) OnSource() bool { return db != nil && db.Keyspace.IsSource() }

// ChangedSides reports whether traffic was switched to or from the source of an import between the
// snapshots of before and db.
func (db *Database) ChangedSides(before *Database) bool {
	return !before.placeholder && db.OnSource() != before.OnSource()
}

// SourceDatabase returns the named database if the source of an import serves it, and otherwise
// nil. It does not allocate.
func (s *Snapshot) SourceDatabase(name string) *Database {
	if db := s.Databases[name]; db.OnSource() {
		return db
	}
	return nil
}

// servesFromSource reports whether this Watcher's snapshots send the statements of an import, which
// may be nil, to its source.
func (w *Watcher) servesFromSource(rec *topov1.Import) bool {
	if rec == nil {
		return false
	}
	isSwapped := rec.GetWorkflow() == w.cfg.SwappedImport
	return rec.GetSourceServes() != isSwapped
}

// buildSources adds the shard of each import to shards. superseded lists the pools of servers that
// another address has replaced. The caller must hold w.mu.
func (w *Watcher) buildSources(shards map[string][]*Shard, used map[string]bool) (superseded []*pool.Pool) {
	sources := map[string]*source{}
	for _, view := range w.views {
		for _, rec := range view.Record.GetImports().GetList() {
			keyspace := topo.SourceKeyspace(rec.GetWorkflow())
			key := sourceKey(keyspace, rec.GetSource())
			s := w.sources[keyspace]
			if s == nil || !isSameLogin(s.record.Load().GetSource(), rec.GetSource()) {
				if s != nil && s.endpoint.Addr != external.Addr(rec.GetSource()) {
					superseded = append(superseded, s.endpoint.Pool)
				}
				if replaced := w.endpoints[key]; replaced != nil {
					replaced.Pool.Close()
				}
				s = w.newSource(keyspace, rec)
			}
			s.record.Store(rec)
			sources[keyspace] = s
			w.endpoints[key] = s.endpoint
			used[key] = true

			record := topo.SourceShardRecord(rec)
			record.Serving = new(w.servesFromSource(rec))
			shards[keyspace] = []*Shard{{
				Name: record.GetName(), Term: record.GetTerm(), Serving: record.GetServing(), record: record,
				Primary: s.endpoint,
			}}
		}
	}
	w.sources = sources
	return superseded
}

// sourceKey is endpointKey for a source.
func sourceKey(keyspace string, server *topov1.ExternalServer) string {
	return external.Addr(server) + "/" + keyspace + "/"
}

// isSameLogin reports whether the connections for one record are valid for the other.
func isSameLogin(a, b *topov1.ExternalServer) bool {
	sameAccount := external.Addr(a) == external.Addr(b) && a.GetUser() == b.GetUser()
	sameAccount = sameAccount && a.GetWorkerUser() == b.GetWorkerUser()
	return sameAccount && a.GetTls() == b.GetTls() && slices.Equal(a.GetCa(), b.GetCa())
}

func (w *Watcher) newSource(keyspace string, first *topov1.Import) *source {
	s := new(source)
	s.record.Store(first)
	addr := external.Addr(first.GetSource())
	login := func(id *pool.Identity) (client.Config, error) {
		rec := s.record.Load()
		cfg, err := external.Config(rec.GetSource(), w.cfg.Login)
		if err != nil {
			return cfg, fmt.Errorf("log in to %s: %w", addr, err)
		}
		// The gateway's own statements, such as those that load the catalog, have no identity.
		if worker := rec.GetSource().GetWorkerUser(); id == nil && worker != "" {
			return external.AsAccount(cfg, worker), nil
		}
		if id == nil || id.SourceGrants == nil {
			return cfg, nil
		}
		return external.AsAccount(cfg, external.AccountFor(rec, id.User, *id.SourceGrants).Name), nil
	}
	create := func(ctx context.Context, id *pool.Identity) error {
		rec := s.record.Load()
		cfg, err := external.Config(rec.GetSource(), w.cfg.Login)
		if err != nil {
			return err
		}
		return external.AccountFor(rec, id.User, *id.SourceGrants).Create(ctx, cfg)
	}
	// Without latestTerm, the endpoint accepts a read-only server. The source may be a replica.
	s.endpoint = &Endpoint{
		Alias: addr, Addr: addr, Type: "primary", Keyspace: keyspace, Shard: topo.SourceShard, health: new(health),
		Pool: w.cfg.NewSourcePool(addr, &pool.External{Login: login, CreateAccount: create, Mark: external.Mark}),
	}
	return s
}

// onSource returns the input for a database that the source of an import serves. It keeps the
// generation, which fences may require, and the barriers.
func onSource(stored vschema.Input, rec *topov1.Import) vschema.Input {
	return vschema.Input{
		Keyspace: topo.SourceKeyspace(rec.GetWorkflow()), Shards: []string{topo.SourceShard}, Home: stored.Home,
		Generation: stored.Generation, Barriers: stored.Barriers,
		// Clients that still connect to the source directly take their locks there, as does stored
		// code.
		JSON: `{"own_named_locks": true}`,
	}
}

// addPlaceholder gives ks a first database that no statement can name. Statements without tables
// reach the shards through it.
func (ks *Keyspace) addPlaceholder() {
	record := &topov1.Database{Name: &ks.Name, Keyspace: &ks.Name, Home: vschema.DefaultHome()}
	db := ks.addDatabase(&topo.Database{Name: ks.Name, Keyspace: ks.Name, Record: record}, true)
	db.placeholder = true
}

// noteSwitches handles the databases that change sides with snap. The caller must hold w.mu.
func (w *Watcher) noteSwitches(before, snap *Snapshot) {
	if len(w.sources) == 0 && !before.HasSource {
		return
	}
	switched := map[string]bool{}
	for name, db := range snap.Databases {
		if old := before.Databases[name]; old != nil && db.ChangedSides(old) {
			switched[name] = true
		}
	}
	if len(switched) == 0 {
		return
	}
	// As after new routing rules, the side that now serves is unblocked within moments.
	w.rulesChangedAt = time.Now()
	// The other side has other triggers and no index tables, so planning must wait for a new load.
	kept := slices.DeleteFunc(slices.Collect(snap.Catalog.All()), func(db *catalog.Database) bool {
		return switched[db.Name]
	})
	snap.Catalog = catalog.New(snap.Catalog.Version(), kept...)
}
