package onlineddl

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// fenceTimeout limits the wait for the gateways to load a vschema. One that is paused takes up
	// to ten seconds.
	fenceTimeout = 25 * time.Second
	// maxEditAttempts limits the attempts to write a vschema that others are writing too.
	maxEditAttempts = 8
)

// holdKeys makes remote the foreign keys that must be so during the move, and keeps other
// statements from making them local. It returns the schema that results.
func (m *mover) holdKeys(ctx context.Context, w *run.Work) (constraint.Schema, error) {
	all, err := m.routesOf(w)
	if err != nil {
		return constraint.Schema{}, err
	}
	for attempt := 1; ; attempt++ {
		s, err := m.readSchema(ctx)
		if err != nil {
			return s, err
		}
		// The plan would see the shards of a table with different definitions.
		if err := checkNoSwitch(s, m.database); err != nil {
			return s, err
		}
		change, err := m.planHold(s, all)
		if err != nil {
			return s, err
		}
		// An event that a server runs would bypass the keys that become remote.
		if err := m.handEventsOver(ctx, s, change.After, all.goals()); err != nil {
			return s, err
		}
		err = m.convertKeys(ctx, w, s, change)
		if !errors.Is(err, topo.ErrConflict) || attempt == maxEditAttempts {
			return change.After, err
		}
	}
}

// checkNoSwitch fails while the cutover of a related table is unfinished. It has saved the keys
// that it will put on the swapped tables, so none may be converted.
func checkNoSwitch(s constraint.Schema, database string) error {
	for _, name := range placement.Related(s.VSchema, database) {
		if b, isHeld := s.VSchema.Database(name).Barriers().Find(vschema.RowsBarrier, ""); isHeld {
			return b.Err(name)
		}
	}
	return nil
}

// releaseKeys undoes holdKeys as far as the table's placement allows. A remote key is always
// correct, so it leaves the keys as they are if a server refuses one or stays unreachable.
func (m *mover) releaseKeys(ctx context.Context, w *run.Work) error {
	all, err := m.routesOf(w)
	if err != nil {
		return err
	}
	vschemas, err := m.Topo.CompileVSchemas(ctx)
	if err != nil {
		return err
	}
	db := vschemas.Database(m.database)
	held := slices.DeleteFunc(all.tables(), func(table string) bool {
		return db == nil || db.Document().Moving[table].Workflow != m.ID
	})
	if len(held) == 0 {
		return nil
	}
	hasRemoteKeys := func(table string) bool {
		t := db.Table(table)
		return t != nil && len(t.ForeignKeys)+len(t.Children) > 0
	}
	if slices.ContainsFunc(held, hasRemoteKeys) {
		err := m.returnKeys(ctx, w, held)
		givesUp := run.IsPermanent(err) || w.Attempt() >= cleanupAttempts
		if err == nil || !givesUp || ctx.Err() != nil {
			return err
		}
		w.Warn(anyOf(held) + ": the gateways go on enforcing its foreign keys: " + prose.OneLine(err.Error()))
	}
	return m.deps.editVSchema(ctx, m.database, func(doc *vschema.Document) {
		for _, table := range held {
			doc.EditMove(table, func(state *vschema.MoveDoc) { state.Workflow = "" })
		}
	}, w.Fence()...)
}

func (m *mover) returnKeys(ctx context.Context, w *run.Work, tables []string) error {
	s, err := m.readSchema(ctx)
	if err != nil {
		return err
	}
	if err := checkNoSwitch(s, m.database); err != nil {
		return err
	}
	change, err := placement.PlanRelease(s, m.database, tables...)
	if err != nil {
		return run.Permanent(err)
	}
	return m.convertKeys(ctx, w, s, change)
}

// convertKeys applies the Documents and Conversions of a change that was planned from s. At every
// moment, the servers or all gateways enforce each key.
func (m *mover) convertKeys(ctx context.Context, w *run.Work, s constraint.Schema, change *placement.Change) error {
	var toLocal, toRemote []placement.Conversion
	for _, k := range change.Conversions {
		if k.ToRemote {
			toRemote = append(toRemote, k)
		} else {
			toLocal = append(toLocal, k)
		}
	}
	// An earlier attempt may have dropped them.
	toRemote, err := m.unfinished(ctx, toRemote)
	if err != nil {
		return err
	}
	converts := len(toLocal)+len(toRemote) > 0

	if err := m.alterKeys(ctx, s, toLocal); err != nil {
		m.withdrawKeys(ctx, s, toLocal)
		return err
	}
	if err := w.Point("keys added"); err != nil {
		return err
	}
	store, err := m.Topo.VSchemaChange(ctx, editsOf(s, change.Documents))
	if err != nil {
		return err
	}
	if converts {
		store = topo.Combine(store, lastPlacement())
	}
	if len(store.Do) > 0 {
		if err := m.Topo.Commit(ctx, store, topo.Change{If: w.Fence()}); err != nil {
			return err
		}
	}
	if err := w.Point("keys stored"); err != nil || len(toRemote) == 0 {
		return err
	}
	if err := m.deps.fence(ctx, keyTables(change.After.VSchema, toRemote)...); err != nil {
		return err
	}
	return m.alterKeys(ctx, s, toRemote)
}

// editsOf returns the edits that give the databases of s other documents.
func editsOf(s constraint.Schema, documents map[string]string) (edits []topo.VSchemaEdit) {
	for name, text := range documents {
		if before := s.VSchema.Database(name).Input().JSON; before != text {
			edits = append(edits, topo.VSchemaEdit{Database: name, Before: before, After: text})
		}
	}
	return edits
}

// lastPlacement returns the change that gives topo.LastPlacementKey a new value.
func lastPlacement() topo.Change {
	return topo.Change{Do: []topo.Op{{Key: topo.LastPlacementKey, Value: []byte(rand.Text())}}}
}

// keyTables returns the children and the parents of remote keys, by database.
func keyTables(vschemas *vschema.Cluster, keys []placement.Conversion) (changes []gatewayfence.Change) {
	tables := map[string][]string{}
	for _, k := range keys {
		for _, remote := range vschemas.Database(k.Database).Table(k.Table).ForeignKeys {
			if remote.Name != k.Key {
				continue
			}
			for _, t := range []*vschema.Table{remote.Child, remote.Parent} {
				tables[t.Database.Name] = append(tables[t.Database.Name], t.Name)
			}
		}
	}
	for database, names := range tables {
		changes = append(changes, gatewayfence.Change{Database: database, Tables: names})
	}
	return changes
}

// fence returns when no gateway runs a statement with an older vschema than the stored one.
func (d Deps) fence(ctx context.Context, changes ...gatewayfence.Change) error {
	ctx, cancel := d.Topo.WithTimeout(ctx, fenceTimeout, attemptRequests)
	defer cancel()
	return d.Schemas.Fence().Require(ctx, changes...)
}

// byTable groups conversions by their child table, and otherwise keeps their order.
func byTable(keys []placement.Conversion) (groups [][]placement.Conversion) {
	for _, k := range keys {
		i := slices.IndexFunc(groups, func(group []placement.Conversion) bool {
			return group[0].Database == k.Database && group[0].Table == k.Table
		})
		if i < 0 {
			i = len(groups)
			groups = append(groups, nil)
		}
		groups[i] = append(groups[i], k)
	}
	return groups
}

// keyServer is a session on one shard of a table whose keys are converted.
type keyServer struct {
	shard string
	conn  *client.Conn
	// pending has the conversions that the server still needs.
	pending []placement.Conversion
}

// withKeyServers calls fn with all shards of a database, unless none needs any of the conversions.
// Those must be of one table.
func (m *mover) withKeyServers(ctx context.Context, keys []placement.Conversion, fn func([]keyServer) error) error {
	d, err := m.deps.resolve(ctx, keys[0].Database)
	if err != nil {
		return err
	}
	servers, err := m.connectAll(ctx, d)
	defer closeAll(servers)
	if err != nil {
		return fmt.Errorf("convert the foreign keys of table %s: %w", keys[0].Table, err)
	}
	err = forEach(servers, func(i int, s keyServer) error {
		shard, conn := s.shard, s.conn
		// Without the checks, ADD reads no rows.
		if err := conn.ExecAll(ctx, "SET SESSION foreign_key_checks = 0"+allowNonStandardKeys); err != nil {
			return onShard(shard, err)
		}
		for _, k := range keys {
			_, rows, err := conn.QueryAll(ctx, "SELECT 1 FROM information_schema.referential_constraints WHERE "+
				"constraint_schema = "+value.String(d.DBName)+" AND table_name = "+value.String(k.Table)+
				" AND constraint_name = "+value.String(k.Key))
			if err != nil {
				return onShard(shard, err)
			}
			if exists := len(rows) > 0; exists == k.ToRemote {
				servers[i].pending = append(servers[i].pending, k)
			}
		}
		return nil
	})
	if err == nil && slices.ContainsFunc(servers, func(s keyServer) bool { return len(s.pending) > 0 }) {
		err = fn(servers)
	}
	if err != nil {
		return fmt.Errorf("convert the foreign keys of table %s: %w", keys[0].Table, err)
	}
	return nil
}

// unfinished returns those of the conversions that some server still needs.
func (m *mover) unfinished(ctx context.Context, keys []placement.Conversion) (found []placement.Conversion, _ error) {
	for _, group := range byTable(keys) {
		if err := m.withKeyServers(ctx, group, func(servers []keyServer) error {
			for _, k := range group {
				if slices.ContainsFunc(servers, func(s keyServer) bool { return slices.Contains(s.pending, k) }) {
					found = append(found, k)
				}
			}
			return nil
		}); err != nil {
			return nil, err
		}
	}
	return found, nil
}

// alterKeys runs conversions on the servers that still need them. Clients wait for one table at a
// time, so their pause does not grow with the number of tables. The error is permanent if a server
// refuses a conversion.
func (m *mover) alterKeys(ctx context.Context, s constraint.Schema, keys []placement.Conversion) error {
	for _, group := range byTable(keys) {
		if err := m.withKeyServers(ctx, group, func(servers []keyServer) error {
			database, table := group[0].Database, group[0].Table
			return m.whileHeld(ctx, database, []string{table}, relatives(s, database, table), servers, func() error {
				return forEach(servers, func(_ int, server keyServer) error { return server.convert(ctx) })
			})
		}); err != nil {
			return err
		}
	}
	return nil
}

// convert runs the pending conversions.
func (s keyServer) convert(ctx context.Context) error {
	for _, k := range s.pending {
		_, err := s.conn.Exec(ctx, marker.ChangeComment+marker.KeysChangeID+" */ "+k.SQL)
		if movement.IsRejected(err) && !errno.IsLockConflict(err) {
			err = run.Permanent(err)
		}
		if err != nil {
			return fmt.Errorf("shard %s: key %s: %w", s.shard, k.Key, err)
		}
	}
	return nil
}

// allowNonStandardKeys continues a SET statement. MySQL 8.4 otherwise refuses a foreign key whose
// parent columns are not unique, even one that the database has had before.
const allowNonStandardKeys = " /*!80400 , restrict_fk_on_non_standard_key = OFF */"

// withdrawKeys drops keys that only some servers have accepted. One that stays does no harm, since
// the gateways enforce the same rule, and the next move of its table drops it.
func (m *mover) withdrawKeys(ctx context.Context, s constraint.Schema, keys []placement.Conversion) {
	for _, group := range byTable(keys) {
		for i, k := range group {
			group[i].ToRemote = true
			group[i].SQL = "ALTER TABLE " + value.Ident(k.Table) + " DROP FOREIGN KEY " + value.Ident(k.Key)
		}
		_ = m.alterKeys(ctx, s, group)
	}
}

// announceAltered makes the gateways read the definitions of tables.
func (j *job) announceAltered(ctx context.Context, database string, tables []string) {
	ctx, cancel := j.Topo.WithTimeout(ctx, announceTimeout, announceRequests)
	defer cancel()
	// Gateways also learn by themselves.
	_ = bus.Announce(ctx, j.Topo, bus.SchemaChange{Database: database, Verb: "ALTER", Object: "TABLE", Names: tables})
}

// editVSchema applies edit to the stored vschema of a database. It writes nothing if that changes
// nothing, or if the database is gone.
func (d Deps) editVSchema(ctx context.Context, database string, edit func(*vschema.Document), conds ...topo.Cmp) error {
	for attempt := 1; ; attempt++ {
		db, err := d.Topo.Database(ctx, database)
		if errors.Is(err, topo.ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		doc, err := vschema.Parse(db.VSchema)
		if err != nil {
			return fmt.Errorf("parse the vschema of %s: %w", database, err)
		}
		before := doc.Encode()
		edit(doc)
		after := doc.Encode()
		if after == before {
			return nil
		}
		change, _, err := db.Change(topo.DatabaseEdit{VSchema: &after})
		if err == nil {
			err = d.Topo.Commit(ctx, change, topo.Change{If: conds})
		}
		if !errors.Is(err, topo.ErrConflict) || attempt == maxEditAttempts {
			return err
		}
	}
}
