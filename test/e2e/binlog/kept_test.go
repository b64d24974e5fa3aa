package binlog

import (
	"errors"
	"regexp"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// keepDuplicates cancels a move whose targets violate a primary key and one of two unique keys.
func (l ddlLog) keepDuplicates() {
	l.exec("CREATE DATABASE guild SHARDING = AUTO",
		"CREATE TABLE fellow (id INT AUTO_INCREMENT PRIMARY KEY, org INT, mail VARCHAR(9) UNIQUE, tag INT UNIQUE)",
		"INSERT INTO fellow VALUES (1, 1, 'a', NULL), (2, 4, 'b', NULL), (3, 1, 'c', 1), (4, 4, 'd', 2)")
	l.Pelorus("vschema", "apply", "guild", "--file", l.vschemaFile(`"fellow": @org`))
	l.Pelorus("database", "move-tables", "shop.fellows", "--source", keyspace, "--target", "guild",
		"--tables", "fellow", "--wait")
	// This stands for streams that stop while values pass from one shard to the other.
	l.must(l.onPrimaries(append(move.UnblockWritesSQL("guild", "fellow"),
		"UPDATE guild.fellow SET id = 1, mail = 'A' WHERE id = 2")...))
	out, err := l.Command(l.t.Context(), "workflow", "cancel", "shop.fellows", "--keep-data", "--wait").CombinedOutput()
	if err != nil || !strings.Contains(string(out), "duplicates in the keys PRIMARY, mail, which") {
		l.t.Fatalf("the cancel gives %v:\n%s", err, out)
	}
	for _, statement := range []string{
		"UPDATE guild.fellow SET tag = 7 WHERE id = 1 AND org = 4",
		"DELETE FROM guild.fellow WHERE id = 1 AND org = 1",
		"ALTER TABLE guild.fellow ADD PRIMARY KEY (id), DROP KEY _plr_primary, DROP KEY mail, ADD UNIQUE (mail)",
	} {
		l.awaitKeys("guild")
		l.exec(statement)
	}
	l.awaitKeys("guild")
}

// moveDuplicates starts to move a table into a new database, and gives both targets a row with the
// ID 1. The table, the database and the workflow have the same name. It returns a function that
// cancels the move and checks the outcome.
func (l ddlLog) moveDuplicates(name string) (cancel func(flag string, succeeds bool, want string)) {
	l.exec("CREATE DATABASE "+name+" SHARDING = AUTO", "CREATE TABLE "+name+" (id INT PRIMARY KEY, org INT)",
		"INSERT INTO "+name+" VALUES (1, 1), (2, 4)")
	l.Pelorus("vschema", "apply", name, "--file", l.vschemaFile(`"`+name+`": @org`))
	l.Pelorus("database", "move-tables", "shop."+name, "--source", keyspace, "--target", name,
		"--tables", name, "--wait")
	l.must(l.onPrimaries(append(move.UnblockWritesSQL(name, name), "UPDATE "+name+"."+name+" SET id = 1")...))
	return func(flag string, succeeds bool, want string) {
		l.t.Helper()
		out, err := l.Command(l.t.Context(), "workflow", "cancel", "shop."+name, flag, "--wait").CombinedOutput()
		if (err == nil) != succeeds || !strings.Contains(string(out), want) {
			l.t.Fatalf("the cancel with %s gives %v, want %q:\n%s", flag, err, want, out)
		}
	}
}

// wantIndexes checks the names of a database's indexes on each primary.
func (l ddlLog) wantIndexes(database, want string) {
	l.t.Helper()
	for i := range l.PrimaryServers() {
		_, rows, err := l.admin(i).QueryAll(l.t.Context(), "SELECT GROUP_CONCAT(INDEX_NAME) "+
			"FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = '"+database+"'")
		l.must(err)
		if got := string(rows[0][0]); got != want {
			l.t.Errorf("shard %d has the indexes %q in %s, want %q", i, got, database, want)
		}
	}
}

// keepRefusedKeys ends a cancel in both ways, after only the second shard has replaced a key.
func (l ddlLog) keepRefusedKeys() {
	if l.Flavor != servers.MySQL {
		l.t.Skip("MariaDB lacks sql_require_primary_key")
	}
	fixed := l.moveDuplicates("fixed")
	l.must(l.admin(0).ExecAll(l.t.Context(), "SET GLOBAL sql_require_primary_key = ON"))
	defer func() { l.must(l.onPrimaries("SET GLOBAL sql_require_primary_key = OFF")) }()

	fixed("--keep-data", false, "remove any duplicates")
	l.must(l.onPrimaries("DELETE FROM fixed.fixed WHERE org = 4"))
	fixed("--keep-data", true, "")
	l.wantIndexes("fixed", "PRIMARY")
	l.awaitKeys("fixed")

	dropped := l.moveDuplicates("dropped")
	dropped("--keep-data", false, "--keep-data=false")
	dropped("--keep-data=false", true, "")
	l.wantIndexes("dropped", "")
	l.awaitSame("SHOW TABLES FROM dropped")
}

// keepWithoutLog ends the log, and so must come last.
func (l ddlLog) keepWithoutLog() {
	l.Pelorus("changes", "binlog", "disable", keyspace)
	l.moveDuplicates("unlogged")("--keep-data", true, "duplicates in the keys PRIMARY, which")
	l.wantIndexes("unlogged", "_plr_primary")
}

// keepShadows cancels migrations of one table with --keep-data, and then lets one finish.
func (l ddlLog) keepShadows() {
	l.exec("CREATE TABLE draft (id INT PRIMARY KEY, n INT NOT NULL, CONSTRAINT positive CHECK (n > 0)) SHARD BY (id)",
		"INSERT INTO draft VALUES (1, 4), (4, 1)")
	start := func(strategy, clause string) (id string) {
		db := l.DB(keyspace)
		defer db.Close()
		db.SetMaxOpenConns(1)
		_, err := db.ExecContext(l.t.Context(), "SET ddl_strategy = '"+strategy+"'")
		l.must(err)
		l.must(db.QueryRowContext(l.t.Context(), "ALTER TABLE draft "+clause).Scan(&id))
		return id
	}
	submit := func(clause string) string {
		id := start("online --postpone", clause)
		l.WaitFor("the copy", func() error {
			_, err := l.Try("workflow", "switch-traffic", id, "--dry-run")
			return err
		})
		return id
	}
	for _, clause := range []string{"MODIFY n BIGINT", "SHARD BY (n)"} {
		l.Pelorus("workflow", "cancel", submit(clause), "--keep-data", "--wait")
	}
	// An open transaction holds up this cutover, so the cancel rolls back a running operation.
	reader := l.admin(0)
	l.must(reader.ExecAll(l.t.Context(), "BEGIN", "DO (SELECT COUNT(*) FROM shop.draft)"))
	running := start("online", "MODIFY n BIGINT")
	l.WaitFor("the cutover", func() error {
		if out := l.Pelorus("workflow", "list", "--kind", "migration"); !strings.Contains(out, "cutting_over") {
			return errors.New(out)
		}
		return nil
	})
	l.Pelorus("workflow", "cancel", running, "--keep-data", "--wait")
	l.must(reader.ExecAll(l.t.Context(), "COMMIT"))

	id := submit("MODIFY n BIGINT")
	l.Pelorus("workflow", "switch-traffic", id, "--wait")
	l.Pelorus("workflow", "complete", id, "--wait")

	l.awaitSame("SHOW TABLES FROM shop")
	report := l.Pelorus("workflow", "doctor")
	kept := regexp.MustCompile(`shop\._plr_kept_\w+`).FindAllString(report, -1)
	if len(kept) != 6 {
		l.t.Fatalf("want three copies on each shard:\n%s", report)
	}
	for i, table := range kept {
		_, rows, err := l.admin(i/3).QueryAll(l.t.Context(), "SELECT id FROM "+table)
		if err != nil || len(rows) != 1 {
			l.t.Errorf("%s has %d rows: %v", table, len(rows), err)
		}
		if _, err := l.db.ExecContext(l.t.Context(), "RENAME TABLE "+table+" TO whole"); err == nil {
			l.t.Errorf("a gateway has put %s in service", table)
		}
		l.must(l.admin(i/3).ExecAll(l.t.Context(), "DROP TABLE "+table))
	}
	l.exec("INSERT INTO draft VALUES (2, 2)")
	l.awaitReplica()
}
