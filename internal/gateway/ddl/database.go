package ddl

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/meta"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/toposhare"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const (
	// probeTimeout limits the test of a shard that could become a home.
	probeTimeout = time.Second
	// ownSnapshotTimeout limits the wait for the gateway's own watch, which takes a few requests.
	ownSnapshotTimeout, ownSnapshotRequests = 3 * time.Second, 2
)

// DatabaseStatement returns stmt if it changes the record of a database, and otherwise nil. Other
// forms of ALTER DATABASE are ordinary DDL.
func DatabaseStatement(stmt parse.Statement) *parse.DDLStmt {
	x := sqlddl.Of(stmt)
	if x == nil || x.Object != "DATABASE" {
		return nil
	}
	if x.Verb == "ALTER" && x.Sharding == "" {
		return nil
	}
	return x
}

// ChangeDatabase commits, and runs a result of DatabaseStatement on the named database. It returns
// an error for the client.
func (r *Runner) ChangeDatabase(x *parse.DDLStmt, name string, sql []byte) (wire.OK, error) {
	if err := r.admitDatabaseStatement(x, name); err != nil {
		return wire.OK{}, err
	}
	if err := r.back.Commit(); err != nil {
		return wire.OK{}, err
	}
	// A drop waits for the transactions on its tables.
	defer r.session.KillOnHangUp()()
	var ok wire.OK
	var err error
	switch x.Verb {
	case "CREATE":
		ok, err = r.createDatabase(x, name)
	case "DROP":
		ok, err = r.dropDatabase(x, name)
	default:
		ok, err = r.alterSharding(x, name, sql)
	}
	if err != nil {
		return wire.OK{}, cmp.Or(r.back.Interrupted(), r.databaseError(err))
	}
	return ok, nil
}

// admitDatabaseStatement makes the checks that a server would make. No server sees the statement
// in the user's session.
func (r *Runner) admitDatabaseStatement(x *parse.DDLStmt, name string) error {
	needed := grant.Named(x.Verb)
	if x.OrReplace {
		needed |= grant.Drop
	}
	what := x.Verb + " DATABASE"
	imported := r.meta.Targets.Current().SourceDatabase(name)
	switch {
	case len(x.Tables) == 0 && x.Verb != "ALTER":
		return errcode.New(errcode.SyntaxError, what+" needs a name")
	case x.OrReplace && !r.cfg.MariaDB:
		return errcode.New(errcode.SyntaxError, "MySQL has no CREATE OR REPLACE DATABASE")
	case x.OrReplace && x.IfNotExists:
		return wire.Errorf(errno.WrongUsage, "Incorrect usage of OR REPLACE and IF NOT EXISTS")
	case len(x.Opaque) > 0 && x.Verb != "ALTER":
		return errcode.New(errcode.SyntaxError, what+" has an unknown clause")
	case name == "":
		return errcode.New(errcode.NoDatabase)
	case route.SystemSchema(name), !r.meta.Grants().On(name, "").Has(needed):
		return errcode.New(errcode.DatabaseDenied, r.meta.User.Login().User, name)
	case imported != nil && (x.Verb != "CREATE" || x.OrReplace):
		return errcode.New(errcode.NotOnSource, what, imported.Import.GetWorkflow())
	case !r.back.Route.Scope.Primary():
		return errcode.New(errcode.NotOnReplica, what)
	case r.back.Tx.Locked():
		return wire.Errorf(errno.LockedTablesActive,
			"Can't execute the given command because you have active locked tables or an active transaction")
	case r.vars.IsReadOnly():
		return wire.Errorf(errno.ReadOnlyTransaction, "Cannot execute statement in a READ ONLY transaction")
	}
	return nil
}

// databaseClient returns the client for a statement that needs etcd.
func (r *Runner) databaseClient(x *parse.DDLStmt, name string) (databases.Client, error) {
	// The client may believe that the statement concerns only that shard.
	if r.back.Route.Scope.Shard != "" {
		return databases.Client{}, errcode.New(errcode.DatabaseOnShard, x.Verb, name)
	}
	// A tenant with a grant on a pattern must not be able to overload etcd.
	if !r.meta.Grants().Global().Has(grant.Named(x.Verb)) {
		if err := r.meta.TopoShares.AdmitRequest(r.back.WaitContext(), r.meta.User.Login().User); err != nil {
			return databases.Client{}, err
		}
	}
	return databases.Client{
		Topo: r.meta.Topo, Fence: r.requireVSchemas, IsUp: r.isShardUp,
		VSchemas: func() *vschema.Cluster { return r.meta.Targets.Current().VSchema },
	}, nil
}

// isShardUp reports whether the primary of a shard is writable now.
func (r *Runner) isShardUp(ctx context.Context, keyspace, shard string) bool {
	ks := r.meta.Targets.Current().Keyspaces[keyspace]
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

func (r *Runner) createDatabase(x *parse.DDLStmt, name string) (wire.OK, error) {
	def := databases.Definition{Name: name, Keyspace: x.Keyspace, Sharding: shardingOf(x)}
	for _, o := range x.Options {
		// On MariaDB, DEFAULT says the same as no option.
		isDefault := o.Name != "COMMENT" && strings.EqualFold(o.Value, "DEFAULT")
		if !isDefault || !r.cfg.MariaDB {
			def.Options = append(def.Options,
				&topov1.DatabaseOption{Name: new(o.Name), Value: new(strings.ToValidUTF8(o.Value, "?"))})
		}
	}
	snap := r.meta.Targets.Current()
	existing := meta.LiveDatabase(snap, name)
	// A replacement stays where the database is. The name of a keyspace leaves no choice.
	if beside := cmp.Or(existing, snap.Databases[r.back.Route.Scope.Database]); beside != nil {
		if def.Keyspace == "" && snap.Keyspaces[name] == nil {
			def.Keyspace = beside.Record.GetKeyspace() // the source of an import may serve it
		}
	}
	// Applications send this at every start, which must not depend on etcd. A drop returns only
	// after the gateways have seen it.
	if existing != nil && !x.OrReplace {
		return r.databaseExists(x, name)
	}
	client, err := r.databaseClient(x, name)
	if err != nil {
		return wire.OK{}, err
	}
	// A grant on a pattern allows any number of databases.
	if !r.meta.Grants().Global().Has(grant.Named(x.Verb)) {
		def.ChargedTo = r.meta.User.Login().User
		bytes := storedBytes(r.meta.Targets.Current(), def.ChargedTo) + toposhare.DatabaseBytes
		if err := r.meta.TopoShares.CheckStored(def.ChargedTo, bytes); err != nil {
			return wire.OK{}, err
		}
	}
	if err := r.addSessionCollation(&def); err != nil {
		return wire.OK{}, err
	}
	ok := wire.OK{Affected: 1}
	if x.OrReplace {
		// Nothing that can still fail for the statement's own reasons may follow the drop.
		if err := checkReplacement(snap, def); err != nil {
			return wire.OK{}, err
		}
		switch _, err := r.drop(client, name, def.Options); {
		case err == nil:
			ok.Affected++
		case !errcode.Has(err, errcode.DatabaseMissing):
			return wire.OK{}, err
		}
	}
	def.Predecessor = r.lastDropped
	result, err := client.Create(r.back.WaitContext(), def)
	if errcode.Has(err, errcode.DatabaseExists) {
		// Another session has just created it, and this client is about to use it.
		r.awaitSnapshot(func(snap *discovery.Snapshot) bool { return meta.LiveDatabase(snap, name) != nil })
		return r.databaseExists(x, name)
	}
	if err == nil {
		r.noteResult(result)
	}
	return ok, err
}

// addSessionCollation gives a database without a character set or collation the session's
// collation_server. The agent that creates it has only the server's default.
func (r *Runner) addSessionCollation(def *databases.Definition) error {
	isStated := slices.ContainsFunc(def.Options, func(o *topov1.DatabaseOption) bool {
		return o.GetName() == "CHARSET" || o.GetName() == "COLLATE"
	})
	if isStated || !r.vars.SetsServerCharset() {
		return nil
	}
	// Only a server knows the collation of a character set, or the meaning of a number.
	return r.back.WithPooledConn(func(ctx context.Context, c *pool.Conn) error {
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

func (r *Runner) databaseExists(x *parse.DDLStmt, name string) (wire.OK, error) {
	exists := wire.Errorf(errno.DatabaseExists, "Can't create database '%s'; database exists", name)
	if !x.IfNotExists {
		return wire.OK{}, exists
	}
	r.addConditions("Note", exists)
	if r.cfg.MariaDB {
		return wire.OK{}, nil
	}
	return wire.OK{Affected: 1}, nil // MySQL reports one row although it does nothing
}

func (r *Runner) dropDatabase(x *parse.DDLStmt, name string) (ok wire.OK, _ error) {
	before := meta.LiveDatabase(r.meta.Targets.Current(), name)
	client, err := r.databaseClient(x, name)
	if err == nil {
		ok.Affected, err = r.drop(client, name, nil)
	}
	// A dump that is loaded into one shard starts with this statement.
	isMissing := errcode.Has(err, errcode.DatabaseMissing) || before == nil && errcode.Has(err, errcode.DatabaseOnShard)
	switch {
	case isMissing:
		// Another session has just dropped it, and this client may create it next.
		r.awaitSnapshot(func(snap *discovery.Snapshot) bool {
			return before == nil ||
				!before.Is(meta.LiveDatabase(snap, name))
		})
		missing := wire.Errorf(errno.DropMissingDatabase, "Can't drop database '%s'; database doesn't exist", name)
		if !x.IfExists {
			return wire.OK{}, missing
		}
		r.addConditions("Note", missing)
	case err != nil:
		return wire.OK{}, err
	}
	return ok, nil
}

// drop drops a database and returns the number of its tables.
func (r *Runner) drop(client databases.Client, name string, replacement []*topov1.DatabaseOption) (uint64, error) {
	db := r.meta.Targets.Current().Databases[name]
	result, err := client.Drop(r.back.WaitContext(), name, databases.DropOptions{
		SkipForeignKeyChecks: r.vars.SkipsForeignKeyChecks(), Replacement: replacement, User: r.meta.User.Login().User,
	})
	if err != nil {
		return 0, err
	}
	if db != nil {
		r.lastDropped = db.Record
	}
	r.noteResult(result)
	return result.Tables, nil
}

// alterSharding runs an ALTER DATABASE that has a SHARDING clause.
func (r *Runner) alterSharding(x *parse.DDLStmt, name string, sql []byte) (wire.OK, error) {
	snap := r.meta.Targets.Current()
	if meta.LiveDatabase(snap, name) == nil {
		return wire.OK{}, errcode.New(errcode.NoSuchDatabase, name)
	}
	client, err := r.databaseClient(x, name)
	if err != nil {
		return wire.OK{}, err
	}
	// The options come first, because a server can refuse them.
	if len(x.Options) > 0 {
		var edits parse.Edits
		for _, span := range x.PlacementSpans {
			edits.Replace(span, " ")
		}
		warnings, err := r.session.RunStep(edits.Apply(nil, sql))
		if err != nil {
			return wire.OK{}, r.back.HandleError(err)
		}
		r.session.AddWarnings(warnings)
	}
	// Its next table will be sharded. That statement spreads the database if this one cannot, and
	// on one shard needs no control node for it.
	db := snap.Databases[name]
	lacksShards := db != nil && len(db.Shards) < len(db.Keyspace.Shards)
	if x.Sharding == "AUTO" && lacksShards {
		if err := r.spreadDatabase(&migrationv1.Spec{Keyspace: &name, Spread: new(true)}); err != nil && !errcode.Has(err, errcode.NoControlNode) {
			return wire.OK{}, err
		}
	}
	result, err := client.SetSharding(r.back.WaitContext(), name, shardingOf(x))
	if err == nil {
		r.noteResult(result)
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
func (r *Runner) noteResult(result databases.Result) {
	for _, warning := range result.Warnings {
		r.addConditions("Warning", meta.RemoteError(warning))
	}
	// This gateway has confirmed the change like the others, unless it has lost its registration.
	ctx, cancel := r.meta.Topo.WithTimeout(r.back.WaitContext(), ownSnapshotTimeout, ownSnapshotRequests)
	defer cancel()
	_ = r.meta.Targets.AwaitRevision(ctx, result.Keyspace, result.Revision) // the change is made
}

// awaitSnapshot waits briefly for a snapshot that isCurrent accepts.
func (r *Runner) awaitSnapshot(isCurrent func(*discovery.Snapshot) bool) {
	ctx, cancel := r.meta.Topo.WithTimeout(r.back.WaitContext(), ownSnapshotTimeout, ownSnapshotRequests)
	defer cancel()
	r.meta.Targets.Await(ctx, isCurrent)
}

// databaseError returns the error of a database statement for the client.
func (r *Runner) databaseError(err error) error {
	_, isCoded := errcode.Of(err)
	_, isOwn := err.(*wire.MySQLError)
	switch {
	case errcode.Has(err, errcode.DatabaseReferenced) && r.cfg.MariaDB:
		return wire.Errorf(errno.RowIsReferenced, "%s", err)
	case isCoded, isOwn:
		return err
	}
	return meta.RemoteError(err) // it has the number of a server that an agent has asked
}
