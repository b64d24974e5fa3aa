package console

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const (
	schema  = "CREATE TABLE customer (id BIGINT PRIMARY KEY, name VARCHAR(50))"
	vschema = `{"sharded": true, "vindexes": {"hash": {"type": "xxhash"}},
		"tables": {"customer": {"column_vindexes": [{"column": "id", "name": "hash"}]}}}`
	// markup runs a script if it is interpreted. It is short enough for a user name.
	markup = "<img src=x onerror=alert(1)>"
)

func TestConsole(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := startShop(t, flavor)
			link := signInLink(c)
			run := func(scenario, link string) {
				t.Run(scenario, func(t *testing.T) { runScenario(t, scenario, link, fixture{c.For(t), t}.answer) })
			}
			for _, scenario := range []string{"signIn", "failover", "blockQuery", "markup", "disconnect"} {
				run(scenario, link)
			}
			c.Pelorus("local", "add-shards", "shop", "-80,80-", "--replicas=0", "--dir", c.Dir)
			c.Pelorus("reshard", "create", "shop.watched", "--source-shards=-", "--target-shards=-80,80-", "--wait")
			run("viewer", "http://"+c.Control+"/#token="+c.Access().ViewerToken)
			c.Pelorus("reshard", "cancel", "shop.watched", "--wait")
			run("cancelReshard", link)
			c.Pelorus("schema", "apply", "shop", "--shards=-80,80-", "--sql", "DROP TABLE IF EXISTS customer")
			run("completeReshard", link)
		})
	}
}

func TestBackups(t *testing.T) {
	testenv.Require(t, testenv.Full)
	c := cluster.Start(t, cluster.Options{Flavor: servers.MariaDB, Args: []string{
		"--shards=-", "--replicas=0", "--backup-url=file://" + servers.TempDir(t),
	}})
	runScenario(t, "backups", signInLink(c), fixture{c, t}.answer)
}

func TestMigration(t *testing.T) {
	testenv.Require(t, testenv.Full)
	c := startShop(t, servers.MariaDB)
	runScenario(t, "migration", signInLink(c), fixture{c, t}.answer)
}

func TestBinlog(t *testing.T) {
	testenv.Require(t, testenv.Full)
	c := startShop(t, servers.MariaDB)
	c.Pelorus("changes", "binlog", "enable", "shop")
	host, port, _ := strings.Cut(c.Gateway, ":")
	consumer := exec.CommandContext(t.Context(), "mariadb-binlog", "--no-defaults", "--read-from-remote-server",
		"--host="+host, "--port="+port, "--user=root", "--stop-never", "--stop-never-slave-server-id=4242",
		"binlog.000001")
	must(t, consumer.Start())
	t.Cleanup(func() { _ = consumer.Wait() }) // it is killed
	runScenario(t, "binlog", signInLink(c), nil)
}

func TestClusterFile(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const document = "cutover: approval\nkeyspaces:\n  - name: shop\n    shards: %d\n    replicas: 0\n"
	c := cluster.Start(t, cluster.Options{Config: fmt.Sprintf(document, 1)})
	link := signInLink(c)
	_, err := c.DB("shop").Exec(schema + " SHARD BY (id)")
	must(t, err)
	file := filepath.Join(t.TempDir(), "cluster.yaml")
	must(t, os.WriteFile(file, fmt.Appendf(nil, document, 2), 0o600))
	c.Pelorus("apply", "--file", file)
	runScenario(t, "clusterFile", link, nil)
}

// TestBlocker has a transaction that holds a row on one shard and waits on the other.
func TestBlocker(t *testing.T) {
	testenv.Require(t, testenv.Full)
	c := cluster.Start(t, cluster.Options{Flavor: servers.MariaDB, Args: []string{"--keyspace=shop", "--replicas=0"}})
	db := c.DB("shop")
	for _, statement := range []string{
		schema + " SHARD BY (id)", "CREATE USER reporter IDENTIFIED BY 'secret'",
		"INSERT INTO customer (id) VALUES (1), (2), (3), (4), (5), (6), (7), (8)",
	} {
		_, err := db.Exec(statement)
		must(t, err)
	}
	var low, high int
	must(t, c.DB("shop:-80").QueryRow("SELECT MIN(id) FROM customer").Scan(&low))
	must(t, c.DB("shop:80-").QueryRow("SELECT MIN(id) FROM customer").Scan(&high))
	begin := func() *sql.Tx {
		tx, err := db.BeginTx(t.Context(), nil)
		must(t, err)
		_, err = tx.Exec("SET innodb_lock_wait_timeout = 600")
		must(t, err)
		return tx
	}
	rename := func(tx *sql.Tx, id int, name string) error {
		_, err := tx.ExecContext(t.Context(), fmt.Sprintf("UPDATE customer SET name = '%s' WHERE id = %d", name, id))
		return err
	}
	root, middle, last := begin(), begin(), begin()
	must(t, rename(root, high, "forgotten"))
	must(t, rename(middle, low, "middle"))
	done := make(chan error, 2)
	go func() { done <- errors.Join(rename(middle, high, "middle"), middle.Commit()) }()
	go func() { done <- errors.Join(rename(last, low, "last"), last.Commit()) }()
	link := signInLink(c)
	runScenario(t, "blocker", link, nil)
	if t.Failed() {
		return
	}
	must(t, errors.Join(<-done, <-done))

	c.Pelorus("local", "add-shards", "shop", "-40,40-80", "--replicas=0", "--dir", c.Dir)
	c.Pelorus("reshard", "create", "shop.split", "--source-shards=-80", "--target-shards=-40,40-80", "--wait")
	runScenario(t, "runningReshard", link, nil)
}

// TestRehearsal finds a wrong row on the new shards of a reshard.
func TestRehearsal(t *testing.T) {
	testenv.Require(t, testenv.Full)
	c := startShop(t, servers.MariaDB)
	c.Pelorus("local", "add-shards", "shop", "-80,80-", "--replicas=1", "--dir", c.Dir)
	c.Pelorus("reshard", "create", "shop.split", "--source-shards=-", "--target-shards=-80,80-", "--wait")
	for _, p := range c.Processes() {
		if p.Role == "mysqld" && p.TabletType == "primary" && p.Shard != "-" {
			_, err := c.QueryServer(p, "UPDATE shop.customer SET name = 'wrong' WHERE id = 7")
			must(t, err)
		}
	}
	db := c.DB("shop")
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	read := make(chan error, 1)
	go func() {
		var err error
		for err == nil && retry.Sleep(ctx, 100*time.Millisecond) == nil {
			_, err = db.Exec("SELECT name FROM customer WHERE id = 7")
		}
		read <- err
	}()
	runScenario(t, "rehearsal", signInLink(c), nil)
	stop()
	must(t, <-read)
}

// TestUndo reverses a DELETE on two shards while a client writes, and brings a table back.
func TestUndo(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := cluster.Start(t, cluster.Options{Flavor: flavor, Args: []string{"--keyspace=shop", "--replicas=0"}})
			db := c.DB("shop")
			for _, statement := range []string{
				schema + " SHARD BY (id)", insertCustomers(), "DELETE FROM customer",
				"INSERT INTO customer VALUES (7, 'someone else')",
				"CREATE TABLE coupon (id INT PRIMARY KEY)", "INSERT INTO coupon VALUES (1)", "DROP TABLE coupon",
			} {
				_, err := db.Exec(statement)
				must(t, err)
			}
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			added := 0
			written := make(chan error, 1)
			go func() {
				var err error
				for ; err == nil && retry.Sleep(ctx, 20*time.Millisecond) == nil; added++ {
					_, err = db.Exec("INSERT INTO customer VALUES (?, 'new')", 1000+added)
				}
				written <- err
			}()
			runScenario(t, "undo", signInLink(c), nil)
			stop()
			must(t, <-written)
			var customers, coupons int
			var seventh string
			must(t, db.QueryRow("SELECT COUNT(*), MAX(IF(id = 7, name, '')) FROM customer").Scan(&customers, &seventh))
			must(t, db.QueryRow("SELECT COUNT(*) FROM coupon").Scan(&coupons))
			if customers != 200+added || seventh != "someone else" || coupons != 1 {
				t.Errorf("%d of %d customers, %d coupons, and customer 7 is %q", customers, 200+added, coupons, seventh)
			}
		})
	}
}

func insertCustomers() string {
	var rows []string
	for id := range 200 {
		rows = append(rows, fmt.Sprintf("(%d, 'customer %[1]d')", id))
	}
	return "INSERT INTO customer (id, name) VALUES " + strings.Join(rows, ", ")
}

// TestStatistics shows digests from before a gateway's restart, and a hot key.
func TestStatistics(t *testing.T) {
	testenv.Require(t, testenv.Full)
	c := cluster.Start(t, cluster.Options{Flavor: servers.MariaDB, Args: []string{"--keyspace=shop", "--replicas=0"}})
	run := func(times int, statement string) {
		db := c.DB("shop")
		defer db.Close()
		for range times {
			_, err := db.Exec(statement)
			must(t, err)
		}
	}
	const point = "SELECT name FROM customer WHERE id = 3"
	run(1, schema+" SHARD BY (id)")
	run(1, "INSERT INTO customer (id) VALUES (1), (2), (3), (4)")
	run(1, "SELECT SLEEP(2)")
	run(40, point)
	c.Pelorus("local", "restart", "gateway-1", "--dir", c.Dir)
	run(5, point)
	run(2, "UPDATE customer SET name = 'ann' WHERE id = 4")
	link := signInLink(c)
	runScenario(t, "history", link, nil)
	runScenario(t, "hotSpots", link, fixture{c, t}.answer)
}

func signInLink(c *cluster.Cluster) string {
	return regexp.MustCompile(`http://\S+#token=\S+`).FindString(c.Pelorus("up", "--detach", "--dir", c.Dir))
}

// startShop starts one shard with two replicas and 200 customers.
func startShop(t *testing.T, flavor string) *cluster.Cluster {
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, "schema"), []byte(schema), 0o600))
	must(t, os.WriteFile(filepath.Join(dir, "vschema"), []byte(vschema), 0o600))
	c := cluster.Start(t, cluster.Options{Flavor: flavor, Args: []string{
		"--keyspace=shop", "--shards=-", "--schema", filepath.Join(dir, "schema"),
		"--vschema", filepath.Join(dir, "vschema"),
	}})
	_, err := c.DB("shop").Exec(insertCustomers())
	must(t, err)
	return c
}

type fixture struct {
	*cluster.Cluster
	t *testing.T
}

// answer acts on the cluster for a scenario, or inspects it without the console.
func (fx fixture) answer(words []string) string {
	switch words[0] {
	case "pelorus":
		fx.Pelorus(words[1:]...)
	case "token":
		return map[string]string{"admin": fx.Access().AdminToken, "viewer": fx.Access().ViewerToken}[words[1]]
	case "kill-primary":
		return fx.killPrimary()
	case "kill-control":
		fx.Kill("control-1")
	case "restart":
		fx.Up()
	case "state":
		if _, err := fx.Try("workflow", "show", words[1]); err != nil {
			return "absent"
		}
	case "target-rows":
		return fx.targetRows()
	case "slow-query":
		// It takes longer than the default of --slow-query-time, and than any other statement here.
		if _, err := fx.DB("shop").Exec("SELECT SLEEP(3) FROM customer WHERE id = 7"); err != nil {
			return err.Error()
		}
	case "digest":
		return fx.digestOf("SELECT name FROM customer WHERE id = 1", "name")
	case "hot-shard":
		var n int
		must(fx.t, fx.DB("shop:-80").QueryRow("SELECT COUNT(*) FROM customer WHERE id + 0 = 3").Scan(&n))
		return map[int]string{0: "80-", 1: "-80"}[n]
	case "markup":
		return markup
	case "markup-query":
		return fx.digestOf("SELECT name AS `"+markup+"` FROM customer ORDER BY 1 LIMIT 1", markup)
	case "drop-markup-table":
		fx.Pelorus("schema", "apply", "shop", "--sql", "DROP TABLE `"+markup+"`")
	case "changing-calls":
		return strings.Join(changingCalls(), " ")
	default:
		fx.t.Fatalf("unknown request %v", words)
	}
	return "ok"
}

// killPrimary kills the primary's agent and server, and returns its alias.
func (fx fixture) killPrimary() string {
	for _, p := range fx.Processes() {
		if p.TabletType == "primary" {
			fx.Kill("tablet-" + p.Tablet)
			fx.Kill("mysqld-" + p.Tablet)
			return p.Tablet
		}
	}
	fx.t.Fatal("there is no primary")
	return ""
}

// targetRows returns the number of customers on the target shards, or "absent" if neither has the
// table.
func (fx fixture) targetRows() string {
	total, missing := 0, 0
	for _, p := range fx.Processes() {
		if p.Role != "tablet" || p.Shard == "-" {
			continue
		}
		agent := tabletv1connect.NewTabletServiceClient(fx.HTTP(certs.Tablet), fmt.Sprint("http://127.0.0.1:", p.Port))
		resp, err := agent.ExecuteSql(fx.t.Context(), connect.NewRequest(&tabletv1.ExecuteSqlRequest{
			Sql: new("SELECT id FROM shop.customer"), MaxRows: proto.Uint32(1000),
		}))
		if err != nil && strings.Contains(err.Error(), "doesn't exist") {
			missing++
			continue
		}
		must(fx.t, err)
		total += len(resp.Msg.GetRows())
	}
	if missing == 2 {
		return "absent"
	}
	return fmt.Sprint(total)
}

// digestOf runs a statement and returns the digest whose text contains search.
func (fx fixture) digestOf(sql, search string) (digest string) {
	_, err := fx.DB("shop").Exec(sql)
	must(fx.t, err)
	queries := controlv1connect.NewQueryServiceClient(fx.HTTP(certs.Control), "http://"+fx.Control)
	fx.WaitFor("the digest", func() error {
		resp, err := queries.ListDigests(fx.t.Context(), connect.NewRequest(&controlv1.ListDigestsRequest{
			Search: &search, Order: controlv1.DigestOrder_DIGEST_ORDER_LAST_SEEN.Enum(),
		}))
		if err != nil || len(resp.Msg.GetDigests()) == 0 {
			return fmt.Errorf("no digest contains %q: %v", search, err)
		}
		digest = resp.Msg.GetDigests()[0].GetDigest()
		return nil
	})
	return digest
}

// changingCalls returns the path of each control RPC whose name does not mark it as a read. It does
// not consult the access rules.
func changingCalls() (paths []string) {
	reads := regexp.MustCompile(`^(Get|List|RunDoctor|ExplainQuery)`)
	protoregistry.GlobalFiles.RangeFilesByPackage("pelorus.control.v1", func(f protoreflect.FileDescriptor) bool {
		for i := range f.Services().Len() {
			for s, j := f.Services().Get(i), 0; j < s.Methods().Len(); j++ {
				if name := string(s.Methods().Get(j).Name()); !reads.MatchString(name) {
					paths = append(paths, fmt.Sprintf("/%s/%s", s.FullName(), name))
				}
			}
		}
		return true
	})
	return paths
}
