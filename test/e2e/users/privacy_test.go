package users

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// canary is part of every secret value, keys included.
const canary = "canary4111"

const privacySchema = `
CREATE TABLE cust (id INT PRIMARY KEY, email VARCHAR(80), phone VARCHAR(20), born DATE) CHARSET utf8mb4;
CREATE TABLE by_email (email VARCHAR(80) PRIMARY KEY, keyspace_id VARBINARY(16)) CHARSET utf8mb4;
CREATE TABLE sec (id VARBINARY(40) PRIMARY KEY, card VARCHAR(40));
CREATE TABLE plain (id INT PRIMARY KEY, v INT);`

const privacyVSchema = `{"sharded": true, "vindexes": {
	"hash": {"type": "xxhash"}, "text": {"type": "unicode_loose_xxhash"},
	"email": {"type": "consistent_lookup_unique", "owner": "cust",
		"params": {"table": "commerce.by_email", "from": "email", "to": "keyspace_id"}},
	"phone": {"type": "lookup", "owner": "cust",
		"params": {"table": "idx.by_phone", "from": "phone", "to": "keyspace_id"}}
}, "tables": {
	"cust": {"column_vindexes": [{"column": "id", "name": "hash"}, {"column": "email", "name": "email"},
		{"column": "phone", "name": "phone"}]},
	"by_email": {"column_vindexes": [{"column": "email", "name": "text"}]},
	"sec": {"column_vindexes": [{"column": "id", "name": "hash"}]},
	"plain": {"column_vindexes": [{"column": "id", "name": "hash"}]}}}`

const privacyConfig = `keyspaces:
  - name: idx
    shards: ["-"]
    replicas: 0
    schema: %[1]s/idx.sql
  - name: commerce
    shards: ["-80", "80-"]
    replicas: 1
    schema: %[1]s/schema.sql
    vschema: %[1]s/vschema.json
`

// TestPrivacy checks that row values reach only those who may read them, and that stored code
// leaves no locks behind.
func TestPrivacy(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			dir := t.TempDir()
			for name, text := range map[string]string{
				"schema.sql": privacySchema, "vschema.json": privacyVSchema,
				"idx.sql": "CREATE TABLE by_phone (phone VARCHAR(20), keyspace_id VARBINARY(16), " +
					"PRIMARY KEY (phone, keyspace_id))",
			} {
				if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			c := cluster.Start(t, cluster.Options{Flavor: flavor, Config: fmt.Sprintf(privacyConfig, dir)})
			for _, step := range []struct {
				name string
				run  func(fixture)
			}{
				{"prepared XA", fixture.prepareXA},
				{"shard privilege", fixture.shardPrivilege},
				{"lookup tables", fixture.lookupTables},
				{"pooled locks", fixture.pooledLocks},
				{"XA rollback", fixture.awaitXARollback},
				{"errors", fixture.rowsInErrors},
			} {
				t.Run(step.name, func(t *testing.T) { step.run(fixture{c.For(t), t}) })
			}
		})
	}
}

// run runs statements that must succeed.
func (f fixture) run(c *client.Conn, statements ...string) {
	f.t.Helper()
	for _, sql := range statements {
		f.exec(c, sql, "")
	}
}

// user creates a user with grants such as "SELECT ON sec", and logs in.
func (f fixture) user(name string, grants ...string) *client.Conn {
	f.t.Helper()
	root := f.login("root", "")
	f.run(root, "CREATE USER "+name)
	for _, g := range grants {
		f.run(root, "GRANT "+g+" TO "+name)
	}
	return f.login(name, "")
}

func (f fixture) wantRows(c *client.Conn, sql, want string) {
	f.t.Helper()
	if _, rows, err := c.QueryAll(f.t.Context(), sql); err != nil || fmt.Sprint(rows) != want {
		f.t.Errorf("%s: got %v, %v; want %s", sql, rows, err, want)
	}
}

func (f fixture) server(keyspace, shard, tabletType string) devcluster.Process {
	f.t.Helper()
	for _, p := range f.Processes() {
		inShard := p.Keyspace == keyspace && p.Shard == shard
		if inShard && strings.HasPrefix(p.Name, "mysqld-") && p.TabletType == tabletType {
			return p
		}
	}
	f.t.Fatalf("%s/%s has no %s", keyspace, shard, tabletType)
	return devcluster.Process{}
}

func (f fixture) onServer(server devcluster.Process, sql string) string {
	f.t.Helper()
	out, err := f.QueryServer(server, sql)
	if err != nil {
		f.t.Fatal(err)
	}
	return out
}

func (f fixture) awaitServer(server devcluster.Process, sql, want string) {
	f.t.Helper()
	f.WaitFor(sql, func() error {
		if got := f.onServer(server, sql); got != want {
			return fmt.Errorf("got %q, want %q", got, want)
		}
		return nil
	})
}

func (f fixture) shardPrivilege() {
	root, ann := f.login("root", ""), f.user("ann", "ALL ON commerce.*")
	f.exec(ann, "USE `commerce:-80`", "SHARD_ADMIN")
	f.exec(ann, "USE `:-80@replica`", "SHARD_ADMIN")
	f.exec(ann, "SELECT * FROM `commerce:-80`.plain", "commerce:-80")
	_, err := client.Dial(f.t.Context(), client.Config{Addr: f.Gateway, User: "ann", Database: "commerce:-80"})
	if !errno.Is(err, errno.PrivilegeNeeded) {
		f.t.Errorf("login to a shard: %v", err)
	}
	f.run(ann, "USE `commerce@replica`", "USE commerce")

	f.run(root, "GRANT SHARD_ADMIN ON *.* TO ann")
	f.wantRows(ann, "SHOW GRANTS",
		"[[GRANT SHARD_ADMIN ON *.* TO `ann`@`%`] [GRANT ALL PRIVILEGES ON `commerce`.* TO `ann`@`%`]]")
	f.run(ann, "USE `commerce:-80`", "SELECT * FROM plain", "PREPARE p FROM 'SELECT * FROM plain'")
	f.run(root, "GRANT ALL ON *.* TO ann", "REVOKE SHARD_ADMIN ON *.* FROM ann")
	for _, sql := range []string{"SELECT * FROM plain", "EXECUTE p", "LOCK TABLES plain READ"} {
		f.exec(ann, sql, "SHARD_ADMIN")
	}
	f.run(ann, "USE commerce", "SELECT * FROM plain")
}

// createDynamic creates a procedure that runs any statement with the privileges of its creator.
const createDynamic = "CREATE PROCEDURE dyn(q TEXT) BEGIN SET @q = q; PREPARE s FROM @q; EXECUTE s; END"

func (f fixture) lookupTables() {
	root := f.login("root", "")
	f.run(root, "INSERT INTO cust (id, email, phone) VALUES (100, '"+canary+"@example.com', '"+canary+"')")
	ins := f.user("ins", "INSERT ON cust", "CREATE ROUTINE, EXECUTE, ALTER ROUTINE ON commerce.*", "SHARD_ADMIN ON *.*")
	f.run(ins, "INSERT INTO cust (id, email, phone) VALUES (1, 'a', '1'), (2, 'it''s \\\\ é?', '1'), (3, '', NULL)")
	f.exec(ins, "INSERT INTO cust (id, email) VALUES (4, 'A')", "Duplicate entry 'A'")
	f.run(ins, "BEGIN", "INSERT INTO cust (id, email, phone) VALUES (5, 'undone', '5')", "ROLLBACK",
		"SET NAMES latin1, sql_mode = 'NO_BACKSLASH_ESCAPES,ANSI_QUOTES'",
		"INSERT INTO cust (id, email) VALUES (6, '\xe4\\')", "SET NAMES utf8mb4, sql_mode = DEFAULT")
	f.wantRows(root, "SELECT email FROM by_email WHERE email NOT LIKE 'canary%' ORDER BY HEX(email)",
		`[[] [a] [it's \ é?] [ä\]]`)

	// The statement is in a variable, so that only the server can refuse it.
	f.run(ins, "USE `commerce:-80`", createDynamic)
	forged := redo.CallStatement(redo.Key("guess"), 1, []byte("SELECT email FROM commerce.by_email"), false)
	for sql, want := range map[string]string{
		"SELECT email FROM by_email": "1142", "DELETE FROM by_email": "1142",
		"INSERT INTO by_email VALUES ('x', '')": "1142", "UPDATE by_email SET keyspace_id = ''": "1142",
		string(forged): "the proof does not match",
	} {
		f.exec(ins, fmt.Sprintf("CALL dyn(x'%x')", sql), want)
	}

	app := f.user("app", "SELECT, INSERT, UPDATE, DELETE ON cust")
	f.run(app, "BEGIN", "UPDATE cust SET email = 'b', phone = '2' WHERE email = 'a'")
	f.wantRows(app, "SELECT id FROM cust WHERE email = 'b' FOR UPDATE", "[[1]]")
	f.run(app, "COMMIT", "DELETE FROM cust WHERE phone = '1'")
	f.wantRows(root, "SELECT phone FROM idx.by_phone ORDER BY 1", "[[2] ["+canary+"]]")

	// A temporary table must not receive the rows of a lookup table.
	hider := f.user("hider", "INSERT ON cust", "CREATE TEMPORARY TABLES ON idx.*")
	f.run(hider, "USE idx", "CREATE TEMPORARY TABLE by_phone (phone VARCHAR(20), keyspace_id VARBINARY(16))")
	f.exec(hider, "INSERT INTO commerce.cust (id, phone) VALUES (30, '30')", "a temporary table")
	f.wantRows(root, "SELECT id FROM cust WHERE id = 30", "[]")
	f.run(hider, "DROP TEMPORARY TABLE by_phone", "INSERT INTO commerce.cust (id, phone) VALUES (30, '30')")
	f.wantRows(root, "SELECT id FROM cust WHERE phone = '30'", "[[30]]")

	// A lookup write must not take the transaction's snapshot.
	f.run(app, "BEGIN", "INSERT INTO cust (id, email) VALUES (7, 'c'), (8, 'd'), (9, 'e'), (10, 'f'), (11, 'g')")
	f.run(root, "INSERT INTO cust (id, born) VALUES (20, NOW()), (21, NOW()), (22, NOW()), (23, NOW()), (24, NOW())")
	f.wantRows(app, "SELECT COUNT(born) FROM cust", "[[5]]")
	f.run(app, "ROLLBACK")

	reader := f.user("reader", "SELECT ON cust")
	f.wantRows(reader, "SELECT id FROM cust WHERE email IN ('b', 'ä\\\\') ORDER BY id", "[[1] [6]]")
	f.wantRows(reader, "SHOW WARNINGS", "[]")
	// This query is gathered, for which the account needs a grant on a temporary table's name.
	f.wantRows(reader, "SELECT id, ROW_NUMBER() OVER (ORDER BY email) FROM cust WHERE id < 4 ORDER BY id",
		"[[1 2] [3 1]]")
	f.run(reader, "USE `commerce@replica`")
	f.WaitFor("the replicas", func() error {
		_, rows, err := reader.QueryAll(f.t.Context(), "SELECT id FROM cust WHERE email = 'b'")
		if len(rows) != 1 {
			return fmt.Errorf("got %v, %v", rows, err)
		}
		return nil
	})
}

// prepareXA leaves a prepared transaction behind, which awaitXARollback expects to end.
func (f fixture) prepareXA() {
	dev := f.user("xa", "ALL ON commerce.*", "SHARD_ADMIN ON *.*")
	f.run(dev, "USE `commerce:-80`")
	f.exec(dev, "CREATE PROCEDURE x() XA PREPARE 'x'", "an XA transaction in stored code")
	f.exec(dev, "CREATE EVENT x ON SCHEDULE AT NOW() DO XA PREPARE 'x'", "an XA transaction in stored code")
	// An event can call a procedure that no gateway has seen.
	primary := f.server("commerce", "-80", "primary")
	f.onServer(primary, "CREATE PROCEDURE commerce.old() SQL SECURITY INVOKER "+
		"BEGIN XA START 'x', 'y', 7; INSERT INTO plain VALUES (1, 1); XA END 'x', 'y', 7; XA PREPARE 'x', 'y', 7; END")
	f.run(dev, "CREATE EVENT x ON SCHEDULE AT NOW() + INTERVAL 1 SECOND DO CALL old()")
	f.awaitServer(f.server("commerce", "-80", "replica"), "XA RECOVER", "7\t1\t1\txy")
}

func (f fixture) awaitXARollback() {
	for _, tabletType := range []string{"primary", "replica"} {
		server := f.server("commerce", "-80", tabletType)
		f.awaitServer(server, "XA RECOVER", "")
		f.awaitServer(server, "SELECT COUNT(*) FROM commerce.plain", "0")
	}
}

func (f fixture) pooledLocks() {
	dev := f.user("dev", "ALL ON commerce.*", "SHARD_ADMIN ON *.*")
	f.run(dev, "USE `commerce:-80`", "DROP PROCEDURE IF EXISTS dyn", createDynamic)
	f.run(dev, fmt.Sprintf("CALL dyn(x'%x')", "DO GET_LOCK('left', 0)"))
	primary := f.server("commerce", "-80", "primary")
	f.awaitServer(primary, "SELECT IS_FREE_LOCK('left')", "1")
	if f.Flavor == servers.MariaDB { // MySQL cannot prepare HANDLER
		f.run(dev, fmt.Sprintf("CALL dyn(x'%x')", "HANDLER sec OPEN"))
		f.onServer(primary, "TRUNCATE commerce.sec")
	}
}

// rowsInErrors causes errors that quote rows. Readers of the table must see the values, and they
// must appear nowhere else.
func (f fixture) rowsInErrors() {
	root := f.login("root", "")
	for i := range 8 {
		f.run(root, fmt.Sprintf("INSERT INTO sec VALUES ('%s-%d', '%[1]s')", canary, i))
	}
	viewer := strings.TrimSpace(f.Pelorus("security", "token", "create", "eve", "--access-file", f.Access().AccessFile))
	alt, owner := f.user("alt", "ALTER, CREATE, INSERT, INDEX ON sec"), f.user("owner", "ALTER, SELECT ON sec")
	hides := func(sql string) {
		f.t.Helper()
		if _, err := alt.Exec(f.t.Context(), sql); err == nil || strings.Contains(err.Error(), canary) {
			f.t.Errorf("%s: %v", sql, err)
		}
	}
	hides("ALTER TABLE sec MODIFY card INT")
	f.run(alt, "SET ddl_strategy = 'online --wait'")
	f.run(owner, "SET ddl_strategy = 'online --wait'")
	hides("ALTER TABLE sec ADD UNIQUE (card)")
	hides("ALTER TABLE sec MODIFY card INT")
	f.exec(owner, "ALTER TABLE sec MODIFY card INT", "row (id = ")
	f.exec(owner, "ALTER TABLE sec ADD UNIQUE (card)", "Duplicate entry '"+canary+"'")
	f.says("workflow list --kind migration --all --json", "Incorrect integer value: '"+canary+"'")

	f.Pelorus("database", "materialize", "idx.copy", "--source=commerce", "--into=copy", "--wait",
		"--query=SELECT id, email FROM cust")
	f.onServer(f.server("idx", "-", "primary"), "CREATE TRIGGER idx.refuse BEFORE INSERT ON idx.copy "+
		"FOR EACH ROW SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = NEW.email")
	f.run(root, "INSERT INTO cust (id, email) VALUES (101, '"+canary+"@example.org')")
	f.awaitOutput(canary+"@example.org", "workflow", "streams", "--json")

	// A row that only the replica has fails a verification, and then stops the applier.
	replica := f.server("commerce", "-80", "replica")
	f.onReplica(replica, "INSERT INTO commerce.by_email VALUES ('"+canary+"@extra', '')")
	f.says("verify commerce/-80 --wait", canary+"@extra")
	f.onServer(f.server("commerce", "-80", "primary"), "INSERT INTO commerce.by_email VALUES ('"+canary+"@extra', '')")
	f.WaitFor("the agent to report the applier's error", func() error {
		if !strings.Contains(f.readFile(f.agentLog(replica))+f.status(replica), "1062") {
			return errors.New("no error 1062")
		}
		return nil
	})

	texts := map[string]string{"etcd": f.etcdContent()}
	for _, command := range []string{
		"workflow list --kind migration --all", "workflow streams", "workflow show idx.copy", "workflow list --all",
		"status", "doctor",
		"orchestrator recovery list", "tablet status " + replica.Tablet,
	} {
		out, err := f.Try(append(strings.Fields(command), "--json", "--token", viewer)...)
		if out == "" {
			f.t.Errorf("%s prints nothing: %v", command, err)
		}
		texts[command] = fmt.Sprint(out, err)
	}
	if !strings.Contains(texts["workflow list --kind migration --all"], strings.Trim(rowdata.Hidden, "<>")) {
		f.t.Errorf("a viewer sees no failed migration: %s", texts["workflow list --kind migration --all"])
	}
	for _, p := range f.Processes() {
		if p.Log != "" && !strings.HasPrefix(p.Name, "mysqld-") {
			texts[p.Log] = f.readFile(p.Log)
		}
	}
	for place, text := range texts {
		for _, secret := range []string{canary, fmt.Sprintf("%x", canary), fmt.Sprintf("%X", canary)} {
			if at := strings.Index(text, secret); at >= 0 {
				f.t.Errorf("%s has the canary: %q", place, text[max(0, at-300):at+len(secret)])
			}
		}
		if place != "etcd" && strings.Contains(text, "sealed:") && !strings.HasPrefix(place, "workflow") {
			f.t.Errorf("%s has a sealed value", place)
		}
	}
}

func (f fixture) awaitOutput(want string, args ...string) {
	f.t.Helper()
	f.WaitFor(want, func() error {
		if out, err := f.Try(args...); !strings.Contains(out, want) {
			return fmt.Errorf("%s %v", out, err)
		}
		return nil
	})
}

// onReplica writes to a replica behind the back of its binlog.
func (f fixture) onReplica(server devcluster.Process, sql string) {
	f.t.Helper()
	creds, err := credentials.Load(filepath.Join(f.Dir, "credentials.yaml"))
	if err != nil {
		f.t.Fatal(err)
	}
	c, err := client.Dial(f.t.Context(), client.Config{
		Addr: fmt.Sprintf("127.0.0.1:%d", server.Port), User: creds.DBA.User, Password: creds.DBA.On(server).Secret(),
	})
	if err != nil {
		f.t.Fatal(err)
	}
	defer c.Close()
	statements := []string{"SET sql_log_bin = 0", sql}
	if f.Flavor != servers.MariaDB {
		statements = []string{"SET GLOBAL super_read_only = 0", statements[0], sql, "SET GLOBAL super_read_only = 1"}
	}
	// The agent may fence the server again between two of the statements.
	f.WaitFor(sql, func() error { return c.ExecAll(f.t.Context(), statements...) })
}

func (f fixture) status(server devcluster.Process) string {
	out, _ := f.Try("tablet", "status", server.Tablet, "--json") // the agent may be rebuilding it
	return out
}

func (f fixture) agentLog(server devcluster.Process) string {
	for _, p := range f.Processes() {
		if p.Tablet == server.Tablet && p.Name != server.Name {
			return p.Log
		}
	}
	return ""
}

func (f fixture) readFile(path string) string {
	f.t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		f.t.Fatal(err)
	}
	return string(text)
}

// etcdContent returns the write-ahead logs of etcd, which have every value that was ever stored.
func (f fixture) etcdContent() string {
	f.t.Helper()
	var all strings.Builder
	err := filepath.WalkDir(f.Dir, func(path string, _ fs.DirEntry, _ error) error {
		if filepath.Ext(path) == ".wal" {
			all.WriteString(strings.TrimRight(f.readFile(path), "\x00"))
		}
		return nil // a server may delete its files meanwhile
	})
	if err != nil || !strings.Contains(all.String(), "<sealed:") {
		f.t.Fatalf("etcd has no sealed error (%v)", err)
	}
	return all.String()
}
