package indexes

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestBuilds(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.FlavorsOr(servers.MySQL) {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, flavor, 1)
			fx.scenario("repair", fixture.repair)
			fx.scenario("orphans", fixture.orphans)
			fx.scenario("surplus", fixture.surplus)
			fx.scenario("duplicates", fixture.duplicates)
			fx.scenario("killed control node", fixture.killedControlNode)
			fx.scenario("killed gateway", fixture.killedGateway)
			if flavor == servers.MySQL { // on MariaDB, no account may turn the general log on
				fx.scenario("orphaned statement", fixture.orphanedStatement)
			}
			fx.scenario("paused gateway", fixture.pausedGateway)
			fx.scenario("failover", fixture.failover)
			fx.scenario("failover without semi-sync", fixture.lossyFailover)
		})
	}
}

func (fx fixture) repair() {
	damaged := fx.awaitReadable(bank.Keyspace, "parcel")[0]
	fx.onPrimaries("DELETE FROM bank." + damaged + " ORDER BY `hash`, keyspace_id, digest LIMIT 2")
	out, err := fx.Try("verify", bank.Keyspace, "--tables", "parcel", "--wait")
	if err == nil || !strings.Contains(fmt.Sprint(out, err), "has no entry") {
		fx.t.Fatalf("verify overlooks the missing entries: %s\n%v", out, err)
	}
	if out := fx.run("verify bank --tables parcel --repair --wait"); !strings.Contains(out, "added 4 missing") {
		fx.t.Errorf("got %s", out)
	}
	fx.verify(bank.Keyspace, "parcel")
}

func (fx fixture) orphans() {
	const deleted = 500
	old := fx.awaitReadable(bank.Keyspace, "parcel")
	fx.exec(fx.gateways[0], fmt.Sprint("DELETE FROM parcel WHERE id <= ", deleted))
	if out := fx.run("verify bank --tables parcel --wait"); !strings.Contains(out, "orphaned") {
		fx.t.Errorf("verify counts no orphans: %s", out)
	}
	fx.run("schema index rebuild bank.parcel --wait")
	// The primary key is the first index.
	if n := fx.countEntries(fx.awaitReadable(bank.Keyspace, "parcel", old...)[0]); n != seedRows-deleted {
		fx.t.Errorf("the new index has %d entries for %d rows", n, seedRows-deleted)
	}
	if tables := fx.onPrimaries("SHOW TABLES FROM bank"); strings.Contains(tables, old[0]) {
		fx.t.Errorf("%s has not been dropped", old[0])
	}
}

// surplus leaves what a gateway does that dies in the middle of a DROP TABLE.
func (fx fixture) surplus() {
	stray := globalindex.TableName(1)
	create := globalindex.CreateStep(stray, catalog.IndexIdentity{Table: "gone", Key: "00"})
	for _, step := range []globalindex.Step{create, globalindex.ReadableStep(stray)} {
		fx.onPrimaries(strings.Replace(step.SQL, "`"+stray, "bank.`"+stray, 1))
	}
	kept := fx.awaitReadable(bank.Keyspace, "parcel")
	fx.WaitFor("the stray index table to be dropped", func() error {
		if tables := fx.onPrimaries("SHOW TABLES FROM bank"); strings.Contains(tables, stray) {
			return fmt.Errorf("the tables are %s", tables)
		}
		return nil
	})
	if now := fx.awaitReadable(bank.Keyspace, "parcel"); !slices.Equal(now, kept) {
		fx.t.Errorf("the index tables %v have become %v", kept, now)
	}
}

func (fx fixture) duplicates() {
	db := fx.gateways[0]
	fx.exec(db, "ALTER VSCHEMA ON twin ADD VINDEX hash (id)", "CREATE TABLE twin (id BIGINT PRIMARY KEY, code INT)",
		"INSERT INTO twin VALUES (1, 7), (4, 7)") // these IDs are on different shards
	fx.onPrimaries("ALTER TABLE bank.twin ADD UNIQUE (code)")
	fx.awaitReadable(bank.Keyspace, "twin")
	out, err := fx.Try("verify", bank.Keyspace, "--tables", "twin", "--wait")
	if err == nil || !strings.Contains(fmt.Sprint(out, err), "same value") {
		fx.t.Errorf("verify overlooks the duplicate: %s\n%v", out, err)
	}
	var n int
	err = db.QueryRow("SELECT COUNT(*) FROM twin WHERE code = 7").Scan(&n)
	if n != 2 {
		fx.t.Errorf("found %d rows (%v), want both", n, err)
	}

	// The gateway remembers the shard of this value when it gets a duplicate.
	fx.exec(db, "DELETE FROM twin", "INSERT INTO twin VALUES (1, 8)", "UPDATE twin SET code = 8 WHERE code = 8")
	if _, err := fx.QueryServer(fx.primary(bank.Shards()[1]), "INSERT INTO bank.twin VALUES (4, 8)"); err != nil {
		fx.t.Fatal(err)
	}
	if out, err := fx.Try("verify", bank.Keyspace, "--tables", "twin", "--repair", "--wait"); err == nil {
		fx.t.Errorf("verify overlooks the new duplicate: %s", out)
	}
	fx.exec(db, "DELETE FROM twin WHERE code = 8")
	if err := db.QueryRow("SELECT COUNT(*) FROM twin").Scan(&n); err != nil || n != 0 {
		fx.t.Errorf("the deletion has left %d rows (%v)", n, err)
	}
	fx.exec(db, "DROP TABLE twin")
}

// rebuildDuring rebuilds the indexes under writes. It calls fault while the fence waits for a
// transaction on the second gateway, which then tries to commit.
func (fx fixture) rebuildDuring(fault func()) (commitErr error) {
	old := fx.awaitReadable(bank.Keyspace, "parcel")
	stop := fx.startWriters()
	tx := fx.beginWrite(fx.gateways[1])
	fx.startRebuild()
	fault()
	commitErr = tx.Commit()
	fx.awaitReadable(bank.Keyspace, "parcel", old...)
	stop()
	fx.verify(bank.Keyspace, "parcel")
	return commitErr
}

func (fx fixture) killedControlNode() {
	err := fx.rebuildDuring(func() {
		fx.Kill("control-1")
		fx.Up()
	})
	if err != nil {
		fx.t.Errorf("the fence has ended a transaction of a working gateway: %v", err)
	}
}

func (fx fixture) killedGateway() {
	_ = fx.rebuildDuring(func() { // the transaction is lost
		fx.Kill("gateway-2")
		fx.Up()
	})
}

// orphanedStatement has the fence meet an adopted server's code for which no gateway answers. The
// code changes a row late and without entries, so the fill must follow it.
func (fx fixture) orphanedStatement() {
	old := fx.awaitReadable(bank.Keyspace, "parcel")
	server := fx.primary(bank.Shards()[0])
	await := func(what, condition string) {
		fx.WaitFor(what, func() error {
			if out, err := fx.QueryServer(server, "SELECT "+condition); out != "1" {
				return fmt.Errorf("%s is %q (%v)", condition, out, err)
			}
			return nil
		})
	}
	creds, err := credentials.Load(filepath.Join(fx.Dir, "credentials.yaml"))
	if err != nil {
		fx.t.Fatal(err)
	}
	conn, err := client.Dial(fx.t.Context(), client.Config{
		Addr: fmt.Sprint("127.0.0.1:", server.Port), User: creds.DBA.User, Password: creds.DBA.On(server).Secret(),
	})
	if err != nil {
		fx.t.Fatal(err)
	}
	defer conn.Close()
	fx.onPrimaries("SET GLOBAL log_output = 'TABLE', GLOBAL general_log = 1")
	fx.onPrimaries("CREATE USER legacy ACCOUNT LOCK")
	fx.onPrimaries("GRANT SELECT, UPDATE, EXECUTE ON bank.* TO legacy")
	fx.onPrimaries("CREATE DEFINER = legacy PROCEDURE bank.adopted() BEGIN DO GET_LOCK('called', 0); " +
		"WHILE @@general_log DO DO SLEEP(0.1); END WHILE; UPDATE parcel SET code = 'late' LIMIT 1; END")
	called := make(chan error, 1)
	go func() { called <- conn.ExecAll(fx.t.Context(), "CALL bank.adopted()") }()
	await("the call", "IS_USED_LOCK('called') IS NOT NULL")
	fx.onPrimaries("DROP PROCEDURE bank.adopted") // the call goes on

	fx.startRebuild()
	// A fence that does not wait reads the process list twice.
	await("the rounds of the fence",
		"COUNT(*) >= 8 FROM mysql.general_log WHERE argument LIKE 'SELECT id, user, command%IS_USED_LOCK%'")
	fx.onPrimaries("SET GLOBAL general_log = 0") // this ends the loop
	if err := <-called; err != nil {
		fx.t.Fatal(err)
	}
	fx.onPrimaries("DROP USER legacy")
	fx.awaitReadable(bank.Keyspace, "parcel", old...)
	fx.verify(bank.Keyspace, "parcel")
}

// pausedGateway keeps a gateway from learning of an index until that is readable.
func (fx fixture) pausedGateway() {
	old := fx.awaitReadable(bank.Keyspace, "parcel")
	stop := fx.startWriters()
	tx := fx.beginWrite(fx.gateways[1])
	pid := fx.Running()["gateway-2"]
	signal := func(s syscall.Signal) {
		if err := syscall.Kill(pid, s); err != nil {
			fx.t.Errorf("send %s to the gateway: %v", s, err)
		}
	}
	signal(syscall.SIGSTOP)
	defer signal(syscall.SIGCONT)
	fx.run("schema index rebuild bank.parcel --wait")
	fx.awaitReadable(bank.Keyspace, "parcel", old...)
	signal(syscall.SIGCONT)

	if err := tx.Commit(); err == nil {
		fx.t.Error("a row was committed after the fill, without its entries")
	}
	fx.WaitFor("the gateway to write again", func() error {
		_, err := fx.gateways[1].Exec(fx.insertSQL("parcel", 10))
		return err
	})
	stop()
	fx.verify(bank.Keyspace, "parcel")
}

// failOver kills the primary of a shard, and starts it again once another tablet has taken over.
func (fx fixture) failOver(shard string) {
	old := fx.primary(shard)
	fx.Kill("tablet-" + old.Tablet)
	fx.Kill(old.Name)
	// The orchestrator may start the failover first, and the command is then refused.
	_, refusal := fx.Try("reparent", "emergency", "bank/"+shard)
	fx.WaitFor("a new primary", func() error {
		for _, p := range fx.Processes() {
			isCandidate := p.Role == devcluster.RoleMysqld && p.Shard == shard && p.Name != old.Name
			if !isCandidate {
				continue
			}
			if out, _ := fx.QueryServer(p, "SELECT @@read_only + 0"); strings.TrimSpace(out) == "0" {
				return nil
			}
		}
		return fmt.Errorf("there is none; the command gave: %v", refusal)
	})
	fx.Up()
}

func (fx fixture) failover() {
	fx.run("keyspace set bank --durability semi_sync")
	_ = fx.rebuildDuring(func() { fx.failOver("80-") }) // the transaction may be lost
}

func (fx fixture) lossyFailover() {
	fx.run("keyspace set bank --durability none")
	old := fx.awaitReadable(bank.Keyspace, "parcel")
	fx.failOver("-80")
	fx.awaitReadable(bank.Keyspace, "parcel", old...)
	fx.verify(bank.Keyspace, "parcel")
}
