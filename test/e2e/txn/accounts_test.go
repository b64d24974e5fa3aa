package txn

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestServerAccounts covers what agents do for the accounts, on a cluster with replicas.
func TestServerAccounts(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		c := bank.StartCluster(t, bank.Options{Flavor: flavor, Replicas: 1})
		for _, step := range []struct {
			name string
			run  func(*accountsCluster)
		}{
			{"own password", (*accountsCluster).ownPassword},
			{"definers", (*accountsCluster).definers},
			{"prepared XA", (*accountsCluster).preparedXA},
			{"data directory", (*accountsCluster).dataDirectory},
			{"repair", (*accountsCluster).repair},
			{"rotation", (*accountsCluster).rotation},
			{"replaced passwords", (*accountsCluster).replacedPasswords},
			{"reparent", (*accountsCluster).reparent},
		} {
			t.Run(step.name, func(t *testing.T) { step.run(&accountsCluster{c.For(t), t}) })
		}
	})
}

type accountsCluster struct {
	*cluster.Cluster
	t *testing.T
}

func (c *accountsCluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *accountsCluster) file() string { return filepath.Join(c.Dir, "credentials.yaml") }

// credentials returns the logins for the server of primary.
func (c *accountsCluster) credentials() credentials.Credentials {
	creds, err := credentials.Load(c.file())
	c.must(err)
	creds, err = creds.ForShard("bank", "-80")
	c.must(err)
	return creds
}

// query runs statements in a new session and returns the first value of the last.
func (c *accountsCluster) query(
	addr string, as credentials.Login, db string, statements ...string,
) (value string, _ error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), 2*time.Minute)
	defer cancel()
	conn, err := client.Dial(ctx, client.Config{Addr: addr, User: as.User, Password: as.Password, Database: db})
	if err != nil {
		return "", err
	}
	defer conn.Close()
	for _, s := range statements {
		_, rows, err := conn.QueryAll(ctx, s)
		if err != nil {
			return "", fmt.Errorf("%s: %w", s, err)
		}
		if len(rows) > 0 {
			value = rows[0][0].String()
		}
	}
	return value, nil
}

func (c *accountsCluster) as(user, db string, statements ...string) string {
	c.t.Helper()
	value, err := c.query(c.Gateway, credentials.Login{User: user}, db, statements...)
	c.must(err)
	return value
}

func (c *accountsCluster) primary() (addr string) {
	alias := primaryOf(c.t, c.Cluster, "-80")
	for _, p := range c.Processes() {
		if p.Name == "mysqld-"+alias {
			addr = fmt.Sprintf("127.0.0.1:%d", p.Port)
		}
	}
	return addr
}

func (c *accountsCluster) admin(statements ...string) string {
	c.t.Helper()
	value, err := c.query(c.primary(), c.credentials().DBA, "bank", statements...)
	c.must(err)
	return value
}

func (c *accountsCluster) waitDoctor(pattern string, present bool) {
	c.t.Helper()
	c.WaitFor(fmt.Sprintf("doctor to report %s: %t", pattern, present), func() error {
		out, err := c.Try("doctor", "--json")
		if regexp.MustCompile(pattern).MatchString(fmt.Sprint(out, err)) != present {
			return fmt.Errorf("%s %v", out, err)
		}
		return nil
	})
}

func (c *accountsCluster) waitLogin(as credentials.Login) {
	addr := c.primary()
	c.WaitFor("a login as "+as.User, func() error {
		_, err := c.query(addr, as, "bank", "SELECT * FROM _pelorus.redo")
		return err
	})
}

func (c *accountsCluster) ownPassword() {
	c.as("root", "", "CREATE USER writer", "GRANT ALL ON bank.* TO writer", "GRANT SHARD_ADMIN ON *.* TO writer")
	c.as("writer", "bank:-80@replica", "SELECT 1 + 1")
	c.as("writer", "bank:-80", "CREATE PROCEDURE dyn(q TEXT) BEGIN SET @q = q; PREPARE s FROM @q; EXECUTE s; END")
	for _, s := range []string{
		"ALTER USER USER() IDENTIFIED BY 'mine'", "SET PASSWORD = PASSWORD('mine')", "SET PASSWORD = ''",
	} {
		_, err := c.query(c.Gateway, credentials.Login{User: "writer"}, "bank:-80", `CALL dyn("`+s+`")`)
		if err == nil {
			c.t.Errorf("the server has accepted %s", s)
		}
	}
	name := privilege.AccountName(grant.Name{User: "writer", Host: "%"}, "bank")
	if _, err := c.query(c.primary(), credentials.Login{User: name, Password: "mine"}, ""); !errno.IsLoginDenied(err) {
		c.t.Errorf("login with the user's own password: %v", err)
	}
}

// preparedXA checks that the transaction of a possible direct client is reported, and that the
// agent rolls it back once there can be no such client.
func (c *accountsCluster) preparedXA() {
	c.admin("CREATE USER direct", "CREATE TABLE x (id INT PRIMARY KEY)",
		"XA START 'x'", "INSERT INTO x VALUES (1)", "XA END 'x'", "XA PREPARE 'x'")
	c.waitDoctor("prepared_xa", true)
	c.admin("DROP USER direct")
	c.waitDoctor("prepared_xa", false)
}

func (c *accountsCluster) dataDirectory() {
	dir := c.t.TempDir()
	_, err := c.query(c.Gateway, credentials.Login{User: "writer"}, "bank:-80",
		`CALL dyn("CREATE TABLE far (id INT PRIMARY KEY) DATA DIRECTORY = '`+dir+`'")`)
	if files, _ := filepath.Glob(dir + "/*"); len(files) > 0 {
		c.t.Errorf("the server created %v (%v)", files, err)
	}
}

func (c *accountsCluster) definers() {
	c.as("root", "bank:-80", "CREATE FUNCTION tax() RETURNS INT DETERMINISTIC RETURN -1", "CREATE TABLE n (v TEXT)")
	c.Pelorus("schema", "apply", "bank", "--shards=-80", "--sql",
		"CREATE DEFINER = root@localhost VIEW prices AS SELECT tax() AS tax")
	c.admin("CREATE VIEW old AS SELECT tax() AS tax", "CREATE EVENT e ON SCHEDULE EVERY 1 DAY DISABLE DO DO 1",
		"SET NAMES latin1, sql_mode = 'ANSI_QUOTES'", "CREATE FUNCTION mark() RETURNS TEXT DETERMINISTIC RETURN '\xe9'",
		`CREATE TRIGGER one BEFORE INSERT ON "n" FOR EACH ROW SET NEW.v = CONCAT(NEW."v", mark())`)
	c.as("writer", "bank:-80", "CREATE TRIGGER two BEFORE INSERT ON n FOR EACH ROW SET NEW.v = CONCAT(NEW.v, 2)",
		"DROP FUNCTION tax")
	const tax = "CREATE FUNCTION tax() RETURNS INT READS SQL DATA SQL SECURITY %s " +
		"RETURN (SELECT COUNT(*) FROM mysql.db)"
	if c.Flavor == servers.MySQL {
		c.as("writer", "bank:-80", fmt.Sprintf(tax, "INVOKER"), "SELECT * FROM old")
	} else { // MariaDB can have no such function
		c.as("writer", "bank:-80", fmt.Sprintf(tax, "DEFINER"))
	}
	c.as("root", "", "CREATE USER leaver", "GRANT ALL ON bank.* TO leaver", "GRANT SHARD_ADMIN ON *.* TO leaver")
	c.as("leaver", "bank:-80", "CREATE VIEW orphan AS SELECT v FROM n")
	out, err := c.Command(c.t.Context(), "user", "delete", "leaver").CombinedOutput()
	if err != nil || !strings.Contains(string(out), "without their definer 'leaver'") {
		c.t.Errorf("user delete: %v: %s", err, out)
	}
	c.waitDoctor("(?s)foreign_definer.*VIEW orphan", true)
	c.t.Log(c.Pelorus("schema", "apply", "bank", "--reassign-definers"))
	c.waitDoctor("foreign_definer", false)
	for _, view := range []string{"prices", "old"} {
		if n, err := c.query(c.Gateway, credentials.Login{User: "writer"}, "bank:-80",
			"SELECT * FROM "+view); err == nil {
			c.t.Errorf("view %s counted %s rows of mysql.db", view, n)
		}
	}
	if got := c.as("writer", "bank:-80", "INSERT INTO n VALUES ('x')", "SELECT v FROM orphan"); got != "xé2" {
		c.t.Errorf("the reassigned triggers stored %q", got)
	}
}

func (c *accountsCluster) repair() {
	for _, damage := range []string{
		"ALTER USER pelorus_app IDENTIFIED BY 'mine'", "REVOKE SELECT ON _pelorus.redo FROM pelorus_app",
		"DROP USER pelorus_app",
	} {
		c.admin("SET sql_log_bin = 0", damage)
		c.waitLogin(c.credentials().App)
	}
	_, err := c.query(c.primary(), c.credentials().App, "bank", "SELECT COUNT(*) FROM _pelorus.counters",
		"CALL _pelorus.next_values('counter x', 0, 0, 0, 0, 0, '', 0)")
	if err != nil {
		c.t.Errorf("the recreated account cannot use counters: %v", err)
	}
	// Only an operator undoes this.
	c.admin("SET sql_log_bin = 0", "ALTER USER pelorus_app REQUIRE SUBJECT '/CN=other'")
	c.waitDoctor("unable to log in", true)
	c.admin("SET sql_log_bin = 0", "ALTER USER pelorus_app REQUIRE NONE")
	c.waitDoctor("unable to log in", false)
}

// transfer commits on two shards. Each n has its own settings, and so needs new server logins.
func (c *accountsCluster) transfer(n int) error {
	_, err := c.query(c.Gateway, credentials.Login{User: "writer"}, "bank",
		fmt.Sprint("SET group_concat_max_len = ", 2000+n),
		"UPDATE account SET balance = balance + IF(id = 1, 1, -1) WHERE id IN (1, 4)")
	return err
}

func (c *accountsCluster) rotation() {
	old, before := c.credentials(), c.Running()
	for name, pid := range before {
		if !strings.HasPrefix(name, "mysqld") {
			c.must(syscall.Kill(pid, syscall.SIGHUP))
		}
	}
	ctx, stop := context.WithCancel(c.t.Context())
	var load sync.WaitGroup
	defer load.Wait()
	defer stop()
	load.Go(func() {
		n := 0
		for ; retry.Sleep(ctx, 50*time.Millisecond) == nil; n++ {
			if err := c.transfer(n); err != nil {
				c.t.Errorf("during the rotation: %v", err)
				return
			}
		}
		c.t.Logf("%d transfers during the rotation", n)
	})
	c.t.Log(c.Pelorus("security", "credentials", "rotate", c.file(), "--timeout=2m"))
	addr := c.primary()
	for _, login := range []credentials.Login{old.App, old.DBA, old.Repl, old.Stream} {
		if _, err := c.query(addr, login, ""); !errno.IsLoginDenied(err) {
			c.t.Errorf("login as %s with the old password: %v", login.User, err)
		}
	}
	if after := c.Running(); !maps.Equal(before, after) {
		c.t.Errorf("processes changed from %v to %v", before, after)
	}
}

// replacedPasswords changes all passwords at once, while an agent is down.
func (c *accountsCluster) replacedPasswords() {
	agent, creds := "tablet-"+primaryOf(c.t, c.Cluster, "-80"), credentials.Generate()
	c.Kill(agent)
	c.must(creds.Save(c.file()))
	c.Pelorus("local", "restart", agent, "--dir", c.Dir)
	c.waitLogin(c.credentials().DBA)
	c.WaitFor("a transfer", func() error { return c.transfer(-1) })
}

func (c *accountsCluster) reparent() {
	c.waitDoctor(`"code":\s*"\w*(errant|degraded|tablet_unknown|credentials_differ)`, false)
	c.Pelorus("reparent", "planned", "bank/-80")
	c.must(c.transfer(-2))
	c.as("writer", "bank:-80", "INSERT INTO n VALUES ('y')", "SELECT v FROM orphan")
}
