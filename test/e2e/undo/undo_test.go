package undo

import (
	"context"
	"database/sql"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestUndo(t *testing.T) {
	for _, flavor := range servers.FlavorsOr("mariadb") {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, flavor, 0)
			fx.run("delete under writes", fixture.deleteUnderWrites)
			fx.run("late abort", fixture.lateAbort)
			for _, m := range mistakes(flavor == "mariadb") {
				fx.run(m.name, func(fx fixture) {
					testenv.Require(fx.t, testenv.Full)
					fx.reverse(m)
				})
			}
			for name, test := range map[string]func(fixture){
				"listing": fixture.listing, "conflicts": fixture.conflicts, "foreign keys": fixture.foreignKeys,
				"definitions": fixture.definitions, "dropped": fixture.dropped, "large": fixture.large,
				"busy rows": fixture.busyRows, "converted key": fixture.convertedKey,
				"unread key": fixture.unreadKey, "revert window": fixture.revertWindow,
				"taken names": fixture.takenNames,
			} {
				fx.run(name, func(fx fixture) {
					testenv.Require(fx.t, testenv.Full)
					test(fx)
				})
			}
		})
	}
}

func (fx fixture) deleteUnderWrites() {
	fx.exec("CREATE TABLE orders (id INT PRIMARY KEY, note VARCHAR(20)) SHARD BY (id)")
	fx.fill("orders", 150, "#, 'order #'")
	const old = "SELECT * FROM orders WHERE id <= 150"
	want := fx.rows(old)
	fx.exec("DELETE FROM orders")

	ctx, stop := context.WithCancel(fx.t.Context())
	var writers sync.WaitGroup
	var last atomic.Int64
	last.Store(150)
	for range 2 {
		writers.Go(func() {
			for ctx.Err() == nil {
				if _, err := fx.db.Exec("INSERT INTO orders VALUES (?, 'new')", last.Add(1)); err != nil {
					fx.t.Errorf("a client failed during the undo: %v", err)
					return
				}
			}
		})
	}
	defer writers.Wait()
	defer stop()

	// Neither shard has deleted 150 rows by itself.
	found := fx.list("--min-rows", "150")
	if len(found) != 1 || found[0].GetUser() != "root" || len(found[0].GetShards()) != 2 {
		fx.t.Fatalf("listed: %v", found)
	}
	id := found[0].GetId()
	if out := fx.Pelorus("undo", id, "--dry-run"); !strings.Contains(out, "shop.orders: 150 to insert") {
		fx.t.Fatalf("dry run: %s", out)
	}
	fx.wantRows(nil, old)
	fx.Pelorus("undo", id, "--wait")
	if out := fx.Pelorus("undo", id); !strings.Contains(out, "shop.orders: 150 already as before") {
		fx.t.Fatalf("repetition: %s", out)
	}
	stop()
	writers.Wait()
	fx.wantRows(want, old)
	if got := len(fx.rows("SELECT id FROM orders")); got != int(last.Load()) {
		fx.t.Errorf("%d rows remain of %d", got, last.Load())
	}
}

// mistake is a transaction whose undo must restore the results of some queries.
type mistake struct {
	name, table       string
	setup, statements []string
	// queries defaults to all rows of table.
	queries []string
	// probe has further rows for table if a server's foreign key acts on it. See awaitRecorder.
	probe string
}

func mistakes(mariaDB bool) []mistake {
	const eight = " VALUES (1,1), (2,2), (3,3), (4,4), (5,5), (6,6), (7,7), (8,8)"
	const types = "f FLOAT, d DOUBLE, n DECIMAL(30,10), z INT(6) ZEROFILL, b BIT(10), y YEAR, t TIME(3), day DATE, " +
		"dt DATETIME(6), ts TIMESTAMP(3) NULL ON UPDATE CURRENT_TIMESTAMP(3), e ENUM('a','1','é'), s SET('x','y'), " +
		"l VARCHAR(9) CHARSET latin1, u CHAR(9) CHARSET utf16, m TEXT CHARSET utf8mb4, bin BINARY(4), bl BLOB, " +
		"j JSON, g GEOMETRY, big BIGINT UNSIGNED, hidden INT INVISIBLE DEFAULT 7, twice INT AS (z * 2)"
	const values = "1.2345678, 1e-300, -12345678901234567890.0123456789, 42, b'1000000001', 2001, '-838:59:58.5', " +
		"'0000-00-00', '2020-02-30 01:02:03.000004', '2021-03-28 02:30:00.5', '1', 'x,y', 'é\\\\''', 'ü', '😀\\0?', " +
		"x'0001', x'ff005c27', JSON_OBJECT('a', 1.10, 'b', DATE '2020-01-02'), ST_GeomFromText('POINT(1 2)'), " +
		"18446744073709551615"
	const names = "(id, f, d, n, z, b, y, t, day, dt, ts, e, s, l, u, m, bin, bl, j, g, big)"
	typed := func(table, key, statement string) mistake {
		return mistake{
			name: table, table: table, statements: []string{statement},
			setup: []string{
				"CREATE TABLE " + table + " (id INT " + key + ", " + types + ") SHARD BY (id)",
				"SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES'",
				"INSERT INTO " + table + " " + names + " VALUES (0, " + values + "), (4, " + values + ")",
				"INSERT INTO " + table + " (id, hidden, m, bl) VALUES (1, 9, '', '')", "SET sql_mode = DEFAULT",
			},
			queries: []string{"SELECT *, hidden, f + 0e0, JSON_TYPE(JSON_EXTRACT(j, '$.b')) FROM " + table},
		}
	}
	all := []mistake{
		typed("types_deleted", "AUTO_INCREMENT PRIMARY KEY", "DELETE FROM types_deleted"),
		typed("types_updated", "PRIMARY KEY",
			"UPDATE types_updated SET f = 1.2345679, l = 'É', j = '[]', b = 1, e = 'a'"),
		typed("types_keyless", "", "UPDATE types_keyless SET m = 'lost'"),
		{name: "several statements with a savepoint", table: "mixed",
			setup: []string{
				"CREATE TABLE mixed (id INT PRIMARY KEY, v INT) SHARD BY (id)", "INSERT INTO mixed" + eight,
			},
			statements: []string{
				"UPDATE mixed SET v = 0 WHERE id < 5", "INSERT INTO mixed VALUES (20, 1), (21, 1)", "SAVEPOINT a",
				"DELETE FROM mixed WHERE id = 8", "ROLLBACK TO a", "DELETE FROM mixed WHERE id IN (1, 20)",
				"REPLACE INTO mixed VALUES (7, 70)",
			}},
		{name: "rows that change shards", table: "moved",
			setup: []string{
				"CREATE TABLE moved (id INT PRIMARY KEY, k INT) SHARD BY (k)", "INSERT INTO moved" + eight,
			},
			statements: []string{"UPDATE moved SET k = k + 3 ORDER BY id LIMIT 6"},
			queries:    []string{"SELECT * FROM moved", "SELECT * FROM moved WHERE id = 2"}},
		{name: "exchanged unique values", table: "ranked",
			setup: []string{
				"CREATE TABLE ranked (id INT PRIMARY KEY, place INT UNIQUE) SHARD BY (id)",
				"INSERT INTO ranked" + eight,
			},
			statements: []string{"UPDATE ranked SET place = -place", "UPDATE ranked SET place = 9 + place"},
			queries:    []string{"SELECT * FROM ranked", "SELECT * FROM ranked WHERE place = 2"}},
		{name: "reference table", table: "country",
			setup: []string{
				"CREATE TABLE country (id INT PRIMARY KEY, v INT, at DATETIME(6) DEFAULT NOW(6)) SHARD BY REFERENCE",
				"INSERT INTO country (id, v)" + eight,
			},
			statements: []string{"DELETE FROM country WHERE id > 2"}},
		{name: "identical rows", table: "log",
			setup: []string{
				"CREATE TABLE log (line VARCHAR(9))", "INSERT INTO log VALUES ('a'), ('a'), ('A'), (NULL), ('b')",
			},
			statements: []string{
				"DELETE FROM log WHERE line = 'a' OR line IS NULL", "INSERT INTO log VALUES ('B'), ('b')",
			}},
		{name: "triggers", table: "item",
			setup: []string{
				"CREATE TABLE item (id INT PRIMARY KEY, v INT, made CHAR(36))",
				"CREATE TABLE total (id INT PRIMARY KEY, n INT)",
				"INSERT INTO total VALUES (1, 0)",
				"CREATE TRIGGER stamps BEFORE INSERT ON item FOR EACH ROW SET NEW.made = UUID()",
				"CREATE TRIGGER adds AFTER INSERT ON item FOR EACH ROW UPDATE total SET n = n + NEW.v",
				"CREATE TRIGGER takes AFTER DELETE ON item FOR EACH ROW UPDATE total SET n = n - OLD.v",
				"INSERT INTO item (id, v)" + eight,
			},
			statements: []string{"DELETE FROM item WHERE id > 2"},
			queries:    []string{"SELECT * FROM item", "SELECT * FROM total"}},
		{name: "cascades", table: "customer", probe: "(101,0), (102,0), (103,0), (104,0), (105,0), (106,0)",
			setup: []string{
				"CREATE TABLE customer (id INT PRIMARY KEY, v INT) SHARD BY (id)",
				"CREATE TABLE visit (id INT, customer INT, PRIMARY KEY (customer, id), " +
					"FOREIGN KEY (customer) REFERENCES customer (id) ON DELETE CASCADE) SHARD BY (customer)",
				"CREATE TABLE review (id INT PRIMARY KEY, customer INT, " +
					"FOREIGN KEY (customer) REFERENCES customer (id) ON DELETE SET NULL) SHARD BY (id)",
				"INSERT INTO customer" + eight, "INSERT INTO visit" + eight,
				"INSERT INTO review VALUES (1,4), (2,4), (4,1), (6,2)",
			},
			statements: []string{"DELETE FROM customer"},
			queries:    []string{"SELECT * FROM customer", "SELECT * FROM visit", "SELECT * FROM review"}},
		{name: "cascades in a sharded tree", table: "twig",
			setup: []string{
				"CREATE TABLE twig (id INT PRIMARY KEY, up INT, link INT, " +
					"FOREIGN KEY (up) REFERENCES twig (id) ON DELETE CASCADE, " +
					"FOREIGN KEY (link) REFERENCES twig (id) ON DELETE SET NULL) SHARD BY (id)",
				"INSERT INTO twig VALUES (1,NULL,NULL), (4,1,NULL), (2,4,1), (3,NULL,4), (6,3,2), (7,NULL,6)",
			},
			statements: []string{"DELETE FROM twig WHERE id < 6"}},
		{name: "cascades in an unsharded tree", table: "node", probe: "(101, NULL)",
			setup: []string{
				"CREATE TABLE node (id INT PRIMARY KEY, parent INT, " +
					"FOREIGN KEY (parent) REFERENCES node (id) ON DELETE CASCADE)",
				"INSERT INTO node VALUES (1,NULL), (2,1), (3,2), (4,2), (5,NULL)",
			},
			statements: []string{"INSERT INTO node VALUES (6, 3)", "DELETE FROM node WHERE id = 1"}},
	}
	if mariaDB {
		all = append(all, mistake{name: "UUID key", table: "device",
			setup: []string{
				"CREATE TABLE device (id UUID PRIMARY KEY, address INET6, name TEXT, UNIQUE (name))",
				"INSERT INTO device VALUES (UUID(), '::1', 'a'), (UUID(), '::ffff:1.2.3.4', 'b')",
			},
			statements: []string{"UPDATE device SET address = NULL", "DELETE FROM device WHERE name = 'b'"}})
	}
	return all
}

func (fx fixture) reverse(m mistake) {
	if m.queries == nil {
		m.queries = []string{"SELECT * FROM " + m.table}
	}
	fx.exec(m.setup...)
	if m.probe != "" {
		fx.awaitRecorder(m.table, m.probe, "id > 100")
	}
	want := fx.rows(m.queries...)
	fx.exec(slices.Concat([]string{"BEGIN"}, m.statements, []string{"COMMIT"})...)
	if slices.Equal(fx.rows(m.queries...), want) {
		fx.t.Fatal("the statements have changed nothing")
	}
	fx.t.Log(fx.Pelorus("undo", fx.find(m.table, m.statements[0]).GetId(), "--show", "2"))
	fx.wantRows(want, m.queries...)
}

func (fx fixture) listing() {
	fx.exec("CREATE TABLE listed (id INT PRIMARY KEY, v INT) SHARD BY (id)", "CREATE USER 'a* n'",
		"GRANT SELECT, UPDATE, DELETE ON shop.* TO 'a* n'")
	fx.fill("listed", 20, "#, 0")
	port := 0
	for _, p := range fx.Processes() {
		if p.Role == "gateway" {
			port = p.Port
		}
	}
	other, err := sql.Open("mysql", fmt.Sprintf("a* n@tcp(127.0.0.1:%d)/shop?tls=preferred", port))
	fx.must(err)
	defer other.Close()
	for statement, args := range map[string][]any{
		"UPDATE listed SET v = ? WHERE id = ?":                     {5, 1},
		"UPDATE listed SET v = 6 WHERE id = 2 -- open comment":     nil,
		"UPDATE listed SET v = 7 WHERE id = 3;":                    nil,
		"DELETE FROM listed ORDER BY id DESC LIMIT 9":              nil,
		"UPDATE listed SET v = 8 WHERE id = 4\n/* pelorus root */": nil,
	} {
		_, err := other.Exec(statement, args...)
		fx.must(err)
	}
	fx.exec("UPDATE listed SET v = 9")

	var statements []string
	for _, t := range fx.list("--table", "listed", "--user", "a* n") {
		statements = append(statements, t.GetStatements()...)
	}
	slices.Sort(statements)
	want := []string{
		"DELETE FROM listed ORDER BY id DESC LIMIT 9", "UPDATE listed SET v = 5 WHERE id = 1",
		"UPDATE listed SET v = 6 WHERE id = 2 -- open comment", "UPDATE listed SET v = 7 WHERE id = 3",
		"UPDATE listed SET v = 8 WHERE id = 4\n/* pelorus root */",
	}
	if !slices.Equal(statements, want) {
		fx.t.Errorf("the user's statements are %q", statements)
	}
	for flags, want := range map[string]int{
		"--min-rows 9": 2, "--min-rows 10": 1, "--min-rows 12": 0, "--min-rows 12 --inserts": 1, "--limit 3": 3,
		"--until 1h": 0, "--user absent": 0,
	} {
		if got := fx.list(strings.Fields("--table listed " + flags)...); len(got) != want {
			fx.t.Errorf("%s lists %v", flags, got)
		}
	}
	fx.t.Log(fx.Pelorus("undo", "list", "shop", "--table", "listed"))
	fx.wantRefusal("PLR2480", "shop.t6a1xk-000000000000")
	fx.wantRefusal("is not the ID", "shop")
}

func (fx fixture) conflicts() {
	fx.exec("CREATE TABLE price (id INT PRIMARY KEY, v INT) SHARD BY (id)")
	fx.fill("price", 300, "#, #")
	const all = "SELECT * FROM price"
	original := fx.rows(all)
	fx.exec("UPDATE price SET v = 0", "UPDATE price SET v = 77 WHERE id = 3", "DELETE FROM price WHERE id = 4")
	damaged := fx.rows(all)
	id := fx.find("price", "UPDATE price SET v = 0").GetId()
	if out := fx.wantRefusal("2 rows changed again", id); !strings.Contains(out, "77") {
		fx.t.Errorf("the changed row is not shown: %s", out)
	}
	fx.wantRows(damaged, all)
	fx.Pelorus("undo", id, "--on-conflict", "skip")
	fx.wantRows(fx.rows("SELECT 3, 77"), "SELECT * FROM price WHERE v <> id OR id = 4")
	fx.Pelorus("undo", id, "--on-conflict", "overwrite")
	fx.wantRows(original, all)

	fx.exec("CREATE TABLE login (id INT PRIMARY KEY, name VARCHAR(9) UNIQUE) SHARD BY (id)")
	fx.fill("login", 8, "#, 'user#'")
	fx.exec("DELETE FROM login", "INSERT INTO login VALUES (9, 'USER8')")
	fx.wantRefusal("has taken a unique value", fx.find("login", "DELETE FROM login").GetId())
	fx.wantRows(fx.rows("SELECT 9"), "SELECT id FROM login")
}

func (fx fixture) foreignKeys() {
	for _, placement := range []string{"SHARD BY (id)", "SHARD BY NONE"} {
		fx.exec("CREATE TABLE team (id VARCHAR(9) PRIMARY KEY, founded INT INVISIBLE) "+placement,
			"CREATE TABLE player (id INT PRIMARY KEY, team VARCHAR(9), "+
				"FOREIGN KEY (team) REFERENCES team (id) ON DELETE CASCADE) "+placement)
		fx.awaitRecorder("team", "('p1'), ('p2'), ('p3'), ('p4'), ('p5'), ('p6')", "id LIKE 'p%'")
		// The names differ in each round, so that the statements are found by their text.
		name := fmt.Sprint("t", len(placement))
		addTeam := "INSERT INTO team VALUES ('" + name + "')"
		dropPlayers := "DELETE FROM player WHERE team = '" + name + "'"
		dropTeam := "DELETE FROM team WHERE id = '" + name + "'"
		fx.exec(addTeam, "INSERT INTO player VALUES (1, '"+strings.ToUpper(name)+"'), (4, '"+name+"')")
		want := fx.rows("SELECT * FROM player")
		fx.wantRefusal("has since got children", fx.find("team", addTeam).GetId())
		fx.exec(dropPlayers, dropTeam)
		fx.wantRefusal("which is gone", fx.find("player", dropPlayers).GetId())
		fx.Pelorus("undo", fx.find("team", dropTeam).GetId())
		fx.Pelorus("undo", fx.find("player", dropPlayers).GetId())
		fx.wantRows(want, "SELECT * FROM player")

		dropAll := "DELETE FROM team WHERE id >= '" + name + "'"
		fx.exec(dropAll, "INSERT INTO team (id, founded) VALUES ('"+name+"', 2027)")
		fx.wantRefusal("has taken the key", fx.find("team", dropAll).GetId(), "--on-conflict", "skip")
		fx.exec("DROP TABLE player, team")
	}
}

// convertedKey loses the record of a server's cascade, and then makes the key remote.
func (fx fixture) convertedKey() {
	fx.exec("CREATE TABLE shelf (id INT PRIMARY KEY) SHARD BY NONE",
		"CREATE TABLE book (id INT PRIMARY KEY, shelf INT, "+
			"FOREIGN KEY (shelf) REFERENCES shelf (id) ON DELETE CASCADE) SHARD BY NONE",
		"INSERT INTO shelf VALUES (1), (2), (3)", "INSERT INTO book VALUES (1, 1), (2, 2), (4, 2)")
	const byServer = "DELETE FROM shelf WHERE id = 1"
	fx.exec(byServer, "ALTER TABLE book SHARD BY (id)")
	for _, primary := range fx.PrimaryServers() {
		_, err := fx.QueryServer(primary, "DELETE FROM _pelorus.cascaded")
		fx.must(err)
	}
	id := fx.find("shelf", byServer).GetId()
	fx.wantRefusal("book that were not recorded", id)
	fx.Pelorus("undo", id, "--without-cascades")

	// A gateway's cascade needs no record, whether or not it finds children.
	queries := []string{"SELECT * FROM shelf", "SELECT * FROM book"}
	want := fx.rows(queries...)
	for _, byGateway := range []string{"DELETE FROM shelf WHERE id = 2", "DELETE FROM shelf WHERE id = 3"} {
		fx.exec(byGateway)
		fx.Pelorus("undo", fx.find("shelf", byGateway).GetId())
		fx.wantRows(want, queries...)
	}
}

func (fx fixture) definitions() {
	fx.exec("CREATE TABLE altered (id INT PRIMARY KEY, v VARCHAR(20))")
	fx.fill("altered", 8, "#, 'a long value #'")
	want := fx.rows("SELECT *, 5 FROM altered")
	fx.exec("DELETE FROM altered")
	id := fx.find("altered", "DELETE FROM altered").GetId()
	fx.exec("ALTER TABLE altered CHANGE v w VARCHAR(20)")
	fx.wantRefusal("no longer has column v", id)
	fx.exec("ALTER TABLE altered CHANGE w v VARCHAR(3)")
	fx.wantRefusal("cannot hold the earlier values", id)
	fx.wantRows(nil, "SELECT * FROM altered")
	fx.exec("ALTER TABLE altered MODIFY v TEXT, ADD added INT DEFAULT 5", "ALTER TABLE altered SHARD BY (id)")
	fx.Pelorus("undo", id)
	fx.wantRows(want, "SELECT * FROM altered")
}

func (fx fixture) dropped() {
	fx.exec("CREATE DATABASE old", "CREATE TABLE old.t (id INT PRIMARY KEY)", "INSERT INTO old.t VALUES (1), (2)")
	want := fx.rows("SELECT * FROM old.t")
	fx.exec("DELETE FROM old.t WHERE id = 1", "DROP DATABASE old")
	for _, pattern := range []string{`drop-\w+`, `old\.\w+-\w+`} {
		fx.Pelorus("undo", regexp.MustCompile(pattern).FindString(fx.Pelorus("undo", "list", "old", "--user", "root")))
	}
	fx.wantRows(want, "SELECT * FROM old.t")
}

// large spans binlog files and messages. It logs the times, which decide nothing.
func (fx fixture) large() {
	fx.exec("CREATE TABLE large (id INT PRIMARY KEY, k INT, c CHAR(120), pad CHAR(60), KEY (k)) SHARD BY (id)")
	fx.fill("large", 100_000, "#, # * 7919 % 100000, '"+strings.Repeat("c", 110)+"#', '"+strings.Repeat("p", 50)+"#'")
	const sum = "SELECT COUNT(*), SUM(CRC32(CONCAT_WS(',', id, k, c, pad))) FROM large"
	want := fx.rows(sum)
	for _, statement := range []string{"DELETE FROM large", "UPDATE large SET k = -1"} {
		began := time.Now()
		fx.exec(statement)
		took := time.Since(began)
		id := fx.find("large", statement).GetId()
		began = time.Now()
		fx.PelorusWithin(10*time.Minute, "undo", id)
		fx.t.Logf("%s took %v, and its undo %v", statement, took, time.Since(began))
		fx.wantRows(want, sum)
	}
}

// TestAfterFailover undoes a transaction from the binlog of a former replica.
func TestAfterFailover(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, flavor, 1)
			fx.exec("CREATE TABLE t (id INT PRIMARY KEY) SHARD BY (id)")
			fx.fill("t", 20, "#")
			want := fx.rows("SELECT * FROM t")
			fx.exec("DELETE FROM t")
			id := fx.find("t", "DELETE FROM t").GetId()
			fx.Pelorus("reparent", "planned", "shop/-80")
			fx.Pelorus("reparent", "planned", "shop/80-")
			if again := fx.find("t", "DELETE FROM t"); again.GetUser() != "root" {
				t.Errorf("listed: %v", again)
			}
			fx.Pelorus("undo", id)
			fx.wantRows(want, "SELECT * FROM t")
		})
	}
}

// lateAbort inserts the decision that a slow agent can add to a transaction that has finished.
func (fx fixture) lateAbort() {
	const query = "SELECT id FROM late"
	onPrimaries := func(sql string) {
		for _, server := range fx.PrimaryServers() {
			fx.WaitFor(sql, func() error {
				_, err := fx.QueryServer(server, sql)
				return err
			})
		}
	}
	fx.exec("CREATE TABLE late (id int PRIMARY KEY) SHARD BY (id)")
	fx.fill("late", 8, "#")
	want := fx.rows(query)
	onPrimaries("CREATE TABLE _pelorus.seen (txn_id varbinary(64) PRIMARY KEY)")
	onPrimaries("CREATE TRIGGER _pelorus.see AFTER INSERT ON _pelorus.decision FOR EACH ROW " +
		"INSERT INTO _pelorus.seen VALUES (NEW.txn_id)")
	fx.exec("DELETE FROM late")
	onPrimaries("DROP TRIGGER _pelorus.see")
	// This fails until the gateway has deleted its decision.
	onPrimaries("INSERT INTO _pelorus.decision (txn_id, state, participants) " +
		"SELECT txn_id, 'abort', 'shop/-80,shop/80-' FROM _pelorus.seen")
	onPrimaries("DROP TABLE _pelorus.seen")
	fx.Pelorus("undo", fx.find("late", "DELETE FROM late").GetId())
	fx.wantRows(want, query)
}

// busyRows undoes an UPDATE of rows that the application has gone on writing. A twin table gets the
// same generated writes, without the mistake.
func (fx fixture) busyRows() {
	random := testenv.Rand(fx.t)
	for round, rows := range []int{8, 150} { // the undo updates few rows, and replaces many
		table, twin := fmt.Sprint("busy", round), fmt.Sprint("twin", round)
		for _, name := range []string{table, twin} {
			fx.exec("CREATE TABLE " + name + " (id INT PRIMARY KEY, price INT, views INT DEFAULT 0, f FLOAT, j JSON, " +
				"worth INT AS (price * views) STORED, at DATETIME(6) ON UPDATE CURRENT_TIMESTAMP(6)) SHARD BY (id)")
			fx.fill(name+" (id, price)", rows, "#, #")
		}
		mistake := "UPDATE " + table + " SET price = 0"
		fx.exec(mistake)
		for range 6 {
			write := fmt.Sprintf(" SET views = views + 1, %s WHERE id = %d",
				pick(random, "f = 1.2345678", "j = JSON_OBJECT('d', DATE '2020-01-02')"), 1+random.IntN(rows))
			fx.exec("UPDATE "+table+write, "UPDATE "+twin+write)
		}
		times := fx.rows("SELECT id, at FROM " + table + " WHERE views > 0")
		const values = "SELECT id, price, views, worth, f + 0e0, j, JSON_TYPE(JSON_EXTRACT(j, '$.d')) FROM "
		for range 2 {
			fx.Pelorus("undo", fx.find(table, mistake).GetId())
			fx.wantRows(fx.rows(values+twin), values+table)
			fx.wantRows(times, "SELECT id, at FROM "+table+" WHERE at IS NOT NULL")
		}
	}

	fx.exec("CREATE TABLE line (id INT PRIMARY KEY, price INT, n INT, CHECK (price * n < 100))",
		"INSERT INTO line VALUES (1, 5, 1)", "UPDATE line SET price = 0", "UPDATE line SET n = 50")
	id := fx.find("line", "UPDATE line SET price = 0").GetId()
	fx.wantRefusal("keep later values", id)
	fx.exec("UPDATE line SET n = 2, price = 1")
	fx.wantRefusal("1 row changed again", id)
	fx.Pelorus("undo", id, "--on-conflict", "overwrite")
	fx.wantRows(fx.rows("SELECT 1, 5, 2"), "SELECT * FROM line")

	// The later write leaves the total at 0, but the earlier total would no longer be right.
	fx.exec("CREATE TABLE bill (id INT PRIMARY KEY, total INT)", "INSERT INTO bill VALUES (1, 10)",
		"CREATE TRIGGER bills AFTER UPDATE ON line FOR EACH ROW UPDATE bill SET total = NEW.price * NEW.n",
		"UPDATE line SET price = 0", "UPDATE line SET n = 3")
	fx.wantRefusal("because trigger bills", fx.list("--table", "bill")[0].GetId())
}

// unreadKey removes all that the agent has stored about a cascading key that is gone.
func (fx fixture) unreadKey() {
	const onDelete = "CONSTRAINT of_crate FOREIGN KEY (crate) REFERENCES crate (id) ON DELETE "
	const dropKey = "ALTER TABLE apple DROP FOREIGN KEY of_crate"
	remove := func(id int) string { return fmt.Sprint("DELETE FROM crate WHERE id = ", id) }
	fx.exec("CREATE TABLE crate (id INT PRIMARY KEY) SHARD BY NONE", "INSERT INTO crate VALUES (1), (2), (3), (4)",
		"CREATE TABLE apple (id INT PRIMARY KEY, crate INT) SHARD BY NONE", "INSERT INTO apple VALUES (1, 2)",
		remove(1), "ALTER TABLE apple ADD "+onDelete+"CASCADE")
	onPrimaries := func(statement string) {
		for _, primary := range fx.PrimaryServers() {
			_, err := fx.QueryServer(primary, statement)
			fx.must(err)
		}
	}
	onPrimaries("FLUSH LOCAL BINARY LOGS")
	fx.exec(remove(2), dropKey, remove(3), "ALTER TABLE apple ADD "+onDelete+"RESTRICT", remove(4), dropKey)
	cascaded := fx.find("crate", remove(2)).GetId()
	_, _ = fx.Try("undo", cascaded, "--dry-run") // it waits for the recorder
	onPrimaries("DELETE FROM _pelorus.cascaded")
	onPrimaries("DELETE FROM _pelorus.cascading_key WHERE definition LIKE '%of_crate%'")

	fx.wantRefusal("apple that were not recorded", cascaded)
	for _, id := range []int{1, 3, 4} {
		fx.Pelorus("undo", fx.find("crate", remove(id)).GetId())
	}
}

// revertWindow undoes transactions while a lossy migration keeps the values of its other table.
func (fx fixture) revertWindow() {
	fx.exec("CREATE TABLE memo (id INT PRIMARY KEY, price INT, code VARCHAR(9), note TEXT) SHARD BY (id)")
	fx.fill("memo", 150, "#, #, '00#', 'note #'") // so many rows would otherwise be deleted and inserted
	original := fx.rows("SELECT * FROM memo")
	const earlier, later = "UPDATE memo SET price = 0", "UPDATE memo SET price = -1"
	fx.exec(earlier)
	migration := fx.migrate("ALTER TABLE memo MODIFY code INT, DROP note")
	fx.exec(later)
	fx.Pelorus("undo", fx.find("memo", later).GetId())
	fx.Pelorus("undo", fx.find("memo", earlier).GetId())
	fx.Pelorus("undo", migration)
	fx.wantRows(original, "SELECT * FROM memo")

	const reverted, converted = "UPDATE memo SET price = -2", "UPDATE memo SET code = '5'"
	fx.exec(reverted)
	fx.Pelorus("undo", fx.find("memo", reverted).GetId())
	fx.wantRows(original, "SELECT * FROM memo")
	fx.exec(converted)
	fx.wantRefusal("another switch-traffic", fx.find("memo", converted).GetId())

	want := fx.rows("SELECT * FROM memo")
	fx.exec("DELETE FROM memo")
	id := fx.find("memo", "DELETE FROM memo").GetId()
	command := "workflow complete " + migration + " --wait"
	fx.wantRefusal("`pelorus "+command+"`", id)
	fx.Pelorus(strings.Fields(command)...)
	fx.Pelorus("undo", id)
	fx.wantRows(want, "SELECT * FROM memo")
}

func (fx fixture) takenNames() {
	const columns = " (id INT PRIMARY KEY, a INT, b INT) SHARD BY (id)"
	fx.exec("CREATE TABLE entry"+columns, "CREATE TABLE fresh"+columns, "INSERT INTO entry VALUES (1, 2, 3), (4, 5, 6)")
	want := fx.rows("SELECT * FROM entry")
	fx.exec("DELETE FROM entry")
	id := fx.find("entry", "DELETE FROM entry").GetId()

	fx.exec("RENAME TABLE entry TO archived, fresh TO entry")
	fx.wantRefusal("renamed to shop.archived", id)
	fx.exec("RENAME TABLE entry TO fresh, archived TO entry")
	migration := fx.migrate("ALTER TABLE entry CHANGE a b BIGINT, CHANGE b a BIGINT")
	fx.wantRefusal("column a was renamed to b", id)
	fx.Pelorus("undo", migration)
	fx.Pelorus("undo", id)
	fx.wantRows(want, "SELECT * FROM entry")

	fx.Pelorus("workflow", "complete", migration, "--wait")
	fx.exec("DROP TABLE entry", "CREATE TABLE entry"+columns)
	fx.wantRefusal("another table got its name", id)
	fx.Pelorus("undo", id, "--by-name")
	fx.wantRows(want, "SELECT * FROM entry")
}
