// Package indexddl creates, renames and drops the index tables of global indexes around one DDL
// statement or one change of a vschema. Gateways and control nodes share it. Package
// sql/globalindex decides what to do.
//
// Nothing is journaled. After a crash at any point, an index is complete, absent or still building,
// or its table is surplus. A control node then finishes the work. See
// docs/design/global-indexes.md.
package indexddl

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
)

const (
	// LockTimeout is how long a step may wait for the metadata lock of an index table. Writers
	// queue behind it meanwhile.
	LockTimeout = 10 * time.Second
	// endTimeout limits the work that goes on after the caller has been killed or has left.
	endTimeout = 2 * time.Minute
)

// Servers reaches the primaries of all serving shards of one database, with an internal account.
type Servers interface {
	// Run runs the steps on each primary, and returns when all primaries have stopped. It fails if
	// Step.Check does on any.
	Run(ctx context.Context, steps []globalindex.Step) error
	// HasRows reports whether a query returns a row on any primary.
	HasRows(ctx context.Context, check globalindex.Check) (bool, error)
	// Announce has all gateways reload some tables. It fails unless each of them confirms.
	Announce(ctx context.Context, tables []string) error
	// Schema returns a catalog that has the current index tables.
	Schema(ctx context.Context) (*catalog.Database, error)
}

// Operation is a Change whose statement may run.
type Operation struct {
	servers Servers
	log     *slog.Logger
	change  *globalindex.Change

	created []createdTable
	renames []globalindex.Rename // whose tables have both identities
	// unannounced names the index tables that gateways have yet to reload.
	unannounced []string
}

type createdTable struct{ name, owner string }

// Begin does all that must precede the statement. If it fails, the statement must not run.
// Otherwise the caller must call End, whatever becomes of the statement.
func Begin(ctx context.Context, servers Servers, change *globalindex.Change, log *slog.Logger) (*Operation, error) {
	o := &Operation{servers: servers, log: log, change: change}
	drop := namesOf(change.Drop)
	if err := o.prepare(ctx); err == nil {
		drop = append(drop, namesOf(change.Replaced)...)
	} else {
		// A gateway may not know the tables. The statement can run without them.
		log.Info("a control node will build the global indexes", "tables", change.Tables, "error", err)
		o.discard(ctx, func(string) bool { return true })
		for _, r := range o.renames {
			drop = append(drop, r.Table.Name)
		}
		o.renames = nil
	}

	if err := o.drop(ctx, drop); err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), endTimeout)
		defer cancel()
		o.discard(ctx, func(string) bool { return true })
		o.report(o.setIdentities(ctx, func(r globalindex.Rename) []catalog.IndexIdentity {
			return []catalog.IndexIdentity{r.From}
		}))
		o.report(servers.Announce(ctx, o.unannounced))
		return nil, fmt.Errorf("drop the global indexes that the change invalidates: %w", err)
	}

	if change.Proof == globalindex.AbsentBefore {
		o.discardUnproven(ctx)
	}
	return o, nil
}

// prepare creates and renames index tables, and makes every gateway write to them.
func (o *Operation) prepare(ctx context.Context) error {
	var steps []globalindex.Step
	for _, x := range o.change.Create {
		name := globalindex.TableName(rand.Uint64())
		o.created = append(o.created, createdTable{name: name, owner: x.Table.Name})
		o.unannounced = append(o.unannounced, name)
		steps = append(steps, globalindex.CreateStep(name, x.Identity))
	}
	o.renames = o.change.Renames
	if err := o.run(ctx, steps); err != nil {
		return err
	}
	if err := o.setIdentities(ctx, func(r globalindex.Rename) []catalog.IndexIdentity {
		return []catalog.IndexIdentity{r.From, r.To}
	}); err != nil || len(o.unannounced) == 0 {
		return err
	}
	if err := o.servers.Announce(ctx, o.unannounced); err != nil {
		return err
	}
	o.unannounced = nil
	return nil
}

// End does all that follows the statement, even if ctx is done. succeeded says that the statement
// has run on all shards. A failure is only logged, because it leaves nothing that is wrong.
//
// The caller must announce the returned index tables, before it acknowledges the statement.
func (o *Operation) End(ctx context.Context, succeeded bool) (changed []string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), endTimeout)
	defer cancel()
	// This comes first, because until then a gateway may read entries of the old values.
	if o.change.Voids() {
		now, err := o.servers.Schema(ctx)
		o.report(err)
		// The catalog of a gateway still has the tables that Begin has dropped.
		outdated := slices.DeleteFunc(namesOf(o.change.Outdated(now)), func(name string) bool {
			return slices.Contains(o.unannounced, name)
		})
		o.report(o.drop(ctx, outdated))
	}

	// A gateway claims by its own definition of the table. While that is the old one, it does not
	// claim in an index table that has only the new identity.
	checksAfter := o.change.Proof == globalindex.EmptyAfter && len(o.created) > 0
	changesDefinitions := len(o.change.Tables) > 0 // a vschema does not
	needsNewDefinitions := len(o.renames) > 0 || checksAfter
	if succeeded && changesDefinitions && needsNewDefinitions {
		err := o.servers.Announce(ctx, o.change.Tables)
		o.report(err)
		succeeded = err == nil
	}

	if succeeded {
		o.report(o.setIdentities(ctx, func(r globalindex.Rename) []catalog.IndexIdentity {
			return []catalog.IndexIdentity{r.To}
		}))
		if checksAfter {
			o.discardUnproven(ctx)
		}
		o.report(o.makeReadable(ctx))
	} else {
		// Some shards may have run the statement, so neither identity is known to have all rows.
		var renamed []string
		for _, r := range o.renames {
			renamed = append(renamed, r.Table.Name)
		}
		o.report(o.drop(ctx, renamed))
		o.discard(ctx, func(string) bool { return true })
	}

	o.report(o.dropOrphaned(ctx))
	slices.Sort(o.unannounced)
	return slices.Compact(o.unannounced)
}

// discardUnproven drops the created tables for which the proof does not hold.
func (o *Operation) discardUnproven(ctx context.Context) {
	isProven := map[string]bool{}
	for _, t := range o.created {
		if _, known := isProven[t.owner]; known {
			continue
		}
		isProven[t.owner] = !slices.ContainsFunc(o.change.Proof.Objections(t.owner), func(c globalindex.Check) bool {
			found, err := o.servers.HasRows(ctx, c)
			return found || err != nil
		})
	}
	o.discard(ctx, func(owner string) bool { return !isProven[owner] })
}

// discard drops the created tables of some owners. One that is left never becomes readable here.
func (o *Operation) discard(ctx context.Context, selected func(owner string) bool) {
	var names []string
	o.created = slices.DeleteFunc(o.created, func(t createdTable) bool {
		if !selected(t.owner) {
			return false
		}
		names = append(names, t.name)
		return true
	})
	o.report(o.drop(ctx, names))
}

func (o *Operation) makeReadable(ctx context.Context) error {
	var steps []globalindex.Step
	for _, t := range o.created {
		steps = append(steps, globalindex.ReadableStep(t.name))
		o.unannounced = append(o.unannounced, t.name)
	}
	return o.run(ctx, steps)
}

func (o *Operation) setIdentities(ctx context.Context, of func(globalindex.Rename) []catalog.IndexIdentity) error {
	var steps []globalindex.Step
	for _, r := range o.renames {
		steps = append(steps, globalindex.IdentityStep(r.Table.Name, of(r)...))
		o.unannounced = append(o.unannounced, r.Table.Name)
	}
	return o.run(ctx, steps)
}

// dropOrphaned asks the servers which tables are gone. DROP TABLE can fail for some of its tables
// or shards, and a repeated call of schema apply reports success without running it.
func (o *Operation) dropOrphaned(ctx context.Context) error {
	exists := map[string]bool{}
	var names []string
	for _, table := range o.change.Orphaned {
		owner := table.Identities[0].Table
		if _, known := exists[owner]; !known {
			found, err := o.servers.HasRows(ctx, globalindex.ExistsCheck(owner))
			if err != nil {
				return err
			}
			exists[owner] = found
		}
		if !exists[owner] {
			names = append(names, table.Name)
		}
	}
	return o.drop(ctx, names)
}

// drop retires and drops index tables. Each phase ends on all shards before the next starts.
func (o *Operation) drop(ctx context.Context, names []string) error {
	o.unannounced = append(o.unannounced, names...)
	var phases [][]globalindex.Step
	for _, name := range names {
		for i, step := range globalindex.DropSteps(name) {
			if i == len(phases) {
				phases = append(phases, nil)
			}
			phases[i] = append(phases[i], step)
		}
	}
	for _, steps := range phases {
		if err := o.run(ctx, steps); err != nil {
			return err
		}
	}
	return nil
}

func (o *Operation) run(ctx context.Context, steps []globalindex.Step) error {
	if len(steps) == 0 {
		return nil
	}
	return o.servers.Run(ctx, steps)
}

// report logs the failure of a step that a control node repairs.
func (o *Operation) report(err error) {
	if err != nil {
		o.log.Warn("a control node will repair the global indexes", "tables", o.change.Tables, "error", err)
	}
}

func namesOf(tables []*catalog.IndexTable) []string {
	names := make([]string, len(tables))
	for i, t := range tables {
		names[i] = t.Name
	}
	return names
}
