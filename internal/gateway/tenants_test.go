package gateway

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/testenv"
)

// TestTenants checks what a user with grants on one database can learn of the others, and do there.
func TestTenants(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixture(t, flavor)
		const spread = `{"sharded": true, "vindexes": {"hash": {"type": "hash"}},
			"tables": {"t": {"column_vindexes": [{"column": "id", "name": "hash"}]}}}`
		for name, vschema := range map[string]string{"mine": `{}`, "wide": spread, "near": `{}`, "vast": spread} {
			b.addDatabase(t, name, "shop", 0x10, vschema)
		}
		b.addDatabase(t, "afar", "shop", 0x90, `{}`)
		b.addDatabase(t, "away", "main", 0, `{}`)
		for _, name := range []string{"mine", "wide", "near", "vast", "afar", "away"} {
			mustExec(t, b.dial(t, name), "CREATE TABLE t (id INT PRIMARY KEY)")
		}
		t.Run("errors", b.errorsHideDatabases)
		t.Run("stored code", b.codeOfTenants)
	})
}

// probes use the database DB. A name that ends in # is unique for each run of a statement.
const probes = `USE DB
	SELECT * FROM DB.t
	SELECT * FROM t JOIN DB.t AS o USING (id)
	SELECT DB.t.id FROM t
	SELECT DB.t.* FROM t
	SELECT DB.f(1)
	SELECT NEXT VALUE FOR DB.t
	CALL DB.p()
	INSERT INTO t SELECT * FROM DB.t
	UPDATE t SET DB.t.id = 1
	DELETE DB.t FROM t
	EXPLAIN SELECT * FROM DB.t
	DESCRIBE DB.t
	SHOW TABLES FROM DB
	SHOW CREATE TABLE DB.t
	SHOW CREATE DATABASE DB
	SHOW CREATE PROCEDURE DB.p
	SHOW TRIGGERS FROM DB
	SHOW INDEX FROM t FROM DB
	LOCK TABLES DB.t READ
	HANDLER DB.t OPEN
	FLUSH TABLES DB.t
	CHECKSUM TABLE DB.t
	TRUNCATE DB.t
	CREATE DATABASE DB
	CREATE DATABASE IF NOT EXISTS DB
	ALTER DATABASE DB CHARACTER SET latin1
	ALTER DATABASE DB SHARDING = AUTO
	DROP DATABASE IF EXISTS DB
	DROP TABLE IF EXISTS DB.t
	DROP PROCEDURE IF EXISTS DB.p
	DROP TRIGGER IF EXISTS DB.g
	RENAME TABLE t TO DB.u
	ALTER TABLE t RENAME TO DB.u
	ALTER TABLE t EXCHANGE PARTITION p WITH TABLE DB.t
	ALTER TABLE t ADD FOREIGN KEY (id) REFERENCES DB.t (id)
	CREATE TABLE n# LIKE DB.t
	CREATE TABLE n# SELECT * FROM DB.t
	CREATE TEMPORARY TABLE DB.n# (id INT)
	CREATE VIEW n# AS SELECT * FROM DB.t
	CREATE DEFINER = gone VIEW DB.n# AS SELECT 1
	CREATE PROCEDURE n#() DELETE FROM DB.t
	CREATE PROCEDURE n#() CALL DB.p()
	CREATE FUNCTION n#() RETURNS INT READS SQL DATA RETURN (SELECT COUNT(*) FROM DB.t)
	CREATE TRIGGER n# BEFORE DELETE ON t FOR EACH ROW DELETE FROM DB.t
	CREATE EVENT n# ON SCHEDULE EVERY 1 DAY DISABLE DO DELETE FROM DB.t
	PREPARE s FROM 'SELECT * FROM DB.t'
	GRANT SELECT ON DB.t TO prober`

// errorsHideDatabases compares the response for each kind of hidden database with that for a
// missing one.
func (b *fixture) errorsHideDatabases(t *testing.T) {
	b.newUser(t, "prober", "ALL ON mine.*", "ALL ON wide.*")
	runs := 0
	for _, own := range []string{"mine", "wide"} {
		c := b.login(t, "prober", own)
		for probe := range strings.Lines(probes) {
			response := func(database string) string {
				runs++
				number := fmt.Sprint(runs)
				sql := strings.NewReplacer("DB", database, "#", number).Replace(strings.TrimSpace(probe))
				_, err := c.Exec(t.Context(), sql)
				return strings.NewReplacer(database, "DB", "n"+number, "n#").Replace(fmt.Sprint(err))
			}
			want := response("none")
			for _, hidden := range []string{"near", "vast", "afar", "away"} {
				if got := response(hidden); got != want {
					t.Errorf("in %s, %s\n%s: %s\nnone: %s", own, strings.TrimSpace(probe), hidden, got, want)
					break
				}
			}
		}
	}
}

func (b *fixture) codeOfTenants(t *testing.T) {
	const dynamic = "BEGIN PREPARE s FROM @q; EXECUTE s; END"
	b.newUser(t, "small", "ALL ON mine.*", "SELECT ON wide.*")
	small := b.login(t, "small", "mine")
	runOrRefuse(t, small, `CREATE PROCEDURE dyn() SQL SECURITY INVOKER `+dynamic+`
		CREATE PROCEDURE wrapper() SQL SECURITY INVOKER CALL dyn()
		SET @q = 'DO 1'
		CALL dyn()`)
	b.newUser(t, "large", "ALL ON mine.*", "ALL ON wide.*")
	runOrRefuse(t, b.login(t, "large", "mine"), `SET @q = 'DELETE FROM wide.t'
		CALL dyn() => sharded database wide
		CALL wrapper() => sharded database wide
		CREATE PROCEDURE again() `+dynamic+` => sharded database wide
		CREATE EVENT e ON SCHEDULE EVERY 1 DAY DO `+dynamic+` => sharded database wide`)
	if small.IsMariaDB() {
		runOrRefuse(t, small, `CREATE FUNCTION f() RETURNS INT DETERMINISTIC SQL SECURITY INVOKER RETURN 1 => INVOKER
			CREATE FUNCTION f() RETURNS INT NOT DETERMINISTIC NO SQL SQL SECURITY INVOKER RETURN 1
			CREATE FUNCTION g() RETURNS INT DETERMINISTIC RETURN 1
			ALTER FUNCTION g SQL SECURITY INVOKER => INVOKER`)
	}
}
