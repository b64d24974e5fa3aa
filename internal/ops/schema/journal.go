package schema

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/ddlv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/schema/ddljournal"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/schema/indexddl"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/users"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file lets a control node run journaled DDL. See docs/design/journaled-ddl.md.

// These are the server IDs with which binlogs are searched. They are above those of row streams and
// of the archiver.
const firstSearchID, searchIDCount = 4_291_000_000, 1_000_000

// accountWait limits the wait for the server account of a user, which is tried every
// accountPollInterval.
const accountWait, accountPollInterval = 30 * time.Second, 50 * time.Millisecond

// DDLKind returns the kind of workflow with which a control node finishes DDL statements.
func (c Client) DDLKind(log *slog.Logger) run.Kind { return ddljournal.Kind(c.Topo, cluster{c}, log) }

// cluster implements ddljournal.Cluster.
type cluster struct{ c Client }

// locate returns a database, and the address of the primary of one of its shards.
func (k cluster) locate(ctx context.Context, database, shard string) (_ *topo.Database, addr string, _ error) {
	d, err := k.c.Topo.Database(ctx, database)
	if err != nil {
		return nil, "", err
	}
	record, _, err := k.c.Topo.Shard(ctx, d.Keyspace, shard)
	if err != nil {
		return nil, "", err
	}
	if record.GetPrimary() == "" {
		return nil, "", errcode.New(errcode.NoPrimary, d.Keyspace+"/"+shard)
	}
	tablet, _, err := k.c.Topo.Tablet(ctx, d.Keyspace, shard, record.GetPrimary())
	if err != nil {
		return nil, "", err
	}
	return d, topo.ServerAddr(tablet), nil
}

func (k cluster) Connect(
	ctx context.Context, as ddljournal.Account, session ddljournal.Session, database, shard string,
) (*ddljournal.Conn, error) {
	d, addr, err := k.locate(ctx, database, shard)
	if err != nil {
		return nil, err
	}
	// A gateway may have written the plan, so its SQL gets only accounts that gateways have.
	path := d.Keyspace + "/" + shard
	app := k.c.App.OnShard(path)
	login, setup := app, ddljournal.SetupSQL()
	switch as {
	case ddljournal.AsReader:
		login = app.Derive(flavor.SequenceAccount, "")
	case ddljournal.AsClient:
		setup = session.Settings
		if login, err = k.loginOf(ctx, session.User, d.Keyspace, path); err != nil {
			return nil, err
		}
	}
	cfg := client.Config{Addr: addr, User: login.User, Password: login.Secret(), Database: d.DBName}
	conn, err := client.Dial(ctx, cfg)
	// The agent may not have created the account of a new user yet.
	for deadline := time.Now().Add(accountWait); session.User != nil && errno.IsLoginDenied(err); {
		if time.Now().After(deadline) || retry.Sleep(ctx, accountPollInterval) != nil {
			break
		}
		conn, err = client.Dial(ctx, cfg)
	}
	if err != nil {
		// The cause is kept as text, because a server's error is not a response to the statement.
		return nil, errcode.Wrap(errcode.ServerUnreachable, errors.New(err.Error()), addr)
	}
	// A former primary may have a statement that its successor lacks.
	_, rows, err := conn.QueryAll(ctx, "SELECT 1 FROM DUAL WHERE CONCAT(@@global.read_only) IN ('0', 'OFF')")
	if err == nil && len(rows) == 0 {
		err = errcode.Refused("the primary of %s/%s does not accept writes", d.Keyspace, shard)
	}
	if err == nil && setup != "" {
		_, err = conn.Exec(ctx, setup)
	}
	if err != nil {
		conn.Close()
		return nil, err
	}
	return &ddljournal.Conn{
		Conn: conn, Key: marker.KeyOf(credentials.ClusterPeerOf(k.c.App).Secret()), ProofKey: redo.Key(app.Secret()),
		Release: func(bool) { conn.Close() },
	}, nil
}

// loginOf returns the server account of a SQL user, or that of schema apply if user is nil.
func (k cluster) loginOf(
	ctx context.Context, user *ddlv1.User, keyspace, shardPath string,
) (credentials.Login, error) {
	if user == nil {
		return k.c.DBA.OnShard(shardPath).Derive(flavor.OwnerAccount, ""), nil
	}
	account, err := k.c.accountOf(ctx, user, keyspace)
	return k.c.App.OnShard(shardPath).Derive(account.Name, account.Version()), err
}

// accountOf returns a user's account on the servers of a keyspace.
func (c Client) accountOf(ctx context.Context, user *ddlv1.User, keyspace string) (privilege.Account, error) {
	record, _, err := c.Topo.User(ctx, user.GetName())
	if err != nil && !errors.Is(err, topo.ErrNotFound) {
		return privilege.Account{}, err
	}
	var accounts []*users.Account
	for _, a := range users.Accounts(record) {
		accounts = append(accounts, a.OnServers()...)
	}
	i := slices.IndexFunc(accounts, func(a *users.Account) bool {
		return a.Name.Host == user.GetHost() && a.ServerID() == user.GetId()
	})
	if i < 0 {
		return privilege.Account{}, run.Permanent(errcode.Refused("user %s, who sent the statement, no longer exists; "+
			`run it on the shards that lack it with "pelorus schema apply --shards", and resume the workflow`,
			user.GetName()))
	}
	inputs, err := c.Topo.VSchemaInputs(ctx)
	rules, _, rulesErr := c.Topo.RoutingRules(ctx)
	if err := cmp.Or(err, rulesErr); err != nil {
		return privilege.Account{}, err
	}
	a := accounts[i]
	links := privilege.NewLinks(inputs, rules.GetJson())
	return privilege.ForUser(a.ServerName(), a.Grants, a.GrantsID, keyspace, links), nil
}

func (k cluster) HasLogged(ctx context.Context, database, shard, after string, sql []byte) (found bool, _ error) {
	d, addr, err := k.locate(ctx, database, shard)
	if err != nil {
		return false, err
	}
	dial := func(ctx context.Context) (*client.Conn, error) {
		login := k.c.Streams.OnShard(d.Keyspace + "/" + shard)
		return client.Dial(ctx, client.Config{Addr: addr, User: login.User, Password: login.Secret()})
	}
	conn, err := dial(ctx)
	if err != nil {
		return false, err
	}
	f, _, err := flavor.Detect(conn.ServerVersion())
	conn.Close()
	if err != nil {
		return false, err
	}
	kind := gtid.MySQL
	if f.IsMariaDB() {
		kind = gtid.MariaDB
	}
	from, err := gtid.Parse(kind, after)
	if err != nil {
		return false, run.Permanent(err)
	}

	binlog, err := tailer.Open(ctx, tailer.Config[struct{}]{
		Dial: dial, From: from, ServerID: firstSearchID + rand.Uint32N(searchIDCount),
		Decode: func(none struct{}, _ *event.Rows) (struct{}, int, error) { return none, 0, nil },
	})
	if err != nil {
		return false, fmt.Errorf("read the binlog: %w", err)
	}
	defer binlog.Close()
	err = binlog.CatchUp(ctx, func(ctx context.Context) error {
		transactions, err := binlog.Next(ctx)
		for _, t := range transactions {
			for _, logged := range t.Statements {
				mode := logged.Mode()
				mode.Version = f.Version().Number()
				found = found || logged.Database == d.DBName && sameTokens([]byte(logged.Text), sql, mode)
			}
		}
		return err
	})
	if err != nil && !found {
		return false, fmt.Errorf("read the binlog: %w", err)
	}
	return found, nil
}

// sameTokens reports whether two texts are the same statement. A server logs one without its final
// semicolon, and changes the versioned comments that it has skipped.
func sameTokens(a, b []byte, mode parse.Mode) bool {
	tokens := func(sql []byte) (texts [][]byte) {
		for _, token := range parse.Lexemes(sql, mode) {
			if token.Word != ";" {
				texts = append(texts, token.Text(sql))
			}
		}
		return texts
	}
	return slices.EqualFunc(tokens(a), tokens(b), bytes.Equal)
}

func (k cluster) Announce(ctx context.Context, change bus.SchemaChange) error {
	return bus.Announce(ctx, k.c.Topo, change)
}

func (k cluster) Fence(ctx context.Context, changes ...gatewayfence.Change) error {
	return k.c.Fence().Require(ctx, changes...)
}

func (k cluster) IndexServers(ctx context.Context, database string) (indexddl.Servers, error) {
	d, err := k.c.Topo.Database(ctx, database)
	if err != nil {
		return nil, err
	}
	primaries, err := shards.Primaries(ctx, k.c.Topo, database, nil)
	if err != nil {
		return nil, err
	}
	return &indexServers{Client: k.c, keyspace: database, database: d.DBName, source: primaries[0]}, nil
}

func (k cluster) ResetCounters(ctx context.Context, database string, tables []string) {
	d, err := k.c.Topo.Database(ctx, database)
	vschemas, compileErr := k.c.Topo.CompileVSchemas(ctx)
	if err := cmp.Or(err, compileErr); err != nil {
		k.c.Log.Info("cannot reset AUTO_INCREMENT counters", "database", database, "error", err)
		return
	}
	k.c.resetCountersOf(ctx, vschemas.Database(database), d.DBName, slices.Clone(tables))
}
