package backup

import (
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// store is a cluster whose keyspace commerce has two shards and no replicas.
type store struct {
	fixture
	db *sql.DB
}

func startStore(t *testing.T, flavor string, failpoints bool) store {
	f := on(t, cluster.Start(t, cluster.Options{
		Flavor: flavor, Failpoints: failpoints,
		Args: []string{"--shards=-80,80-", "--replicas", "0", "--backup-url", "file://" + servers.TempDir(t)},
	}))
	db := f.DB("commerce")
	db.SetMaxOpenConns(1) // the statements of a test share a session
	return store{f, db}
}

func (s store) sub(name string, f func(store)) {
	s.t.Run(name, func(t *testing.T) {
		s := store{on(t, s.Cluster), s.db}
		f(s)
		s.wantNoRemains()
	})
}

// dump returns the rows of a query as sorted lines, with every byte of their values.
func (s store) dump(query string) []string {
	s.t.Helper()
	rows, err := s.db.QueryContext(s.t.Context(), query)
	if err != nil {
		s.t.Fatalf("%s: %v", query, err)
	}
	defer rows.Close()
	columns, err := rows.Columns()
	must(s.t, err)
	var lines []string
	for rows.Next() {
		values := make([]any, len(columns))
		for i := range values {
			values[i] = new(sql.NullString)
		}
		must(s.t, rows.Scan(values...))
		var fields []string
		for _, v := range values {
			field := "NULL"
			if text := v.(*sql.NullString); text.Valid {
				field = fmt.Sprintf("%q", text.String)
			}
			fields = append(fields, field)
		}
		lines = append(lines, strings.Join(fields, " "))
	}
	must(s.t, rows.Err())
	slices.Sort(lines)
	return lines
}

func (s store) wantRows(query string, want ...string) {
	s.t.Helper()
	if got := s.dump(query); !slices.Equal(got, want) {
		s.t.Errorf("%s:\n got %.1500s\nwant %.1500s", query, strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

func (s store) wantError(statement, want string) {
	s.t.Helper()
	if _, err := s.db.ExecContext(s.t.Context(), statement); !strings.Contains(fmt.Sprint(err), want) {
		s.t.Errorf("%s: got %v, want an error with %q", statement, err, want)
	}
}

// onServers returns the first value of a query on each running server.
func (s store) onServers(query string) (values []string) {
	s.t.Helper()
	running := s.Running()
	for _, p := range s.Processes() {
		if _, isUp := running[p.Name]; isUp && p.Role == "mysqld" {
			v, err := s.QueryServer(p, query)
			must(s.t, err)
			values = append(values, v)
		}
	}
	return values
}

const countStaging = "SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_NAME LIKE '%plr_restore%'"

func (s store) scratchDirs() []string {
	dirs, err := filepath.Glob(s.Dir + "/tablets/*/*/scratch")
	must(s.t, err)
	return dirs
}

func (s store) wantNoRemains() {
	s.t.Helper()
	if dirs := s.scratchDirs(); len(dirs) > 0 {
		s.t.Errorf("scratch servers remain: %v", dirs)
	}
	if counts := s.onServers(countStaging); slices.ContainsFunc(counts, func(n string) bool { return n != "0" }) {
		s.t.Errorf("staging tables remain on the servers: %v", counts)
	}
	if vschema := s.run("vschema show commerce"); strings.Contains(vschema, "plr_") {
		s.t.Errorf("the vschema names a staging table: %s", vschema)
	}
}

// mark returns a time that has all earlier commits and none of the later ones. On MariaDB, a
// restore can end a second before the requested time.
func (s store) mark() string {
	s.t.Helper()
	began := time.Now()
	var at time.Time
	for at.Sub(began) < 1500*time.Millisecond {
		at = s.awaitRestorable("commerce")
	}
	return rfc3339(at)
}

// succeeded is part of the description of a workflow that has ended well.
const succeeded = "state       done"

// restoreTable restores a table of commerce as NAME_old, and returns the workflow's description.
func (s store) restoreTable(name string, more ...string) string {
	s.t.Helper()
	id := s.started(fmt.Sprintf("backup restore commerce --table %s --into-table %[1]s_old %s", name,
		strings.Join(more, " ")))
	return s.await(id, succeeded)
}

// await waits for the end of a workflow, and returns its description, which must have a text.
func (s store) await(id, want string) string {
	s.t.Helper()
	s.run("workflow show --wait " + id)
	shown := s.run("workflow show " + id)
	if !strings.Contains(shown, want) {
		s.t.Fatalf("want a workflow with %q:\n%s", want, shown)
	}
	return shown
}

const everyType = `CREATE TABLE kinds (
  id BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY, email VARCHAR(40), owner_id INT,
  f FLOAT, d DOUBLE, n DECIMAL(30,10), b BIT(9), e ENUM('a','b'), s SET('x','y'), j JSON, g GEOMETRY,
  raw LONGBLOB, latin VARCHAR(9) CHARACTER SET latin1, day DATE, at TIMESTAMP(6) NULL, y YEAR, t TIME(3),
  twice DOUBLE AS (d * 2) VIRTUAL, kept INT AS (owner_id + 1) STORED, hidden INT INVISIBLE,
  UNIQUE KEY (email), CONSTRAINT positive CHECK (owner_id > 0),
  CONSTRAINT kinds_owner FOREIGN KEY (owner_id) REFERENCES owner (id)
) SHARD BY (id)`

const kindsColumns = "id, email, owner_id, f * 1e0, d, n, b + 0, e + 0, s + 0, j, HEX(g), SHA2(raw, 256), " +
	"HEX(latin), CONCAT(day), CONCAT(at), y, t, twice, kept, hidden"

func (s store) fillKinds() {
	s.exec(s.db, "CREATE TABLE owner (id INT PRIMARY KEY) SHARD BY REFERENCE", "INSERT INTO owner VALUES (1), (2)",
		everyType, "SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO'")
	for id := range 12 {
		s.exec(s.db, fmt.Sprintf(`INSERT INTO kinds (id, email, owner_id, f, d, n, b, e, s, j, g, raw, latin, day, at,
			y, t, hidden) VALUES (%d, 'u%[1]d@x', 1, 1.2345678, 1e-300, -0.0000000001, b'100000001', 'b', 'x,y',
			'{"a": [1, 2.50, "é"]}', POINT(1, %[1]d), CONCAT(x'00ff275c0a1a', REPEAT(x'80', 500000)), x'e9ff',
			'0000-00-00', '2024-10-27 00:30:00.000001', 0, '-838:59:59', %[1]d)`, id))
	}
	s.exec(s.db, "SET sql_mode = DEFAULT", "INSERT INTO kinds (id) VALUES (20), (5000)",
		"DELETE FROM kinds WHERE id = 5000")
}

// TestRestoreTable restores tables of every placement after they were changed or lost.
func TestRestoreTable(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		s := startStore(t, flavor, false)
		s.exec(s.db, "CREATE TABLE plain (id INT PRIMARY KEY, v INT)",
			"INSERT INTO plain VALUES (1, 1), (2, 2), (3, 3)")
		s.backUp("commerce")
		s.fillKinds()
		s.exec(s.db, "CREATE TABLE heap (k VARCHAR(9), v INT) SHARD BY (k)",
			"INSERT INTO heap VALUES ('a', 1), ('a', 1), ('b', 2), ('c', NULL), ('d', 4), (NULL, 5)",
			"CREATE TABLE plain_log (id INT)",
			"CREATE TRIGGER logged AFTER INSERT ON plain FOR EACH ROW INSERT INTO plain_log VALUES (NEW.id)")
		kinds := s.dump("SELECT " + kindsColumns + " FROM kinds")
		heap := s.dump("SELECT * FROM heap")
		at := "--to-time " + s.mark()
		s.exec(s.db, "DELETE FROM kinds", "ALTER TABLE kinds DROP COLUMN j", "UPDATE plain SET v = 0",
			"RENAME TABLE plain TO renamed", "INSERT INTO owner VALUES (3)", "CREATE TABLE later (id INT PRIMARY KEY)",
			"DROP TABLE heap")

		s.sub("sharded", func(s store) {
			s.restoreTable("kinds", at)
			s.wantRows("SELECT "+kindsColumns+" FROM kinds_old", kinds...)
			for id := range 12 { // the first reads one shard, and the second the global index
				s.wantRows(fmt.Sprintf("SELECT email FROM kinds_old WHERE id = %d", id), fmt.Sprintf(`"u%d@x"`, id))
				s.wantRows(fmt.Sprintf("SELECT id FROM kinds_old WHERE email = 'u%d@x'", id), fmt.Sprintf(`"%d"`, id))
			}
			plan := s.run("explain --database commerce", "SELECT id FROM kinds_old WHERE email = 'u1@x'")
			if !strings.Contains(strings.ToLower(plan), "index") {
				s.t.Errorf("the copy has no global index:\n%s", plan)
			}
			s.wantError("INSERT INTO kinds_old (email) VALUES ('u3@x')", "Duplicate")
			s.wantError("INSERT INTO kinds_old (owner_id) VALUES (-1)", "kinds_old")
			s.exec(s.db, "INSERT INTO kinds_old (email, owner_id) VALUES ('new', 77)") // it has no foreign key
			s.wantRows("SELECT id > 5000 FROM kinds_old WHERE email = 'new'", `"1"`)
			s.wantRows("SELECT COUNT(*) FROM kinds", `"0"`)
		})
		s.sub("unsharded and renamed", func(s store) {
			if shown := s.restoreTable("plain", at); strings.Count(shown, "in a scratch server on") != 1 {
				s.t.Errorf("want one rebuilt shard:\n%s", shown)
			}
			s.wantRows("SELECT * FROM plain_old", `"1" "1"`, `"2" "2"`, `"3" "3"`)
			s.exec(s.db, "INSERT INTO plain_old VALUES (4, 4)")
			s.wantRows("SELECT * FROM plain_log")
		})
		s.sub("reference", func(s store) {
			s.restoreTable("owner", at)
			if got := s.onServers("SELECT SUM(id) FROM commerce.owner_old"); !slices.Equal(got, []string{"3", "3"}) {
				s.t.Errorf("the shards have the sums %v", got)
			}
		})
		s.sub("refusals", func(s store) {
			const restore = "backup restore commerce --wait --table "
			s.fails(restore+"heap --into-table kinds", "PLR2431")
			s.fails(restore+"heap --into-table h --to-time 2020-01-01T00:00:00Z", "out of range")
			s.fails(restore+"later --into-table h "+at, "PLR2430")
			s.fails("backup restore nowhere --into-database d "+at, "PLR2430")
			s.fails("backup restore commerce --into-database commerce", "PLR2431")
			s.run(restore + "heap --into-table h --dry-run " + at)
			s.wantError("SELECT * FROM h", "doesn't exist")
		})
		s.sub("dropped and resharded, without a key", func(s store) {
			gtid := s.find("commerce", "DROP TABLE.*heap")[0].GetGtid()
			s.run("local add-shards --replicas 0 --dir " + s.Dir + " commerce -- -40,40-80")
			s.run("reshard create --wait --source-shards=-80 --target-shards=-40,40-80 commerce.split")
			s.run("backup restore commerce --table heap --into-table h --dry-run " + at)
			s.run("reshard switch-traffic --wait commerce.split")
			s.run("reshard complete --wait commerce.split")
			s.restoreTable("heap", "--before", gtid)
			s.wantRows("SELECT * FROM heap_old", heap...)
			s.wantRows("SELECT COUNT(*) FROM heap_old WHERE k IN ('a', 'b', 'c', 'd')", `"5"`)
			s.run("verify commerce --wait")
		})
	})
}

// TestRestoreLargeTable restores a table of many batches that has got another sharding key.
func TestRestoreLargeTable(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		s := startStore(t, flavor, false)
		s.exec(s.db, "CREATE TABLE big (id INT PRIMARY KEY, k INT NOT NULL, body VARCHAR(300), KEY (k)) SHARD BY (id)",
			"INSERT INTO big VALUES (0, 0, REPEAT('x', 250))")
		for n := 1; n < 1<<18; n *= 2 {
			s.exec(s.db, fmt.Sprintf("INSERT INTO big SELECT id + %d, k + 1, body FROM big", n))
		}
		const digest = "SELECT COUNT(*), SUM(CRC32(CONCAT(id, k, body))) FROM big"
		want := s.dump(digest)
		at := s.mark()
		s.exec(s.db, "TRUNCATE big", "ALTER TABLE big SHARD BY REFERENCE")
		t.Log(s.restoreTable("big", "--to-time", at))
		s.wantRows(digest+"_old", want...)
		s.wantRows("SELECT k FROM big_old WHERE id = 7", `"3"`)
		s.wantNoRemains()
	})
}

// TestRestoreDatabase restores a spread and a compact database with their objects.
func TestRestoreDatabase(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		s := startStore(t, flavor, false)
		s.exec(s.db,
			"CREATE DATABASE shop COLLATE utf8mb4_bin", "USE shop",
			"CREATE TABLE customer (id INT AUTO_INCREMENT PRIMARY KEY, email VARCHAR(40) UNIQUE) SHARD BY (id)",
			`CREATE TABLE cart (id INT PRIMARY KEY, customer_id INT,
				FOREIGN KEY (customer_id) REFERENCES customer (id) ON DELETE CASCADE) SHARD BY (id)`,
			"INSERT INTO customer (email) VALUES ('a'), ('b'), ('c'), ('d'), ('e')",
			"INSERT INTO cart VALUES (10, 1), (11, 1), (12, 4), (13, 5)",
			"CREATE DATABASE blog", "USE blog",
			"CREATE TABLE post (id INT PRIMARY KEY, n INT, CONSTRAINT small CHECK (n < 9))",
			`CREATE TABLE comment (id INT PRIMARY KEY, post_id INT,
				FOREIGN KEY (post_id) REFERENCES post (id) ON DELETE CASCADE)`,
			"CREATE TABLE history (id INT)",
			"CREATE TRIGGER posted AFTER INSERT ON post FOR EACH ROW INSERT INTO blog.history VALUES (NEW.id)",
			"CREATE VIEW totals AS SELECT COUNT(*) AS n FROM blog.post", "CREATE VIEW a_total AS SELECT n FROM totals",
			"CREATE PROCEDURE wipe() DELETE FROM blog.post WHERE id = 1",
			"CREATE EVENT nightly ON SCHEDULE EVERY 1 DAY STARTS '2035-01-01' DO DELETE FROM history",
			"INSERT INTO post VALUES (1, 1), (2, 2)", "INSERT INTO comment VALUES (1, 1), (2, 2)")
		if flavor == servers.MariaDB {
			s.exec(s.db, "CREATE SEQUENCE numbers NOCACHE",
				"CREATE TABLE ticket (id INT PRIMARY KEY DEFAULT NEXTVAL(numbers))", "INSERT INTO ticket VALUES (), ()")
		}
		at := " --wait --to-time " + s.mark()
		s.exec(s.db, "INSERT INTO post VALUES (3, 3)", "USE commerce", "DROP DATABASE shop")

		s.sub("dropped and spread", func(s store) {
			s.run("backup restore shop --into-database shop" + at)
			s.wantRows("SELECT id FROM shop.customer WHERE email = 'd'", `"4"`)
			s.wantRows("SELECT customer_id FROM shop.cart WHERE id = 12", `"4"`)
			s.wantError("INSERT INTO shop.cart VALUES (14, 99)", "foreign key")
			s.wantError("INSERT INTO shop.customer (email) VALUES ('a')", "Duplicate")
			s.exec(s.db, "DELETE FROM shop.customer WHERE id = 1", "INSERT INTO shop.customer (email) VALUES ('f')")
			s.wantRows("SELECT id FROM shop.cart", `"12"`, `"13"`)
			s.wantRows("SELECT id > 5 FROM shop.customer WHERE email = 'f'", `"1"`)
			s.wantRows("SELECT DEFAULT_COLLATION_NAME FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = 'shop'",
				`"utf8mb4_bin"`)
		})
		s.sub("compact, with stored code", func(s store) {
			s.run("backup restore blog --into-database blog_old" + at)
			s.wantRows("SELECT * FROM blog_old.a_total", `"2"`)
			s.wantRows("SELECT * FROM blog_old.history", `"1"`, `"2"`)
			s.exec(s.db, "USE blog_old", "INSERT INTO post VALUES (7, 7)", "CALL wipe()")
			s.wantRows("SELECT id FROM comment", `"2"`)
			s.wantRows("SELECT * FROM history", `"1"`, `"2"`, `"7"`)
			s.wantError("INSERT INTO post VALUES (8, 9)", "small")
			s.wantError("INSERT INTO comment VALUES (8, 99)", "foreign key")
			s.wantRows("SELECT STATUS FROM information_schema.EVENTS WHERE EVENT_SCHEMA = 'blog_old'", `"DISABLED"`)
			s.wantRows("SELECT * FROM blog.history", `"1"`, `"2"`, `"3"`)
			s.wantRows("SELECT COUNT(*) FROM blog.comment", `"2"`)
			if flavor == servers.MariaDB {
				s.exec(s.db, "INSERT INTO ticket VALUES ()")
				s.wantRows("SELECT id FROM ticket", `"1"`, `"2"`, `"3"`)
				s.exec(s.db, "USE blog")
				s.wantRows("SELECT NEXTVAL(numbers)", `"3"`)
			}
			s.exec(s.db, "USE commerce")
		})
		s.sub("a table of a dropped database, elsewhere", func(s store) {
			s.run("backup restore shop --table cart --into-database blog --into-table cart" + at)
			s.wantRows("SELECT id FROM blog.cart", `"10"`, `"11"`, `"12"`, `"13"`)
		})
	})
}

// TestRestoreRowsThatALookupPlaces restores a table whose rows have since lost their lookup rows.
func TestRestoreRowsThatALookupPlaces(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		s := startStore(t, flavor, false)
		file := filepath.Join(t.TempDir(), "vschema.json")
		must(t, os.WriteFile(file, []byte(`{"sharded": true,
		  "vindexes": {"h": {"type": "hash"}, "by_order": {"type": "lookup_unique", "owner": "orders",
		    "params": {"table": "commerce.order_shard", "from": "id", "to": "keyspace_id"}}},
		  "tables": {
		    "orders": {"column_vindexes": [{"column": "buyer", "name": "h"}, {"column": "id", "name": "by_order"}]},
		    "order_shard": {"column_vindexes": [{"column": "id", "name": "h"}]},
		    "item": {"column_vindexes": [{"column": "order_id", "name": "by_order"}]}}}`), 0o600))
		s.run("vschema apply commerce --file " + file)
		// The buyers 1 and 4 are on different shards.
		s.exec(s.db, "CREATE TABLE order_shard (id INT PRIMARY KEY, keyspace_id VARBINARY(8))",
			"CREATE TABLE orders (buyer INT, id INT, PRIMARY KEY (buyer, id))",
			"CREATE TABLE item (order_id INT PRIMARY KEY, n INT)",
			"INSERT INTO orders VALUES (4, 1), (1, 4)", "INSERT INTO item VALUES (1, 10), (4, 40)")
		placed := s.onServers("SELECT SUM(n) FROM commerce.item")
		at := "--to-time " + s.mark()
		s.exec(s.db, "DELETE FROM item", "DELETE FROM orders")
		wantItems := func(s store, table string) {
			s.t.Helper()
			s.wantRows("SELECT n FROM "+table, `"10"`, `"40"`)
			s.wantRows("SELECT n FROM "+table+" WHERE order_id = 1", `"10"`)
			s.wantRows("SELECT n FROM "+table+" WHERE order_id = 4", `"40"`)
		}

		s.sub("table", func(s store) {
			s.restoreTable("item", at)
			wantItems(s, "item_old")
		})
		s.sub("database", func(s store) {
			s.run("backup restore commerce --wait --into-database earlier " + at)
			wantItems(s, "earlier.item")
			if got := s.onServers("SELECT SUM(n) FROM earlier.item"); !slices.Equal(got, placed) {
				s.t.Errorf("the shards have the sums %v, want %v", got, placed)
			}
			s.exec(s.db, "INSERT INTO earlier.orders VALUES (4, 2)", "INSERT INTO earlier.item VALUES (2, 20)")
			s.wantRows("SELECT n FROM earlier.item WHERE order_id = 2", `"20"`)
			s.wantRows("SELECT id FROM commerce.order_shard")
		})
	})
}

// TestRestoreTableUnderFaults restores a table into an unfinished commit, and interrupts restores.
func TestRestoreTableUnderFaults(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		s := startStore(t, flavor, true)
		// The rows with the IDs 1 and 4 are on different shards. Without a key, nothing but the
		// restore itself keeps a row from being copied twice.
		s.exec(s.db, "CREATE TABLE account (id INT, balance INT) SHARD BY (id)",
			"CREATE TRIGGER floor BEFORE UPDATE ON account FOR EACH ROW SET NEW.balance = GREATEST(NEW.balance, 0)",
			"INSERT INTO account VALUES (1, 100), (4, 100)")
		want := []string{`"1" "70"`, `"4" "130"`}

		s.sub("decided transaction", func(s store) {
			s.exec(s.db, "BEGIN", "UPDATE account SET balance = balance - 30 WHERE id = 1",
				"UPDATE account SET balance = balance + 30 WHERE id = 4")
			stopped := s.Failpoint("stop-decided")
			committed := make(chan error)
			go func() {
				_, err := s.db.ExecContext(s.t.Context(), "COMMIT")
				committed <- err
			}()
			stopped()
			at := s.mark()
			pending := s.onServers("SELECT COUNT(*) FROM _pelorus.redo")
			s.signal("gateway-1", syscall.SIGCONT)
			must(s.t, <-committed)
			if !slices.Contains(pending, "1") {
				s.t.Fatalf("the shards had %v redo records at the restore point", pending)
			}
			s.restoreTable("account", "--to-time", at)
			s.wantRows("SELECT * FROM account_old", want...)
		})

		s.sub("agent and control node killed", func(s store) {
			id, release := s.stallHalfway("second")
			s.Kill("tablet-" + s.primary("commerce", "-80"))
			s.Kill("control-1")
			release()
			s.Up()
			s.await(id, succeeded)
			s.wantRows("SELECT * FROM second", want...)
		})
		s.sub("control node killed", func(s store) {
			id, release := s.stallHalfway("third")
			s.Kill("control-1")
			release()
			s.Up()
			s.await(id, succeeded)
			s.wantRows("SELECT * FROM third", want...)
		})
		s.sub("name taken meanwhile", func(s store) {
			id, release := s.stallHalfway("taken")
			s.exec(s.db, "CREATE TABLE taken (id INT PRIMARY KEY)", "INSERT INTO taken VALUES (9)")
			release()
			s.await(id, "PLR2431")
			s.wantRows("SELECT * FROM taken", `"9"`)
		})
		s.sub("canceled", func(s store) {
			id, release := s.stallHalfway("canceled")
			s.run("workflow pause " + id)
			release()
			s.run("workflow cancel --wait " + id)
			s.wantError("SELECT * FROM canceled", "doesn't exist")
		})
		s.sub("canceled database", func(s store) {
			blocker := s.blockDDL("80-")
			id := s.started("backup restore commerce --into-database copy")
			s.awaitOutput("database list", "copy")
			s.run("workflow pause " + id)
			must(s.t, blocker.Close())
			s.run("workflow cancel --wait " + id)
			if list := s.run("database list"); strings.Contains(list, "copy") {
				s.t.Errorf("the database remains:\n%s", list)
			}
		})
	})
}

// TestRestoreAcrossCutover moves a database whose old home already has the rows of a restore.
func TestRestoreAcrossCutover(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		s := startStore(t, flavor, false)
		s.exec(s.db, "CREATE TABLE note (id INT PRIMARY KEY)", "INSERT INTO note VALUES (1), (2)")
		home, blocker := s.connect("-80"), s.blockDDL("80-")
		awaitValue := func(query string) (found string) {
			s.WaitFor(query, func() error {
				_, rows, err := home.QueryAll(t.Context(), query)
				if len(rows) == 0 {
					return fmt.Errorf("there is no row (%v)", err)
				}
				found = rows[0][0].String()
				return nil
			})
			return found
		}
		id := s.started("backup restore commerce --table note --into-table note_old")
		must(t, home.ExecAll(t.Context(), "LOCK TABLES "+awaitValue("SHOW TABLES LIKE '_plr_restore%'")+" READ"))
		must(t, blocker.Close())
		awaitValue("SELECT ID FROM information_schema.PROCESSLIST WHERE INFO LIKE 'DO %_plr_restore%'")
		s.run("workflow pause " + id)
		must(t, home.Close())
		s.run("database move commerce --to-shard=80- --wait")
		s.run("workflow resume " + id)
		s.await(id, succeeded)
		s.wantRows("SELECT * FROM note_old", `"1"`, `"2"`)
		s.wantNoRemains()
	})
}

// connect opens an administrator's session on the primary of a shard.
func (s store) connect(shard string) *client.Conn {
	s.t.Helper()
	logins, err := credentials.Load(filepath.Join(s.Dir, "credentials.yaml"))
	must(s.t, err)
	processes := s.Processes()
	name := "mysqld-" + s.primary("commerce", shard)
	at := slices.IndexFunc(processes, func(p devcluster.Process) bool { return p.Name == name })
	conn, err := client.Dial(s.t.Context(), client.Config{
		Addr: fmt.Sprint("127.0.0.1:", processes[at].Port), User: logins.DBA.User,
		Password: logins.DBA.On(processes[at]).Secret(),
		Database: "commerce",
	})
	must(s.t, err)
	s.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// blockDDL makes DDL on a shard wait until the result is closed.
func (s store) blockDDL(shard string) *client.Conn {
	s.t.Helper()
	conn := s.connect(shard)
	statements := []string{"LOCK INSTANCE FOR BACKUP"}
	if conn.IsMariaDB() {
		statements = []string{"BACKUP STAGE START", "BACKUP STAGE BLOCK_DDL"}
	}
	must(s.t, conn.ExecAll(s.t.Context(), statements...))
	return conn
}

// stallHalfway starts to restore account, and returns when 80- has its row in the staging table.
// Until release is called, the job of -80 has its scratch server and cannot write.
func (s store) stallHalfway(into string) (id string, release func()) {
	s.t.Helper()
	ctx := s.t.Context()
	first := s.connect("-80")
	blocker := s.blockDDL("80-")
	id = s.started("backup restore commerce --table account --into-table " + into)
	var staging string
	s.WaitFor("the staging table", func() error {
		_, rows, err := first.QueryAll(ctx, "SHOW TABLES LIKE '_plr_restore%'")
		if err != nil || len(rows) == 0 {
			return fmt.Errorf("there is none (%v)", err)
		}
		staging = rows[0][0].String()
		return nil
	})
	must(s.t, first.ExecAll(ctx, "LOCK TABLES "+staging+" READ"))
	must(s.t, blocker.Close())
	second := s.connect("80-")
	s.WaitFor("its row on 80-", func() error {
		if _, rows, err := second.QueryAll(ctx, "SELECT * FROM "+staging); len(rows) == 0 {
			return fmt.Errorf("there is none (%v)", err)
		}
		return nil
	})
	if len(s.scratchDirs()) == 0 {
		s.t.Fatal("no scratch server was found")
	}
	return id, func() { must(s.t, first.Close()) }
}
