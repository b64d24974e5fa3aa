package binlog

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/follower"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestProtocol sends the statements and commands of consumers itself.
func TestProtocol(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, options{
				Options: cluster.Options{Flavor: flavor}, controls: 2,
				moreKeyspaces: "  - {name: side, shards: ['-'], replicas: 0}\n",
			})
			fx.commitAndLocate("CREATE TABLE note (id INT PRIMARY KEY AUTO_INCREMENT) SHARD BY (id)")
			fx.commitAndLocate(addNote)
			fx.run("variables", fixture.testVariables)
			fx.run("listings", fixture.testListings)
			fx.run("statements of other consumers", fixture.testStatementsOfOtherConsumers)
			fx.run("privileges", fixture.testDumpPrivileges)
			fx.run("ends of dumps", fixture.testEndsOfDumps)
			fx.run("several logs", fixture.testSeveralLogs)
			fx.run("failures of control nodes", fixture.testDumpThroughControlFailures)
			fx.run("slow consumer", fixture.testSlowConsumer)
			fx.run("shutdown", func(fx fixture) {
				d := fx.rawLogin(consumer, "").dump(1, fx.endOfLog())
				d.await(typeHeartbeat)
				fx.Pelorus("local", "restart", "--dir", fx.Dir, "gateway-1")
				d.wantError(errno.ServerShutdown, "")
			})
			fx.run("outages", fixture.testDumpDuringOutages)
		})
	}
}

const addNote = "INSERT INTO shop.note VALUES ()"

// logEnd is what the status statements report.
type logEnd struct {
	file   string
	offset uint64
	gtids  string
}

func (fx fixture) endOfLog() (end logEnd) {
	fx.t.Helper()
	row := fx.db.QueryRowContext(fx.t.Context(), "SHOW MASTER STATUS")
	var filter string
	if fx.Flavor == servers.MySQL {
		fx.must(row.Scan(&end.file, &end.offset, &filter, &filter, &end.gtids))
		return end
	}
	fx.must(row.Scan(&end.file, &end.offset, &filter, &filter))
	row = fx.db.QueryRowContext(fx.t.Context(), "SELECT BINLOG_GTID_POS(?, ?)", end.file, end.offset)
	fx.must(row.Scan(&end.gtids))
	return end
}

// commitAndLocate runs a statement, and returns the position after it. The log must be up to date
// before.
func (fx fixture) commitAndLocate(statement string) (end logEnd) {
	fx.t.Helper()
	before := fx.endOfLog()
	fx.exec(statement)
	fx.WaitFor("the transaction in the log", func() error {
		if end = fx.endOfLog(); end.gtids == before.gtids {
			return fmt.Errorf("it ends at %+v", end)
		}
		return nil
	})
	return end
}

// rawClient is one connection to the first gateway.
type rawClient struct {
	fx   fixture
	ctx  context.Context
	conn *client.Conn
}

func (fx fixture) rawLogin(user, database string) rawClient {
	fx.t.Helper()
	ctx, cancel := context.WithTimeout(fx.t.Context(), follower.Timeout)
	fx.t.Cleanup(cancel)
	cfg := client.Config{Addr: fx.Gateway, User: user, Password: password, Database: database}
	if user == "root" {
		cfg.Password = ""
	}
	conn, err := client.Dial(ctx, cfg)
	fx.must(err)
	fx.t.Cleanup(func() { _ = conn.Kill() })
	return rawClient{fx, ctx, conn}
}

// createConsumer creates a user with the fixture's password.
func (fx fixture) createConsumer(name string, grants ...string) {
	fx.t.Helper()
	fx.exec("CREATE USER " + name + " IDENTIFIED BY '" + password + "'")
	for _, g := range grants {
		fx.exec("GRANT " + g + " TO " + name)
	}
}

// ask returns a result with one line for each row and | between values, or the text of an error.
func (c rawClient) ask(statement string) string {
	_, rows, err := c.conn.QueryAll(c.ctx, statement)
	if my, ok := errors.AsType[*wire.MySQLError](err); ok {
		return fmt.Sprintf("error %d: %s", my.Errno, my.Message)
	}
	c.fx.must(err)
	var lines []string
	for _, row := range rows {
		var values []string
		for _, v := range row {
			values = append(values, v.String())
		}
		lines = append(lines, strings.Join(values, "|"))
	}
	return strings.Join(lines, "\n")
}

// want takes pairs of a statement and a regular expression for the whole result of ask.
func (c rawClient) want(pairs ...string) {
	c.fx.t.Helper()
	for i := 0; i < len(pairs); i += 2 {
		if got := c.ask(pairs[i]); !regexp.MustCompile("(?s)^(" + pairs[i+1] + ")$").MatchString(got) {
			c.fx.t.Errorf("%s\n got %.600q\nwant %q", pairs[i], got, pairs[i+1])
		}
	}
}

// anyRows matches a result with a row, and no error.
const anyRows = "([^e]|e[^r]).*"

// rawDump is a running COM_BINLOG_DUMP.
type rawDump struct {
	fx      fixture
	packets *client.Packets
}

// dump asks for the events after a position, and for frequent heartbeats.
func (c rawClient) dump(serverID uint32, from logEnd) rawDump {
	c.fx.t.Helper()
	c.want("SET @master_binlog_checksum = 'CRC32', @master_heartbeat_period = 20000000", "")
	body := binary.LittleEndian.AppendUint32(nil, uint32(from.offset))
	body = binary.LittleEndian.AppendUint32(append(body, 0, 0), serverID)
	packets, err := c.conn.Stream(c.ctx, wire.ComBinlogDump, append(body, from.file...))
	c.fx.must(err)
	return rawDump{c.fx, packets}
}

const typeHeartbeat event.Type = 27

// await reads up to an event of a type, and returns its header.
func (d rawDump) await(kind event.Type) event.Header {
	d.fx.t.Helper()
	for {
		packet, err := d.packets.Next()
		d.fx.must(err)
		if h := event.ParseHeader(packet[1:]); h.Type == kind {
			return h
		}
	}
}

// wantError reads until the dump ends.
func (d rawDump) wantError(number uint16, text string) {
	d.fx.t.Helper()
	var err error
	for err == nil {
		_, err = d.packets.Next()
	}
	my, ok := errors.AsType[*wire.MySQLError](err)
	if !ok || my.Errno != number || !strings.Contains(my.Message, text) {
		d.fx.t.Errorf("the dump has ended with %v, want error %d with %q", err, number, text)
	}
}

func (fx fixture) testVariables() {
	end := fx.endOfLog()
	fx.createConsumer("app", "ALL ON shop.*")
	app, repl := fx.rawLogin("app", keyspace), fx.rawLogin(consumer, "")
	// The plan of a user without the log must not be shared.
	shardID := app.ask("SELECT @@server_id")
	id := repl.ask("SELECT @@server_id")
	if id == shardID || !strings.Contains(repl.ask("SHOW BINLOG EVENTS LIMIT 1"), "|"+id+"|") {
		fx.t.Errorf("the log has server ID %s, and a shard %s", id, shardID)
	}
	for _, c := range []rawClient{repl, fx.rawLogin("root", keyspace), fx.rawLogin("root", "information_schema")} {
		c.want("SELECT @@GLOBAL.SERVER_ID", id, "SHOW VARIABLES LIKE 'SERVER_ID'", `server_id\|`+id,
			"SELECT @@log_bin, @@binlog_format, @@binlog_row_metadata, @@rpl_semi_sync_master_enabled",
			`1\|ROW\|FULL\|0`,
			"SET @id = @@server_id", "", "SELECT @id", id, "SELECT UNIX_TIMESTAMP()", `\d+`)
		if fx.Flavor == servers.MySQL {
			uuid, _, _ := strings.Cut(end.gtids, ":")
			c.want("SELECT @@GLOBAL.GTID_MODE, @@GLOBAL.SERVER_UUID, @@gtid_purged", `ON\|`+uuid+`\|`,
				"SELECT @@GLOBAL.gtid_executed", end.gtids,
				"SHOW GLOBAL VARIABLES", `.*\ngtid_executed\|`+end.gtids+`\n.*`)
			continue
		}
		domain, _, _ := strings.Cut(end.gtids, "-")
		c.want("SELECT @@GLOBAL.gtid_domain_id", domain, "SELECT @@GLOBAL.GTID_MODE", "OFF",
			"SELECT @@gtid_binlog_pos, @@gtid_current_pos", end.gtids+`\|`+end.gtids,
			"SHOW GLOBAL VARIABLES", `.*\ngtid_binlog_state\|`+end.gtids+`\n.*`,
			"SELECT BINLOG_GTID_POS('', 4), BINLOG_GTID_POS('binlog.000001', 5) IS NULL", `\|1`,
			"SELECT BINLOG_GTID_POS(CONCAT('a', 'b'), 4)", "error 1235.*")
	}
	position := "SELECT @@GLOBAL.gtid_executed"
	if fx.Flavor == servers.MariaDB {
		position = "SELECT @@GLOBAL.gtid_binlog_pos"
	}
	app.want(position, "", "SELECT @@gtid_mode", "OFF")
	fx.rawLogin("root", "side").want(position, "", "SHOW MASTER STATUS", "")
	shard := fx.rawLogin("root", "shop:-80")
	shard.want("SHOW MASTER STATUS", "")
	if shard.ask("SELECT @@server_id") == id {
		fx.t.Error("a selected shard has the log's server ID")
	}

	// A prepared statement must not keep its first value.
	prepared, err := fx.db.PrepareContext(fx.t.Context(), position)
	fx.must(err)
	defer prepared.Close()
	for range 2 {
		var got string
		want := fx.commitAndLocate(addNote).gtids
		fx.must(prepared.QueryRowContext(fx.t.Context()).Scan(&got))
		if got != want {
			fx.t.Errorf("the prepared statement returns %s, want %s", got, want)
		}
	}
}

func (fx fixture) testListings() {
	from := fx.endOfLog()
	end := fx.commitAndLocate(addNote)
	status := fmt.Sprintf(`%s\|%d(\|.*)?`, end.file, end.offset)
	list := fmt.Sprintf("SHOW BINLOG EVENTS IN '%s' FROM %d", from.file, from.offset)
	fx.rawLogin(consumer, "").want(
		"SHOW BINARY LOG STATUS", status, "SHOW BINLOG STATUS", status, "SHOW MASTER LOGS", ".*"+status,
		list, fmt.Sprintf(`%s\|%d\|Gtid\|.*\(shop.note\).*Write_rows.*\|Xid\|\d+\|%d\|COMMIT[^\n]*`,
			from.file, from.offset, end.offset),
		list+" LIMIT 1, 1", `[^\n]*(Table_map|BEGIN)[^\n]*`, list+" LIMIT 0", "",
		"SHOW BINLOG EVENTS", ".*Format_desc.*CREATE TABLE .?note.*",
		"SHOW BINLOG EVENTS IN 'binlog.999999'", "error 1220.*Could not find target log.*",
		"SHOW BINLOG EVENTS FROM 5", "error 1220.*Wrong offset.*",
		"SHOW REPLICA STATUS", "", "SHOW SLAVE HOSTS", "",
		"SHOW GRANTS", `GRANT REPLICATION SLAVE ON \*\.\* TO .*`)
}

// testStatementsOfOtherConsumers has the statements in the sources of consumers that cannot be
// installed with the tests. The locks of Debezium's snapshot are in snapshot_test.go.
func (fx fixture) testStatementsOfOtherConsumers() {
	end := fx.endOfLog()
	fx.createConsumer("debezium", "SELECT, RELOAD, SHOW DATABASES, REPLICATION SLAVE, REPLICATION CLIENT ON *.*")
	c := fx.rawLogin("debezium", "")
	// Debezium's JDBC connection.
	c.want("SET autocommit=0", "",
		"SHOW GLOBAL VARIABLES LIKE 'binlog_format'", `binlog_format\|ROW`,
		"SHOW GLOBAL VARIABLES LIKE 'binlog_row_image'", `binlog_row_image\|FULL`,
		"SHOW GLOBAL VARIABLES LIKE 'binlog_row_metadata'", `binlog_row_metadata\|FULL`,
		"SHOW VARIABLES", `.*\nlower_case_table_names\|.*`,
		"SHOW VARIABLES WHERE Variable_name IN ('character_set_server','collation_server')",
		`[^\n]+\ncollation_server.*`,
		"SHOW VARIABLES WHERE Variable_name = 'sql_mode'", `sql_mode\|.*`,
		"SHOW GLOBAL VARIABLES WHERE Variable_name = 'system_time_zone'", `system_time_zone\|.*`,
		"SHOW SESSION STATUS LIKE 'Ssl_version'", `Ssl_version\|.*`,
		"SHOW GRANTS FOR CURRENT_USER", "GRANT SELECT, .*REPLICATION SLAVE.* ON .*",
		"SHOW BINARY LOGS", `binlog.000001\|.*`, "SHOW MASTER STATUS", end.file+".*", "COMMIT", "",
		"SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ", "",
		"SET SESSION lock_wait_timeout=10", "", "SET SESSION innodb_lock_wait_timeout=10", "",
		"SHOW DATABASES", ".*shop.*", "SHOW FULL TABLES IN `shop` where Table_Type = 'BASE TABLE'", `note\|BASE TABLE`,
		"SELECT schema_name, default_character_set_name, default_collation_name FROM information_schema.schemata",
		`.*shop\|.*`,
		"SHOW CREATE TABLE `shop`.`note`", `note\|CREATE TABLE.*`, "USE `shop`;", "",
		"SHOW TABLE STATUS LIKE 'note';", `note\|InnoDB.*`, "SELECT `id` FROM `shop`.`note`", anyRows, "COMMIT", "")
	if fx.Flavor == servers.MySQL {
		c.want("SHOW GLOBAL VARIABLES LIKE 'GTID_MODE'", `gtid_mode\|ON`, "SELECT @@global.gtid_purged", "",
			"SHOW BINARY LOG STATUS", `.*\|`+end.gtids, "SELECT GTID_SUBTRACT('"+end.gtids+"', '')", end.gtids,
			"show global variables like 'gtid_purged'", `gtid_purged\|`)
	} else {
		c.want("SHOW GLOBAL VARIABLES LIKE 'GTID_BINLOG_POS'", `gtid_binlog_pos\|`+end.gtids)
	}
	// Maxwell.
	c.want("SHOW VARIABLES LIKE 'log_bin'", `log_bin\|ON`, "SHOW VARIABLES LIKE 'read_only'", `read_only\|OFF`)
	// python-mysql-replication.
	c.want("SHOW GLOBAL VARIABLES LIKE 'BINLOG_CHECKSUM'", `binlog_checksum\|CRC32`,
		"SHOW VARIABLES LIKE 'BINLOG_ROW_METADATA';", `binlog_row_metadata\|FULL`, "SET @slave_uuid= 'a', @x = 1", "")

	// mysql-binlog-connector-java, which reads the log for Debezium and Maxwell.
	c = fx.rawLogin("debezium", "")
	c.want("show global variables like 'binlog_checksum'", `binlog_checksum\|CRC32`,
		"set @master_binlog_checksum= @@global.binlog_checksum", "", "select @@server_id", `\d+`,
		"set @master_heartbeat_period=48000000000", "", "set net_write_timeout=60", "", "set net_read_timeout=60", "")
	if fx.Flavor == servers.MariaDB {
		c.want("SET @mariadb_slave_capability=4", "", "SET @slave_connect_state = '"+end.gtids+"'", "",
			"SET @slave_gtid_strict_mode = 0", "", "SET @slave_gtid_ignore_duplicates = 0", "")
		end = logEnd{} // it then names no file, and offset 0
	}
	d := c.dump(5400, end)
	next := fx.commitAndLocate(addNote)
	if h := d.await(event.TypeXID); uint64(h.End) != next.offset {
		fx.t.Errorf("the first commit ends at %d, want %d", h.End, next.offset)
	}
}

// wantAudited waits for an entry in the first gateway's log.
func (fx fixture) wantAudited(pattern string) {
	fx.t.Helper()
	for _, p := range fx.Processes() {
		if p.Role != devcluster.RoleGateway {
			continue
		}
		log, err := os.ReadFile(p.Log)
		fx.must(err)
		if !regexp.MustCompile(pattern).Match(log) {
			entries := regexp.MustCompile(".*BINLOG DUMP.*").FindAll(log, -1)
			fx.t.Errorf("no audit entry matches %q: %q", pattern, entries)
		}
		return
	}
}

func (fx fixture) testDumpPrivileges() {
	end := fx.endOfLog()
	fx.createConsumer("owner", "ALL ON shop.*")
	fx.createConsumer("monitor", "REPLICATION CLIENT ON *.*")
	fx.createConsumer("stranger", "REPLICATION SLAVE ON side.*")
	for _, user := range []string{"owner", "stranger"} {
		const denied = "error 1227.*"
		c := fx.rawLogin(user, "")
		c.want("SHOW MASTER STATUS", denied, "SHOW BINARY LOGS", denied, "SHOW BINLOG EVENTS", denied)
		// A replica would report that gtid_mode is OFF.
		if fx.Flavor == servers.MySQL {
			c.want("SET @master_binlog_checksum = 'NONE'", "", "SELECT @@GLOBAL.GTID_MODE", denied)
		}
	}
	fx.rawLogin("monitor", "").want("SHOW MASTER STATUS", end.file+".*")
	for _, user := range []string{"owner", "stranger", "monitor"} {
		fx.rawLogin(user, "").dump(1, end).wantError(errno.PrivilegeNeeded, "REPLICATION SLAVE")
		fx.wantAudited(user + "@.*BINLOG DUMP.*denied")
	}
	fx.rawLogin(consumer, "").want("SELECT * FROM shop.note", "error (1044|1142).*")

	for statement, number := range map[string]uint16{
		"REVOKE REPLICATION SLAVE ON shop.* FROM leaver": errno.PrivilegeNeeded, "DROP USER leaver": errno.AccessDenied,
	} {
		fx.exec("DROP USER IF EXISTS leaver")
		fx.createConsumer("leaver", "REPLICATION SLAVE ON shop.*")
		d := fx.rawLogin("leaver", "").dump(1, end)
		d.await(typeHeartbeat)
		fx.exec(statement)
		d.wantError(number, "")
	}
	fx.wantAudited("leaver@.*BINLOG DUMP.*shop.*ok.*" + end.file)
	fx.wantAudited("leaver@.*BINLOG DUMP.*denied.*ended while running")

	for _, p := range fx.Processes() {
		if p.Role == "mysqld" {
			granted, err := fx.QueryServer(p, "SELECT user FROM mysql.user WHERE Repl_slave_priv = 'Y' "+
				"OR Repl_client_priv = 'Y'")
			fx.must(err)
			if regexp.MustCompile("debezium|monitor|root_").MatchString(granted) {
				fx.t.Errorf("on %s, these accounts have a replication privilege: %s", p.Name, granted)
			}
		}
	}
}

func (fx fixture) testEndsOfDumps() {
	end := fx.endOfLog()
	root := fx.rawLogin("root", "")
	c := fx.rawLogin(consumer, "")
	fx.must(c.conn.Wire().WriteCommand(wire.ComRegisterReplica,
		[]byte("\x07\x00\x00\x00\x04host\x00\x00\xea\x0c\x00\x00\x00\x00\x00\x00\x00\x00")))
	if response, err := c.conn.Wire().ReadPacket(); err != nil || response[0] != 0 {
		fx.t.Fatalf("COM_REGISTER_SLAVE: %q, %v", response, err)
	}
	// A dump is not idle, however long it waits.
	c.want("SET wait_timeout = 1", "")
	older := c.dump(7, end)
	for range 100 {
		if h := older.await(typeHeartbeat); uint64(h.End) != end.offset {
			fx.t.Fatalf("a heartbeat has offset %d, want %d", h.End, end.offset)
		}
	}
	root.want("SHOW SLAVE HOSTS", `7\|host\|3306\|.*`,
		"SHOW PROCESSLIST", fmt.Sprintf(`.*%d\|repl\|[^\n]*\|Binlog Dump\|.*`, c.conn.ConnectionID()))

	c = fx.rawLogin(consumer, "")
	newer := c.dump(7, end)
	older.wantError(errno.BinlogReadFailed, "same server_uuid/server_id")
	newer.await(typeHeartbeat)
	root.want(fmt.Sprint("KILL QUERY ", c.conn.ConnectionID()), "")
	newer.wantError(errno.Interrupted, "")

	fx.rawLogin(consumer, "").dump(7, logEnd{file: "binlog.999999", offset: 4}).
		wantError(errno.BinlogReadFailed, "Could not find first log file name")
	fx.rawLogin(consumer, "").dump(7, logEnd{file: end.file, offset: 5}).wantError(errno.BinlogReadFailed, "position")
	fx.rawLogin("root", "side").dump(7, end).wantError(errno.BinlogReadFailed, "pelorus changes binlog enable")
}

func (fx fixture) testSeveralLogs() {
	shopID := fx.rawLogin(consumer, "").ask("SELECT @@server_id")
	fx.createConsumer("shopper", "REPLICATION SLAVE ON shop.*", "REPLICATION CLIENT ON *.*")
	fx.Pelorus("changes", "binlog", "enable", "side")
	const ambiguous = "error 1236.*shop, side.*"
	fx.rawLogin(consumer, "").want("SELECT @@server_id", ambiguous, "SHOW MASTER STATUS", ambiguous)
	first := logEnd{offset: 4}
	fx.rawLogin(consumer, "").dump(1, first).wantError(errno.BinlogReadFailed, "ON keyspace.*")
	fx.rawLogin("shopper", "").want("SELECT @@server_id", shopID)

	// One replica can have a channel for each keyspace.
	shop, side := fx.rawLogin("shopper", "").dump(1, first), fx.rawLogin("root", "side").dump(1, first)
	if shop.await(typeHeartbeat).Server == side.await(typeHeartbeat).Server {
		fx.t.Error("both dumps have the same log")
	}
	fx.Pelorus("changes", "binlog", "disable", "side")
	side.wantError(errno.BinlogReadFailed, "")
	fx.commitAndLocate(addNote)
	shop.await(event.TypeXID)
}

// testDumpThroughControlFailures keeps one dump running while each control node dies. One is the
// writer.
func (fx fixture) testDumpThroughControlFailures() {
	d := fx.rawLogin(consumer, "").dump(1, fx.endOfLog())
	d.await(typeHeartbeat)
	for _, name := range []string{"control-1", "control-2"} {
		fx.Kill(name)
		end := fx.commitAndLocate(addNote)
		if h := d.await(event.TypeXID); uint64(h.End) != end.offset {
			fx.t.Fatalf("after the death of %s, a commit ends at %d instead of %d", name, h.End, end.offset)
		}
		fx.Pelorus("local", "restart", "--dir", fx.Dir, name)
	}
}

// testSlowConsumer writes more than the sockets can hold while one consumer does not read.
func (fx fixture) testSlowConsumer() {
	const transactions = 8
	from := fx.commitAndLocate("CREATE TABLE page (id INT PRIMARY KEY AUTO_INCREMENT, body LONGBLOB)")
	slow, fast := fx.rawLogin(consumer, "").dump(1, from), fx.rawLogin(consumer, "").dump(2, from)
	slow.await(typeHeartbeat)
	var last event.Header
	for range transactions {
		fx.exec("INSERT INTO page (body) VALUES (REPEAT('p', 5 << 20))")
		last = fast.await(event.TypeXID)
	}
	for range transactions - 1 {
		slow.await(event.TypeXID)
	}
	if got := slow.await(event.TypeXID); got != last {
		fx.t.Errorf("the slow consumer ends with %+v, and the other with %+v", got, last)
	}
}

// testDumpDuringOutages leaves the cluster without etcd and without servers.
func (fx fixture) testDumpDuringOutages() {
	from := fx.endOfLog()
	end := fx.commitAndLocate(addNote)
	processes := fx.Processes()
	fx.Kill("topo")
	if h := fx.rawLogin(consumer, "").dump(1, from).await(event.TypeXID); uint64(h.End) != end.offset {
		fx.t.Errorf("without etcd, the commit ends at %d instead of %d", h.End, end.offset)
	}

	// An agent would restart its server, so the agents go first.
	for _, role := range []string{devcluster.RoleTablet, "mysqld"} {
		for _, p := range processes {
			if p.Role == role {
				fx.must(syscall.Kill(*p.Pid, syscall.SIGKILL))
			}
		}
	}
	// A replica stops for good unless it takes this for a network error.
	c := fx.rawLogin(consumer, "")
	fx.WaitFor("the outage", func() error {
		got := c.ask("SELECT @@GLOBAL.SERVER_ID")
		if !strings.HasPrefix(got, "error") {
			return errors.New("a server still answers")
		}
		if !strings.HasPrefix(got, "error 1159") {
			fx.t.Errorf("without servers, a replica gets %s", got)
		}
		return nil
	})
}
