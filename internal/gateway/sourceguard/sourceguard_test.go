package sourceguard

import (
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// outcome returns "denied", "admin", or the further needs of a statement in the database app.
func outcome(sql string) string {
	mode := parse.Mode{MariaDB: true, Version: 101100}
	tree, err := parse.Parse([]byte(sql), mode)
	var named []plan.Need
	if err == nil {
		vschemas, _ := vschema.NewCluster(map[string]vschema.Input{"app": {Shards: []string{"-"}}}, "", 0)
		named = planner.NeedsOf(tree, plan.Env{VSchema: vschemas, Database: "app", Mode: mode})
	} else {
		tree = nil
	}
	verdict, err := Check([]byte(sql), tree, named, Env{
		Imported: []string{"app", "logs"}, Database: "app", RunsIn: "app", Whole: true,
		Mode: mode, SourceMode: parse.Mode{MariaDB: true, Version: 100500},
		AllDatabases: func() ([]string, error) { return []string{"app", "logs", "other"}, nil },
		Catalog:      func(name string) (*catalog.Database, error) { return &catalog.Database{Name: name}, nil },
	})
	switch {
	case err != nil:
		return "denied"
	case verdict.AdminOnly != nil:
		return "admin"
	}
	var needs []string
	for _, n := range verdict.Needs {
		needs = append(needs, n.Object.String())
	}
	return strings.Join(slices.Compact(needs), " ")
}

const cases = `SELECT other.id FROM t AS other =>
	SELECT 1 FROM t WHERE id IN (SELECT id FROM other.t) => denied
	SELECT NEXT VALUE FOR other.s => denied
	SELECT other.f() => denied
	SELECT lambda_async('a') => admin
	INSERT INTO mysql.db () VALUES () => denied
	UPDATE mysql.time_zone SET Use_leap_seconds = 'Y' => denied
	DELETE mysql.db FROM mysql.db => denied
	SELECT * FROM information_schema.tables =>
	INSERT INTO t SELECT * FROM information_schema.tables => denied
	SET STATEMENT binlog_format = 'STATEMENT' FOR DELETE FROM t => denied
	SET STATEMENT max_statement_time = 1 FOR SELECT * FROM mysql.db => denied
	SELECT 1 /*M!100600 , 2 */ => admin
	SELECT 1 /*M!100400 , 2 */ =>
	SHOW COLUMNS FROM app.t FROM mysql => denied
	SHOW OPEN TABLES => denied
	SHOW EXPLAIN FOR 1 => denied
	DESCRIBE mysql.user => denied
	CHECKSUM TABLE mysql.db => denied
	ALTER DATABASE mysql COMMENT 'a' => denied
	CREATE SERVER s FOREIGN DATA WRAPPER mysql OPTIONS (USER 'a') => denied
	ALTER TABLE t EXCHANGE PARTITION p WITH TABLE other.t => denied
	ALTER TABLE t EXCHANGE PARTITION p WITH TABLE logs.t => 'app'.'t' 'logs'.* 'app'.*
	ALTER TABLE t RENAME TO u => 'app'.'t'
	ALTER TABLE t ADD c INT DEFAULT NEXTVAL(OTHER.s) => denied
	CREATE OR REPLACE TABLE t (a INT) => 'app'.'t'
	CREATE VIEW v AS SELECT * FROM logs.t => admin
	CREATE TRIGGER g BEFORE UPDATE ON t FOR EACH ROW SET NEW.password = NEW.server_id => admin
	CREATE PROCEDURE p() CALL q() => admin
	ALTER PROCEDURE p SQL SECURITY INVOKER => admin
	ALTER EVENT e ENABLE => admin
	SET STATEMENT max_statement_time = 1 FOR CREATE VIEW v AS SELECT 1 => admin
	HANDLER t OPEN => admin
	CREATE PROCEDURE p() SELECT * FROM other.1t => denied
	CREATE PROCEDURE p() SET @a = 1, PASSWORD = '' => admin
	CREATE PROCEDURE p() SET @@local.'sql_log_bin' = 0 => admin
	CREATE PROCEDURE p() SET @@global.max_connections = 1 => admin
	CREATE EVENT e ON SCHEDULE AT NOW() DO GRANT ALL ON *.* TO u => admin
	CREATE FUNCTION f RETURNS INT SONAME 'f.so' => admin
	BEGIN NOT ATOMIC EXECUTE IMMEDIATE @q; END => admin
	BEGIN NOT ATOMIC DELETE FROM t; END => admin
	STOP SLAVE => denied`

func TestCheck(t *testing.T) {
	for line := range strings.Lines(cases) {
		sql, want, _ := strings.Cut(strings.TrimSpace(line), " =>")
		if got := outcome(sql); got != strings.ReplaceAll(strings.TrimSpace(want), "'", "`") {
			t.Errorf("%s: got %q, want%s", sql, got, want)
		}
	}
}

func FuzzCheck(f *testing.F) {
	for line := range strings.Lines(cases) {
		sql, _, _ := strings.Cut(line, " =>")
		f.Add(sql)
	}
	f.Fuzz(func(_ *testing.T, sql string) {
		outcome(sql)
		NamesReservedVariable([]byte(sql), parse.Mode{})
	})
}
