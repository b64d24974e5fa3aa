// Package verify corrupts rows in real clusters under write load. It checks that `pelorus verify`
// reports exactly those rows.
package verify

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const rows = 20_000

// fixture is a two-shard keyspace under write load.
type fixture struct {
	*cluster.Cluster
	t     *testing.T
	creds credentials.Credentials
	db    *sql.DB
}

func start(t *testing.T, flavorKind string) *fixture {
	t.Helper()
	c := cluster.Start(t, cluster.Options{Flavor: flavorKind, Args: []string{"--replicas", "1"}})
	creds, err := credentials.Load(filepath.Join(c.Dir, "credentials.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	fx := &fixture{Cluster: c, t: t, creds: creds, db: c.DB("commerce")}
	fx.Pelorus("schema", "apply", "commerce", "--sql",
		"CREATE TABLE item (id BIGINT UNSIGNED NOT NULL PRIMARY KEY, name VARCHAR(50) NOT NULL, n INT NOT NULL)")
	fx.exec("ALTER VSCHEMA CREATE VINDEX hash USING hash", "ALTER VSCHEMA ON item ADD VINDEX hash(id)")
	for from := 1; from <= rows; from += 1000 {
		var values []string
		for id := from; id < from+1000; id++ {
			values = append(values, fmt.Sprintf("(%d, 'item %d', 0)", id, id))
		}
		fx.WaitFor("rows to be inserted", func() error {
			_, err := fx.db.Exec("REPLACE INTO item (id, name, n) VALUES " + strings.Join(values, ", "))
			return err
		})
	}
	return fx
}

func (fx *fixture) exec(statements ...string) {
	fx.t.Helper()
	for _, s := range statements {
		if _, err := fx.db.Exec(s); err != nil {
			fx.t.Fatalf("%s: %v", s, err)
		}
	}
}

// startVerify starts a verification of the keyspace and returns its workflow ID.
func (fx *fixture) startVerify(args ...string) string {
	fx.t.Helper()
	out := fx.Pelorus(append([]string{"verify", "commerce"}, args...)...)
	id := regexp.MustCompile(`commerce\.[\w-]+`).FindString(out)
	if id == "" {
		fx.t.Fatalf("verify printed no workflow ID: %s", out)
	}
	return id
}

// startWriters changes rows until the test ends or stop is called.
func (fx *fixture) startWriters() (stop func()) {
	ctx, cancel := context.WithCancel(fx.t.Context())
	var wg sync.WaitGroup
	var done atomic.Int64
	for k := range 4 {
		wg.Go(func() {
			for i := k; ctx.Err() == nil; i += 4 {
				// The first ten rows change constantly. The last 100 never change.
				for _, id := range []int{1 + i%10, 1 + i*31%(rows-100)} {
					if _, err := fx.db.ExecContext(ctx, "UPDATE item SET n = n + 1 WHERE id = ?", id); err == nil {
						done.Add(1)
					} else if ctx.Err() == nil {
						fx.t.Errorf("write: %v", err)
					}
				}
			}
		})
	}
	return sync.OnceFunc(func() {
		cancel()
		wg.Wait()
		if done.Load() == 0 {
			fx.t.Error("nothing was written meanwhile")
		}
	})
}

// server returns the DBA's connections to a tablet's server.
func (fx *fixture) server(alias string) *dba.DB {
	fx.t.Helper()
	for _, p := range fx.Processes() {
		if p.Name == "mysqld-"+alias {
			return dba.Open(dba.Config{
				Network: "tcp", Addr: fmt.Sprintf("127.0.0.1:%d", p.Port), User: fx.creds.DBA.User,
				Password: fx.creds.DBA.On(p).Secret(),
			})
		}
	}
	fx.t.Fatalf("no server of %s", alias)
	return nil
}

// corrupt changes rows on a single server, bypassing read-only mode and the binlog.
func (fx *fixture) corrupt(alias string, statements ...string) {
	fx.t.Helper()
	db := fx.server(alias)
	defer db.Close()
	version, err := db.Query(fx.t.Context(), "SELECT VERSION()")
	if err != nil {
		fx.t.Fatal(err)
	}
	fl, _, err := flavor.Detect(version.Text(0, 0))
	if err != nil {
		fx.t.Fatal(err)
	}
	err = db.Session(fx.t.Context(), func(c *dba.Conn) error {
		return dba.WithoutSuperReadOnly(fx.t.Context(), c, fl, func() error {
			return c.Exec(fx.t.Context(), append([]string{fl.NoBinlog(), "USE commerce"}, statements...)...)
		})
	})
	if err != nil {
		fx.t.Fatalf("corrupt rows on %s: %v", alias, err)
	}
}

// TestVerify checks that correct data passes under write load, and that each wrong row is reported
// with the kind of difference.
func TestVerify(t *testing.T) {
	for _, flavorKind := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavorKind, func(t *testing.T) {
			fx := start(t, flavorKind)
			defer fx.startWriters()()
			out, err := fx.Try("verify", "commerce", "--wait")
			if err != nil || !strings.Contains(out, "all are correct") {
				t.Fatalf("verify failed on correct data: %v\n%s", err, out)
			}
			periodicID := fx.startVerify("--every=100ms")
			// Each shard's first tablet is its primary. The vindex decides which IDs are on this
			// shard, so the statements pick any matching row.
			fx.corrupt("zone1-102", "UPDATE item SET name = 'wrong' WHERE id > 19900 ORDER BY id LIMIT 1",
				"DELETE FROM item WHERE id > 19900 AND name <> 'wrong' ORDER BY id LIMIT 1",
				"INSERT INTO item VALUES (1000001, 'only on the replica', 0)")
			// Insert the same rows on a primary and its replica, so that they agree but are both
			// wrong.
			for _, alias := range []string{"zone1-201", "zone1-202"} {
				fx.corrupt(alias, "INSERT INTO item SELECT 1000002, 'on both shards', 0",
					"INSERT INTO item SELECT 1000003, 'on both shards', 0",
					"INSERT INTO item SELECT 1000004, 'on both shards', 0",
					"INSERT INTO item SELECT 1000005, 'on both shards', 0")
			}
			fx.WaitFor("the periodic verification to end with a finding", func() error {
				out := fx.Pelorus("workflow", "show", periodicID)
				if !strings.Contains(out, "rows_differ") {
					return fmt.Errorf("output: %s", out)
				}
				return nil
			})
			out, err = fx.Try("verify", "commerce", "--wait")
			if err == nil {
				t.Fatalf("wrong rows were not found:\n%s", out)
			}
			for _, want := range []string{
				"is different", "is missing", "(1000001) is extra", "belongs on another shard",
			} {
				if n := strings.Count(out, want); n == 0 || n > 1 && want != "belongs on another shard" {
					t.Errorf("%q appears %d times", want, n)
				}
			}
			t.Log(out)
			if out, err = fx.Try("verify", "commerce/80-", "--tables", "gone", "--wait"); err == nil ||
				!strings.Contains(out+err.Error(), "gone") {
				t.Errorf("verify of a nonexistent table: %v\n%s", err, out)
			}
		})
	}
}

// TestVerifyWaitsForRestart checks that a replica whose server is restarting is compared once it is
// back.
func TestVerifyWaitsForRestart(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavorKind := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavorKind, func(t *testing.T) {
			fx := start(t, flavorKind)
			fx.Kill("mysqld-zone1-102") // its agent restarts it
			out := fx.Pelorus("verify", "commerce", "--wait")
			// Each row is compared with one replica, and checked for its placement.
			if want := fmt.Sprint(2*rows, " rows were compared, and all are correct"); !strings.Contains(out, want) {
				t.Errorf("want %q in:\n%s", want, out)
			}
		})
	}
}

// TestVerifyResumesAfterControlCrash checks that a verification survives a crash of its control
// node and counts no row twice.
func TestVerifyResumesAfterControlCrash(t *testing.T) {
	testenv.Require(t, testenv.Full)
	fx := start(t, servers.MariaDB)
	fx.corrupt("zone1-102", "DELETE FROM item ORDER BY id LIMIT 1")
	// The CLI would wait, and the verification could finish before the kill.
	res, err := controlv1connect.NewKeyspaceServiceClient(fx.HTTP(certs.Control), "http://"+fx.Control).Verify(
		t.Context(), connect.NewRequest(&controlv1.VerifyRequest{Keyspace: new("commerce")}))
	if err != nil {
		t.Fatal(err)
	}
	id := res.Msg.GetWorkflow().GetId()
	fx.Kill("control-1")
	fx.Up()
	var out string
	fx.WaitFor("the verification to end", func() (err error) {
		// The command also fails when it reports a difference, so only its output matters.
		if out, err = fx.Try("workflow", "show", id, "--wait"); !strings.Contains(out, "rows were compared") {
			return errors.Join(fmt.Errorf("output: %s", out), err)
		}
		return nil
	})
	if !strings.Contains(out, "and 1 differs or is misplaced") {
		t.Errorf("after the death of the control node:\n%s", out)
	}
}

// TestVerifyNoticesSwap changes tables during a verification. A swap of two names makes it
// incomplete, and a TRUNCATE does not.
func TestVerifyNoticesSwap(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavorKind := range servers.Flavors() {
		t.Run(flavorKind, func(t *testing.T) {
			fx := start(t, flavorKind)
			fx.exec("CREATE TABLE `a-ü` (id INT PRIMARY KEY) PARTITION BY HASH (id) PARTITIONS 2",
				"CREATE TABLE b (id INT PRIMARY KEY) PARTITION BY HASH (id) PARTITIONS 2")
			primary := fx.server("zone1-101")
			defer primary.Close()
			verifyDuring := func(statement string) (out string) {
				var id string
				// The lock holds the verification after it has listed the tables.
				if err := primary.Session(t.Context(), func(c *dba.Conn) error {
					if err := c.Exec(t.Context(), "LOCK TABLES commerce.item WRITE"); err != nil {
						return err
					}
					id = fx.startVerify()
					fx.WaitFor("the verification to wait", func() error {
						r, err := primary.Query(t.Context(), "SELECT 1 FROM information_schema.PROCESSLIST "+
							"WHERE STATE LIKE 'Waiting for table%' AND USER = '"+fx.creds.Stream.User+"'")
						if err == nil && len(r.Rows) == 0 {
							return errors.New("no session waits")
						}
						return err
					})
					return errors.Join(primary.Exec(t.Context(), "USE commerce", statement),
						c.Exec(t.Context(), "UNLOCK TABLES"))
				}); err != nil {
					t.Fatal(err)
				}
				out, _ = fx.Try("workflow", "show", id, "--wait") // it fails if the check is incomplete
				return out
			}
			if out := verifyDuring("TRUNCATE b"); !strings.Contains(out, "all are correct") ||
				strings.Contains(out, "not_all_compared") {
				t.Errorf("after a TRUNCATE:\n%s", out)
			}
			out := verifyDuring("RENAME TABLE b TO c, `a-ü` TO b, c TO `a-ü`")
			if !strings.Contains(out, "not_all_compared") || !strings.Contains(out, "commerce.a-ü: a table got") {
				t.Errorf("after a swap:\n%s", out)
			}
		})
	}
}
