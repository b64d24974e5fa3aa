package databases

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const tablesPerTenant, tenantWorkers = 20, 4

// tenantCount returns PELORUS_DATABASES, or the default of the tier.
func tenantCount(t *testing.T) int {
	t.Helper()
	if text := os.Getenv("PELORUS_DATABASES"); text != "" {
		n, err := strconv.Atoi(text)
		if err != nil || n < 2 {
			t.Fatalf("PELORUS_DATABASES is %q, want a number of at least 2", text)
		}
		return n
	}
	if testenv.AtLeast(testenv.Long) {
		return 2000
	}
	return 100
}

func tenantName(i int) string { return fmt.Sprint("tenant_", i) }

// withConn runs f on a connection that does not outlast it.
func withConn(ctx context.Context, cfg client.Config, f func(*client.Conn) error) error {
	c, err := client.Dial(ctx, cfg)
	if err != nil {
		return err
	}
	defer c.Close()
	return f(c)
}

// eachTenant runs f for a few tenants at a time.
func (fx *fixture) eachTenant(what string, n int, f func(ctx context.Context, i int, name string) error) {
	fx.t.Helper()
	began := time.Now()
	group, ctx := errgroup.WithContext(fx.t.Context())
	group.SetLimit(tenantWorkers)
	for i := range n {
		group.Go(func() error {
			if err := f(ctx, i, tenantName(i)); err != nil {
				return fmt.Errorf("%s %s: %w", what, tenantName(i), err)
			}
			return nil
		})
	}
	fx.must(group.Wait())
	fx.t.Logf("%s %d tenants: %v", what, n, time.Since(began).Round(time.Millisecond))
}

// createTenant creates a database and its user, who creates the tables through the other gateway.
func (fx *fixture) createTenant(ctx context.Context, i int, name string) error {
	err := withConn(ctx, fx.login(i%2, "root", ""), func(c *client.Conn) error {
		return c.ExecAll(ctx, "CREATE DATABASE "+name, "CREATE USER "+name+" IDENTIFIED BY "+value.String(password),
			"GRANT ALL ON "+name+".* TO "+name)
	})
	if err != nil {
		return err
	}
	var statements []string
	for table := range tablesPerTenant {
		statements = append(statements,
			fmt.Sprintf("CREATE TABLE t%d (id INT AUTO_INCREMENT PRIMARY KEY, name VARCHAR(64))", table))
	}
	statements = append(statements, "INSERT INTO t0 (name) VALUES ('"+name+"')")
	return withConn(ctx, fx.login(1-i%2, name, name), func(c *client.Conn) error {
		return c.ExecAll(ctx, statements...)
	})
}

// checkTenant checks that a tenant sees its own database and no other.
func (fx *fixture) checkTenant(ctx context.Context, i int, name string) error {
	return withConn(ctx, fx.login(i%2, name, name), func(c *client.Conn) error {
		for _, sql := range []string{"SELECT name FROM t0", "SHOW DATABASES LIKE 'tenant%'"} {
			var got []string
			if err := c.EachRow(ctx, sql, func(row []string) { got = append(got, row[0]) }); err != nil {
				return err
			}
			if strings.Join(got, ";") != name {
				return fmt.Errorf("%s returns %.200q", sql, strings.Join(got, ";"))
			}
		}
		neighbor := tenantName(max(i-1, 1-i))
		if _, err := c.Exec(ctx, "SELECT * FROM "+neighbor+".t0"); !errno.Is(err, errno.DatabaseAccessDenied) {
			return fmt.Errorf("reading %s: %v", neighbor, err)
		}
		return nil
	})
}

// accountWork creates and drops a database, and returns the number of statements that have changed
// accounts meanwhile.
func (fx *fixture) accountWork(root session) int {
	fx.t.Helper()
	count := func() int { return fx.statusOf("app", "Com_grant") + fx.statusOf("app", "Com_alter_user") }
	before, began := count(), time.Now()
	root.exec("CREATE DATABASE probe", "DROP DATABASE probe")
	fx.t.Logf("creating and dropping a database: %v", time.Since(began).Round(time.Millisecond))
	return count() - before
}

// TestManyDatabases gives each of many tenants a database and a user. See tenantCount.
func TestManyDatabases(t *testing.T) {
	testenv.Require(t, testenv.Full)
	n := tenantCount(t)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, cluster.Options{
				Flavor: flavor, Config: `{gateways: 2, keyspaces: [{name: app, shards: ["-80", "80-"], replicas: 0}]}`,
			})
			workWhenEmpty := fx.accountWork(fx.root())
			fx.eachTenant("create", n, fx.createTenant)
			fx.eachTenant("use", n, fx.checkTenant)

			for shard, server := range fx.primaries("app") {
				homes := len(strings.Fields(fx.onServer(server, "SHOW DATABASES LIKE 'tenant%'")))
				// Concurrent statements can choose the same shard.
				if homes < n/2-tenantWorkers {
					t.Errorf("shard %s has %d of %d databases", shard, homes, n)
				}
			}
			root := fx.root()
			root.want("SELECT COUNT(*) FROM information_schema.SCHEMATA WHERE SCHEMA_NAME LIKE 'tenant%'",
				strconv.Itoa(n))
			// An agent may still be creating the accounts of the tenants of the other shard.
			fx.WaitFor("a database to cost no more than the first", func() error {
				if work := fx.accountWork(root); work > workWhenEmpty {
					return fmt.Errorf("it needs %d account statements instead of %d", work, workWhenEmpty)
				}
				return nil
			})

			fx.Down()
			fx.Up()
			t.Logf("start: %v", fx.UpDuration.Round(time.Millisecond))
			fx.eachTenant("use after a restart", n, fx.checkTenant)
			fx.eachTenant("drop", n, func(ctx context.Context, i int, name string) error {
				return withConn(ctx, fx.login(i%2, "root", ""), func(c *client.Conn) error {
					return c.ExecAll(ctx, "DROP DATABASE "+name, "DROP USER "+name)
				})
			})
			for shard, server := range fx.primaries("app") {
				if left := fx.onServer(server, "SHOW DATABASES LIKE 'tenant%'"); left != "" {
					t.Errorf("shard %s still has %.200q", shard, left)
				}
			}
		})
	}
}
