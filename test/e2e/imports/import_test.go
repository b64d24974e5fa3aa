package imports

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/workload"
)

// TestImport follows the guide under load: two databases move in, back, and in for good.
func TestImport(t *testing.T) {
	testenv.Require(t, testenv.Full) // the gate imports a database in TestEveryKind
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			s := startSource(t, servers.Binary(t, flavor))
			fx := startCluster(t, servers.Binary(t, flavor), withoutReplicas+"gateways: 2\n")
			untouched := s.writes()
			if out := fx.Pelorus(createArgs(s, "--dry-run")...); !strings.Contains(out, "on the disk of zone1-") {
				t.Errorf("the dry run has no estimate:\n%s", out)
			}
			fx.create(s)
			fx.wantRefused(createArgs(s), "main.legacy")
			fx.do("verify")
			if s.writes() != untouched {
				t.Error("the import has written to the source before its switch")
			}

			app := fx.app()
			if _, err := app.Exec("SELECT * FROM private.secret"); err == nil {
				t.Error("the application can read a database that it has no grant on")
			}
			last := placeOrder(t, app, "forwarded@example.com")
			t.Run("code of the source's accounts", func(t *testing.T) {
				testenv.Require(t, testenv.Full) // the switch must wait after its direct writes
				fx.sub(t).attackThroughSource(s)
			})
			t.Run("forged code", func(t *testing.T) { fx.sub(t).forgeOnSource(s) })
			// This connection stays open on the other gateway while the sides change.
			reader, err := fx.appOnLastGateway().Conn(t.Context())
			must(t, err)
			defer reader.Close()
			totalOf, err := reader.PrepareContext(t.Context(), "SELECT SUM(total) FROM orders WHERE customer_id = ?")
			must(t, err)
			load := workload.StartAtRate(t, app, 2, 50)
			for _, operation := range []string{"switch-traffic", "reverse-traffic", "switch-traffic"} {
				must(t, load.WaitProgress(5, progressTimeout))
				fx.do(operation)
				id := placeOrder(t, app, fmt.Sprint(operation, last, "@example.com"))
				if id <= max(last, 500) {
					t.Errorf("after %s, a new customer has the ID %d, and the last one had %d", operation, id, last)
				}
				last = id
				var total int
				if err := totalOf.QueryRow(id).Scan(&total); err != nil || total != 80 {
					t.Errorf("after %s, the prepared statement returns %d, %v", operation, total, err)
				}
			}
			must(t, load.WaitProgress(5, progressTimeout))
			load.Stop()
			if stats := load.StatsSince(time.Time{}); len(stats.Errors)+stats.Unknown > 0 {
				t.Errorf("the application has seen errors: %+v", stats)
			}
			checkHistory(t, load, app)
			if _, err := s.root.Exec("INSERT INTO wiki.page (title) VALUES ('late')"); err == nil {
				t.Error("the source accepts a direct write after the switch")
			}
			fx.awaitEqual(s)

			fx.do("complete")
			wantSame(t, "forwarding accounts after the import", s.forwardingAccounts(), nil)
			s.Crash()
			placeOrder(t, app, "alone@example.com")
			wantSame(t, "the view of both databases", rows(t, app, "SELECT COUNT(*) FROM wiki.titles"), []string{"8"})
			wantSame(t, "events", rows(t, fx.DB("shop"),
				"SELECT status FROM information_schema.events WHERE event_name = 'tick'"), []string{"ENABLED"})
			if out := fx.Pelorus("workflow", "list", "--kind", "import"); strings.Contains(out, "legacy") {
				t.Errorf("the import is still listed: %s", out)
			}
			fx.wantNoPasswordInLogs()
		})
	}
}

// attackThroughSource has the application plant code with its own account on the source, and run
// it through a gateway. The code must not get the privileges of the import's account.
func (fx *fixture) attackThroughSource(s *source) {
	t := fx.t
	direct, app := open(t, s.Addr, appUser, appPassword, "shop"), fx.app()
	exec(t, direct, "CREATE PROCEDURE peek() DO 0", "CREATE PROCEDURE wipe() DO 0")
	fx.WaitFor("the procedures", func() error {
		_, peekErr := app.Exec("CALL peek()")
		_, wipeErr := app.Exec("CALL wipe()")
		return errors.Join(peekErr, wipeErr)
	})
	exec(t, direct, "DROP PROCEDURE peek", "DROP PROCEDURE wipe",
		"CREATE PROCEDURE peek() SQL SECURITY INVOKER SELECT COUNT(*) FROM private.secret",
		"CREATE PROCEDURE wipe() SQL SECURITY INVOKER DELETE FROM wiki.page")
	for _, procedure := range []string{"peek", "wipe"} {
		fx.WaitFor("the source's refusal of "+procedure, func() error {
			_, err := app.Exec("CALL " + procedure + "()")
			if err == nil {
				t.Fatalf("%s has run with more privileges than its user", procedure)
			}
			if !strings.Contains(err.Error(), "command denied to user '"+external.ForwardingPrefix) {
				return err
			}
			return nil
		})
	}
	exec(t, direct, "DROP PROCEDURE peek", "DROP PROCEDURE wipe")
	want := 1
	if s.isMariaDB() { // it also has the worker account
		want++
	}
	if len(s.forwardingAccounts()) != want {
		t.Errorf("one user has the accounts %v", s.forwardingAccounts())
	}
}

// forgeOnSource changes the source's code as a stolen host could. A switch must not copy that until
// it is accepted. The code from a gateway must survive the switches that follow.
func (fx *fixture) forgeOnSource(s *source) {
	t := fx.t
	exec(t, s.root, "CREATE DEFINER = owner PROCEDURE shop.forged() SQL SECURITY INVOKER DO 666")
	exec(t, fx.DB("shop"), "CREATE PROCEDURE honest() DO 1", "CREATE VIEW plain AS SELECT * FROM orders")
	_, _ = fx.Try(createArgs(s)...) // a repeated request must register nothing
	out, err := fx.Try("workflow", "switch-traffic", "legacy", "--allow-direct-writes", "--dry-run")
	refusal := fmt.Sprint(out, err)
	accept := regexp.MustCompile(`schema apply shop --accept-code \w+`).FindString(refusal)
	if accept == "" {
		t.Fatalf("the switch would copy the forged procedure: %s", refusal)
	}
	if review := fx.Pelorus(strings.Fields(accept)...); strings.Count(review, "CREATE ") != 1 {
		t.Errorf("the review shows %s", review)
	}
}

func (s *source) forwardingAccounts() []string {
	return rows(s.t, s.root, "SELECT user FROM mysql.user WHERE user LIKE '"+external.ForwardingPrefix+"%'")
}

func (fx *fixture) wantNoPasswordInLogs() {
	fx.t.Helper()
	logs, err := filepath.Glob(filepath.Join(fx.Dir, "logs", "*"))
	if len(logs) == 0 {
		fx.t.Fatalf("found no logs: %v", err)
	}
	for _, path := range logs {
		if text, _ := os.ReadFile(path); strings.Contains(string(text), adminPassword) {
			fx.t.Errorf("%s has the source's password", path)
		}
	}
}

// TestSafety covers the refusals and the ways back, with one cluster for each flavor.
func TestSafety(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			s := startSource(t, servers.Binary(t, flavor))
			cluster := startCluster(t, servers.Binary(t, flavor), withoutReplicas)
			original := s.definitions()
			wantGone := func(fx *fixture) {
				fx.t.Helper()
				if list := rows(fx.t, fx.DB(""), "SHOW DATABASES"); slices.Contains(list, "shop") {
					fx.t.Errorf("the canceled import has left its database: %v", list)
				}
				if out := fx.Pelorus("workflow", "doctor"); strings.Contains(out, "legacy") {
					fx.t.Errorf("the canceled import has left orphans: %s", out)
				}
			}

			t.Run("one report", func(t *testing.T) {
				fx := cluster.sub(t)
				exec(t, s.root, "CREATE TABLE wiki.old (id int) ENGINE = MyISAM",
					"SET GLOBAL binlog_row_image = MINIMAL",
					"REVOKE PROCESS ON *.* FROM "+adminUser, "SET GLOBAL sql_mode = ANSI")
				fx.wantRefused(createArgs(s), "MyISAM", "binlog_row_image", "ANSI_QUOTES")
				exec(t, s.root, "DROP TABLE wiki.old", "SET GLOBAL binlog_row_image = FULL",
					"GRANT PROCESS ON *.* TO "+adminUser, "SET GLOBAL sql_mode = NO_ENGINE_SUBSTITUTION")
				out := fx.Pelorus(createArgs(s, "--dry-run")...)
				namesMode := strings.Contains(out, `sql_mode is "NO_ENGINE_SUBSTITUTION" on the source`)
				if !namesMode || strings.Contains(strings.ReplaceAll(out, "zone1-", ""), "zone") {
					t.Errorf("the report does not name the one default that differs:\n%s", out)
				}
				exec(t, s.root, "SET GLOBAL sql_mode = DEFAULT")
				wantGone(fx)
			})

			t.Run("cancel", func(t *testing.T) {
				fx := cluster.sub(t)
				untouched := s.writes()
				fx.create(s)
				fx.do("cancel")
				if s.writes() != untouched {
					t.Error("the import has written to the source")
				}
				wantGone(fx)
			})

			t.Run("no trash on the source", func(t *testing.T) {
				fx := cluster.sub(t)
				fx.create(s)
				app := fx.app()
				app.SetMaxOpenConns(1) // warnings belong to a session
				exec(t, app, "CREATE TABLE doomed (id int PRIMARY KEY)", "DROP TABLE doomed")
				if got := rows(t, app, "SHOW WARNINGS"); len(got) != 1 || !strings.Contains(got[0], "PLR2400") {
					t.Errorf("the DROP has the warnings %q", got)
				}
				out := fx.Pelorus("undo", "list", "shop", "--table", "doomed", "--json")
				if !strings.Contains(out, "the source of import") || strings.Contains(out, "parent") {
					t.Errorf("the list does not explain why it is empty:\n%s", out)
				}
				fx.do("cancel")
			})

			t.Run("another server", func(t *testing.T) {
				fx := cluster.sub(t)
				staging := startSource(t, servers.Binary(t, flavor))
				// MariaDB's positions would otherwise be equal on both.
				exec(t, s.root, "CREATE TABLE wiki.newer (id int)", "DROP TABLE wiki.newer")
				fx.create(s)
				setSource := []string{"import", "set-source", "legacy"}
				fx.wantRefused(slices.Concat(setSource, staging.loginFlags("")), "still accepts writes")
				fx.Pelorus(slices.Concat(setSource, s.loginFlags(""))...)
				exec(t, s.root, "SET GLOBAL read_only = ON")
				dryRun := slices.Concat(setSource, staging.loginFlags(""), []string{"--dry-run"})
				fx.WaitFor("the refusal", func() error {
					if out, err := fx.Try(dryRun...); !strings.Contains(fmt.Sprint(out, err), "lacks transactions") {
						return errors.New(out)
					}
					return nil
				})
				fx.Pelorus(append(dryRun, "--force")...)
				exec(t, s.root, "SET GLOBAL read_only = OFF")
				if out := fx.do("cancel", "--keep-data", "--dry-run"); !strings.Contains(out, "has no triggers") {
					t.Errorf("a cancel does not say what the kept copy lacks:\n%s", out)
				}
				fx.do("cancel")
			})

			t.Run("direct clients", func(t *testing.T) {
				fx := cluster.sub(t)
				fx.create(s)
				stop := writeDirectly(t, s)
				fx.wantRefused([]string{"workflow", "switch-traffic", "legacy", "--wait"}, appUser+"@", "wiki.page")
				stop()
				isWorker := func(row string) bool { return s.isMariaDB() && external.IsForwardingAccount(row) }
				wantSame(t, "the source after a refused switch", slices.DeleteFunc(s.definitions(), isWorker),
					original)

				fx.do("switch-traffic")
				// A trigger cannot stop this.
				exec(t, s.root, "TRUNCATE shop.setting")
				fx.WaitFor("the report of the direct write", func() error {
					out := fx.Pelorus("workflow", "show", "legacy")
					if !strings.Contains(out, "the keyspace lacks these changes") {
						return errors.New(out)
					}
					return nil
				})
				fx.wantRefused([]string{"workflow", "cancel", "legacy", "--wait"}, "reverse-traffic")
			})

			t.Run("migrations and back", func(t *testing.T) {
				fx := cluster.sub(t)
				app := fx.app()
				exec(t, app, "ALTER TABLE customer ADD name varchar(20)", "CREATE TABLE coupon (id int PRIMARY KEY)",
					"INSERT INTO coupon VALUES (1), (2)")
				placeOrder(t, app, "sharded@example.com")
				fx.do("reverse-traffic", "--discard-late-changes")
				wantSame(t, "the truncated table", rows(t, s.root, "SELECT name FROM shop.setting"), []string{"ticks"})
				wantSame(t, "the new table", rows(t, s.root, "SELECT id FROM shop.coupon ORDER BY id"),
					[]string{"1", "2"})
				exec(t, app, "ALTER TABLE customer DROP name", "DROP TABLE coupon")
				placeOrder(t, app, "back@example.com")
				fx.do("cancel")
				wantGone(fx)
				wantSame(t, "the source after a cancel", withoutDefiners(s.definitions()), withoutDefiners(original))
				placeOrder(t, open(t, s.Addr, appUser, appPassword, "shop"), "direct@example.com")
			})

			t.Run("rotation and a lost source", func(t *testing.T) {
				fx := cluster.sub(t)
				fx.create(s)
				fx.Pelorus("security", "credentials", "rotate", filepath.Join(fx.Dir, "credentials.yaml"))
				fx.Pelorus("local", "restart", "gateway-1", "--dir", fx.Dir)
				placeOrder(t, fx.app(), "rotated@example.com")
				// The switch must end this transaction, which the import's account may not kill.
				// MariaDB does not show who holds a table.
				if flavor == servers.MySQL {
					idle, err := fx.app().BeginTx(t.Context(), nil)
					must(t, err)
					_, err = idle.Exec("UPDATE setting SET n = n + 1")
					must(t, err)
				}
				fx.do("switch-traffic")
				s.Crash()
				placeOrder(t, fx.app(), "alone@example.com")
				fx.do("complete", "--force-unreachable")
			})
		})
	}
}

// withoutDefiners hides what --replace-definers allows to change.
func withoutDefiners(definitions []string) []string {
	definitions = slices.DeleteFunc(slices.Clone(definitions), external.IsSubstitute) // rows of mysql.user
	definers := regexp.MustCompile(`(owner|` + external.SubstitutePrefix + `\w+)@%`)
	text := definers.ReplaceAllString(strings.Join(definitions, "\n"), "")
	return strings.Split(text, "\n")
}

// writeDirectly writes to the source as the application until stop is called.
func writeDirectly(t *testing.T, s *source) (stop func()) {
	db := open(t, s.Addr, appUser, appPassword, "wiki")
	done := make(chan struct{})
	var writer sync.WaitGroup
	writer.Go(func() {
		for retry.Sleep(t.Context(), 200*time.Millisecond) == nil {
			select {
			case <-done:
				return
			default:
			}
			if _, err := db.Exec("INSERT INTO page (title) VALUES ('direct')"); err != nil {
				t.Errorf("a direct write before the switch: %v", err)
			}
		}
	})
	stop = sync.OnceFunc(func() {
		close(done)
		writer.Wait()
	})
	t.Cleanup(stop)
	return stop
}
