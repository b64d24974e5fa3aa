package binlog

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestImitatedMarkers has a client write all that Pelorus writes for the readers of a binlog. The
// replica must keep running, and have what the keyspace has.
func TestImitatedMarkers(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, options{Options: cluster.Options{Flavor: flavor}}).withReplica()
			fx.inDatabase("notes", (*scratch).testImitatedNotes)
			fx.inDatabase("comments and marks", (*scratch).testImitatedComments)
			fx.inDatabase("labels", (*scratch).testImitatedLabels)
			fx.inDatabase("rewritten texts", (*scratch).testRewrittenTexts)
			fx.inDatabase("keys across databases", (*scratch).testKeyAcrossDatabases)
			fx.inDatabase("refusals", (*scratch).testRefusedDDL)
			fx.inDatabase("a tenant", (*scratch).testTenant)
			fx.inDatabase("a referenced column", (*scratch).testReferencedColumn)
			fx.inDatabase("stray tables", (*scratch).testStrayTables)
		})
	}
}

// withDynamicSQL returns a function that gives the line with which a procedure runs a statement.
// No gateway examines that text, or adds a marker to it.
func (s *scratch) withDynamicSQL() func(statement string) string {
	s.runScript("CREATE PROCEDURE run(q TEXT) BEGIN SET @q = q; PREPARE s FROM @q; EXECUTE s; END")
	return func(statement string) string { return fmt.Sprintf("@home CALL run(x'%x')", statement) }
}

func (s *scratch) testImitatedNotes() {
	dynamic := s.withDynamicSQL()
	s.runScript("CREATE TABLE t (id INT PRIMARY KEY)", "CREATE TABLE victim (id INT PRIMARY KEY)",
		"INSERT INTO victim VALUES (1)")
	note := ddlnote.Note{
		Scope: ddlnote.Alone, Subject: &ddlnote.Subject{Database: s.database, Table: "t"},
		SQL: [][]byte{[]byte("TRUNCATE victim")},
	}
	for i, tag := range []string{"", " " + strings.Repeat("0", 24)} {
		comment := " $NEWLINE/* _pelorus:note " + base64.RawURLEncoding.EncodeToString(note.JSON()) + tag + " */"
		s.runScript("ANALYZE TABLE t"+comment,
			fmt.Sprintf("CREATE TABLE a%d (id INT PRIMARY KEY)%s", i, comment),
			dynamic(fmt.Sprintf("CREATE TABLE b%d (id INT PRIMARY KEY)%s", i,
				strings.ReplaceAll(comment, "$NEWLINE", "\n"))),
			"@compare")
	}
}

func (s *scratch) testImitatedComments() {
	dynamic := s.withDynamicSQL()
	for i, create := range []string{
		"/* pelorus:related x */ CREATE TABLE # (id INT PRIMARY KEY)",
		"/* pelorus:change keys */ CREATE TABLE # (id INT PRIMARY KEY)",
		"/* pelorus:note eyJzY29wZSI6MX0 */ CREATE TABLE # (id INT PRIMARY KEY)",
		"CREATE TABLE # (id INT PRIMARY KEY) COMMENT 'identified by a number'",
	} {
		direct, stored := fmt.Sprint("d", i), fmt.Sprint("s", i)
		s.runScript(strings.Replace(create, "#", direct, 1), dynamic(strings.Replace(create, "#", stored, 1)),
			"INSERT INTO "+direct+" VALUES (1)", "INSERT INTO "+stored+" VALUES (1)", "@compare")
	}
	s.runScript("SET auto_increment_offset = 65521", "CREATE TABLE h (id INT PRIMARY KEY)", "INSERT INTO h VALUES (1)",
		"SET auto_increment_offset = DEFAULT", "@compare", "DROP PROCEDURE run",
		// The journal seals this statement, which must not make its comment one of Pelorus.
		"/* pelorus:related x */ CREATE TABLE spread (id INT PRIMARY KEY) SHARD BY (id)",
		"INSERT INTO spread VALUES (1), (4)", "@compare",
		"@mariadb SET binlog_alter_two_phase = ON", "ALTER TABLE h ADD n INT, ALGORITHM = COPY",
		"INSERT INTO h VALUES (2, 0)", "UPDATE h SET n = 0",
		"@fails ALTER TABLE h ADD UNIQUE (n), ALGORITHM = COPY")
}

func (s *scratch) testImitatedLabels() {
	dynamic := s.withDynamicSQL()
	s.runScript("CREATE TABLE t (id INT PRIMARY KEY)",
		dynamic("INSERT INTO t VALUES (1)\n/* pelorus root:1.9 */"),
		dynamic("INSERT INTO t VALUES (2)\n/* pelorus root:1.9."+strings.Repeat("0", 24)+" "+
			strings.Repeat("0", 24)+" */"),
		dynamic("INSERT INTO t VALUES (3)\n/* pelorus forger */"))
	list := s.Pelorus("undo", "list", s.database, "--inserts", "--user", "forger")
	if strings.Contains(list, "INSERT") {
		s.t.Errorf("a client has chosen the user of its transaction:\n%s", list)
	}
}

// testRewrittenTexts has statements that a server logs with another text than it was sent. Their
// genuine markers must still count.
func (s *scratch) testRewrittenTexts() {
	const skipped = " /*!99999 a /* b */ c */ /*M!999999 d */"
	s.runScript("CREATE TABLE parent (id INT PRIMARY KEY) SHARD BY (id)",
		"\tCREATE TABLE child (id INT PRIMARY KEY, parent INT, "+
			"FOREIGN KEY (parent) REFERENCES parent (id) ON DELETE CASCADE)"+skipped+" SHARD BY (id)",
		"INSERT INTO parent VALUES (1), (4)", "INSERT INTO child VALUES (1, 4), (4, 1)",
		"\t DELETE FROM parent WHERE id = 1"+skipped, "@compare",
		"CREATE TABLE plain (id INT PRIMARY KEY, s CHAR(3))",
		"\t INSERT INTO plain VALUES (1, '?')"+skipped,
		"@exec INSERT INTO plain VALUES (?{2}, ?{'a'})"+skipped)
	list := s.Pelorus("undo", "list", s.database, "--inserts", "--table", "plain", "--user", "root")
	if strings.Count(list, "INSERT INTO plain") != 2 {
		s.t.Errorf("the list lacks a statement of root:\n%s", list)
	}
}

// testKeyAcrossDatabases needs the role of a statement that changes another database than the
// client's.
func (s *scratch) testKeyAcrossDatabases() {
	other := s.database + "_children"
	s.runScript("CREATE DATABASE "+other, "CREATE TABLE parent (id INT PRIMARY KEY) SHARD BY (id)",
		"CREATE TABLE "+other+".child (id INT PRIMARY KEY, parent INT, "+
			"FOREIGN KEY (parent) REFERENCES $DB.parent (id) ON DELETE CASCADE) SHARD BY (id)",
		"INSERT INTO parent VALUES (1), (4)", "INSERT INTO "+other+".child VALUES (1, 4), (4, 1), (2, 1)",
		"DELETE FROM parent WHERE id = 1", "UPDATE "+other+".child SET id = 6 WHERE id = 1", "@compare")
	s.must(s.replica.Compare(s.t.Context(), s.db, other))
}

func (s *scratch) testRefusedDDL() {
	s.runScript("CREATE TABLE t (id INT PRIMARY KEY) PARTITION BY HASH (id) PARTITIONS 2 SHARD BY (id)",
		"CREATE TABLE home (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1), (2), (4), (7)",
		"@fails CREATE TABLE _plr_mine (id INT PRIMARY KEY)",
		"@fails RENAME TABLE home TO _rows_of_mine",
		"@fails DROP TABLE IF EXISTS home, _plr_mine",
		"@fails CREATE TRIGGER pelorus_block_mine BEFORE INSERT ON home FOR EACH ROW SET NEW.id = 1",
		"USE `$DB:-80`", "@fails TRUNCATE t", "@fails ALTER TABLE t TRUNCATE PARTITION p0", "USE $DB")
}

// testTenant has a user of one database try all ways to a table with a reserved name.
func (s *scratch) testTenant() {
	const hides = "CREATE PROCEDURE hides() BEGIN " +
		"SET @q = CONCAT('RENAME TABLE t TO _p', 'lr_mine'); PREPARE s FROM @q; EXECUTE s; END"
	s.runScript("CREATE USER tenant", "GRANT ALL ON $DB.* TO tenant", "CREATE TABLE t (id INT PRIMARY KEY, n INT)",
		"INSERT INTO t VALUES (1, 1)")
	s.WaitFor("the tenant's account", func() error { return s.execAs("tenant", "SELECT * FROM t") })
	s.runScript("@as tenant CREATE PROCEDURE plain() INSERT INTO t VALUES (2, 2)", "@as tenant CALL plain()")
	refused := func(statement, reason string) {
		if err := s.execAs("tenant", statement); err == nil || !strings.Contains(err.Error(), reason) {
			s.t.Errorf("%s: got %v, want %q", statement, err, reason)
		}
	}
	refused(hides, "PLR1025")
	refused("CREATE PROCEDURE hides() BEGIN PREPARE s FROM 'DO 1'; EXECUTE s; END", "shares a merged binlog")
	refused("CREATE PROCEDURE hides() RENAME TABLE t TO _plr_mine", "PLR")
	if s.Flavor == servers.MariaDB {
		refused("BEGIN NOT ATOMIC RENAME TABLE t TO _plr_mine; END", "PLR")
		// The gateway runs this dynamic SQL itself, and so sees the final name.
		refused("BEGIN NOT ATOMIC EXECUTE IMMEDIATE CONCAT('RENAME TABLE t TO _p', 'lr_mine'); END",
			"it is reserved for Pelorus")
	}

	// The previous table of a migration is a helper table.
	s.migrate("ALTER TABLE t DROP n")
	var helper string
	s.must(s.conn.QueryRowContext(s.t.Context(), "SELECT table_name FROM information_schema.tables "+
		"WHERE table_schema = '"+s.database+"' AND table_name LIKE '%plr%old'").Scan(&helper))
	refused("INSERT INTO "+helper+" VALUES (3, 3)", "PLR")
	refused("DELETE FROM "+helper, "PLR")
	refused("DROP TABLE "+helper, "PLR")
	s.runScript("REPLACE INTO t VALUES (1)", "@compare")

	// Code that a gateway has not refused must not run as the tenant either.
	s.runScript("CREATE DEFINER = tenant PROCEDURE later() BEGIN PREPARE s FROM 'DO 1'; EXECUTE s; END")
	s.WaitFor("the agent to block the procedure", func() error {
		if err := s.sendToHome("CALL later()"); err == nil || !strings.Contains(err.Error(), "1370") {
			return fmt.Errorf("the call gives %v", err)
		}
		return nil
	})
	// The trigger of the migration must not keep the table from the trash.
	s.runScript("DROP TABLE t")
	if list := s.Pelorus("undo", "trash", "list", s.database); !strings.Contains(list, "DROP TABLE") {
		s.t.Errorf("the trash lacks the table:\n%s", list)
	}
}

func (s *scratch) migrate(statement string) {
	s.Pelorus("schema", "apply", s.database, "--strategy", "online", "--wait", "--sql", statement)
}

// testReferencedColumn has statements that would damage a foreign key on a replica of MySQL 8.4, if
// it ran them instantly.
func (s *scratch) testReferencedColumn() {
	s.runScript("CREATE TABLE p (id INT PRIMARY KEY)", "INSERT INTO p VALUES (1)",
		"CREATE TABLE c (id INT PRIMARY KEY, p INT, FOREIGN KEY (p) REFERENCES p (id))",
		"ALTER TABLE p ADD a INT, RENAME COLUMN id TO k", "INSERT INTO c VALUES (1, 1)", "@compare")
	s.migrate("ALTER TABLE p ADD b INT, RENAME COLUMN k TO id")
	s.runScript("INSERT INTO c VALUES (2, 1)")
}

// testStrayTables has an administrator's dynamic SQL create tables that a move would leave behind.
func (s *scratch) testStrayTables() {
	dynamic := s.withDynamicSQL()
	names := []string{"_plr_mine", "_rows_of_mine"}
	for _, name := range names {
		s.runScript(dynamic("CREATE TABLE " + name + " (id INT PRIMARY KEY)"))
	}
	var report string
	for _, shard := range []string{"-80", "80-"} { // one of them is the home
		out, err := s.Try("database", "move", s.database, "--to-shard", shard, "--wait")
		report += fmt.Sprintln(out, err)
	}
	for _, name := range names {
		if !strings.Contains(report, name) {
			s.t.Errorf("the move does not name %s:\n%s", name, report)
		}
		s.runScript("DROP TABLE " + name)
	}
}

// TestRequiredSettings changes a setting behind the agents' backs, and then promotes those servers.
func TestRequiredSettings(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, options{Options: cluster.Options{Flavor: flavor}, replicas: 1}).withReplica()
			fx.inDatabase("a promoted replica", (*scratch).testPromotedReplica)
			fx.inDatabase("a session without labels", (*scratch).testUnlabeledSession)
		})
	}
}

// TestReplaceOnMySQL9 needs innodb_native_foreign_keys. Without it, a REPLACE keeps the children on
// the primary, and replicas delete them. Keys across shards must then act like the servers' own.
func TestReplaceOnMySQL9(t *testing.T) {
	testenv.Require(t, testenv.Full)
	o := cluster.Options{Flavor: servers.MySQL, Server: servers.BinaryOf(t, "mysql-9")}
	start(t, options{Options: o}).withReplica().inDatabase("replace", func(s *scratch) {
		const child = " (id INT PRIMARY KEY, k INT, FOREIGN KEY (k) REFERENCES p (id) ON DELETE CASCADE)"
		s.runScript("CREATE TABLE p (id INT PRIMARY KEY, v INT) SHARD BY (id)",
			"CREATE TABLE near"+child+" SHARD BY (k)", "CREATE TABLE far"+child+" SHARD BY (id)",
			"INSERT INTO p VALUES (1, 0)", "INSERT INTO near VALUES (1, 1)", "INSERT INTO far VALUES (4, 1)",
			"REPLACE INTO p VALUES (1, 1)")
		for _, table := range []string{"near", "far"} {
			var count int
			s.must(s.conn.QueryRowContext(s.t.Context(), "SELECT COUNT(*) FROM "+table).Scan(&count))
			if count != 0 {
				s.t.Errorf("%s has kept %d children", table, count)
			}
		}
	})
}

// labelSetting returns the variable without which a server logs no labels.
func (fx fixture) labelSetting() string {
	if fx.Flavor == servers.MariaDB {
		return "binlog_annotate_row_events"
	}
	return "binlog_rows_query_log_events"
}

func (fx fixture) onEachServer(f func(devcluster.Process)) {
	for _, p := range fx.Processes() {
		if p.Role == devcluster.RoleMysqld {
			f(p)
		}
	}
}

func (s *scratch) testPromotedReplica() {
	s.runScript("CREATE TABLE folder (id INT PRIMARY KEY) SHARD BY (id)",
		"CREATE TABLE page (id INT PRIMARY KEY, folder INT, "+
			"FOREIGN KEY (folder) REFERENCES folder (id) ON DELETE CASCADE) SHARD BY (id)", "@compare")
	s.runScript("CREATE VIEW v AS SELECT 1 AS n", "DROP VIEW v", "@compare")
	s.onEachServer(func(p devcluster.Process) {
		_, err := s.QueryServer(p, "SET GLOBAL "+s.labelSetting()+" = OFF, GLOBAL binlog_row_metadata = MINIMAL")
		s.must(err)
	})
	s.onEachServer(func(p devcluster.Process) {
		s.WaitFor("the agent to restore the settings", func() error {
			got, err := s.QueryServer(p,
				"SELECT CONCAT(@@GLOBAL."+s.labelSetting()+" + 0, @@GLOBAL.binlog_row_metadata)")
			if err == nil && strings.TrimSpace(got) != "1FULL" {
				err = fmt.Errorf("they are %s", got)
			}
			return err
		})
	})
	for _, shard := range []string{"-80", "80-"} {
		s.Pelorus("reparent", "planned", keyspace+"/"+shard)
	}
	s.connect()
	s.runScript("INSERT INTO folder VALUES (1)", "INSERT INTO page VALUES (1, 1), (4, 1)",
		"DELETE FROM folder WHERE id = 1")

	// The new primary has logged the earlier statements as a replica. A reader that was behind at
	// the reparent gets them from there.
	binlog, err := tailer.Open(s.t.Context(), tailer.Config[int]{
		Dial: s.dialPrimary, From: s.emptyPosition(), ServerID: 4_000_000_000,
		Decode: func(int, *event.Rows) (int, int, error) { return 0, 0, nil },
	})
	s.must(err)
	defer binlog.Close()
	var scopes []ddlnote.Scope
	s.must(binlog.CatchUp(s.t.Context(), func(ctx context.Context) error {
		txns, err := binlog.Next(ctx)
		for _, txn := range txns {
			for _, q := range txn.Statements {
				if strings.Contains(q.Text, "TABLE folder") || strings.Contains(q.Text, "VIEW ") {
					scopes = append(scopes, q.Note.Scope)
				}
			}
		}
		return err
	}))
	if len(scopes) < 3 || slices.Contains(scopes, ddlnote.Unknown) {
		s.t.Errorf("the statements in the new primary's binlog have the scopes %v", scopes)
	}
}

func (fx fixture) emptyPosition() gtid.Position {
	kind := gtid.MySQL
	if fx.Flavor == servers.MariaDB {
		kind = gtid.MariaDB
	}
	p, err := gtid.Parse(kind, "")
	fx.must(err)
	return p
}

// dialPrimary connects to the primary of the first shard as its administrator.
func (fx fixture) dialPrimary(ctx context.Context) (*client.Conn, error) {
	creds, err := credentials.Load(filepath.Join(fx.Dir, "credentials.yaml"))
	if err != nil {
		return nil, err
	}
	for _, p := range fx.Processes() {
		if p.Role != devcluster.RoleMysqld || p.Shard != "-80" {
			continue
		}
		if readOnly, _ := fx.QueryServer(p, "SELECT CONCAT(@@read_only) IN ('0', 'OFF')"); readOnly == "1" {
			return client.Dial(ctx, client.Config{
				Addr: fmt.Sprint("127.0.0.1:", p.Port), User: creds.DBA.User, Password: creds.DBA.On(p).Secret(),
			})
		}
	}
	return nil, errors.New("the first shard has no primary")
}

// testUnlabeledSession plays a gateway's session that began while the setting was off. No agent can
// see that, so only the reader is left to notice.
func (s *scratch) testUnlabeledSession() {
	s.runScript("CREATE TABLE t (id INT PRIMARY KEY) SHARD BY (id)", "@compare")
	conn, err := s.dialPrimary(s.t.Context())
	s.must(err)
	defer conn.Close()
	commit := stamp.Savepoint{Kind: stamp.Commit, Stamp: time.Now().UnixMicro()}
	s.must(conn.ExecAll(s.t.Context(), "SET SESSION "+s.labelSetting()+" = OFF", "BEGIN",
		"INSERT INTO "+s.database+".t VALUES (1)", commit.SQL(marker.KeyOf(conn.Password())), "COMMIT"))
	s.WaitFor("the replica to stop", func() error {
		err := s.replica.Check(s.t.Context())
		if strings.Contains(fmt.Sprint(err), "log rows without their statements") {
			return nil
		}
		return fmt.Errorf("its state is %v", err)
	})
	s.must(s.replica.SkipTransaction(s.t.Context()))
}
