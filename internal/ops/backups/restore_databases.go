package backups

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/schema"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/coderegistry"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/users"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file restores the records and vschemas of a keyspace's databases.

const (
	// databasesPerTxn and bytesPerTxn keep a transaction within etcd's limits.
	databasesPerTxn, bytesPerTxn = 100, 256 << 10
	// maxDatabaseNotes limits the notes about single databases, of which there may be thousands.
	maxDatabaseNotes = 20
)

// restoredKeyspace is a keyspace of a restore with its databases.
type restoredKeyspace struct {
	name, original string
	// versions and names are keyed by the original name of a database. names has the new one.
	versions map[string]backup.Versions
	names    map[string]string
	// stored has the databases that the keyspace has now, by new name.
	stored map[string]*topo.Database
	// keptIndexes is indexes.Restored.Complete, after repairIndexes.
	keptIndexes map[string][]string
}

// readKeyspace reads the archived and the present databases of a keyspace, by its new name.
func (r *restore) readKeyspace(ctx context.Context, name string) (*restoredKeyspace, error) {
	k := &restoredKeyspace{
		name: name, original: r.keyspaces()[name], names: map[string]string{}, stored: map[string]*topo.Database{},
	}
	a, err := r.sourceArchive()
	if err != nil {
		return nil, err
	}
	if k.versions, err = a.Databases(ctx, r.plan, k.original); err != nil {
		return nil, err
	}
	stored, err := r.Topo.Databases(ctx, name)
	if err != nil && !r.work.Dry() { // a dry run has not created the keyspace
		return nil, err
	}
	byDBName := map[string]string{}
	for _, d := range stored {
		k.stored[d.Name] = d
		byDBName[d.DBName] = d.Name
	}
	existing, err := r.Topo.VSchemaInputs(ctx)
	if err != nil {
		return nil, err
	}
	isTaken := func(name string) bool {
		_, exists := existing[name]
		return exists
	}
	for original, versions := range k.versions {
		switch d := versions[0]; {
		case d.IsFirst():
			k.names[original] = name
		case name == k.original:
			k.names[original] = original
		case byDBName[d.DBName] != "": // an earlier attempt has chosen it
			k.names[original] = byDBName[d.DBName]
		default:
			k.names[original] = backup.CopyName(name, original, isTaken)
		}
	}
	return k, nil
}

// definition returns the record and the vschema of the restored copy of d, whose archived vschema
// is text.
func (r *restore) definition(
	k *restoredKeyspace, d *topo.Database, text string,
) (rec *topov1.Database, vschema string, notes []string, err error) {
	if vschema, err = backup.SettleVSchema(text, d.Name, r.plan); err != nil {
		return nil, "", nil, run.Permanent(err)
	}
	isCopy := k.name != k.original
	if isCopy {
		if vschema, notes, err = backup.DetachVSchema(vschema, d.Name, k.names); err != nil {
			return nil, "", nil, run.Permanent(err)
		}
	}
	// No operation or workflow is resumed. Above all, a drop must not be.
	rec = proto.CloneOf(d.Record)
	rec.Operation = nil
	rec.ExtraShards = nil
	rec.Move = nil
	rec.State = topov1.DatabaseState_DATABASE_STATE_SERVING.Enum()
	rec.Keyspace = &k.name
	rec.Name = new(k.names[d.Name])
	if isCopy {
		rec.DbName = &d.DBName
	}
	return rec, vschema, notes, nil
}

// restoreCodeRecords gives the restored databases the records that their code had at the restore
// point. It asks no server, so a forged backup gains no record.
func (r *restore) restoreCodeRecords(ctx context.Context, k *restoredKeyspace) error {
	archived, err := r.topology(ctx)
	if err != nil {
		return err
	}
	records := coderegistry.Records(archived.Code())
	for original, name := range k.names {
		account := func(same string) string { return same }
		if k.name != k.original { // see finishTransactions
			account = func(string) string { return users.OwnerDefiner(k.name, name) }
		}
		if err := records.Carry(ctx, r.Topo, original, name, account); err != nil {
			return err
		}
	}
	return nil
}

// createDatabases stores the most likely version of each database that the keyspace lacks. Agents
// need the records before they can replay the unfinished transactions.
func (r *restore) createDatabases(ctx context.Context, keyspace string) error {
	k, err := r.readKeyspace(ctx, keyspace)
	if err != nil {
		return err
	}
	var changes []topo.Change
	var notes, renamed []string
	for _, original := range slices.Sorted(maps.Keys(k.versions)) {
		d, name := k.versions[original][0], k.names[original]
		if name != original && name != keyspace {
			renamed = append(renamed, original+" as "+name)
		}
		rec, vschema, found, err := r.definition(k, d, d.VSchema)
		if err != nil {
			return err
		}
		notes = append(notes, found...)
		// The new keyspace has come with an empty first database.
		isMissing := d.IsFirst() || k.stored[name] == nil
		if isMissing && !r.work.Dry() {
			change, err := topo.RestoreDatabase(k.stored[name], rec, vschema)
			if err != nil {
				return err
			}
			changes = append(changes, change)
		}
	}
	if len(renamed) > 0 {
		r.work.Note(keyspace, "its other databases are restored under new names: "+prose.List(renamed, 3))
	}
	r.noteSome(keyspace, notes)
	return r.commit(ctx, changes)
}

func (r *restore) noteSome(keyspace string, notes []string) {
	for _, note := range notes[:min(len(notes), maxDatabaseNotes)] {
		r.work.Note(keyspace, note)
	}
	if more := len(notes) - maxDatabaseNotes; more > 0 {
		r.work.Note(keyspace, "there are "+prose.Count(more, "more such note"))
	}
}

// commit makes changes in as few transactions as possible.
func (r *restore) commit(ctx context.Context, changes []topo.Change) error {
	for len(changes) > 0 {
		n := 0
		for size := 0; n < min(len(changes), databasesPerTxn) && size < bytesPerTxn; n++ {
			for _, op := range changes[n].Do {
				size += len(op.Value)
			}
		}
		if err := r.Topo.Commit(ctx, topo.Combine(changes[:n]...), topo.Change{If: r.work.Fence()}); err != nil {
			return fmt.Errorf("write the restored databases: %w", err)
		}
		changes = changes[n:]
	}
	return nil
}

// restoredServers is what the primaries of a restored keyspace have.
type restoredServers struct {
	*restore
	shards    []string
	primaries map[string]shards.Primary
	// present has the names of each shard's databases.
	present map[string]map[string]bool
}

func (r *restore) readServers(ctx context.Context, keyspace string) (*restoredServers, error) {
	s := &restoredServers{
		restore: r, shards: r.shardsOf(keyspace), primaries: map[string]shards.Primary{},
		present: map[string]map[string]bool{},
	}
	for _, shard := range s.shards {
		t, err := r.primary(ctx, keyspace, shard, anyStatus)
		if err != nil {
			return nil, err
		}
		s.primaries[shard] = shards.Primary{Keyspace: t.GetKeyspace(), Shard: shard, Tablet: t}
		s.present[shard] = map[string]bool{}
		err = s.query(ctx, shard, "SELECT SCHEMA_NAME FROM information_schema.SCHEMATA ORDER BY BINARY SCHEMA_NAME",
			func(row []string) { s.present[shard][row[0]] = true })
		if err != nil {
			return nil, fmt.Errorf("list the databases of %s/%s: %w", keyspace, shard, err)
		}
	}
	return s, nil
}

func (s *restoredServers) query(ctx context.Context, shard, sql string, row func([]string)) error {
	return schema.Client{Agents: s.Agents}.QueryPages(ctx, s.primaries[shard], sql, row)
}

// hasTable reports whether a shard has a table in d that meets a condition.
func (s *restoredServers) hasTable(ctx context.Context, shard string, d *topo.Database, where string) (bool, error) {
	found := false
	err := s.query(ctx, shard, "SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = "+value.String(d.DBName)+
		" AND "+where, func([]string) { found = true })
	return found, err
}

// hasRowsElsewhere reports whether a shard other than d's home has rows of a table.
func (s *restoredServers) hasRowsElsewhere(ctx context.Context, d *topo.Database, table string) (found bool, _ error) {
	for _, shard := range s.shards {
		if found || d.IsHome(shard) {
			continue
		}
		// The administrator must not run what a user has written into a view.
		isTable, err := s.hasTable(ctx, shard, d, "TABLE_TYPE <> 'VIEW' AND TABLE_NAME = "+value.String(table))
		if err == nil && isTable {
			err = s.query(ctx, shard, "SELECT 1 FROM (SELECT 1 FROM "+value.Ident(d.DBName)+"."+value.Ident(table)+
				move.NoView+" LIMIT 1) first_row", func([]string) { found = true })
		}
		if err != nil {
			return false, err
		}
	}
	return found, nil
}

// settleDatabases makes the records of a keyspace fit its restored servers. It can be repeated.
func (r *restore) settleDatabases(ctx context.Context, keyspace string) error {
	k, err := r.readKeyspace(ctx, keyspace)
	if err != nil {
		return err
	}
	s, err := r.readServers(ctx, keyspace)
	if err != nil {
		return err
	}
	var changes []topo.Change
	managed := map[string]bool{}
	for _, original := range slices.Sorted(maps.Keys(k.versions)) {
		versions, stored := k.versions[original], k.stored[k.names[original]]
		dbName := versions[0].DBName
		managed[dbName] = true
		d := versions.Existing(s.shards, func(shard string) bool { return s.present[shard][dbName] })
		if d == nil { // it had been dropped, or was created later
			if stored != nil {
				changes = append(changes, topo.ForgetDatabase(stored))
			}
			continue
		}
		change, err := s.settle(ctx, k, versions, d)
		if err != nil {
			return err
		}
		changes = append(changes, change)
	}
	var unknown []string
	for _, shard := range s.shards {
		for name := range s.present[shard] {
			if !managed[name] && topo.ValidateDatabaseName(name) == nil {
				unknown = append(unknown, name+" on "+shard)
			}
		}
	}
	if len(unknown) > 0 {
		slices.Sort(unknown)
		r.work.Note(keyspace, "the archived topology lacks "+prose.List(unknown, 5)+
			"; \"pelorus database adopt\" registers such a database")
	}
	return r.commit(ctx, slices.DeleteFunc(changes, func(c topo.Change) bool { return len(c.Do) == 0 }))
}

// settle returns the change that stores version d of a database, and removes the copies that an
// unfinished workflow has left on other shards.
func (s *restoredServers) settle(
	ctx context.Context, k *restoredKeyspace, versions backup.Versions, d *topo.Database,
) (topo.Change, error) {
	text, err := versions.WithMissingEntries(d.VSchema, func(table string) (bool, error) {
		return s.hasRowsElsewhere(ctx, d, table)
	})
	if err != nil {
		return topo.Change{}, err
	}
	rec, vschema, _, err := s.definition(k, d, text)
	if err != nil {
		return topo.Change{}, err
	}
	if d.IsDropped() {
		// The cut can precede the statements that have emptied it, or follow a new CREATE DATABASE.
		hasTables, err := s.hasTable(ctx, s.shards[0], d, "TRUE")
		if err != nil {
			return topo.Change{}, err
		}
		if !hasTables {
			rec.State = topov1.DatabaseState_DATABASE_STATE_DROPPED.Enum()
		}
	}
	for _, shard := range s.shards {
		wasAdded := func(v *topo.Database) bool { return slices.Contains(v.Record.GetExtraShards(), shard) }
		belongs := d.BelongsOn(shard) || text != d.VSchema // an added entry has made it spread
		if belongs || !s.present[shard][d.DBName] || !slices.ContainsFunc(versions, wasAdded) {
			continue
		}
		_, err := s.Agents.Agent(s.primaries[shard].Tablet).ExecuteSql(ctx,
			connect.NewRequest(&tabletv1.ExecuteSqlRequest{
				Sql: new("DROP DATABASE IF EXISTS " + value.Ident(d.DBName)), SkipForeignKeyChecks: new(true),
			}))
		if err != nil {
			return topo.Change{}, fmt.Errorf("drop the copy of database %s on shard %s: %w", d.Name, shard, err)
		}
	}
	return topo.RestoreDatabase(k.stored[k.names[d.Name]], rec, vschema)
}
