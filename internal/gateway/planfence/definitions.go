package planfence

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// This file keeps a write from running with an old definition of a table.
//
// DDL opens a redefinition in the vschema record, runs a fence, changes the tables, and closes the
// redefinition. After the fence, every write is planned with a snapshot that has the redefinition.
// While it is open, the write waits. Once it is closed, the write needs a catalog that was read
// after the gateway had learned of the closing. Neither rule relies on an announcement or a clock.

const (
	// abandonmentInterval is how often waiting writes ask whether the owner of a redefinition is
	// gone.
	abandonmentInterval = time.Second
	// ownerTimeout limits that question.
	ownerTimeout = 5 * time.Second
)

// dependsOnDefinitions reports whether the gateway has used the catalog to decide what a plan
// writes, or where. A forwarded write to a sharded table has, since the catalog gave the position
// of its sharding key and showed that no key needs a check on other shards. Only a write that goes
// unchanged to the one shard of its tables is left to the server.
func dependsOnDefinitions(p *plan.Plan) bool {
	isOnItsOnlyShard := p.Fast != nil && (p.Fast.Kind == plan.Unsharded || p.Fast.Kind == plan.Pinned)
	return p.Class == plan.Write && !isOnItsOnlyShard
}

// mayChangeRows also covers what dependsOnDefinitions leaves to a server, including CALL and a
// query that calls a stored function. New code counts too, because an event can run it at once.
func mayChangeRows(p *plan.Plan) bool {
	if p.Class == plan.DDL {
		return len(p.CodeReaches) > 0
	}
	return p.Writes() || p.Uses&props.CallsStored != 0
}

// mayHaveChangedFiring reports whether a redefinition may have given gateways triggers to fire.
// Only a later catalog shows that a write or a CALL can still be left to a server.
func mayHaveChangedFiring(r *topov1.Redefinitions) bool {
	return r.GetForgotten() > 0 || slices.ContainsFunc(r.GetList(), (*topov1.Redefinition).GetAllWrites)
}

// definitions records which redefinitions the gateway's catalog includes.
type definitions struct {
	reloading singleflight.Group

	mu         sync.RWMutex
	byDatabase map[string]loadedDefinitions
}

// loadedDefinitions is the part of definitions for one database. Slices and maps are immutable.
type loadedDefinitions struct {
	// From version catalogVersion on, the catalog includes all closed redefinitions up to
	// generation, and the open ones whose generations are in abandoned.
	catalogVersion, generation uint64
	abandoned                  []uint64

	// From version codeVersion on, the catalog was read after the gateway had learned of holds,
	// which has a generation for each database that has held unknown code.
	codeVersion uint64
	holds       map[string]uint64

	// open caches the selections of the open redefinitions in source, for the tables in schema.
	// Finding the views and triggers that reach a table takes too long for every write.
	open   []openRedefinition
	source *topov1.Redefinitions
	schema *catalog.Database
}

type openRedefinition struct {
	record *topov1.Redefinition
	writes selection
}

func (d *definitions) of(database string) loadedDefinitions {
	d.mu.RLock()
	defer d.mu.RUnlock()
	return d.byDatabase[database]
}

// update changes the state of a database. snap tells which other databases have been dropped.
func (d *definitions) update(snap *discovery.Snapshot, database string, change func(*loadedDefinitions)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.byDatabase == nil {
		d.byDatabase = map[string]loadedDefinitions{}
	}
	state, exists := d.byDatabase[database]
	if !exists {
		isDropped := func(name string, _ loadedDefinitions) bool { return snap.Databases[name] == nil }
		maps.DeleteFunc(d.byDatabase, isDropped)
	}
	change(&state)
	d.byDatabase[database] = state
}

// RedefinitionError means that a write must wait, because DDL is changing a table on which its plan
// depends. The caller should pass it to Fence.AwaitRedefinition.
type RedefinitionError struct {
	Database     string
	Redefinition *topov1.Redefinition
	// isForCode is true if BeginUnknownCode has failed. The tables may then be another tenant's.
	isForCode bool
}

func (e *RedefinitionError) Error() string { return e.Timeout().Error() }

// Timeout returns the error for a client that has waited for too long.
func (e *RedefinitionError) Timeout() error {
	if e.isForCode {
		return errcode.New(errcode.HeldByWorkflow, "a table that this statement may reach",
			e.Redefinition.GetWorkflow())
	}
	return errcode.New(errcode.HeldByWorkflow, "table "+e.Redefinition.GetTables()[0], e.Redefinition.GetWorkflow())
}

// CheckDefinitions must precede Session.Begin, with the same snapshot and plan. It fails with a
// *RedefinitionError, with ErrStale, or with errcode.SchemaUnavailable if no server can be read. It
// reads the changed tables once after each redefinition, and otherwise sends nothing.
func (f *Fence) CheckDefinitions(ctx context.Context, snap *discovery.Snapshot, p *plan.Plan) (err error) {
	if f == nil || !mayChangeRows(p) {
		return nil
	}
	findDatabase(p, func(database string) bool {
		if db := snap.Databases[database]; db != nil && db.Redefinitions != nil {
			err = f.checkDatabase(ctx, snap, db, p)
		}
		return err != nil
	})
	return err
}

func (f *Fence) checkDatabase(
	ctx context.Context, snap *discovery.Snapshot, db *discovery.Database, p *plan.Plan,
) error {
	state := f.definitions.of(db.Name)
	var lastClosed uint64
	hasOpen := false
	needsCatalog := dependsOnDefinitions(p) || p.Class != plan.DDL && mayHaveChangedFiring(db.Redefinitions)
	// An import redefines the tables on the shards. Reading those of its source must not count.
	needsCatalog = needsCatalog && !db.OnSource()
	for _, r := range db.Redefinitions.GetList() {
		if r.GetOpen() {
			hasOpen = hasOpen || !slices.Contains(state.abandoned, r.GetGeneration())
		} else if needsCatalog {
			lastClosed = r.GetGeneration()
		}
	}
	// Another session's reload may be for an older snapshot, so one is not always enough.
	for state.generation < lastClosed {
		if err := f.reloadClosed(ctx, db); err != nil {
			return err
		}
		state = f.definitions.of(db.Name)
	}
	if needsCatalog && snap.Catalog.Version() < state.catalogVersion {
		return errcode.Wrap(errcode.VSchemaChanged, ErrStale, db.Name)
	}
	if !hasOpen {
		return nil
	}
	for _, open := range f.openRedefinitions(snap, db, state) {
		if !slices.Contains(state.abandoned, open.record.GetGeneration()) && open.writes.includesPlan(p) {
			return &RedefinitionError{Database: db.Name, Redefinition: open.record}
		}
	}
	return nil
}

func (f *Fence) openRedefinitions(
	snap *discovery.Snapshot, db *discovery.Database, state loadedDefinitions,
) (open []openRedefinition) {
	schema := snap.Catalog.Database(db.Name)
	if state.source == db.Redefinitions && state.schema == schema {
		return state.open
	}
	for _, r := range db.Redefinitions.GetList() {
		if r.GetOpen() {
			open = append(open, openRedefinition{r, writesTo(snap, db.Name, r.GetTables(), topo.StopsAllWrites(r))})
		}
	}
	f.definitions.update(f.current(), db.Name, func(state *loadedDefinitions) {
		state.open = open
		state.source = db.Redefinitions
		state.schema = schema
	})
	return open
}

// writesTo selects the writes whose plans depend on the definitions of some tables. With
// all, it selects every write that uses the tables.
func writesTo(snap *discovery.Snapshot, database string, tables []string, all bool) selection {
	return newSelection(snap, gatewayfence.Change{Database: database, Tables: tables, Redefined: true, AllWrites: all})
}

// reloadClosed reads the tables of the closed redefinitions in db that the catalog may lack. It may
// instead wait for another session that does the same with another snapshot.
func (f *Fence) reloadClosed(ctx context.Context, db *discovery.Database) error {
	// Other sessions wait for the result, so a KILL must not end the read. It has its own timeout.
	shared := context.WithoutCancel(ctx)
	done := f.definitions.reloading.DoChan(db.Name, func() (_ any, err error) {
		loaded := f.definitions.of(db.Name).generation
		latest := loaded
		var tables []string
		for _, r := range db.Redefinitions.GetList() {
			if !r.GetOpen() && r.GetGeneration() > loaded {
				tables = append(tables, r.GetTables()...)
				latest = r.GetGeneration()
			}
		}
		switch {
		case latest == loaded:
			return nil, nil
		case db.Redefinitions.GetForgotten() > loaded:
			err = f.cfg.Reload(shared, db.Name)
		default:
			err = f.cfg.ReloadTables(shared, db.Name, tables)
		}
		if err != nil {
			// The cause is kept as text, because a server's error is no response to the statement.
			return nil, errcode.Wrap(errcode.SchemaUnavailable, errors.New(err.Error()), db.Name)
		}
		current := f.current()
		f.definitions.update(current, db.Name, func(state *loadedDefinitions) {
			state.generation = latest
			state.catalogVersion = max(state.catalogVersion, current.Catalog.Version())
		})
		return nil, nil
	})
	select {
	case result := <-done:
		return result.Err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// AwaitRedefinition waits until the redefinition of e has been closed or abandoned, and then
// returns ErrStale. It returns e if ctx ends first.
func (f *Fence) AwaitRedefinition(ctx context.Context, e *RedefinitionError) error {
	generation := e.Redefinition.GetGeneration()
	isSame := func(r *topov1.Redefinition) bool { return r.GetGeneration() == generation }
	tick := time.NewTicker(abandonmentInterval)
	defer tick.Stop()
	var checked <-chan singleflight.Result
	for {
		// The channel is taken before the state is read, so that no change in between is missed.
		changed := f.cfg.Targets.Changed()
		db := f.current().Databases[e.Database]
		isOpen := db != nil && slices.ContainsFunc(db.Redefinitions.GetList(), isSame)
		if !isOpen || slices.Contains(f.definitions.of(e.Database).abandoned, generation) {
			return errcode.Wrap(errcode.VSchemaChanged, ErrStale, e.Database)
		}
		select {
		case <-changed:
		case <-checked:
		case <-tick.C:
			checked = f.definitions.reloading.DoChan(fmt.Sprint(e.Database, "/", generation), func() (any, error) {
				return nil, f.reloadIfAbandoned(db, e.Redefinition)
			})
		case <-ctx.Done():
			return e
		}
	}
}

// reloadIfAbandoned treats an open redefinition as closed if its owner is gone.
func (f *Fence) reloadIfAbandoned(db *discovery.Database, r *topov1.Redefinition) error {
	ctx, cancel := context.WithTimeout(context.Background(), ownerTimeout)
	defer cancel()
	if !f.cfg.IsAbandoned(ctx, db, r) {
		return nil
	}
	if err := f.cfg.ReloadTables(context.Background(), db.Name, r.GetTables()); err != nil {
		return err // the next check tries again
	}
	current := f.current()
	f.definitions.update(current, db.Name, func(state *loadedDefinitions) {
		abandoned := []uint64{r.GetGeneration()}
		for _, other := range db.Redefinitions.GetList() {
			if slices.Contains(state.abandoned, other.GetGeneration()) {
				abandoned = append(abandoned, other.GetGeneration())
			}
		}
		state.abandoned = abandoned
		state.catalogVersion = max(state.catalogVersion, current.Catalog.Version())
	})
	return nil
}

// isRedefinedSince reports whether snap has a redefinition on which p depends, and that is newer
// than a generation.
func isRedefinedSince(snap *discovery.Snapshot, database string, generation uint64, p *plan.Plan) bool {
	db := snap.Databases[database]
	if db == nil || !mayChangeRows(p) {
		return false
	}
	isInTheWay := func(r *topov1.Redefinition) bool {
		// The closed stop of a vschema can only have changed the table's entry, which the caller
		// compares.
		stopsAll := r.GetAllWrites() || r.GetOpen() && topo.StopsAllWrites(r)
		return r.GetGeneration() > generation && writesTo(snap, database, r.GetTables(), stopsAll).includesPlan(p)
	}
	mayHaveMissedOne := db.Redefinitions.GetForgotten() > generation && p.Class != plan.DDL
	return mayHaveMissedOne || slices.ContainsFunc(db.Redefinitions.GetList(), isInTheWay)
}

// Reread reads a table again that a server has shown to differ from def, as after DDL that no
// gateway has run. It returns ErrStale if the catalog then has another definition, and otherwise
// nil.
func (f *Fence) Reread(ctx context.Context, database string, def *catalog.Table) error {
	if f == nil {
		return nil
	}
	if err := f.cfg.ReloadTables(ctx, database, []string{def.Name}); err != nil {
		return errcode.Wrap(errcode.SchemaUnavailable, errors.New(err.Error()), database)
	}
	if now := f.current().Catalog.Table(database, def.Name); now != nil && now.SameDefinition(def) {
		return nil
	}
	return errcode.Wrap(errcode.VSchemaChanged, ErrStale, database)
}
