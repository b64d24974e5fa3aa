package backups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/coderegistry"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/schema/indexbuild"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/topo/users"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file gives the filled staging tables their names.

// withoutCutover keeps cutovers away while publish runs. A movement ignores staging tables, and
// copies a table once it has its name. It would miss a rename after its final position.
//
// If a cutover has come since the copy, the attempt fails, and the next one copies the rows again.
func withoutCutover(publish func(*partRestore, context.Context) error) func(*partRestore, context.Context) error {
	return func(r *partRestore, ctx context.Context) error {
		if r.work.Dry() {
			return nil
		}
		if _, isFilled := r.work.Facts().Flag(factFilled); !isFilled {
			if err := r.copyRows(ctx); err != nil {
				return err
			}
		}
		claims := []*claim.Claim{claim.RunsDDL.On(claim.Path{Keyspace: r.keyspace, Database: r.into})}
		// A cutover can last longer than run.Hold waits. The step's timeout limits this wait.
		if err := retry.Poll(ctx, pollInterval, func() (bool, error) {
			conflicts, err := run.Conflicts(ctx, r.Topo, r.work.ID(), claims...)
			return len(conflicts) == 0, err
		}); err != nil {
			return err
		}
		return run.Hold(ctx, r.Topo, "the last step of "+r.work.ID(), claims, func(ctx context.Context) error {
			if err := r.beginPublishing(ctx); err != nil {
				return err
			}
			// The rename of a table is journaled DDL, which takes the same claim.
			return publish(r, run.Inherit(ctx, claims))
		})
	}
}

// beginPublishing sets factPublishing, or ends the pass if its shards no longer own the rows.
func (r *partRestore) beginPublishing(ctx context.Context) error {
	if _, hasBegun := r.work.Facts().Flag(factPublishing); hasBegun {
		return nil
	}
	_, _, err := r.target(ctx)
	if errors.Is(err, errCutOver) {
		// Without its code, the error is not permanent.
		return errors.Join(errCutOver, r.work.Set(factFilled, nil), r.work.Set(factPass, nil))
	}
	if err != nil {
		return err
	}
	if err := r.work.Set(factPublishing, workflow.Flag(true)); err != nil {
		return err
	}
	return r.work.Save(ctx)
}

// editVSchema stores the changes of edit to the database of the copy, unless edit returns false.
func (r *partRestore) editVSchema(ctx context.Context, edit func(*vschema.Document, *topov1.Database) bool) error {
	// DDL on other tables writes the same document.
	return retry.Poll(ctx, pollInterval, func() (bool, error) {
		d, err := r.Topo.Database(ctx, r.into)
		if err != nil {
			return false, err
		}
		doc, err := vschema.Parse(d.VSchema)
		if err != nil {
			return false, err
		}
		record := proto.CloneOf(d.Record)
		if !edit(doc, record) {
			return true, nil
		}
		update := topo.DatabaseEdit{VSchema: new(doc.Encode())}
		if !proto.Equal(record, d.Record) {
			update.Record = record
		}
		change, _, err := d.Change(update)
		if err != nil {
			return false, err
		}
		err = r.Topo.Commit(ctx, change, topo.Change{If: r.work.Fence()})
		if errors.Is(err, topo.ErrConflict) {
			return false, nil
		}
		return true, err
	})
}

// isRenamed reports whether the staging table has got its name. It first waits for a rename that an
// earlier attempt has left to the DDL journal.
func (r *partRestore) isRenamed(ctx context.Context) (bool, error) {
	rename := claim.Defines.On(claim.Path{Keyspace: r.keyspace, Database: r.into, Tables: []string{r.interimName()}})
	if err := retry.Poll(ctx, pollInterval, func() (bool, error) {
		conflicts, err := run.Conflicts(ctx, r.Topo, r.work.ID(), rename)
		return len(conflicts) == 0, err
	}); err != nil {
		return false, err
	}
	var remains atomic.Bool
	err := r.onTargets(ctx, func(ctx context.Context, _ shards.Primary, conn *client.Conn) error {
		names, err := r.listStaging(ctx, conn)
		if len(names) > 0 {
			remains.Store(true)
		}
		return err
	})
	return !remains.Load(), err
}

func (m *Manager) isTablePublished(ctx context.Context, w *run.Work) fact.Truth {
	// The staging table is also missing between two passes.
	if _, hasBegun := w.Facts().Flag(factPublishing); !hasBegun {
		return fact.False
	}
	var renamed bool
	err := m.withPart(func(r *partRestore, ctx context.Context) (err error) {
		renamed, err = r.isRenamed(ctx)
		return err
	})(ctx, w)
	switch {
	// The staging tables have gone with their database or their shards.
	case errcode.Has(err, errcode.CannotCopy):
		return fact.False
	case err != nil:
		return fact.Unknown
	case renamed:
		return fact.True
	}
	return fact.False
}

// publishTable renames the staging table with journaled DDL. That changes all shards or none, fails
// if the name is taken, and gives the table its counter.
func (r *partRestore) publishTable(ctx context.Context) error {
	if renamed, err := r.isRenamed(ctx); err != nil || renamed {
		return err
	}
	if err := r.checkTarget(ctx); err != nil {
		return err
	}
	o, err := r.readOriginal(ctx)
	if err != nil {
		return err
	}
	d, primaries, err := r.target(ctx)
	if err != nil {
		return err
	}
	// The entry comes after the rows. With it, a global index could have been built during the
	// copy, and would lack the later rows.
	interim := r.interimName()
	if err := r.editVSchema(ctx, func(doc *vschema.Document, _ *topov1.Database) bool {
		return addEntry(doc, interim, r.placement(o, d, primaries), r.table)
	}); err != nil {
		return err
	}
	if err := r.renameStaging(ctx, []string{interim}); err != nil {
		return err
	}
	if d, _, err = r.target(ctx); err != nil {
		return err
	}
	res, err := r.Schemas.Apply(ctx, d, &controlv1.ApplySchemaRequest{
		Database: &r.into, Sql: new("RENAME TABLE " + value.Ident(interim) + " TO " + value.Ident(r.intoTable)),
	})
	if err != nil {
		return err
	}
	for _, result := range res.GetResults() {
		if result.Error != nil {
			return fmt.Errorf("rename the staging table on shard %s: %s", result.GetShard(), result.GetError())
		}
	}
	return nil
}

// renameStaging gives the ith staging table the ith name, on each server that has not done so yet.
func (r *partRestore) renameStaging(ctx context.Context, names []string) error {
	return r.onTargets(ctx, func(ctx context.Context, _ shards.Primary, conn *client.Conn) error {
		left, err := r.listStaging(ctx, conn)
		if err != nil {
			return err
		}
		var pairs []string
		for i, name := range names {
			if staging := r.staging(i); slices.Contains(left, staging) {
				pairs = append(pairs, value.Ident(staging)+" TO "+value.Ident(name))
			}
		}
		if len(pairs) == 0 {
			return nil
		}
		return conn.ExecAll(ctx, "RENAME TABLE "+strings.Join(pairs, ", "))
	})
}

// publishDatabase makes the filled database usable. It can be repeated.
func (r *partRestore) publishDatabase(ctx context.Context) error {
	contents := new(tabletv1.ExtractContents)
	if err := getMessage(r.work, factContents, contents); err != nil {
		return err
	}
	o, err := r.readOriginal(ctx)
	if err != nil {
		return err
	}
	text, notes, err := backup.DetachVSchema(o.doc.Encode(), r.database, map[string]string{r.database: r.into})
	if err != nil {
		return run.Permanent(err)
	}
	for _, note := range notes[:min(len(notes), maxDatabaseNotes)] {
		r.work.Note(r.into, note)
	}
	copied, err := vschema.Parse(text)
	if err != nil {
		return run.Permanent(err)
	}
	maps.DeleteFunc(copied.Tables, func(name string, _ vschema.TableDoc) bool { return reserved.IsInternalTable(name) })
	if r.into == r.database { // it takes the place of its dropped original
		copied.RequireExplicitRouting = o.doc.RequireExplicitRouting
	}

	// The vschema comes before the names, or a gateway would take each table for an unsharded one.
	if _, _, err := r.target(ctx); err != nil {
		return err
	}
	if err := r.editVSchema(ctx, func(doc *vschema.Document, record *topov1.Database) bool {
		*doc = *copied
		record.Sharding = o.Record.Sharding
		return true
	}); err != nil {
		return err
	}
	if err := r.Schemas.Fence().Require(ctx, gatewayfence.Change{Database: r.into, AllTables: true}); err != nil {
		return err
	}
	var names []string
	for _, t := range contents.GetTables() {
		names = append(names, t.GetName())
	}
	if err := r.renameStaging(ctx, names); err != nil {
		return err
	}
	if err := r.advanceOwnSequences(ctx, copied, contents); err != nil {
		return err
	}
	if err := r.createObjects(ctx, o, contents); err != nil {
		return err
	}
	if err := bus.Announce(ctx, r.Topo, bus.SchemaChange{Database: r.into}); err != nil {
		r.work.Note(r.into, "some gateways will learn of the tables with a delay: "+err.Error())
	}
	return nil
}

// advanceOwnSequences is restore.advanceSequences for the sequence tables within the copy.
func (r *partRestore) advanceOwnSequences(
	ctx context.Context, doc *vschema.Document, contents *tabletv1.ExtractContents,
) error {
	for _, t := range contents.GetTables() {
		auto := doc.Tables[t.GetName()].AutoIncrement
		if auto == nil {
			continue
		}
		sequence := strings.TrimPrefix(strings.ReplaceAll(auto.Sequence, "`", ""), r.into+".")
		isSequence := func(t *tabletv1.ExtractedTable) bool { return t.GetName() == sequence }
		if !slices.ContainsFunc(contents.GetTables(), isSequence) {
			continue
		}
		var mu sync.Mutex
		var highest int64
		if err := r.onTargets(ctx, func(ctx context.Context, _ shards.Primary, conn *client.Conn) error {
			_, rows, err := conn.QueryAll(ctx,
				"SELECT MAX("+value.Ident(auto.Column)+") FROM "+value.Ident(t.GetName())+move.NoView)
			if err != nil {
				return err
			}
			n, _ := strconv.ParseInt(rows[0][0].String(), 10, 63) // NULL counts as 0
			mu.Lock()
			defer mu.Unlock()
			highest = max(highest, n)
			return nil
		}); err != nil {
			return err
		}
		if err := r.onTargets(ctx, func(ctx context.Context, _ shards.Primary, conn *client.Conn) error {
			return conn.ExecAll(ctx, fmt.Sprintf("UPDATE %s SET next_id = GREATEST(next_id, %d) WHERE id = 0",
				value.Ident(sequence)+move.NoView, highest+1))
		}); err != nil {
			return err
		}
	}
	return nil
}

// vouchFor refuses the objects of a backup that the cluster had no record of, then or now. Any
// agent of the shard can have written the backup, and another one has read it.
func (r *partRestore) vouchFor(ctx context.Context, o *original, objects []*stored.Object) error {
	if len(objects) == 0 {
		return nil
	}
	repo, err := r.sourceRepo(r.spec.GetSource())
	if err != nil {
		return err
	}
	archived, err := backup.Archive{Repo: repo, Cluster: r.plan.GetCluster()}.Topology(ctx, r.plan.GetSnapshot())
	if err != nil {
		return err
	}
	return coderegistry.Vouch(ctx, r.Topo, coderegistry.DatabaseOf(o.Database), objects, archived.Code())
}

// createObjects creates the views and stored code, with the name of the copy in place of the
// original's. Those of the original's owner pass to the copy's owner, and all others keep their
// definers.
func (r *partRestore) createObjects(ctx context.Context, o *original, contents *tabletv1.ExtractContents) error {
	d, primaries, err := r.target(ctx)
	if err != nil {
		return err
	}
	definers, err := users.OwnerOfCopy(ctx, r.Topo, o.Keyspace, o.Name, d)
	if err != nil {
		return err
	}
	if err := r.Schemas.Fence().ExpectCode(ctx, d.Name, contents.GetObjects().GetObjects()); err != nil {
		return err
	}
	to := stored.Destination{From: o.DBName, To: d.DBName, Names: stored.Names(contents.GetObjects())}
	var code, events, views []*stored.Object
	var triggerTables []string
	for _, object := range contents.GetObjects().GetObjects() {
		if len(object.GetSql()) == 0 {
			r.work.Note(stored.Describe(object), "left out: "+cmp.Or(object.GetProblem(), "packages are not supported"))
			continue
		}
		definer := cmp.Or(definers[object.GetDefiner()], object.GetDefiner())
		translated := to.Translate(object, definer) // which also disables an event
		switch object.GetKind() {
		case stored.Sequence: // see createSequences
		case stored.View:
			views = append(views, translated)
		case stored.Event:
			events = append(events, translated)
		case stored.Trigger:
			triggerTables = append(triggerTables, object.GetTable())
			code = append(code, translated)
		default:
			code = append(code, translated)
		}
	}
	err = coderegistry.RegisterObjects(ctx, r.Topo, coderegistry.DatabaseOf(d), slices.Concat(code, events, views))
	if err != nil {
		return err
	}
	if len(events) > 0 {
		r.work.Note(r.into, "its events are disabled")
	}
	return r.onPrimaries(ctx, d, primaries, func(ctx context.Context, target shards.Primary, _ *client.Conn) error {
		apply := func(objects []*stored.Object, triggerTables []string) error {
			if len(objects) == 0 {
				return nil
			}
			_, err := r.Agents.Agent(target.Tablet).ApplyObjects(ctx, connect.NewRequest(&tabletv1.ApplyObjectsRequest{
				Workflow: new(r.work.ID()), Spreads: &d.Name, Revision: &d.VSchemaRevision, Database: &d.DBName,
				Create: objects, TriggerTables: triggerTables,
			}))
			return err
		}
		objects := code
		if d.IsHome(target.Shard) {
			objects = slices.Concat(code, events)
		}
		if err := apply(objects, slices.Compact(slices.Clone(triggerTables))); err != nil {
			return err
		}
		// A view may have lost its table long ago, or read a database that this shard lacks. The
		// agent creates all the others.
		err := apply(views, nil)
		if errno.Of(err) != 0 {
			r.work.Note(target.Shard, "not all views could be created: "+err.Error())
			return nil
		}
		return err
	})
}

// finish waits for the global indexes, and reports the result.
func (r *partRestore) finish(ctx context.Context) error {
	if r.work.Dry() {
		return nil
	}
	contents := new(tabletv1.ExtractContents)
	if err := getMessage(r.work, factContents, contents); err != nil {
		return err
	}
	results, err := r.results()
	if err != nil {
		return err
	}
	var rows uint64
	for _, result := range results {
		rows += result.GetRows()
	}
	d, err := r.liveDatabase(ctx, r.into)
	if err != nil {
		return err
	}
	var sharded []string
	if d != nil {
		doc, _ := vschema.Parse(d.VSchema) // an invalid one has no indexes
		for _, t := range contents.GetTables() {
			if name := cmp.Or(r.intoTable, t.GetName()); doc != nil && doc.Placement(name) == vschema.Sharded {
				sharded = append(sharded, name)
			}
		}
	}
	if len(sharded) > 0 {
		outcome := indexbuild.Await(ctx, r.Topo, r.Log,
			indexbuild.Request{Database: r.into, Tables: sharded, ForWorkflow: r.work.ID()})
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if outcome.Pending != "" {
			r.work.Note(r.into, "the global indexes will be built later: "+outcome.Pending)
		}
	}
	size := prose.Count(rows, "row")
	if r.table == "" {
		size = prose.Count(len(contents.GetTables()), "table") + " with " + size
	}
	return r.work.Set(FactResult, workflow.Text(fmt.Sprintf("%s has the %s that %s had at %s",
		r.copy(), size, r.original(), r.point())))
}
