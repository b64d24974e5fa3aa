// Package planfence keeps a gateway from running a plan that lacks a change of a vschema, a change
// of a table's definition or a new global index. It is the gateway's side of package gatewayfence.
//
// The gateway learns of a change from the request of a fence, or from the server on a connection
// that the fence has not seen. It then refuses older plans, and counts those that are still
// running. On primaries, neither rule depends on a clock or on the gateway's contact with etcd. See
// docs/design/fence.md.
package planfence

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/schematrack"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
)

// ErrStale means that a statement was planned without a change that the gateway now knows. The
// query was not sent, and the statement must be planned again.
var ErrStale = errors.New("the plan is out of date")

// IsRefusal reports whether the fence has stopped a statement with err. Its server is working.
func IsRefusal(err error) bool {
	return errors.Is(err, ErrStale) || errcode.Has(err, errcode.VSchemaOutdated)
}

// Targets is the part of discovery.Watcher that a Fence uses.
type Targets interface {
	Current() *discovery.Snapshot
	Changed() <-chan struct{}
}

// Config configures a Fence.
type Config struct {
	Targets Targets
	// Reload must return only when Targets has every schema change that had ended on all shards
	// before the call.
	Reload func(ctx context.Context, database string) error
	// ReloadTables is like Reload, for the changes of some tables.
	ReloadTables func(ctx context.Context, database string, tables []string) error
	// IsAbandoned reports whether an open redefinition can change no definition any more, because
	// its owner is gone. It must return false if that is unknown.
	IsAbandoned func(ctx context.Context, db *discovery.Database, r *topov1.Redefinition) bool
	// StoredGeneration reads the generation of a database from etcd.
	StoredGeneration func(ctx context.Context, database string) (uint64, error)
}

// Fence has the state of one gateway. It is safe for concurrent use.
type Fence struct {
	cfg Config
	// resolved is nil after a change of records.
	resolved atomic.Pointer[requirements]
	// registration is nil until the gateway has joined the bus.
	registration atomic.Pointer[registration]
	verifying    singleflight.Group
	definitions  definitions
	replicas     replicas

	mu sync.Mutex
	// records has the highest generations that fences and servers have required.
	records map[gatewayfence.Key]uint64
	// foreign has the records that the topology is known not to have caused.
	foreign map[record]bool
	// stamps has, by tablet alias, the last stamp whose records are in records.
	stamps map[string]string
	// learned has, by database and index table, a time since which all new writes use that table.
	learned  map[string]map[string]time.Time
	sessions map[*Session]struct{}
}

// New creates a Fence.
func New(cfg Config) *Fence {
	return &Fence{
		cfg: cfg, records: map[gatewayfence.Key]uint64{}, foreign: map[record]bool{}, stamps: map[string]string{},
		learned: map[string]map[string]time.Time{}, sessions: map[*Session]struct{}{},
	}
}

func (f *Fence) current() *discovery.Snapshot { return f.cfg.Targets.Current() }

// Confirm answers the request of a fence.
func (f *Fence) Confirm(ctx context.Context, request *busv1.Fence) (*busv1.FenceReply, error) {
	// This precedes the count, and Session.Begin does the opposite. So either a statement is
	// counted, or it sees the requirement.
	for _, d := range request.GetDatabases() {
		f.require(map[gatewayfence.Key]uint64{gatewayfence.KeyOf(d.GetName()): d.GetGeneration()})
	}
	// Statements would wait for the vschema themselves, but commands without a plan do not. The
	// watch has normally delivered it before this request.
	watching, cancel := context.WithTimeout(ctx, confirmWait)
	defer cancel()
	var selections []selection
	for _, d := range request.GetDatabases() {
		_ = f.await(watching, d.GetName()) // the answer is true without it
		var indexedSince time.Time
		if len(d.GetIndexTables()) > 0 {
			// A gateway that does not use the servers need not load the schema. The reply lists
			// no connection, so one that is being opened is asked about again.
			if len(f.connections(request)) == 0 {
				return new(busv1.FenceReply), nil
			}
			var err error
			if indexedSince, err = f.learn(ctx, d.GetName(), d.GetIndexTables()); err != nil {
				return nil, err
			}
		}
		x := newSelection(f.current(), gatewayfence.Change{
			Database: d.GetName(), Tables: d.GetTables(), AllTables: d.GetAllTables(), DDL: d.GetDdl(),
			Redefined: d.GetRedefined(), AllWrites: d.GetAllWrites(), UnknownCode: d.GetUnknownCode(),
			KillsPrograms: d.GetKillsPrograms(),
		})
		x.generation = d.GetGeneration()
		x.indexedSince = indexedSince
		selections = append(selections, x)
	}
	old := f.countOld(selections)
	// The connections are listed after the count. A session may have given up on a statement that
	// its server is still running, and that connection has left the pool by now.
	return &busv1.FenceReply{OldStatements: &old, Connections: f.connections(request)}, nil
}

// connections returns the IDs of the open connections to the request's primaries, by tablet.
func (f *Fence) connections(request *busv1.Fence) map[string]*busv1.FenceReply_Connections {
	// A server that belongs to several keyspaces has a pool for each, and its process list does not
	// tell their connections apart.
	byAddr := map[string][]*discovery.Endpoint{}
	for _, keyspace := range f.current().Keyspaces {
		for _, shard := range keyspace.Shards {
			if shard.Primary != nil {
				byAddr[shard.Primary.Addr] = append(byAddr[shard.Primary.Addr], shard.Primary)
			}
		}
	}
	out := map[string]*busv1.FenceReply_Connections{}
	for _, endpoints := range byAddr {
		for _, asked := range endpoints {
			uptime, isAsked := request.GetUptimes()[asked.Alias]
			if !isAsked {
				continue
			}
			var ids []uint32
			for _, e := range endpoints {
				// A server that has restarted gives the IDs of its lost connections to others.
				ids = append(ids, e.Pool.ConnectionIDs(uptime.AsDuration())...)
			}
			if len(ids) > 0 {
				out[asked.Alias] = &busv1.FenceReply_Connections{Ids: ids}
			}
		}
	}
	return out
}

// countOld returns the number of sessions that may still run or commit a plan that is too old for
// one of the selections. It kills their programs if a selection asks for that.
func (f *Fence) countOld(selections []selection) (n uint32) {
	f.mu.Lock()
	sessions := slices.Collect(maps.Keys(f.sessions))
	f.mu.Unlock()
	for _, s := range sessions {
		if slices.ContainsFunc(selections, s.hasOld) {
			n++
			s.killProgram(selections)
		}
	}
	return n
}

// selection is a gatewayfence.Change, with all ways in which a statement can reach its tables.
type selection struct {
	gatewayfence.Change
	snap *discovery.Snapshot
	// viaRoutine is true if a routine uses one of the tables.
	viaRoutine bool
	// callsRunDDL is true if the change selects DDL, and a routine may run some.
	callsRunDDL bool

	// A plan is too old if it has a lower generation, or writes and began no later than
	// indexedSince.
	generation   uint64
	indexedSince time.Time
}

func newSelection(snap *discovery.Snapshot, c gatewayfence.Change) selection {
	x := selection{Change: c, snap: snap}
	x.callsRunDDL = c.DDL && schematrack.HasDDLRoutine(snap.Catalog.Database(c.Database))
	// Stored code may not write the keys of a global index, but an old vschema may have sent it to
	// the wrong shard.
	if len(c.Tables) > 0 {
		x.Tables, x.viaRoutine = schematrack.UsersOf(snap.Catalog.Database(c.Database), c.Tables)
	}
	return x
}

// includes reports whether a statement that uses a table, or anyRoutine, is among the selected.
func (x selection) includes(database, table string) bool {
	switch {
	case database != x.Database:
		return false
	case x.AllTables:
		return true
	case table == anyRoutine:
		return x.viaRoutine
	}
	return slices.ContainsFunc(withFollowers(x.snap, database, table), func(used string) bool {
		// A server with lower_case_table_names accepts any spelling.
		return slices.ContainsFunc(x.Tables, func(name string) bool { return strings.EqualFold(name, used) })
	})
}
