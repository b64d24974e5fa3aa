package upgrade

import (
	"bytes"
	"database/sql"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/security/certs"
)

// This file checks the features in upgrade.Features. Delete each check with its feature.

func (fx *fixture) createFeedToken() []string {
	return []string{
		"token", "create", "indexer", "--role=feed", "--keyspace", keyspace, "--access-file", fx.Access().AccessFile,
	}
}

// wantFeedRoleRefused checks that no feed token is stored before finalizing.
func (fx *fixture) wantFeedRoleRefused() {
	fx.t.Helper()
	fx.wantRefused(errcode.NotFinalized, fx.createFeedToken()...)
	if file, err := os.ReadFile(fx.Access().AccessFile); err != nil || bytes.Contains(file, []byte("indexer")) {
		fx.t.Errorf("the access file is %s, %v", file, err)
	}
}

// wantFeedTokenIgnored checks that a feed token that was added by hand does not work yet.
func (fx *fixture) wantFeedTokenIgnored() {
	fx.t.Helper()
	var token string
	if err := access.EditFile(fx.Access().AccessFile, func(f *access.File) error {
		token = f.Add("early", certs.Feed, time.Time{}, keyspace)
		return nil
	}); err != nil {
		fx.t.Fatal(err)
	}
	fx.waitForError(errcode.NotFinalized.String(), "changes", keyspace, "--token", token)
}

// wantFeedRole checks that a feed token reads the rows of its keyspace, and can do nothing else.
func (fx *fixture) wantFeedRole() {
	fx.t.Helper()
	token := strings.TrimSpace(fx.Pelorus(fx.createFeedToken()...))
	fx.waitForError("may not read keyspace", "changes", "payroll", "--token", token)
	fx.waitForError("may not call", "status", "--token", token)
	fx.waitForError("may not call", "keyspace", "list", "--token", token)
	line := fx.FirstLine(`"change":"insert"`, "changes", keyspace, "--token", token)
	if !strings.Contains(line, "written_at") {
		fx.t.Errorf("the feed printed %s", line)
	}
}

// waitForError waits until a command fails with want. Control nodes need a moment to load a token.
func (fx *fixture) waitForError(want string, args ...string) {
	fx.t.Helper()
	fx.WaitFor(want, func() error {
		if out, err := fx.Try(args...); !strings.Contains(fmt.Sprint(err), want) {
			return fmt.Errorf("%s prints %.200s (%v)", args[0], out, err)
		}
		return nil
	})
}

// wantDatabasesRefused checks that nothing is stored that needs upgrade.Databases.
func (fx *fixture) wantDatabasesRefused() {
	fx.t.Helper()
	db := fx.open(fx.process(fx.gateways[0].name).Port, "root", "", keyspace)
	defer db.Close()
	for _, sql := range []string{"CREATE DATABASE tenant", "GRANT SELECT ON `tenant%`.* TO clerk"} {
		if _, err := db.Exec(sql); !strings.Contains(fmt.Sprint(err), errcode.NotFinalized.String()) {
			fx.t.Errorf("%s: %v", sql, err)
		}
	}
}

// wantDatabases checks that servers which the last release has set up accept a further database.
func (fx *fixture) wantDatabases() {
	fx.t.Helper()
	db := fx.open(fx.process(fx.gateways[0].name).Port, "root", "", keyspace)
	defer db.Close()
	fx.execute(db, "CREATE DATABASE tenant", "CREATE TABLE tenant.t (id INT PRIMARY KEY)",
		"INSERT INTO tenant.t VALUES (1)", "DROP DATABASE tenant")
}

// wantPlacementRefused checks that DDL stores nothing that needs upgrade.Placement. As in the last
// release, it changes no vschema, and it has no journal, which wantUndisturbed would find.
func (fx *fixture) wantPlacementRefused() {
	fx.t.Helper()
	db := fx.gateways[1].db
	before := fx.Pelorus("vschema", "show", keyspace)
	fx.execute(db, "CREATE TABLE draft (id INT PRIMARY KEY)", "ALTER TABLE draft ADD n INT",
		"RENAME TABLE draft TO kept", "INSERT INTO kept VALUES (1, 1)")
	for _, statement := range []string{
		"ALTER TABLE kept SHARD BY (id)", "ALTER TABLE kept /*!999999 SHARD BY REFERENCE */",
		"CREATE TABLE draft (id INT PRIMARY KEY) SHARD BY (id)", "ALTER DATABASE SHARDING = AUTO",
	} {
		if _, err := db.Exec(statement); !strings.Contains(fmt.Sprint(err), errcode.NotFinalized.String()) {
			fx.t.Errorf("%s: %v", statement, err)
		}
	}
	fx.wantRefused(errcode.NotFinalized, "schema", "apply", keyspace, "--sql", "ALTER TABLE kept SHARD BY (id)")
	fx.execute(db, "CREATE TABLE draft (id INT PRIMARY KEY)", "DROP TABLE draft") // the refusal has created nothing
	if after := fx.Pelorus("vschema", "show", keyspace); after != before {
		fx.t.Errorf("the vschema was %s and is %s", before, after)
	}
}

// wantPlacement checks that a table from before the upgrade can be sharded, and keeps its placement
// under a new name.
func (fx *fixture) wantPlacement() {
	fx.t.Helper()
	fx.execute(fx.gateways[1].db, "ALTER TABLE kept SHARD BY (id)", "RENAME TABLE kept TO sharded")
	db := fx.gateways[0].db
	var name, definition string
	err := db.QueryRow("SHOW CREATE TABLE sharded").Scan(&name, &definition)
	if !strings.Contains(definition, "SHARD BY (`id`)") {
		fx.t.Errorf("the table is %s (%v)", definition, err)
	}
	var n int
	if err := db.QueryRow("SELECT n FROM sharded WHERE id = 1").Scan(&n); err != nil || n != 1 {
		fx.t.Errorf("its row has %d (%v)", n, err)
	}
	fx.waitProgress() // the load's table has no entry in what is now a sharded vschema
}

func (fx *fixture) execute(db *sql.DB, statements ...string) {
	fx.t.Helper()
	for _, statement := range statements {
		if _, err := db.Exec(statement); err != nil {
			fx.t.Errorf("%s: %v", statement, err)
		}
	}
}

// createClerk creates a user with a grant on one table. The server account of such a user has other
// grants, and so another password, once upgrade.GuardedLookups is active.
func (fx *fixture) createClerk() {
	fx.t.Helper()
	fx.Pelorus("schema", "apply", keyspace, "--sql", "CREATE TABLE forms (id INT PRIMARY KEY)")
	fx.Pelorus("user", "set", "clerk", "--no-password", "--no-grants")
	fx.Pelorus("user", "grant", "clerk", "select", keyspace+".forms")
}

// wantClerkServed checks that the user can read through every gateway, and whether
// upgrade.ShardPrivilege is enforced.
func (fx *fixture) wantClerkServed(maySelectShard bool) {
	fx.t.Helper()
	for _, g := range fx.gateways {
		port := fx.process(g.name).Port
		whole := fx.open(port, "clerk", "", keyspace)
		shard := fx.open(port, "clerk", "", keyspace+":"+fx.shard().GetShard().GetName())
		fx.WaitFor(g.name+" to serve the user", func() error {
			if _, err := whole.Exec("SELECT * FROM forms"); err != nil {
				return err
			}
			if _, err := shard.Exec("SELECT * FROM forms"); (err == nil) != maySelectShard {
				return fmt.Errorf("selecting a shard: %v", err)
			}
			return nil
		})
		whole.Close()
		shard.Close()
	}
}
