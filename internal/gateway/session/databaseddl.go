package session

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/toposhare"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const (
	// probeTimeout limits the test of a shard that could become a home.
	probeTimeout = time.Second
	// ownSnapshotTimeout limits the wait for the gateway's own watch, which takes a few requests.
	ownSnapshotTimeout, ownSnapshotRequests = 3 * time.Second, 2
)

// databaseStatement returns stmt if it changes the record of a database, and otherwise nil. Other
// forms of ALTER DATABASE are ordinary DDL.
func databaseStatement(stmt parse.Statement) *parse.DDLStmt {
	x := ddl.Of(stmt)
	if x == nil || x.Object != "DATABASE" {
		return nil
	}
	if x.Verb == "ALTER" && x.Sharding == "" {
		return nil
	}
	return x
}

// runDatabaseStatement runs a result of databaseStatement.
func (s *Session) runDatabaseStatement(x *parse.DDLStmt, sql []byte) error {
	name := s.back.Route.Scope.Database
	if len(x.Tables) > 0 {
		name = strings.Clone(x.Tables[0].Name.Name) // it outlives the statement's text
	}
	if err := s.admitDatabaseStatement(x, name); err != nil {
		return s.fail(err)
	}
	if err := s.back.Commit(); err != nil {
		return s.fail(err)
	}
	// A drop waits for the transactions on its tables.
	defer s.killOnHangUp()()
	var ok wire.OK
	var err error
	switch x.Verb {
	case "CREATE":
		ok, err = s.createDatabase(x, name)
	case "DROP":
		ok, err = s.dropDatabase(x, name)
	default:
		ok, err = s.alterSharding(x, name, sql)
	}
	if err != nil {
		return s.fail(cmp.Or(s.back.Interrupted(), s.databaseError(err)))
	}
	ok.Warnings = uint16(len(s.stmt.conditions))
	// MariaDB keeps the previous warnings after a statement that has none and uses no table.
	if ok.Warnings > 0 || !s.shared.MariaDB {
		s.last.setWarnings(s.stmt.conditions...)
		s.stmt.conditions = nil
	}
	s.last.rowCount = int64(ok.Affected)
	return s.resp.OK(ok, s.stmt.more)
}

// admitDatabaseStatement makes the checks that a server would make. No server sees the statement
// in the user's session.
func (s *Session) admitDatabaseStatement(x *parse.DDLStmt, name string) error {
	needed := grant.Named(x.Verb)
	if x.OrReplace {
		needed |= grant.Drop
	}
	what := x.Verb + " DATABASE"
	imported := s.shared.Targets.Current().SourceDatabase(name)
	switch {
	case len(x.Tables) == 0 && x.Verb != "ALTER":
		return errcode.New(errcode.SyntaxError, what+" needs a name")
	case x.OrReplace && !s.shared.MariaDB:
		return errcode.New(errcode.SyntaxError, "MySQL has no CREATE OR REPLACE DATABASE")
	case x.OrReplace && x.IfNotExists:
		return wire.Errorf(errno.WrongUsage, "Incorrect usage of OR REPLACE and IF NOT EXISTS")
	case len(x.Opaque) > 0 && x.Verb != "ALTER":
		return errcode.New(errcode.SyntaxError, what+" has an unknown clause")
	case name == "":
		return errcode.New(errcode.NoDatabase)
	case route.SystemSchema(name), !s.user.account.Grants.On(name, "").Has(needed):
		return errcode.New(errcode.DatabaseDenied, s.user.login.User, name)
	case imported != nil && (x.Verb != "CREATE" || x.OrReplace):
		return errcode.New(errcode.NotOnSource, what, imported.Import.GetWorkflow())
	case !s.back.Route.Scope.Primary():
		return errcode.New(errcode.NotOnReplica, what)
	case s.back.Tx.Locked():
		return wire.Errorf(errno.LockedTablesActive,
			"Can't execute the given command because you have active locked tables or an active transaction")
	case s.vars.IsReadOnly():
		return wire.Errorf(errno.ReadOnlyTransaction, "Cannot execute statement in a READ ONLY transaction")
	}
	return nil
}

// databaseClient returns the client for a statement that needs etcd.
func (s *Session) databaseClient(x *parse.DDLStmt, name string) (databases.Client, error) {
	// The client may believe that the statement concerns only that shard.
	if s.back.Route.Scope.Shard != "" {
		return databases.Client{}, errcode.New(errcode.DatabaseOnShard, x.Verb, name)
	}
	// A tenant with a grant on a pattern must not be able to overload etcd.
	if !s.user.global.Has(grant.Named(x.Verb)) {
		if err := s.shared.TopoShares.AdmitRequest(s.back.WaitContext(), s.user.login.User); err != nil {
			return databases.Client{}, err
		}
	}
	return databases.Client{
		Topo: s.shared.Topo, Fence: s.requireVSchemas, IsUp: s.isShardUp,
		VSchemas: func() *vschema.Cluster { return s.shared.Targets.Current().VSchema },
	}, nil
}

// isShardUp reports whether the primary of a shard is writable now.
func (s *Session) isShardUp(ctx context.Context, keyspace, shard string) bool {
	ks := s.shared.Targets.Current().Keyspaces[keyspace]
	if ks == nil {
		return false
	}
	sh := ks.Shard(shard)
	if sh == nil || sh.Primary == nil || !sh.Primary.Healthy() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	c, err := sh.Primary.Get(ctx, 0, nil)
	if err != nil {
		return false
	}
	defer c.Release()
	return c.Ping(ctx) == nil // the pool may have returned a connection without using it
}

func (s *Session) createDatabase(x *parse.DDLStmt, name string) (wire.OK, error) {
	def := databases.Definition{Name: name, Keyspace: x.Keyspace, Sharding: shardingOf(x)}
	for _, o := range x.Options {
		// On MariaDB, DEFAULT says the same as no option.
		isDefault := o.Name != "COMMENT" && strings.EqualFold(o.Value, "DEFAULT")
		if !isDefault || !s.shared.MariaDB {
			def.Options = append(def.Options,
				&topov1.DatabaseOption{Name: new(o.Name), Value: new(strings.ToValidUTF8(o.Value, "?"))})
		}
	}
	snap := s.shared.Targets.Current()
	existing := liveDatabase(snap, name)
	// A replacement stays where the database is. The name of a keyspace leaves no choice.
	if beside := cmp.Or(existing, snap.Databases[s.back.Route.Scope.Database]); beside != nil {
		if def.Keyspace == "" && snap.Keyspaces[name] == nil {
			def.Keyspace = beside.Record.GetKeyspace() // the source of an import may serve it
		}
	}
	// Applications send this at every start, which must not depend on etcd. A drop returns only
	// after the gateways have seen it.
	if existing != nil && !x.OrReplace {
		return s.databaseExists(x, name)
	}
	client, err := s.databaseClient(x, name)
	if err != nil {
		return wire.OK{}, err
	}
	// A grant on a pattern allows any number of databases.
	if !s.user.global.Has(grant.Named(x.Verb)) {
		def.ChargedTo = s.user.login.User
		bytes := storedBytes(s.shared.Targets.Current(), def.ChargedTo) + toposhare.DatabaseBytes
		if err := s.shared.TopoShares.CheckStored(def.ChargedTo, bytes); err != nil {
			return wire.OK{}, err
		}
	}
	if err := s.addSessionCollation(&def); err != nil {
		return wire.OK{}, err
	}
	ok := wire.OK{Affected: 1}
	if x.OrReplace {
		// Nothing that can still fail for the statement's own reasons may follow the drop.
		if err := checkReplacement(snap, def); err != nil {
			return wire.OK{}, err
		}
		switch _, err := s.drop(client, name, def.Options); {
		case err == nil:
			ok.Affected++
		case !errcode.Has(err, errcode.DatabaseMissing):
			return wire.OK{}, err
		}
	}
	def.Predecessor = s.lastDropped
	result, err := client.Create(s.back.WaitContext(), def)
	if errcode.Has(err, errcode.DatabaseExists) {
		// Another session has just created it, and this client is about to use it.
		s.awaitSnapshot(func(snap *discovery.Snapshot) bool { return liveDatabase(snap, name) != nil })
		return s.databaseExists(x, name)
	}
	if err == nil {
		s.noteResult(result)
	}
	return ok, err
}

// addSessionCollation gives a database without a character set or collation the session's
// collation_server. The agent that creates it has only the server's default.
func (s *Session) addSessionCollation(def *databases.Definition) error {
	isStated := slices.ContainsFunc(def.Options, func(o *topov1.DatabaseOption) bool {
		return o.GetName() == "CHARSET" || o.GetName() == "COLLATE"
	})
	if isStated || !s.vars.SetsServerCharset() {
		return nil
	}
	// Only a server knows the collation of a character set, or the meaning of a number.
	return s.back.WithPooledConn(func(ctx context.Context, c *pool.Conn) error {
		// The cast and the LIMIT defeat the session's character_set_results and sql_select_limit.
		_, rows, err := backend.QueryAll(ctx, c, "SELECT CAST(@@collation_server AS BINARY) LIMIT 1", 1)
		if err == nil && len(rows) == 1 {
			def.Options = append(def.Options,
				&topov1.DatabaseOption{Name: new("COLLATE"), Value: new(string(rows[0][0]))})
		}
		return err
	})
}

// checkReplacement refuses a KEYSPACE clause with which CREATE OR REPLACE could only drop.
func checkReplacement(snap *discovery.Snapshot, def databases.Definition) error {
	switch {
	case def.Keyspace == "":
	case snap.Keyspaces[def.Keyspace] == nil:
		return errcode.New(errcode.RecordMissing, "keyspace", def.Keyspace)
	case snap.Keyspaces[def.Name] != nil && def.Keyspace != def.Name:
		return errcode.New(errcode.BadDatabaseName, def.Name, "it is the name of another keyspace")
	}
	return nil
}

func (s *Session) databaseExists(x *parse.DDLStmt, name string) (wire.OK, error) {
	exists := wire.Errorf(errno.DatabaseExists, "Can't create database '%s'; database exists", name)
	if !x.IfNotExists {
		return wire.OK{}, exists
	}
	s.addConditions("Note", exists)
	if s.shared.MariaDB {
		return wire.OK{}, nil
	}
	return wire.OK{Affected: 1}, nil // MySQL reports one row although it does nothing
}

func (s *Session) dropDatabase(x *parse.DDLStmt, name string) (ok wire.OK, _ error) {
	before := liveDatabase(s.shared.Targets.Current(), name)
	client, err := s.databaseClient(x, name)
	if err == nil {
		ok.Affected, err = s.drop(client, name, nil)
	}
	// A dump that is loaded into one shard starts with this statement.
	isMissing := errcode.Has(err, errcode.DatabaseMissing) || before == nil && errcode.Has(err, errcode.DatabaseOnShard)
	switch {
	case isMissing:
		// Another session has just dropped it, and this client may create it next.
		s.awaitSnapshot(func(snap *discovery.Snapshot) bool {
			return before == nil ||
				!before.Is(liveDatabase(snap, name))
		})
		missing := wire.Errorf(errno.DropMissingDatabase, "Can't drop database '%s'; database doesn't exist", name)
		if !x.IfExists {
			return wire.OK{}, missing
		}
		s.addConditions("Note", missing)
	case err != nil:
		return wire.OK{}, err
	}
	// As on a server, other sessions keep the name.
	if scope := s.back.Route.Scope; scope.Database == name {
		s.back.Route.Scope = s.shared.Scopes.Intern(route.Scope{Type: scope.Type})
		s.publishIdentity()
		ok.State = schemaState("")
	}
	return ok, nil
}

// drop drops a database and returns the number of its tables.
func (s *Session) drop(client databases.Client, name string, replacement []*topov1.DatabaseOption) (uint64, error) {
	db := s.shared.Targets.Current().Databases[name]
	result, err := client.Drop(s.back.WaitContext(), name, databases.DropOptions{
		SkipForeignKeyChecks: s.vars.SkipsForeignKeyChecks(), Replacement: replacement, User: s.user.login.User,
	})
	if err != nil {
		return 0, err
	}
	if db != nil {
		s.lastDropped = db.Record
	}
	s.noteResult(result)
	return result.Tables, nil
}

// alterSharding runs an ALTER DATABASE that has a SHARDING clause.
func (s *Session) alterSharding(x *parse.DDLStmt, name string, sql []byte) (wire.OK, error) {
	snap := s.shared.Targets.Current()
	if liveDatabase(snap, name) == nil {
		return wire.OK{}, errcode.New(errcode.NoSuchDatabase, name)
	}
	client, err := s.databaseClient(x, name)
	if err != nil {
		return wire.OK{}, err
	}
	// The options come first, because a server can refuse them.
	if len(x.Options) > 0 {
		var edits parse.Edits
		for _, span := range x.PlacementSpans {
			edits.Replace(span, " ")
		}
		_, r, err := s.runStep(edits.Apply(nil, sql))
		if err != nil {
			return wire.OK{}, s.back.HandleError(err)
		}
		s.stmt.conditions = append(s.stmt.conditions, r.Warnings...)
	}
	// Its next table will be sharded. That statement spreads the database if this one cannot, and
	// on one shard needs no control node for it.
	db := snap.Databases[name]
	lacksShards := db != nil && len(db.Shards) < len(db.Keyspace.Shards)
	if x.Sharding == "AUTO" && lacksShards {
		if err := s.spreadDatabase(name); err != nil && !errcode.Has(err, errcode.NoControlNode) {
			return wire.OK{}, err
		}
	}
	result, err := client.SetSharding(s.back.WaitContext(), name, shardingOf(x))
	if err == nil {
		s.noteResult(result)
	}
	return wire.OK{Affected: 1}, err
}

func shardingOf(x *parse.DDLStmt) topov1.Sharding {
	if x.Sharding == "AUTO" {
		return topov1.Sharding_SHARDING_AUTO
	}
	return topov1.Sharding_SHARDING_MANUAL
}

// noteResult adds the warnings of a change, and lets the client's next statement see it.
func (s *Session) noteResult(result databases.Result) {
	for _, warning := range result.Warnings {
		s.addConditions("Warning", remoteError(warning))
	}
	// This gateway has confirmed the change like the others, unless it has lost its registration.
	ctx, cancel := s.shared.Topo.WithTimeout(s.back.WaitContext(), ownSnapshotTimeout, ownSnapshotRequests)
	defer cancel()
	_ = s.shared.Targets.AwaitRevision(ctx, result.Keyspace, result.Revision) // the change is made
}

// awaitSnapshot waits briefly for a snapshot that isCurrent accepts.
func (s *Session) awaitSnapshot(isCurrent func(*discovery.Snapshot) bool) {
	ctx, cancel := s.shared.Topo.WithTimeout(s.back.WaitContext(), ownSnapshotTimeout, ownSnapshotRequests)
	defer cancel()
	s.shared.Targets.Await(ctx, isCurrent)
}

// databaseError returns the error of a database statement for the client.
func (s *Session) databaseError(err error) error {
	_, isCoded := errcode.Of(err)
	_, isOwn := err.(*wire.MySQLError)
	switch {
	case errcode.Has(err, errcode.DatabaseReferenced) && s.shared.MariaDB:
		return wire.Errorf(errno.RowIsReferenced, "%s", err)
	case isCoded, isOwn:
		return err
	}
	return remoteError(err) // it has the number of a server that an agent has asked
}

// liveDatabase returns the database that clients know by a name, or nil.
func liveDatabase(snap *discovery.Snapshot, name string) *discovery.Database {
	if db := snap.Databases[name]; db != nil && !db.IsDropped() {
		return db
	}
	return nil
}

// checkNotDropped refuses a statement on a first database that was dropped. The planner still knows
// it, because statements without a database run there.
func checkNotDropped(snap *discovery.Snapshot, needs []plan.Need) error {
	for _, n := range needs {
		if db := snap.Databases[n.Database]; db != nil && db.IsDropped() {
			return errcode.New(errcode.NoSuchDatabase, n.Database)
		}
	}
	return nil
}

// unknownDatabase returns the error for using a table of a database that does not exist.
func unknownDatabase(database, table string, mariaDB bool) error {
	if mariaDB { // it reports the table, whereas MySQL reports the database
		return errcode.New(errcode.MissingTable, database, table)
	}
	return errcode.New(errcode.NoSuchDatabase, database)
}

// asMissingTable replaces a planning error about an unknown database with the result of
// unknownDatabase, if the statement expects an existing table there.
func (s *Session) asMissingTable(err error, stmt parse.Statement, needs []plan.Need) error {
	if !s.shared.MariaDB || !errcode.Has(err, errcode.NoSuchDatabase) {
		return err
	}
	x := ddl.Of(stmt)
	if x != nil && x.Verb == "DROP" { // under IF EXISTS, a missing table would not explain the error
		return err
	}
	for _, n := range needs {
		namesTable := n.Database != "" && n.Table != ""
		if !namesTable || liveDatabase(s.shared.Targets.Current(), n.Database) != nil {
			continue
		}
		// CREATE reports the database of its new table.
		if x != nil && x.Verb == "CREATE" && n.AnyOf&(grant.Create|grant.CreateView) != 0 {
			return err
		}
		return unknownDatabase(n.Database, n.Table, true)
	}
	return err
}

// visibleIn returns the value of plan.Env.Visible, which also hides the dropped first databases.
func (s *Session) visibleIn(snap *discovery.Snapshot) func(database string) bool {
	for _, ks := range snap.Keyspaces {
		if ks.First != nil && ks.First.IsDropped() {
			return func(database string) bool {
				db := snap.Databases[database]
				return s.sees(database) && (db == nil || !db.IsDropped())
			}
		}
	}
	return s.back.Route.Visible
}
