package trash

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file keeps clients away from the tables of a restore. The stop is in etcd, so it lasts
// through the crash of a control node, until the next one has finished or rolled back the restore.

const (
	// factStopped lists the databases that may have a redefinition or barriers of the workflow.
	factStopped = "stopped databases"
	// fenceTimeout limits the wait for older statements, during which newer ones wait too.
	fenceTimeout = 30 * time.Second
)

// stopWrites returns when no gateway can write the destinations, and nothing is in their way.
func (s Service) stopWrites(ctx context.Context, w *run.Work) error {
	// Both maps have tables by database.
	unwritable, logged := map[string][]string{}, map[string][]string{}
	err := s.eachPart(func(ctx context.Context, w *run.Work, r restore) error {
		unwritable[r.into] = append(unwritable[r.into], r.destinations()...)
		if err := s.carrySwaps(ctx, w, r); err != nil {
			return err
		}
		return s.withLogging(ctx, w, r, func(l logging) error {
			logged[r.into] = r.destinations()
			if err := s.addParents(ctx, l, unwritable); err != nil {
				return err
			}
			// Unlike the check after the hold, this one awaits events while clients can write.
			return s.checkUnstoppedCode(ctx, r, unwritable)
		})
	})(ctx, w)
	if err == nil {
		err = s.hold(ctx, w, unwritable, logged)
	}
	// Gateways read the stored code once for each generation of the hold. The DDL for which the
	// first fence has waited may have ended after that.
	if err == nil && len(logged) > 0 {
		err = s.hold(ctx, w, unwritable, logged)
	}
	// A client may have used a name since the first check.
	if err == nil {
		err = s.eachPart(func(ctx context.Context, w *run.Work, r restore) error {
			if err := s.checkUnstoppedCode(ctx, r, unwritable); err != nil {
				return err
			}
			if err := s.prepare(ctx, r, true); err != nil {
				return err
			}
			return s.withLogging(ctx, w, r, func(l logging) error { return l.checkReplaceable(ctx) })
		})(ctx, w)
	}
	if err != nil {
		// An older write may be waiting for a transaction that waits for the stop.
		_ = s.resumeWrites(ctx, w) // otherwise a later step or the rollback does it
	}
	return permanentIfRefusal(err)
}

// logRows logs the kept rows, and then searches for stored code once more. Gateways cannot hold
// what a control node defines or grants in the meantime. After a refusal, the rollback gives the
// consumers the tables as the servers have them.
func (s Service) logRows(ctx context.Context, w *run.Work) error {
	if err := s.eachLog(logging.logKept)(ctx, w); err != nil {
		return err
	}
	return s.eachLog(func(l logging, ctx context.Context) error {
		tables := map[string][]string{l.into: l.destinations()} // the parents have guard tables
		return permanentIfRefusal(s.checkUnstoppedCode(ctx, l.restore, tables))
	})(ctx, w)
}

// carrySwaps keeps older transactions away from a migration's copy that returns under a name for
// which gateways know no swap. Their snapshots may lack its rows. The fence of hold must follow.
func (s Service) carrySwaps(ctx context.Context, w *run.Work, r restore) error {
	mayBeCopy := r.isWholeDatabase() // its swaps were dropped with it
	if r.newName != "" || r.into != r.first().GetDatabase().GetName() {
		origin, err := s.Topo.Database(ctx, r.first().GetDatabase().GetName())
		if err != nil && !errors.Is(err, topo.ErrNotFound) {
			return err
		}
		isOfRestore := func(swap *topov1.TableSwap) bool {
			return swap.Table == nil || slices.Contains(r.tables(), swap.GetTable())
		}
		mayBeCopy = mayBeCopy || err != nil || slices.ContainsFunc(origin.Redefinitions.GetSwaps(), isOfRestore)
	}
	if !mayBeCopy {
		return nil
	}
	return s.Topo.RecordSwap(ctx, r.into, r.destinations(), w.Fence()...)
}

// expectCode is gatewayfence.Fence.ExpectCode for the stored code that returns with a database. An
// event can fire as soon as an agent has created it.
func (s Service) expectCode(ctx context.Context, _ *run.Work, r restore) error {
	if !r.isWholeDatabase() {
		return nil
	}
	objects := make([][]*stored.Object, len(r.shards))
	records := make([]*tabletv1.TrashRecord, len(r.shards))
	if err := fanout.All(fanout.Shards, r.shards, func(i int, sh *shard) error {
		conn, err := shards.Dial(ctx, sh.primary, s.DBA)
		if err != nil {
			return fmt.Errorf("connect to shard %s: %w", sh.path(), err)
		}
		defer conn.Close()
		record, err := r.readWholeRecord(ctx, conn)
		if errcode.Has(err, errcode.NoSuchDropped) { // this shard creates nothing
			return nil
		}
		objects[i] = record.GetObjects()
		records[i] = record
		return err
	}); err != nil {
		return err
	}
	if err := s.registerCode(ctx, r, records); err != nil {
		return err
	}
	return s.Fence().ExpectCode(ctx, r.into, slices.Concat(objects...))
}

// hold stops the writes of unwritable, and all statements on logged. A TRUNCATE or CREATE TABLE in
// the middle of the logged rows would affect only the consumers. With a log, it also holds the
// code that checkUnstoppedCode cannot judge, and the DDL that would outdate that check.
func (s Service) hold(ctx context.Context, w *run.Work, unwritable, logged map[string][]string) error {
	databases, _ := w.Facts().Texts(factStopped)
	databases = slices.AppendSeq(databases, maps.Keys(unwritable))
	slices.Sort(databases)
	if err := cmp.Or(w.Set(factStopped, workflow.Texts(slices.Compact(databases))), w.Save(ctx)); err != nil {
		return err
	}
	var changes []gatewayfence.Change
	var heldKeyspaces []string
	for database, tables := range unwritable {
		d, err := s.Topo.Database(ctx, database)
		if errors.Is(err, topo.ErrNotFound) || err == nil && d.IsDropped() {
			continue // a foreign key can outlast the database of its parent
		}
		if err != nil {
			return err
		}
		keyspace, _, err := s.Topo.Keyspace(ctx, d.Keyspace)
		if err != nil {
			return err
		}
		holdsCode := keyspace.GetBinlog() != nil && len(tables) > 0
		if holdsCode {
			heldKeyspaces = append(heldKeyspaces, d.Keyspace)
		}
		var barriers vschema.Barriers
		for _, table := range logged[database] {
			barriers = append(barriers, vschema.Barrier{Workflow: w.ID(), Class: vschema.RowsBarrier, Table: table})
		}
		if err := s.Topo.StoreBarriers(ctx, database, barriers, w.Fence()...); err != nil {
			return err
		}
		stop := &topov1.Redefinition{
			Workflow: new(w.ID()), Tables: tables, Open: new(true), AllWrites: new(true), UnknownCode: &holdsCode,
		}
		if err := s.Topo.Redefine(ctx, database, stop, w.Fence()...); err != nil {
			return err
		}
		// Unlike the fence of DDL, this one also waits for open transactions that have written.
		changes = append(changes, gatewayfence.Change{Database: database, Tables: tables, UnknownCode: holdsCode})
	}
	ctx, cancel := context.WithTimeout(ctx, fenceTimeout)
	defer cancel()
	err := s.Fence().Require(ctx, changes...)
	for _, keyspace := range heldKeyspaces {
		err = cmp.Or(err, gatewayfence.AwaitUnknownCode(ctx, s.Topo, keyspace))
	}
	if err != nil && ctx.Err() != nil { // each further attempt would hold the writes for as long
		return run.Permanent(err)
	}
	return err
}

func (s Service) resumeWrites(ctx context.Context, w *run.Work) error {
	databases, _ := w.Facts().Texts(factStopped)
	for _, database := range databases {
		if err := cmp.Or(
			s.Topo.Redefine(ctx, database, &topov1.Redefinition{Workflow: new(w.ID())}, w.Fence()...),
			s.Topo.LowerBarriers(ctx, database, w.ID(), vschema.RowsBarrier, w.Fence()...),
		); err != nil {
			return err
		}
	}
	return nil
}

// addParents adds the parents of the tables to a map by database, and each table from which a
// cascade leads to a parent. Their writes then wait, and do not fail on a guard table. For a remote
// foreign key, which only gateways enforce, this takes the place of the guard table.
func (s Service) addParents(ctx context.Context, l logging, tablesOf map[string][]string) error {
	if l.newName != "" { // a copy has no foreign keys
		return nil
	}
	tables, err := l.readTables(ctx)
	if err != nil {
		return err
	}
	first, err := s.Topo.Database(ctx, l.db.Keyspace)
	if err != nil {
		return err
	}
	var pending [][2]string // databases and tables
	add := func(database, table string) {
		if database == first.DBName { // no other database has another name on the servers
			database = first.Name
		}
		if !slices.Contains(tablesOf[database], table) {
			tablesOf[database] = append(tablesOf[database], table)
			pending = append(pending, [2]string{database, table})
		}
	}
	for _, t := range tables {
		// A truncated table keeps the keys that it has now, and a dropped one gets its old ones.
		if err := s.eachParent(ctx, l.into, t.into, false, add); err != nil {
			return err
		}
		if t.KeptTable == nil {
			continue
		}
		def, err := ddl.ParseDefinition(string(t.GetDefinition()))
		if err != nil {
			return err
		}
		for _, key := range parse.ElementsOf[*parse.ForeignKeyDef](def.Elements) {
			add(cmp.Or(key.Parent.Schema.Name, l.into), key.Parent.Name.Name)
		}
	}
	for i := 0; i < len(pending); i++ {
		if err := s.eachParent(ctx, pending[i][0], pending[i][1], true, add); err != nil {
			return err
		}
	}
	return nil
}

// eachParent visits the parents of a table's present keys, both local and remote.
func (s Service) eachParent(
	ctx context.Context, database, table string, onlyCascades bool, visit func(database, table string),
) error {
	d, err := s.Topo.Database(ctx, database)
	if errors.Is(err, topo.ErrNotFound) || err == nil && d.IsDropped() {
		return nil
	}
	if err != nil {
		return err
	}
	doc, err := vschema.Parse(d.VSchema)
	if err != nil {
		return err
	}
	acts := func(rule string) bool { return rule == "CASCADE" || rule == "SET NULL" }
	visitKey := func(parentDatabase, parent, onDelete, onUpdate string) {
		if !onlyCascades || acts(onDelete) || acts(onUpdate) {
			visit(cmp.Or(parentDatabase, database), parent)
		}
	}
	for _, key := range doc.Tables[table].ForeignKeys {
		visitKey(key.ParentDatabase, key.ParentTable, key.OnDelete, key.OnUpdate)
	}
	primaries, err := shards.Primaries(ctx, s.Topo, database, nil)
	if err != nil {
		return err
	}
	home := max(0, slices.IndexFunc(primaries, func(p shards.Primary) bool { return d.IsHome(p.Shard) }))
	return s.QueryPages(ctx, primaries[home], "SELECT UNIQUE_CONSTRAINT_SCHEMA, REFERENCED_TABLE_NAME, DELETE_RULE, "+
		"UPDATE_RULE FROM information_schema.REFERENTIAL_CONSTRAINTS WHERE CONSTRAINT_SCHEMA = "+
		value.String(d.DBName)+" AND TABLE_NAME = "+value.String(table),
		func(row []string) { visitKey(row[0], row[1], row[2], row[3]) })
}

// checkReplaceable refuses to replace a table that a replica could not truncate.
func (l logging) checkReplaceable(ctx context.Context) error {
	tables, err := l.readTables(ctx)
	for _, t := range tables {
		if t.isLiveVersioned() && !slices.ContainsFunc(t.copies, isRestored) {
			return errcode.New(errcode.RestoreNameTaken, "table "+t.into, "a system-versioned table has its name")
		}
	}
	return err
}
