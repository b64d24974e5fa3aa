package gateway

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

const constraintsVSchema = `{"sharded": true, "vindexes": {"hash": {"type": "hash"}, "xxhash": {"type": "xxhash"}}, "tables": {
	"auto": {"column_vindexes": [{"column": "id", "name": "hash"}]},
	"gen": {"column_vindexes": [{"column": "id", "name": "hash"}]},
	"person": {"column_vindexes": [{"column": "id", "name": "hash"}]},
	"ticket": {"column_vindexes": [{"column": "owner", "name": "hash"}]},
	"trail": {"column_vindexes": [{"column": "owner", "name": "hash"}]},
	"word": {"column_vindexes": [{"column": "k", "name": "xxhash"}]},
	"own": {"column_vindexes": [{"column": "owner", "name": "hash"}], "shard_local": ["auto_increment"]},
	"unit": {"type": "reference", "source": "main.unit"},
	"ids": {"type": "sequence", "pinned": "90"},
	"kind": {"type": "reference"}}}`

func TestConstraints(t *testing.T) {
	t.Parallel()
	forFlavorsOfTier(t, func(t *testing.T, flavor string) {
		b, single := newFixture(t, flavor), borrowServer(t, flavor)
		mustExec(t, connect(t, single.Addr, ""), "CREATE DATABASE shop")
		_, rev, err := b.topo.VSchema(t.Context(), "shop")
		if err == nil {
			_, err = b.topo.PutVSchema(t.Context(), "shop", &topov1.VSchema{Json: new(constraintsVSchema)}, rev)
		}
		if err != nil {
			t.Fatal(err)
		}
		awaitCatalog(t, "the vschema", func() bool {
			return b.gw.targets.Current().VSchema.Database("shop").Table("auto") != nil
		})
		b.runScripts(t, "testdata/constraints/*.sql", single.Addr, "shop")
		t.Run("refusals", b.constraintRefusals)
		t.Run("inert triggers", b.inertTriggers)
		t.Run("restricted switches", b.restrictedSwitches)
		t.Run("placement", b.placementChanges)
		t.Run("two gateways", b.sharedCounter)
	})
}

// runOrRefuse runs one statement per line. After " => ", a line has part of the expected error.
func runOrRefuse(t *testing.T, c *client.Conn, script string) {
	t.Helper()
	for line := range strings.Lines(script) {
		sql, want, refused := strings.Cut(strings.TrimSpace(line), " => ")
		if _, err := c.Exec(t.Context(), sql); (err != nil) != refused || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", sql, err, want)
		}
	}
}

// constraintRefusals uses the objects of local.sql.
func (b *fixture) constraintRefusals(t *testing.T) {
	const (
		trigger  = "CREATE TRIGGER copy AFTER INSERT ON gen FOR EACH ROW INSERT INTO trail (owner) VALUES (NEW.id + 3)"
		function = "CREATE FUNCTION people() RETURNS INT READS SQL DATA RETURN (SELECT COUNT(*) FROM person)"
		columns  = " (id BIGINT PRIMARY KEY, who BIGINT, FOREIGN KEY (who) REFERENCES early (id))"
	)
	c := b.dial(t, "shop")
	runOrRefuse(t, c, `CREATE TABLE gen (id BIGINT PRIMARY KEY, who BIGINT)
		`+trigger+`
		DROP TRIGGER copy
		`+function+`
		DROP FUNCTION people
		CREATE TABLE early (id BIGINT PRIMARY KEY)
		CREATE TABLE late`+columns+`
		ALTER VSCHEMA ON late ADD VINDEX hash(id) => ALTER TABLE ... SHARD BY
		UPDATE person SET id = 6 WHERE id = 3 => trigger
		CREATE FUNCTION dice() RETURNS INT NO SQL RETURN RAND() * 6
		BEGIN
		UPDATE person SET total = 100 + dice() WHERE id = 2
		UPDATE person SET total = 100 + dice() WHERE id = 4
		COMMIT`)
	db, n := b.open(t, "shop", ""), 0
	for _, q := range []string{"SELECT tickets(?) + 0 * ?", "SELECT tickets(?) FROM person WHERE id = ?"} {
		// Only person 4 is on the shard of these tickets.
		for _, person := range []int{4, 2} {
			if err := db.QueryRow(q, 4, person).Scan(&n); err != nil || n != 2 {
				t.Errorf("%s: %d, %v", q, n, err)
			}
		}
	}
	for _, shard := range []string{"shop:-80", "shop:80-"} {
		runOrRefuse(t, b.dial(t, shard),
			trigger+"\n"+function+"\nALTER TABLE gen ADD FOREIGN KEY (who) REFERENCES person (id)")
	}
	runOrRefuse(t, c, `INSERT INTO gen (id) VALUES (1) => trigger shop.copy
		INSERT INTO gen (id) SELECT id FROM person => trigger shop.copy
		DROP TRIGGER copy
		INSERT INTO gen VALUES (4, 2) => foreign key
		DELETE FROM person WHERE id = 2 => foreign key
		UPDATE person SET name = 'x' WHERE id = 2
		DO people()
		SET @n = people()
		CREATE VIEW census AS SELECT people() AS n
		ALTER TABLE gen ADD extra INT
		DROP TABLE IF EXISTS gen`)
	for _, count := range []string{"people()", "@n", "(SELECT n FROM census)"} {
		expectAll(t, c, "SELECT "+count+" = COUNT(*) FROM person => 1")
	}
}

func (b *fixture) placementChanges(t *testing.T) {
	c := b.dial(t, "shop")
	runOrRefuse(t, c, `CREATE TABLE word (k DATE, id INT)
		ALTER TABLE word MODIFY k INT
		INSERT INTO word VALUES (1, 8), (2, 7), (3, 6), (4, 5), (5, 4), (6, 3), (7, 2), (800, 1)
		ALTER TABLE word MODIFY k BIGINT UNSIGNED NOT NULL
		ALTER TABLE word MODIFY k DECIMAL(9, 2) => PLR1661
		ALTER TABLE word MODIFY k VARCHAR(9) COLLATE utf8mb4_bin
		INSERT INTO word VALUES ('09 ', 0)
		ALTER TABLE word MODIFY k INT => PLR1661
		ALTER TABLE word CONVERT TO CHARACTER SET binary => PLR1661
		ALTER TABLE word RENAME COLUMN k TO j
		ALTER TABLE word RENAME COLUMN j TO k
		ALTER TABLE word DROP COLUMN K => it is the sharding key
		ALTER TABLE word ADD KEY k (k), ADD KEY j (k, id), ALTER k SET DEFAULT 'a'
		ALTER TABLE word DROP INDEX k, ALTER k DROP DEFAULT
		ALTER TABLE word RENAME INDEX j TO k, RENAME COLUMN k TO K
		ALTER TABLE word RENAME KEY k TO j, RENAME COLUMN K TO k
		ALTER TABLE word DROP k, ADD k INT => it is the sharding key
		ALTER TABLE word ADD n INT AUTO_INCREMENT PRIMARY KEY => PLR2022
		ALTER TABLE kind ADD u CHAR(36) DEFAULT (UUID()) => shop.kind
		RENAME TABLE word TO parked
		ALTER VSCHEMA DROP TABLE parked => PLR1661
		RENAME TABLE parked TO word
		SET sql_mode = ''
		ALTER TABLE word MODIFY k VARCHAR(2) COLLATE utf8mb4_bin => PLR1661
		CREATE TABLE main.by_id (id INT PRIMARY KEY, ksid VARBINARY(8))
		ALTER VSCHEMA ON word ADD VINDEX by_id(id) USING lookup WITH table=main.by_id, from=id, to=ksid => its table is empty
		ALTER VSCHEMA ON word ADD VINDEX by_id(id) USING lookup WITH owner=word, table=main.by_id, from=id, to=ksid, write_only=true => CREATE GLOBAL INDEX`)
	expect(t, c, "SELECT id FROM word WHERE k = '800'", "1")
	runOrRefuse(t, c, `TRUNCATE word
		ALTER VSCHEMA ON word ADD VINDEX by_id(id) USING lookup_unique WITH owner=word, table=main.by_id, from=id, to=ksid
		INSERT INTO word VALUES ('a', 1)
		ALTER TABLE word DROP id => which vindex by_id uses
		TRUNCATE word
		INSERT INTO word VALUES ('b', 1)
		DROP TABLE IF EXISTS word
		ALTER DATABASE CHARACTER SET utf8mb4 COLLATE utf8mb4_bin
		CREATE TABLE main.unit (id INT AUTO_INCREMENT PRIMARY KEY)
		CREATE TABLE unit (id INT AUTO_INCREMENT PRIMARY KEY)
		INSERT INTO unit VALUES (), ()
		TRUNCATE main.unit
		INSERT INTO unit VALUES (), ()
		TRUNCATE unit
		INSERT INTO main.unit VALUES ()`)
	expect(t, c, "SELECT COUNT(*) FROM main.by_id", "0")
	expect(t, b.dial(t, "shop:80-"), "SELECT default_collation_name FROM information_schema.schemata "+
		"WHERE schema_name = 'shop'", "utf8mb4_bin")
	expect(t, b.dial(t, "shop:80-"), "SELECT id FROM unit", "1")
}

// restrictedSwitches sets the variables for which MySQL demands a privilege that no user has.
func (b *fixture) restrictedSwitches(t *testing.T) {
	c := b.dial(t, "shop")
	mustExec(t, c, "SET sql_mode = 'STRICT_TRANS_TABLES', innodb_strict_mode = 1")
	expect(t, c, "SELECT @@sql_mode", "STRICT_TRANS_TABLES")
	runOrRefuse(t, c, `BEGIN
		SET @old = @@innodb_strict_mode
		SET SESSION innodb_strict_mode = ON
		SET innodb_strict_mode = @old
		SET innodb_strict_mode = DEFAULT
		COMMIT`)
	expect(t, c, "SET innodb_strict_mode = 2", "error 1231")
	if c.IsMariaDB() {
		mustExec(t, c, "SET innodb_strict_mode = 0")
		expect(t, c, "SELECT @@innodb_strict_mode + 0", "0")
		return
	}
	mustExec(t, c, "SET sql_require_primary_key = 0")
	expect(t, c, "SET sql_require_primary_key = 1", "error 1227")
	expect(t, c, "SET innodb_strict_mode = 0", "error 1227")
	expect(t, c, "SELECT @@innodb_strict_mode + 0", "1")
}

func (b *fixture) sharedCounter(t *testing.T) {
	gateways := []*fixture{b, b.peerGateway(t)}
	c, other := b.dial(t, "shop"), gateways[1].dial(t, "shop")
	runOrRefuse(t, c, `CREATE TABLE auto (id BIGINT AUTO_INCREMENT PRIMARY KEY)
		CREATE TABLE own (id INT AUTO_INCREMENT PRIMARY KEY, owner INT)
		INSERT INTO own (owner) VALUES (1), (4)
		CREATE TABLE ids (id INT PRIMARY KEY, next_id BIGINT, cache BIGINT)
		INSERT INTO ids VALUES (0, 7, 10)`)
	expect(t, c, "SELECT id FROM own", "1 1")
	runOrRefuse(t, c, `SET sql_auto_is_null = ON => PLR1139
		SET @@sql_auto_is_null = 2 - 1 => PLR1139
		SET sql_auto_is_null = OFF, @old = @@sql_auto_is_null
		SET sql_auto_is_null = @old
		SET sql_auto_is_null = 0
		SET sql_auto_is_null = DEFAULT`)
	expect(t, c, "SELECT NEXT VALUE FOR ids", "7")
	const generate = "INSERT INTO auto VALUES (NULL)"
	mustExec(t, b.dial(t, "shop:80-"), "INSERT INTO auto VALUES (4)")
	mustExec(t, c, generate)
	mustExec(t, other, generate)
	mustExec(t, other, "INSERT INTO auto VALUES (7), (9)")
	mustExec(t, c, generate)
	expect(t, c, "SELECT id FROM auto ORDER BY id", "4 5 6 7 9 10")
	mustExec(t, other, "TRUNCATE auto")
	for users, want := range []string{"400|400", "800|800"} {
		var wg sync.WaitGroup
		for i := range 4 {
			conn := gateways[i%(users+1)].dial(t, "shop")
			wg.Go(func() { runOrRefuse(t, conn, strings.Repeat(generate+"\n", 100)) })
		}
		wg.Wait()
		expect(t, c, "SELECT COUNT(*), MAX(id) FROM auto", want)
	}

	// A selected shard bypasses the counter, but the gateway has seen the write.
	mustExec(t, b.dial(t, "shop:80-"), "INSERT INTO auto VALUES (5000)")
	mustExec(t, c, generate)
	expect(t, c, "SELECT MAX(id) FROM auto", "5001")

	// Each insert commits only its row, whether its value is generated or explicit.
	const inserts = 20
	cost := tally.New(t, tally.Of(b.servers...)...).Count(t, func() {
		for i := range inserts / 2 {
			mustExec(t, other, fmt.Sprintf("INSERT INTO auto VALUES (%d)", 5002+2*i))
			mustExec(t, c, generate)
		}
	})
	cost.Expect(t, tally.Counts{Statements: 2 * inserts, Commits: inserts, Servers: 2})
	expect(t, c, "SELECT MAX(id) FROM auto", "5021")
}
