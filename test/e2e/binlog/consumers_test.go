package binlog

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/follower"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestConsumers runs real replicas, tools and libraries against two gateways.
func TestConsumers(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, server := range append(servers.Flavors(), "mysql-9", "mariadb-11.8") {
		t.Run(server, func(t *testing.T) {
			flavor, version, _ := strings.Cut(server, "-")
			o := cluster.Options{Flavor: flavor}
			if version != "" {
				o.Server = servers.BinaryOf(t, server)
			}
			fx := start(t, options{Options: o, gateways: 2, enable: []string{"--max-size=16MiB"}}).withReplica()
			fx.exec("CREATE TABLE person (id INT PRIMARY KEY, name VARCHAR(20), photo LONGBLOB) SHARD BY (id)",
				"CREATE USER library IDENTIFIED BY '"+password+"'",
				"GRANT SELECT, REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO library")
			fx.run("replica by GTID", func(fx fixture) { fx.switchGateways(false) })
			fx.run("replica by position", func(fx fixture) { fx.switchGateways(true) })
			fx.run("until", fixture.replicateUntil)
			fx.run("shutdown of the gateway", func(fx fixture) {
				fx.replica.Follow(fx.source(1))
				fx.changePeople()
				fx.awaitReplica()
				fx.Pelorus("local", "restart", "--dir", fx.Dir, "gateway-2")
				fx.changePeople()
				fx.awaitReplica()
			})
			fx.run("binlog tool", fixture.readWithBinlogTool)
			fx.run("canal", fixture.readWithCanal)
			fx.run("zongji", fixture.readWithZongji)
			fx.run("large event with TLS, compression and semi-sync", fixture.replicateLargeEvent)
			fx.run("expired position", fixture.refuseExpiredPosition)
		})
	}
}

// changePeople commits three transactions, and returns their changes as the test programs print
// them. Rows 1 and 4 are on different shards, and are gone afterwards. A count in row 2 shows the
// calls.
func (fx fixture) changePeople() []string {
	fx.t.Helper()
	fx.exec("BEGIN", "INSERT INTO person (id, name) VALUES (1, 'ann')",
		"INSERT INTO person (id, name) VALUES (4, 'bob')", "COMMIT")
	fx.exec("UPDATE person SET name = 'eve' WHERE id = 4")
	fx.exec("BEGIN", "DELETE FROM person WHERE id IN (1, 4)",
		"INSERT INTO person (id, name) VALUES (2, 1) ON DUPLICATE KEY UPDATE name = name + 1", "COMMIT")
	return []string{
		"insert shop.person 1 ann", "insert shop.person 4 bob", "update shop.person 4 eve",
		"delete shop.person 1 ann", "delete shop.person 4 eve",
	}
}

// awaitReplicaAtEnd waits until the replica has applied the whole log, and returns its file
// position.
func (fx fixture) awaitReplicaAtEnd() (file string, offset uint64) {
	fx.t.Helper()
	fx.awaitReplica()
	fx.WaitFor("the replica's file position", func() error {
		end := fx.endOfLog()
		status, err := fx.replica.Status(fx.t.Context())
		if err != nil {
			return err
		}
		file, offset = end.file, end.offset
		got := status["Relay_Source_Log_File"] + ":" + status["Exec_Source_Log_Pos"]
		if want := fmt.Sprint(file, ":", offset); got != want {
			return fmt.Errorf("it is %s instead of %s", got, want)
		}
		return nil
	})
	return file, offset
}

// switchGateways moves the replica from one gateway to the other, while it lacks some transactions.
func (fx fixture) switchGateways(byPosition bool) {
	fx.changePeople()
	for gateway := range 2 {
		file, offset := fx.awaitReplicaAtEnd()
		fx.replica.Exec("STOP REPLICA")
		fx.changePeople()
		fx.rotateLog()
		fx.changePeople()
		source := fx.source(gateway)
		if byPosition {
			source.File = file
			source.Offset = offset
		}
		fx.replica.Follow(source)
		fx.awaitHeartbeats()
	}
	fx.rotateLog()
	fx.awaitReplicaAtEnd()
	fx.changePeople()
	fx.awaitReplicaAtEnd()
}

// rotateLog commits until the log has another file. A file ends at a tenth of the size limit.
func (fx fixture) rotateLog() {
	fx.t.Helper()
	file := fx.endOfLog().file
	fx.WaitFor("another file", func() error {
		const change = "INSERT INTO person VALUES (3, 0, REPEAT('r', 200000)) ON DUPLICATE KEY UPDATE name = name + 1"
		if fx.commitAndLocate(change).file == file {
			return errors.New("the log is still in " + file)
		}
		return nil
	})
}

func (fx fixture) refuseExpiredPosition() {
	fx.awaitReplica()
	fx.replica.Exec("STOP REPLICA")
	fx.Pelorus("changes", "binlog", "enable", keyspace, "--max-size=1MiB")
	for range 8 {
		fx.rotateLog()
	}
	fx.replica.Exec("START REPLICA")
	fx.WaitFor("error 1236", func() error {
		status, err := fx.replica.Status(fx.t.Context())
		if reason := status["Last_IO_Error"]; !strings.Contains(reason, "1236") || !strings.Contains(reason, "purged") {
			return errors.Join(err, fmt.Errorf("the receiver reports %q", reason))
		}
		return nil
	})
}

// inDialect converts a statement of a MySQL replica for the fixture's flavor.
func (fx fixture) inDialect(statement string) string {
	if fx.Flavor == servers.MySQL {
		return statement
	}
	return strings.NewReplacer("REPLICATION SOURCE", "MASTER", "SOURCE_", "MASTER_").Replace(statement)
}

// awaitHeartbeats waits until the replica has accepted further heartbeats. It checks their
// positions.
func (fx fixture) awaitHeartbeats() {
	fx.t.Helper()
	// A change of the host has reset the period.
	fx.replica.Exec("STOP REPLICA", fx.inDialect("CHANGE REPLICATION SOURCE TO SOURCE_HEARTBEAT_PERIOD = 0.01"),
		"START REPLICA")
	query := "SELECT count_received_heartbeats FROM performance_schema.replication_connection_status"
	if fx.Flavor == servers.MariaDB {
		query = "SELECT variable_value FROM information_schema.global_status " +
			"WHERE variable_name = 'Slave_received_heartbeats'"
	}
	count := func() (n int) {
		fx.must(fx.replica.DB.QueryRowContext(fx.t.Context(), query).Scan(&n))
		return n
	}
	goal := count() + 5
	fx.WaitFor("heartbeats", func() error {
		fx.must(fx.replica.Check(fx.t.Context()))
		if count() < goal {
			return errors.New("too few have arrived")
		}
		return nil
	})
}

// replicateUntil stops the replica between two transactions of the log.
func (fx fixture) replicateUntil() {
	fx.replica.Follow(fx.source(0))
	fx.awaitReplica()
	fx.replica.Exec("STOP REPLICA")
	until := fx.commitAndLocate("INSERT INTO person (id) VALUES (10)").gtids
	fx.commitAndLocate("INSERT INTO person (id) VALUES (11)")
	condition := "SQL_AFTER_GTIDS"
	if fx.Flavor == servers.MariaDB {
		condition = "MASTER_GTID_POS"
	}
	fx.replica.Exec(fmt.Sprintf("START REPLICA UNTIL %s = '%s'", condition, until))
	fx.WaitFor("the replica to stop", func() error {
		status, err := fx.replica.Status(fx.t.Context())
		if err == nil && status["Replica_SQL_Running"] != "No" {
			err = fmt.Errorf("it is running: %s", status["Last_IO_Error"])
		}
		return err
	})
	var last int
	fx.must(fx.replica.DB.QueryRowContext(fx.t.Context(), "SELECT MAX(id) FROM shop.person").Scan(&last))
	if last != 10 {
		fx.t.Errorf("the replica has stopped after row %d", last)
	}
	fx.replica.Follow(fx.source(0))
	fx.awaitReplica()
}

func (fx fixture) replicateLargeEvent() {
	setup := []string{"SET GLOBAL slave_compressed_protocol = ON", "SET GLOBAL rpl_semi_sync_slave_enabled = ON",
		"CHANGE MASTER TO MASTER_SSL = 1, MASTER_SSL_VERIFY_SERVER_CERT = 0"}
	if fx.Flavor == servers.MySQL {
		setup = []string{"CHANGE REPLICATION SOURCE TO SOURCE_SSL = 1, SOURCE_COMPRESSION_ALGORITHMS = 'zlib'",
			"INSTALL PLUGIN rpl_semi_sync_replica SONAME 'semisync_replica.so'",
			"SET GLOBAL rpl_semi_sync_replica_enabled = ON"}
	}
	fx.Pelorus("changes", "binlog", "enable", keyspace, "--max-size=1GiB")
	fx.exec("ALTER USER " + consumer + " REQUIRE SSL")
	fx.replica.Exec("STOP REPLICA")
	fx.replica.Exec(setup...)
	fx.replica.Follow(fx.source(0))
	// The event of the update has both images, and so needs two packets.
	fx.exec("INSERT INTO person VALUES (20, 'large', REPEAT('a', 9 << 20))",
		"UPDATE person SET photo = REPEAT('b', 9 << 20) WHERE id = 20")
	fx.changePeople()
	fx.awaitReplica()
}

// startProgram starts a consumer. Its result waits for lines that contain each of the texts, in any
// order.
func (fx fixture) startProgram(program string, args ...string) (await func(texts ...string)) {
	fx.t.Helper()
	cmd := exec.CommandContext(fx.t.Context(), program, args...)
	var messages bytes.Buffer
	cmd.Stderr = &messages
	out, err := cmd.StdoutPipe()
	fx.must(err)
	fx.must(cmd.Start())
	watchdog := time.AfterFunc(follower.Timeout, func() { _ = cmd.Process.Kill() })
	fx.t.Cleanup(func() {
		watchdog.Stop()
		_ = cmd.Wait() // the end of the test has killed it
	})
	lines := bufio.NewScanner(out)
	return func(texts ...string) {
		fx.t.Helper()
		for len(texts) > 0 && lines.Scan() {
			texts = slices.DeleteFunc(texts, func(text string) bool { return strings.Contains(lines.Text(), text) })
		}
		if len(texts) > 0 {
			err := cmd.Wait()
			fx.t.Fatalf("%s has ended with %v before it printed %q:\n%s", program, err, texts, &messages)
		}
	}
}

func (fx fixture) readWithBinlogTool() {
	if fx.Flavor == servers.MariaDB && fx.options.Server != "" {
		return // the tool is the system's, which refuses a server of a later major version
	}
	fx.replica.Follow(fx.source(1)) // the first gateway then has no other dump
	tool := fx.replica.Tool("binlog")
	host, port, err := net.SplitHostPort(fx.Gateway)
	fx.must(err)
	remote := []string{"--no-defaults", "-h", host, "-P", port, "-u", consumer, "--password=" + password}
	if fx.Flavor == servers.MySQL {
		remote = append(remote, "--get-server-public-key")
	} else {
		remote = append(remote, "--skip-ssl-verify-server-cert")
	}
	run := func(args ...string) string {
		fx.t.Helper()
		cmd := exec.CommandContext(fx.t.Context(), tool, args...)
		var messages bytes.Buffer
		cmd.Stderr = &messages
		out, err := cmd.Output()
		if err != nil {
			fx.t.Fatalf("%s %q: %v\n%s", tool, args, err, &messages)
		}
		return string(out)
	}
	with := func(args ...string) []string { return slices.Concat(remote, args) }
	fx.awaitReplica()
	from := fx.commitAndLocate("INSERT INTO person (id, name) VALUES (30, 'earlier')")
	end := fx.commitAndLocate("INSERT INTO person (id, name) VALUES (31, 'later')")

	starts := [][]string{{"-R", "--start-position=" + strconv.FormatUint(from.offset, 10)}}
	if fx.Flavor == servers.MySQL {
		starts = append(starts,
			[]string{"--read-from-remote-source=BINLOG-DUMP-GTIDS", "--exclude-gtids=" + from.gtids})
	} else {
		starts = append(starts, []string{"-R", "--start-position=" + from.gtids})
	}
	for _, start := range starts {
		out := run(with(append(start, "--verbose", "--to-last-log", "--verify-binlog-checksum", from.file)...)...)
		if !strings.Contains(out, "'later'") || strings.Contains(out, "'earlier'") {
			fx.t.Errorf("%q prints:\n%s", start, out)
		}
	}

	// A raw copy is the file, in which the offsets are those of the events.
	dir := fx.t.TempDir()
	run(with("-R", "--raw", "--result-file="+dir+"/", end.file)...)
	copied := filepath.Join(dir, end.file)
	if info, err := os.Stat(copied); err != nil || uint64(info.Size()) != end.offset {
		fx.t.Errorf("the copy is %v (%v), want %d bytes", info, err, end.offset)
	}
	if out := run("--no-defaults", "--verbose", "--verify-binlog-checksum", copied); !strings.Contains(out, "'later'") {
		fx.t.Errorf("the copy has:\n%s", out)
	}

	// The tools buffer their output, so more than a buffer must follow the row.
	await := fx.startProgram(tool, with("-R", "--stop-never", "--verbose", end.file)...)
	fx.WaitFor("the tool's dump", func() error {
		if dumps := strings.Count(fx.rawLogin("root", "").ask("SHOW PROCESSLIST"), "Binlog Dump"); dumps == 0 {
			return errors.New("the gateway has none")
		}
		return nil
	})
	fx.exec("INSERT INTO person (id, name) VALUES (32, 'streamed')",
		"INSERT INTO person VALUES (33, 'filler', REPEAT('x', 50000))")
	await("'streamed'")
}

func (fx fixture) readWithCanal() {
	program := filepath.Join(fx.t.TempDir(), "canal")
	build := exec.CommandContext(fx.t.Context(), "go", "build", "-C", "testdata/canal", "-o", program)
	if out, err := build.CombinedOutput(); err != nil {
		fx.t.Fatalf("build canal: %v\n%s", err, out)
	}
	for _, mode := range []string{"gtid", "file"} {
		fx.run(mode, func(fx fixture) {
			fx.awaitReplica() // and so the log has the earlier changes
			await := fx.startProgram(program, fx.Gateway, "library", password, fx.Flavor, mode)
			await("ready")
			await(fx.changePeople()...)
		})
	}
}

func (fx fixture) readWithZongji() {
	const dir = "../../conformance/drivers/node/"
	if _, err := os.Stat(dir + "node_modules/@vlasky/zongji"); err != nil {
		fx.t.Fatalf("zongji is not installed: run `make setup` (%v)", err)
	}
	for _, mode := range []string{"gtid", "file"} {
		fx.run(mode, func(fx fixture) {
			fx.awaitReplica()
			gtids := fx.endOfLog().gtids
			await := fx.startProgram("node", dir+"zongji.mjs", fx.Gateway, "library", password, mode, gtids)
			await("ready")
			await(fx.changePeople()...)
		})
	}
}
