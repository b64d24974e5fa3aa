package tls_test

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/certs/certstest"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

// thief has the files that the host of one shard gets. Each check also uses them on that shard,
// where they must work.
type thief struct {
	*fixture
	own, other devcluster.Process
	logins     credentials.Credentials
	caller     caller
	backups    storage.Config
}

func TestStolenTabletHost(t *testing.T) {
	forFlavors(t, func(t *testing.T, flavor string) {
		dir := t.TempDir()
		in := func(name string) string { return filepath.Join(dir, name) }
		must(t, errors.Join(storage.GenerateKey(in("cluster.key")), os.Mkdir(in("backups"), 0o700)))
		url := "file://" + in("backups")
		fx := attach(t, cluster.Start(t, cluster.Options{Flavor: flavor, Args: []string{
			"--replicas=0", "--backup-url=" + url, "--backup-key-file=" + in("cluster.key"),
		}}))
		fx.Pelorus("sql", "--database=commerce", "-e", "CREATE TABLE account (id BIGINT AUTO_INCREMENT PRIMARY KEY) "+
			"SHARD BY (id); INSERT INTO account VALUES (), (), (), (), (), (), (), ()")
		primaries := fx.PrimaryServers()
		th := thief{fixture: fx, own: primaries[0], other: primaries[1]}
		shard := th.own.Keyspace + "/" + th.own.Shard
		fx.Pelorus("security", "credentials", "shard", filepath.Join(fx.Dir, "credentials.yaml"), shard, in("logins"))
		fx.Pelorus("backup", "shard-key", in("cluster.key"), shard, in("shard.key"))
		fx.Pelorus("security", "certs", "issue", "--ca-dir", string(fx.ca()), "--dir", in("certs"), "--roles=tablet",
			"--hosts=127.0.0.1", "--shards", shard)
		var err error
		th.logins, err = credentials.Load(in("logins"))
		must(t, err)
		th.caller.node = certstest.Node(t, certs.Dir(in("certs")), certs.Tablet)
		th.backups = storage.Config{URL: url, KeyFile: in("shard.key")}

		th.tryPasswords()
		th.tryPeerAccounts()
		th.tryCounters()
		th.tryAgents()
		th.tryToRegister()
		th.tryBackups()
		th.tryForgedCode()
	})
}

func (th thief) dial(server devcluster.Process, login credentials.Login) (*client.Conn, error) {
	conn, err := client.Dial(th.t.Context(), client.Config{
		Addr: fmt.Sprint("127.0.0.1:", server.Port), User: login.User, Password: login.Secret(),
	})
	if err == nil {
		th.t.Cleanup(func() { _ = conn.Close() })
	}
	return conn, err
}

func (th thief) tryPasswords() {
	l := th.logins
	for _, login := range []credentials.Login{
		l.App, l.DBA, l.Repl, l.Stream, l.App.Derive(flavor.SequenceAccount, ""), l.DBA.Derive(flavor.OwnerAccount, ""),
	} {
		if _, err := th.dial(th.own, login); err != nil {
			th.t.Errorf("login to its own shard as %s: %v", login.User, err)
		}
		if _, err := th.dial(th.other, login); !errno.IsLoginDenied(err) {
			th.t.Errorf("login to another shard as %s: %v", login.User, err)
		}
	}
}

func (th thief) tryPeerAccounts() {
	for _, login := range []credentials.Login{th.logins.ClusterPeer, th.logins.KeyspacePeer} {
		conn, err := th.dial(th.other, login)
		must(th.t, err)
		for _, sql := range []string{
			"SELECT * FROM commerce.account", "DELETE FROM commerce.account", "SHOW CREATE TABLE commerce.account",
			"SELECT txn_id FROM _pelorus.redo", "SELECT * FROM _pelorus.meta", "SELECT * FROM mysql.user",
			redo.InsertDecision("forged", redo.Commit, nil), "SHOW BINARY LOGS",
			"SELECT * FROM information_schema.innodb_trx", "SELECT * FROM " + autoinc.View,
		} {
			if _, _, err := conn.QueryAll(th.t.Context(), sql); errno.Of(err) == 0 {
				th.t.Errorf("%s may run %s on another shard: %v", login.User, sql, err)
			}
		}
		const others = "SELECT ID FROM information_schema.PROCESSLIST WHERE USER <> SUBSTRING_INDEX(USER(), '@', 1)"
		if _, rows, err := conn.QueryAll(th.t.Context(), others); err != nil || len(rows) > 0 {
			th.t.Errorf("%s sees %d sessions of other users: %v", login.User, len(rows), err)
		}
	}
}

// tryCounters passes the name of the row with the commit keys as that of a counter.
func (th thief) tryCounters() {
	conn, err := th.dial(th.other, th.logins.KeyspacePeer)
	must(th.t, err)
	key, err := th.QueryServer(th.other, "SELECT HEX(value) FROM _pelorus.meta WHERE name = '"+redo.KeysRow+"'")
	must(th.t, err)
	for _, call := range []string{
		fmt.Sprintf("CALL %s('%s', x'%s', 'forged')", autoinc.SwapProcedure, redo.KeysRow, key),
		fmt.Sprintf("CALL %s('%s', 0, 0, 1, 1, 1, '', 0)", autoinc.Procedure, redo.KeysRow),
	} {
		res, err := autoinc.ReadResult(conn.Query(th.t.Context(), call))
		if err != nil || res.Value == "1" || strings.Contains(fmt.Sprintf("%X", res.Value), key) {
			th.t.Errorf("%s returns %q, %v", call, res.Value, err)
		}
	}
}

func (th thief) tryAgents() {
	call := func(server devcluster.Process, procedure string) int {
		processes := th.Processes()
		agent := processes[slices.IndexFunc(processes, func(p devcluster.Process) bool {
			return p.Role == devcluster.RoleTablet && p.Tablet == server.Tablet
		})]
		th.addrs[certs.Tablet] = fmt.Sprint("127.0.0.1:", agent.Port)
		status, _ := th.send(th.caller, certs.Tablet, http.MethodPost, procedure, "{}")
		return status
	}
	if status := call(th.own, tabletv1connect.TabletServiceGetStreamPasswordProcedure); status != http.StatusOK {
		th.t.Errorf("its own shard's agent answers with %d", status)
	}
	for _, procedure := range procedures()[certs.Tablet] {
		if procedure == tabletv1connect.TabletServiceGetFullStatusProcedure {
			continue
		}
		if status := call(th.other, procedure); status != http.StatusForbidden {
			th.t.Errorf("another shard's agent answers %s with %d", procedure, status)
		}
	}
}

// tryToRegister tries to change a tablet's record. The other shard's tablet is on the same host.
func (th thief) tryToRegister() {
	cfg := th.EtcdConfig()
	cfg.Node = th.caller.node
	store, err := etcd.Open(cfg)
	must(th.t, err)
	defer store.Close()
	register := func(beside devcluster.Process) error {
		t := &topov1.Tablet{
			Alias: new("zone1-999"), Keyspace: &beside.Keyspace, Shard: &beside.Shard, Host: new("127.0.0.1"),
		}
		op := topo.Op{Key: topo.TabletKey(t.GetKeyspace(), t.GetShard(), t.GetAlias())}
		op.Value, _ = proto.Marshal(t)
		locator := topo.Op{Key: topo.LocatorsRange + t.GetAlias()}
		locator.Value, _ = proto.Marshal(&topov1.TabletLocator{Keyspace: t.Keyspace, Shard: t.Shard})
		if _, err := store.Txn(th.t.Context(), nil, []topo.Op{op, locator}); err != nil {
			return err
		}
		_, err := store.Txn(th.t.Context(), nil, []topo.Op{{Key: op.Key, Delete: true}})
		return err
	}
	must(th.t, register(th.own))
	if register(th.other) == nil {
		th.t.Error("it has registered a server in another shard")
	}
}

func (th thief) tryBackups() {
	ctx := th.t.Context()
	repo, err := storage.Open(th.backups)
	must(th.t, err)
	// The error is that of reading the last segment of the shard's binlog.
	readLog := func(server devcluster.Process) (readErr error) {
		th.WaitFor("an archived binlog", func() error {
			names, err := repo.List(ctx, "", true)
			for _, name := range names {
				if strings.Contains(name, "/logs/"+server.Keyspace+"/"+server.Shard+"@") {
					readErr = repo.Get(ctx, name, new(backupv1.Segment))
					return nil
				}
			}
			return errors.Join(err, errors.New("there is none"))
		})
		return readErr
	}
	must(th.t, readLog(th.own))
	if e, ok := errcode.Of(readLog(th.other)); !ok || e.Code() != errcode.BackupKey {
		th.t.Errorf("reading the binlog of another shard: %v", e)
	}
}
