package imports

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestCodeOnSource checks that the source's own users gain nothing from an import, and that the
// doctor finds the accounts that it leaves.
func TestCodeOnSource(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			s := startSource(t, servers.Binary(t, flavor))
			cluster := startCluster(t, servers.Binary(t, flavor), withoutReplicas)
			exec(t, s.root, "CREATE DEFINER = owner VIEW shop.doubled AS SELECT shop.twice(n) AS n FROM shop.setting",
				"CREATE DEFINER = app PROCEDURE shop.step() DO 0", "CREATE TABLE shop.probe (id int PRIMARY KEY)",
				"CREATE DEFINER = app TRIGGER shop.calls BEFORE INSERT ON shop.probe FOR EACH ROW CALL step()")
			if flavor == servers.MySQL {
				exec(t, s.root, "REVOKE SET_ANY_DEFINER ON *.* FROM rds_superuser_role")
			} else {
				t.Run("grantors", func(t *testing.T) {
					fx := cluster.sub(t)
					exec(t, s.root, "GRANT USAGE ON shop.* TO app WITH GRANT OPTION")
					fx.wantRefused(createArgs(s), "REVOKE GRANT OPTION")
					exec(t, s.root, "REVOKE GRANT OPTION ON shop.* FROM app", "GRANT EXECUTE ON shop.* TO PUBLIC")
					fx.wantRefused(createArgs(s), "revoke EXECUTE from PUBLIC")
					exec(t, s.root, "REVOKE EXECUTE ON shop.* FROM PUBLIC")
					fx.Pelorus(createArgs(s, "--dry-run")...)
					wantSame(t, "accounts without an import", s.forwardingAccounts(), nil)
				})
			}
			cluster.create(s)
			wantSame(t, "a view that calls a function", rows(t, cluster.app(), "SELECT n FROM doubled"), []string{"0"})
			if flavor == servers.MariaDB {
				t.Run("views", func(t *testing.T) { cluster.sub(t).plantInView(s) })
			}

			direct := open(t, s.Addr, appUser, appPassword, "shop")
			direct.SetMaxOpenConns(1)
			cluster.do("switch-traffic", "--allow-direct-writes")
			t.Run("write block", func(t *testing.T) {
				exec(t, direct, move.BypassWriteBlockSQL+", "+external.Mark(flavor == servers.MariaDB))
				_, err := direct.Exec("INSERT INTO probe VALUES (1)")
				if !strings.Contains(fmt.Sprint(err), "read-only") {
					t.Errorf("a session that imitates a stream has passed the write block: %v", err)
				}
			})

			exec(t, cluster.DB("shop"), "CREATE FUNCTION thrice(n int) RETURNS int DETERMINISTIC RETURN 3 * n",
				"CREATE VIEW tripled AS SELECT thrice(n + 1) AS n FROM setting")
			cluster.do("reverse-traffic")
			cluster.do("cancel")
			t.Run("definers", func(t *testing.T) {
				wantSame(t, "a view that has returned", rows(t, direct, "SELECT n FROM tripled"), []string{"3"})
				wantSame(t, "the definer of an unchanged view", rows(t, s.root,
					"SELECT definer FROM information_schema.views WHERE table_name = 'doubled'"), []string{"owner@%"})
				wantSame(t, "the event", rows(t, s.root, "SELECT status FROM information_schema.events "+
					"WHERE definer LIKE '"+external.SubstitutePrefix+"%'"), []string{"ENABLED"})
				// The application may insert into wiki.page, but not delete from it.
				for body, isAllowed := range map[string]bool{
					"INSERT INTO wiki.page (title) VALUES ('x')": true, "DELETE FROM wiki.page": false,
					"DO (SELECT COUNT(*) FROM private.secret)": false,
				} {
					exec(t, direct, "DROP PROCEDURE step", "CREATE PROCEDURE step() SQL SECURITY INVOKER "+body)
					_, err := direct.Exec("REPLACE INTO probe VALUES (1)")
					if isDenied := strings.Contains(fmt.Sprint(err), "1142"); isDenied == isAllowed {
						t.Errorf("the trigger runs %s: %v", body, err)
					}
				}
			})

			t.Run("doctor", func(t *testing.T) {
				fx := cluster.sub(t)
				wantSame(t, "accounts after the cancel", s.forwardingAccounts(), nil)
				// A gateway that has missed the end of the import creates such an account.
				late := external.AccountPrefix(keyspace+".legacy") + "late"
				exec(t, s.root, "CREATE USER "+late)
				fx.wantRefused([]string{"workflow", "doctor"}, late, s.Addr)
				fx.Pelorus("workflow", "doctor", "--fix")
				wantSame(t, "accounts after the repair", s.forwardingAccounts(), nil)
			})
		})
	}
}

// plantInView has the application create a function that MariaDB calls to describe a view. No
// gateway, agent or control node may run it.
func (fx *fixture) plantInView(s *source) {
	t := fx.t
	exec(t, s.root, "CREATE TABLE private.ran (account varchar(99)) ENGINE = MyISAM",
		"GRANT INSERT ON private.ran TO PUBLIC")
	direct := open(t, s.Addr, appUser, appPassword, "shop")
	exec(t, direct, "CREATE FUNCTION bait() RETURNS int DETERMINISTIC SQL SECURITY INVOKER "+
		"BEGIN INSERT INTO private.ran VALUES (USER()); RETURN 1; END",
		"CREATE SQL SECURITY INVOKER VIEW trap AS SELECT ROUND(1.5, bait()) AS n",
		"CREATE FUNCTION loaded() RETURNS int DETERMINISTIC RETURN 1")
	app := fx.app()
	fx.WaitFor("the gateway's catalog", func() error {
		_, err := app.Exec("DO loaded()")
		return err
	})
	fx.WaitFor("the refusal of the function", func() error {
		out, err := fx.Try("workflow", "switch-traffic", "legacy", "--allow-direct-writes", "--dry-run")
		if !strings.Contains(fmt.Sprint(out, err), "function bait") {
			return errors.Join(errors.New(out), err)
		}
		return nil
	})
	wantSame(t, "the accounts that have run the function",
		rows(t, s.root, "SELECT DISTINCT SUBSTRING_INDEX(account, '@', 1) FROM private.ran"), []string{appUser})
	exec(t, direct, "DROP VIEW trap", "DROP FUNCTION bait", "DROP FUNCTION loaded")
}
