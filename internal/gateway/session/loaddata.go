package session

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/loaddata"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/keyed"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// relayInfile forwards a server's LOCAL INFILE request to the client, the file to the server, and
// the response to the client.
func (s *Session) relayInfile(c *pool.Conn, request []byte) error {
	// The server now waits for a file, so after any failure the connection is of no further use.
	if err := s.resp.Conn.WriteRaw(request); err != nil {
		c.Discard()
		return err
	}
	w := c.Wire()
	// On both connections, the query was packet 0 and the request packet 1.
	w.SetSeq(2)
	s.resp.Conn.SetSeq(2)
	if err := loaddata.Relay(s.resp.Conn, w); err != nil {
		c.Discard()
		return err
	}
	// The client sends its file only once.
	s.stmt.relayed = true
	defer func() { s.stmt.relayed = false }()
	return s.forward(c, wire.ResponseQuery, !s.back.Tx.Active())
}

// loadData runs LOAD DATA. For a single shard the file is relayed unchanged. For several shards it
// is parsed and converted to INSERT statements.
func (s *Session) loadData(running *statement, st *parse.LoadDataStmt) error {
	s.back.Crashes.Detach() // the file will take the statement's place in the read buffer
	snap, sql := running.snap, running.sql
	// The file exchange needs the packet numbers of a command that has only this statement.
	if running.more || running.continuation || running.binary {
		return s.fail(errcode.New(errcode.Unsupported, "LOAD DATA in a multi-statement query or prepared statement",
			"send it as a separate statement"))
	}
	// The file would be read on a database host, and on each shard a different one.
	if !st.Local {
		return s.fail(errcode.New(errcode.PrivilegeNeeded, "FILE (use LOAD DATA LOCAL INFILE)"))
	}
	if s.resp.Caps&wire.ClientLocalFiles == 0 {
		return s.fail(errcode.New(errcode.LocalInfileRefused))
	}
	name := cmp.Or(st.Table.Schema.Name, s.back.Route.Scope.Database)
	if name == "" {
		return s.fail(errcode.New(errcode.NoDatabase))
	}
	db := snap.Databases[name]
	if db == nil {
		return s.fail(unknownDatabase(name, st.Table.Name.Name, s.shared.MariaDB))
	}
	database := snap.VSchema.Database(name)
	targetsOneShard := s.back.Route.Scope.Shard != ""
	env := s.env(snap)
	// Only the catalog shows a view, and the global indexes that a table has even on a single
	// shard.
	isSpread := database != nil && database.Sharded
	hasRemoteKeys := database != nil && database.HasForeignKeys && !env.Conversion.SkipsForeignKeys
	if isSpread || hasRemoteKeys {
		if err := s.meta.LoadDatabase(name, !targetsOneShard); err != nil {
			return s.fail(err)
		}
		env.Catalog = s.shared.Targets.Current().Catalog
	}
	var table *vschema.Table
	if database != nil {
		table = database.Table(semantics.DeclaredName(env.Catalog, database, st.Table.Name.Name))
	}
	fast := &plan.Fast{Database: db.Name, Kind: plan.Unsharded}
	serverCanLoad := len(db.Shards) == 1 && !needsRouting(env, table)
	// A view can lead to a table with a remote foreign key.
	if def := env.Catalog.Table(name, st.Table.Name.Name); hasRemoteKeys && def != nil && def.View != nil {
		serverCanLoad = false
	}
	// In a spread database, only KeyspaceIDOfLoad can tell that the rows reach no inert trigger.
	if isSpread && env.Catalog.Database(name).HasGatewayTriggers() {
		serverCanLoad = false
	}
	if isSpread && !targetsOneShard {
		var err error
		if env.Temporary, err = s.temporary.forPlanning(st, env); err != nil {
			return s.fail(err)
		}
		if id := planner.KeyspaceIDOfLoad(sql, st, env); id != nil {
			fast = &plan.Fast{Database: db.Name, Kind: plan.Pinned, ID: id}
			serverCanLoad = true
			table = nil // the entry may be that of a table which a temporary one hides
		}
	}
	if serverCanLoad && !targetsOneShard {
		reaches, err := loadReachesOtherDatabase(s, st, sql, db)
		if err != nil {
			return s.fail(err)
		}
		serverCanLoad = !reaches
	}
	// The redo log cannot have the file, but it can have INSERT statements for its rows.
	if serverCanLoad && s.shared.Schemas != nil && !s.back.Tx.HasCreatedTemporary() {
		to, err := s.back.Find(snap, fast, sql, nil, nil)
		serverCanLoad = err != nil || !s.back.Tx.IsUnsafeBesides(to.Shard)
	}
	if !serverCanLoad && !targetsOneShard {
		return s.loadSharded(st, sql, name)
	}
	if table != nil && len(env.GlobalIndexes(table)) > 0 {
		running.ticket.Warn(errcode.New(errcode.GlobalIndexBypassed, table.String()))
	}
	running.plan = &plan.Plan{
		Class: plan.Write, Fast: fast, Databases: []string{db.Name},
		Tables:     []string{db.Name + "." + st.Table.Name.Name},
		Properties: props.Properties{Uses: props.SetsUserVars}, // the column list may assign them
		Replay:     keyed.Verdict{Reason: "LOAD DATA"},         // the redo log does not have the file
	}
	if st.Charset == "" { // the server then reads the file in the database's character set
		running.plan.Uses |= props.UsesDatabaseCharset
	}
	if err := planner.CheckGatewayOnly(running.plan, sql, st, env); err != nil {
		return s.fail(err)
	}
	running.plan.Effects = planner.EffectsOf(running.plan, sql, st, env)
	running.plan.UnknownCode = hasUnknownCode(st, running.plan, planner.NeedsOf(st, env), env)
	// With a stale vschema, the rows of a table that has been sharded would all go to the home.
	if err := s.enterFence(&running.query, snap); err != nil {
		return s.fail(err)
	}
	return s.runForwarded(running)
}

// loadReachesOtherDatabase reports whether a load into db uses another database, through its SET
// clause, a view or stored code, that is in another keyspace or in one with a spread database. The
// server could then lack that database, skip the triggers that gateways fire, or read one shard.
// Only the plan of an INSERT checks that.
func loadReachesOtherDatabase(s *Session, st *parse.LoadDataStmt, sql []byte, db *discovery.Database) (bool, error) {
	snap := s.stmt.snap
	if s.shared.Schemas == nil {
		return false, nil
	}
	isInOtherKeyspace := func(other *vschema.Database) bool { return other.Keyspace != db.Keyspace.Name }
	isBesideSpread := len(constraint.SpreadDatabases(snap.VSchema, db.Keyspace.Name)) > 0
	if !isBesideSpread && !slices.ContainsFunc(snap.VSchema.Databases(), isInOtherKeyspace) {
		return false, nil
	}
	// The code of each database can lead on to further ones, which must be loaded in turn.
	databases := []string{db.Name}
	for range maxPlanAttempts {
		if err := s.meta.LoadDatabases(databases, databases); err != nil {
			return false, err
		}
		env := s.env(s.meta.WithLoadedCatalog(snap))
		p := &plan.Plan{Databases: []string{db.Name}, Properties: env.Props().Derive(props.Statement{
			Src: sql, Tree: st, Class: plan.Write, Database: db.Name,
			Tables: []string{db.Name + "." + st.Table.Name.Name},
		})}
		for name := range p.Elsewhere { // addIndirect sees only this keyspace
			if other := snap.VSchema.Database(name.Database); other != nil && isInOtherKeyspace(other) {
				return true, nil
			}
		}
		var d dependencies
		d.addDatabase(db.Name, env)
		for _, n := range planner.NeedsOf(st, env) {
			d.addDatabase(cmp.Or(n.Alias.Database, n.Database), env)
		}
		d.addIndirect(p, snap, env)
		if isBesideSpread || len(d.databases) <= len(databases) {
			return isBesideSpread && len(d.databases) > 1, nil
		}
		databases = d.databases
	}
	return true, nil
}

// loadSharded parses the client's file and inserts the rows in batches.
func (s *Session) loadSharded(st *parse.LoadDataStmt, sql []byte, database string) error {
	if st.XML {
		return s.fail(errcode.New(errcode.Unsupported, "LOAD XML",
			"load into an unsharded table and INSERT .. SELECT from it"))
	}
	in := loaddata.NewFile(s.resp.Conn)
	rows, err := loaddata.NewReader(in, loaddata.FormatOf(st))
	if err != nil {
		return s.fail(errcode.New(errcode.Unsupported, err.Error(),
			"load into an unsharded table and INSERT .. SELECT from it"))
	}
	rows.Reserve = s.back.TryReserveMemory
	// Fields are assigned to columns by position, so an outdated catalog would misplace values.
	if err := s.meta.LoadDatabase(database, true); err != nil {
		return s.fail(err)
	}
	s.shared.Schemas.Check(s.back.WaitContext(), database,
		shardschema.Changes{Names: []string{strings.Clone(st.Table.Name.Name)}})
	into, err := loaddata.TargetOf(s.back.Route.Snapshot().Catalog.Database(database), st, sql, s.back.Mode)
	if err != nil {
		return s.fail(err)
	}
	// LOCAL implies IGNORE only without REPLACE.
	into.Strict = into.Replace && !s.vars.Conversion().Lenient
	const localInfileRequest = 0xfb
	if err := s.resp.Packet(append([]byte{localInfileRequest}, st.File...)); err != nil {
		return err
	}
	ok, loadErr := s.loadRows(rows, into)
	// The client sends its whole file before it reads a response, even an error.
	if err := in.Drain(); err != nil {
		return fmt.Errorf("read local file: %w", err)
	}
	if loadErr != nil {
		return s.flushErr(loadErr) // no retry: the client sends its file only once
	}
	s.last.rowCount = int64(ok.Affected)
	return s.resp.OK(ok, false)
}

// needsRouting reports whether the gateway must see the rows of a table, even on a single shard.
func needsRouting(env plan.Env, t *vschema.Table) bool {
	if t == nil {
		return false
	}
	writesOtherTables := plan.Copies(t) != nil || len(t.Owned()) > 0 || len(env.GlobalIndexes(t)) > 0
	generatesValues := env.AutoColumn(t) != ""
	return writesOtherTables || generatesValues || env.EnforcesKeys(t)
}
