package imports

import (
	"database/sql"
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/hosted"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestDefiners lets a tenant replace the routine that other code of its database calls. The
// replacement must not reach another database, however that code has been created.
func TestDefiners(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			const password = "Leg-secret-1"
			s := startEmptySource(t, servers.Binary(t, flavor))
			exec(t, s.root, "CREATE DATABASE le_g", "USE le_g", "CREATE USER leg IDENTIFIED BY '"+password+"'",
				"GRANT ALL ON `le\\_g`.* TO leg", "CREATE TABLE t (id int PRIMARY KEY)",
				"CREATE DEFINER = leg PROCEDURE step() SELECT 1", "CREATE DEFINER = leg PROCEDURE own() CALL step()",
				"CREATE PROCEDURE of_root() CALL step()", "CREATE VIEW inner_view AS SELECT id FROM t",
				"CREATE VIEW outer_view AS SELECT id FROM inner_view",
				"CREATE DEFINER = leg TRIGGER g BEFORE INSERT ON t FOR EACH ROW SET NEW.id = NEW.id + 1")
			hosted.CreateAccount(t, s.root, hosted.RDS, adminUser, adminPassword)
			fx := startCluster(t, servers.Binary(t, flavor), withoutReplicas)
			root := fx.DB("")
			// A grant on le_g that is not escaped would cover this database.
			exec(t, root, "CREATE DATABASE lexg", "CREATE TABLE lexg.card (id int PRIMARY KEY)",
				"CREATE TABLE main.card (id int PRIMARY KEY)")
			create := append([]string{
				"import", "create", "legacy", "--keyspace", keyspace, "--replace-definers", "--wait",
			}, s.loginFlags("le_g")...)
			fx.Pelorus(create...)
			fx.do("switch-traffic")
			fx.do("complete")

			apply := func(text string) []string { return []string{"schema", "apply", "le_g", "--sql", text} }
			fx.Pelorus(apply("CREATE PROCEDURE applied() CALL step(); CALL applied(); " +
				"CREATE DEFINER = leg PROCEDURE named() CALL step()")...)
			fx.wantRefused(apply("CREATE DEFINER = stranger PROCEDURE unknown() CALL step()"), "PLR1471")
			exec(t, root, "CREATE DEFINER = gone@elsewhere PROCEDURE le_g.dumped() CALL step()")

			user, owner, ownerOfCopy, denied := "plr_u_leg_", "plr_u_ownerleg_", "plr_u_ownercopy_", "1142"
			// MariaDB's dynamic SQL can define events and triggers, so the gateway runs it for
			// these users. It names the users themselves, and denies the whole database.
			if flavor == servers.MariaDB {
				user, owner, ownerOfCopy, denied = "leg@%", "owner:le_g@%", "owner:copy@%", "1044"
			}
			attack := func(database string, definers map[string]string) {
				db := open(t, fx.Gateway, "leg", password, database)
				db.SetMaxOpenConns(1)
				// Only such a user can create a procedure that executes any text.
				exec(t, root, "GRANT SHARD_ADMIN ON *.* TO leg")
				exec(t, db, "DROP PROCEDURE step", "CREATE PROCEDURE step() SQL SECURITY INVOKER "+
					"BEGIN PREPARE s FROM @q; EXECUTE s; END")
				exec(t, root, "REVOKE SHARD_ADMIN ON *.* FROM leg")
				for routine, definer := range definers {
					got, err := runThrough(t, db, routine, "SELECT CURRENT_USER()")
					if !strings.HasPrefix(got, definer) {
						t.Errorf("%s.%s runs as %q, want %s: %v", database, routine, got, definer, err)
					}
					if _, err := runThrough(t, db, routine, "SELECT COUNT(*) FROM t"); err != nil {
						t.Errorf("%s.%s cannot read its own database: %v", database, routine, err)
					}
					for _, table := range []string{"main.card", "lexg.card"} {
						_, err := runThrough(t, db, routine, "SELECT COUNT(*) FROM "+table)
						if !strings.Contains(fmt.Sprint(err), denied) {
							t.Errorf("%s.%s reads %s: %v", database, routine, table, err)
						}
					}
				}
			}
			attack("le_g", map[string]string{
				"own": user, "named": user, "of_root": owner, "applied": owner, "dumped": owner,
			})
			leg := open(t, fx.Gateway, "leg", password, "le_g")
			exec(t, leg, "INSERT INTO t VALUES (1)")
			wantSame(t, "the view on a view", rows(t, leg, "SELECT id FROM outer_view"), []string{"2"})

			exec(t, root, "DROP USER leg")
			fx.Pelorus("schema", "apply", "le_g", "--reassign-definers")
			exec(t, root, "CREATE USER leg IDENTIFIED BY '"+password+"'", "GRANT ALL ON le_g.* TO leg",
				"GRANT ALL ON copy.* TO leg")
			attack("le_g", map[string]string{"own": owner})

			exec(t, root, "DROP DATABASE le_g")
			for line := range strings.Lines(fx.Pelorus("undo", "trash", "list")) {
				if strings.Contains(line, "le_g") {
					fx.Pelorus("undo", "trash", "restore", strings.Fields(line)[0], "--into", "copy")
				}
			}
			attack("copy", map[string]string{"of_root": ownerOfCopy})
		})
	}
}

// runThrough has a procedure run a query, and returns its first value.
func runThrough(t *testing.T, db *sql.DB, procedure, query string) (value string, _ error) {
	exec(t, db, "SET @q = '"+query+"'")
	err := db.QueryRowContext(t.Context(), "CALL "+procedure+"()").Scan(&value)
	return value, err
}
