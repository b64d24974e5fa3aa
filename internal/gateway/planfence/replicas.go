package planfence

import (
	"context"
	"slices"
	"sync"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// This file remembers how far replicas have applied schema changes. A fence's record precedes its
// change in the binlog, and follows all earlier ones.

// maxMatches limits the entries of replicas.matches. A forgotten one costs a query.
const maxMatches = 10_000

// Applied has the generations that a replica had recorded at some moment. It is immutable.
type Applied map[gatewayfence.Key]uint64

// Of returns the generation of a database, or 0 if none is known.
func (a Applied) Of(database string) uint64 { return a[gatewayfence.KeyOf(database)] }

type replicas struct {
	mu      sync.Mutex
	records map[string]gatewayfence.Records // by tablet alias
	matches map[replicaTable]match
}

type replicaTable struct{ alias, database, table string }

// match is the state of the gateway in which a replica's table agreed with the catalog.
type match struct {
	definition    *catalog.Table
	redefinitions *topov1.Redefinitions
}

func (r *replicas) recordsOf(ep *discovery.Endpoint) gatewayfence.Records {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.records[ep.Alias]
}

// LastApplied returns an earlier result of ReadApplied, or nil.
func (f *Fence) LastApplied(ep *discovery.Endpoint) Applied {
	return f.replicas.recordsOf(ep).Generations
}

// ReadApplied asks a replica for its records. c must be outside a transaction, and must be
// discarded after an error.
func (f *Fence) ReadApplied(ctx context.Context, ep *discovery.Endpoint, c *pool.Conn) (Applied, error) {
	if !c.Identity().IsUser() { // see Session.Admit
		return nil, nil
	}
	r := &f.replicas
	known := r.recordsOf(ep)
	records, err := gatewayfence.Read(ctx, c.Conn, known.Stamp)
	if err != nil || records.Stamp == known.Stamp {
		return known.Generations, err
	}
	f.require(records.Generations)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.records == nil {
		r.records = map[string]gatewayfence.Records{}
	}
	r.records[ep.Alias] = records
	return records.Generations, nil
}

// AwaitRequired returns when the current snapshot has every vschema of a database that the gateway
// has seen in a server's records. It fails with errcode.VSchemaOutdated after a short wait.
func (f *Fence) AwaitRequired(ctx context.Context, database string) error {
	return f.await(ctx, database)
}

// HasMatch reports whether NoteMatch has accepted these arguments.
func (f *Fence) HasMatch(ep *discovery.Endpoint, db *discovery.Database, def *catalog.Table) bool {
	r := &f.replicas
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.matches[replicaTable{ep.Alias, db.Name, def.Name}] == match{def, db.Redefinitions}
}

// NoteMatch records that a replica has the column types of def, unless it may yet leave them.
// applied must be from before the comparison.
func (f *Fence) NoteMatch(ep *discovery.Endpoint, db *discovery.Database, def *catalog.Table, applied Applied) {
	if mayChangeAndReturn(db.Redefinitions, def.Name, applied.Of(db.Name)) {
		return
	}
	r := &f.replicas
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.matches == nil || len(r.matches) >= maxMatches {
		r.matches = map[replicaTable]match{}
	}
	r.matches[replicaTable{ep.Alias, db.Name, def.Name}] = match{def, db.Redefinitions}
}

// mayChangeAndReturn reports whether a replica that has recorded a generation may lack two changes
// of a table. Before a migration and its revert, it agrees with the catalog only for now.
func mayChangeAndReturn(all *topov1.Redefinitions, table string, applied uint64) bool {
	lacking := 0
	for _, r := range all.GetList() {
		if r.GetGeneration() > applied && slices.Contains(r.GetTables(), table) {
			lacking++
		}
	}
	return lacking > 1 || all.GetForgotten() > applied
}
