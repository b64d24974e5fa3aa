package schema

import (
	"cmp"
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/batchdml"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/ddldriver"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// This file connects ddldriver.Direct with the statements that the agents run.

// maxStopAttempts limits the wait for older writes to about half a minute.
const maxStopAttempts = 8

// runDirect has each shard run the script's next statement by itself. It returns an error if no
// shard has got the statement. redefined is ddljournal.Result.Redefined.
func (s *script) runDirect(ctx context.Context, redefined []gatewayfence.Change) error {
	b := s.batch
	sql, tree := s.parse(b.statements[s.next])
	onlyOn, err := s.onlyShard(ctx, sql, tree)
	if err != nil {
		return err
	}
	direct := s.c.driver().Direct(s, ddldriver.Statement{
		SQL: sql, Tree: tree, Database: s.db.Name, Redefined: redefined, Announcement: s.announcementOf(tree),
		IsRepair: s.isRepair, MayHaveNoEffect: b.call.Retry || b.hasFailed(), Interrupt: ctx,
	})
	// This comes first, so that a statement which gives up has dropped no index.
	err = direct.StopWrites(func(attempt int, busy error) error {
		if attempt < maxStopAttempts {
			return nil
		}
		return errcode.Refused("cannot change the table: %v; repeat the command when it has ended", busy)
	})
	if err == nil {
		err = s.prepareIndexes(ctx, direct)
	}
	if err != nil {
		direct.End(ctx, false)
		return err
	}

	b.run(ctx, s.next, onlyOn)
	// A reset reads the shards, so it does no harm after a statement that only some of them ran.
	if tables := ddl.ResetTables(tree); len(tables) > 0 && b.isRunning() {
		s.c.resetCountersOf(ctx, s.vschemas.Database(s.db.Name), s.db.DBName, tables)
	}
	ending := direct.End(context.WithoutCancel(ctx), !b.hasFailed())
	if ending.Unstopped != nil {
		s.warnings = append(s.warnings, "writes may have gone on during the statement: "+ending.Unstopped.Error())
	}
	if ending.Unfenced != nil {
		s.warnings = append(s.warnings, ending.Unfenced.Error())
	}

	x := ddl.Of(tree)
	_, isSet := props.Body(tree).(*parse.SetStmt)
	switch {
	case x != nil && len(x.Opaque) == 0:
		s.noteChange(x)
	case !isWrite(tree) && !isSet:
		s.mayHideDDL = true
		s.catalogs.suspect(shardschema.Changes{All: true})
	}
	return nil
}

// announcementOf is ddldriver.ChangeOf for a statement that the agents run.
func (s *script) announcementOf(tree parse.Statement) *bus.SchemaChange {
	change := ddldriver.ChangeOf(tree, s.db.Name, "")
	if change != nil {
		// With a verb, gateways expect each server to count one more statement. An agent may skip
		// it.
		change.Verb = ""
		// The statement has the servers' names of databases, which gateways may not know.
		change.Database = s.db.Name
		change.OtherDatabases = nil
	}
	return change
}

// needsCatalog reports whether runDirect reads the tables of db, which may be nil.
func (s *script) needsCatalog(db *vschema.Database) bool {
	return mayHaveIndexes(db) || !s.isRepair && ddldriver.HomeOfEvents(db) != ""
}

// prepareIndexes calls ddldriver.Direct.PrepareIndexes, if the database can have global indexes.
// s.vschemas must be set.
func (s *script) prepareIndexes(ctx context.Context, direct *ddldriver.Direct) error {
	db, primaries := s.vschemas.Database(s.db.Name), s.batch.primaries
	if !mayHaveIndexes(db) {
		return nil
	}
	s.catalogs.suspectIndexes(db.Name)
	before, err := s.Schema(ctx, []string{db.Name}, nil)
	if err != nil {
		return err
	}
	servers := &indexServers{Client: s.c, keyspace: db.Name, database: s.db.DBName, source: primaries[0]}
	// A canceled reshard can leave its tables on shards that do not serve. The index tables there
	// belong to those copies.
	serving := servingShardNames(db)
	serves := func(p shards.Primary) bool { return slices.Contains(serving, p.Shard) }
	anyServes := slices.ContainsFunc(primaries, serves)
	if !anyServes {
		servers.only = shardsOf(primaries)
	}
	tables, err := direct.PrepareIndexes(servers, before)
	if anyServes {
		s.indexed = append(s.indexed, tables...)
	}
	return err
}

// onlyShard returns the one shard that must run a statement, or "" for all of the batch. Events
// belong on the home, and writes that use only unsharded tables must stay away from the empty
// copies of those tables. It sets s.vschemas.
func (s *script) onlyShard(ctx context.Context, sql []byte, tree parse.Statement) (string, error) {
	schema, err := s.Schema(ctx, nil, nil)
	if err != nil || s.isRepair {
		return "", err
	}
	db, x := schema.VSchema.Database(s.db.Name), ddl.Of(tree)
	home := ddldriver.HomeOfEvents(db)
	isAboutEvent := x != nil && x.Object == catalog.Event
	if home == "" || !isAboutEvent && !isWrite(tree) {
		return "", nil
	}
	if isAboutEvent {
		return home, nil
	}
	if schema, err = s.Schema(ctx, []string{db.Name}, nil); err != nil {
		return "", err
	}
	id := schema.KeyspaceIDOf(db, string(sql), false)
	if at := vschema.Locate(db.Shards, id); id != nil && at >= 0 {
		return db.Shards[at].Name, nil
	}
	return "", nil
}

func isWrite(tree parse.Statement) bool {
	switch tree.(type) {
	case *parse.InsertStmt, *parse.UpdateStmt, *parse.DeleteStmt:
		return true
	}
	return false
}

// runBesideRestores runs the script's next statement. It refuses one that may write rows or define
// stored code while a restore from the trash holds such statements in the gateways.
func (s *script) runBesideRestores(ctx context.Context) error {
	_, tree := s.parse(s.batch.statements[s.next])
	if x := ddl.Of(tree); x != nil {
		if x.Verb == "DROP" || x.Object == "TABLE" || x.Object == "INDEX" {
			return s.runStatement(ctx)
		}
	}
	keyspace, _, err := s.c.Topo.Keyspace(ctx, s.db.Keyspace)
	if err != nil {
		return err
	}
	if keyspace.GetBinlog() == nil {
		return s.runStatement(ctx)
	}
	return gatewayfence.RunUnknownCode(ctx, s.c.Topo, s.db.Keyspace, s.runStatement)
}

// guardScans refuses the script's next statement if it may disturb a batched statement.
func (s *script) guardScans(ctx context.Context) error {
	// The script's own copy may be older than a barrier.
	vschemas, err := s.c.Topo.CompileVSchemas(ctx)
	if err != nil {
		return err
	}
	sql, tree := s.parse(s.batch.statements[s.next])
	x, env := ddl.Of(tree), plan.Env{VSchema: vschemas, Database: s.db.Name, Mode: s.mode}
	for _, scan := range batchdml.Scans(env) {
		if scan.Database.Keyspace != s.db.Keyspace {
			continue
		}
		schema, err := s.Schema(ctx, slices.Compact([]string{s.db.Name, scan.Database.Name}), nil)
		if err != nil {
			return err
		}
		env.Catalog = schema.Catalog
		err = cmp.Or(batchdml.CheckDDL(vschemas, s.db.Name, x), batchdml.CheckKeyDDL(env, sql, x, scan.Database.Name))
		hasNoCode := x != nil && (x.Verb == "DROP" || slices.Contains([]string{"TABLE", "INDEX"}, x.Object))
		if err == nil && !hasNoCode {
			err = scan.CheckProgram(env, sql, []string{s.db.Name})
		}
		if err != nil {
			return err
		}
	}
	return nil
}
