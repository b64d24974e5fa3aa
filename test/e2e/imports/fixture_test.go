package imports

import (
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/hosted"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/workload"
)

const (
	keyspace = "main"
	// The source has the account of the import and that of the application.
	adminUser, adminPassword = "admin", "Source-secret-1"
	appUser, appPassword     = "app", "App-secret-1"
	progressTimeout          = 3 * time.Minute
)

// sourceSchema has two databases that use each other, and one that stays behind. Their objects
// belong to the account owner.
func sourceSchema() []string {
	return []string{
		"CREATE DATABASE shop CHARACTER SET utf8mb4 COLLATE utf8mb4_unicode_ci",
		"CREATE DATABASE wiki CHARACTER SET latin1",
		"CREATE DATABASE private",
		"CREATE USER owner@'%' IDENTIFIED BY 'Owner-secret-1'",
		"GRANT ALL ON shop.* TO owner@'%'",
		"GRANT ALL ON wiki.* TO owner@'%'",
		"CREATE USER " + appUser + "@'%' IDENTIFIED BY '" + appPassword + "'",
		"GRANT ALL ON shop.* TO " + appUser + "@'%'",
		"GRANT SELECT, INSERT ON wiki.* TO " + appUser + "@'%'",
		"CREATE TABLE private.secret (id int PRIMARY KEY)",
		"CREATE TABLE wiki.page (id int AUTO_INCREMENT PRIMARY KEY, title varchar(50), KEY (title))",
		"INSERT INTO wiki.page (title) VALUES ('Home'), ('Help')",
		"USE shop",
		workload.DDL,
		"CREATE TABLE customer (id bigint AUTO_INCREMENT PRIMARY KEY, email varchar(80) NOT NULL, UNIQUE (email))",
		"CREATE TABLE orders (id bigint AUTO_INCREMENT PRIMARY KEY, customer_id bigint NOT NULL, total int NOT NULL, " +
			"FOREIGN KEY (customer_id) REFERENCES customer (id) ON DELETE CASCADE)",
		"CREATE TABLE order_log (customer_id bigint NOT NULL, total int NOT NULL)",
		"CREATE TABLE setting (name varchar(20) PRIMARY KEY, n int NOT NULL)",
		"CREATE DEFINER = owner@'%' TRIGGER log_order AFTER INSERT ON orders FOR EACH ROW " +
			"INSERT INTO order_log VALUES (NEW.customer_id, NEW.total)",
		"CREATE DEFINER = owner@'%' VIEW big_order AS SELECT id, customer_id FROM orders WHERE total > 50",
		"CREATE DEFINER = owner@'%' VIEW wiki.titles AS " +
			"SELECT title FROM wiki.page UNION ALL SELECT name FROM shop.setting",
		"CREATE DEFINER = owner@'%' FUNCTION twice(n int) RETURNS int DETERMINISTIC RETURN 2 * n",
		"CREATE DEFINER = owner@'%' EVENT tick ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' " +
			"DO UPDATE setting SET n = n + 1",
		"INSERT INTO setting VALUES ('ticks', 0)",
		"INSERT INTO customer (email) VALUES " +
			"('a@example.com'), ('b@example.com'), ('c@example.com'), ('d@example.com')",
		"INSERT INTO orders (customer_id, total) SELECT id, 25 * id FROM customer",
		// The counter is then ahead of the rows.
		"INSERT INTO customer VALUES (500, 'gone@example.com')",
		"DELETE FROM customer WHERE id = 500",
	}
}

const shopVSchema = `{"sharded": true, "vindexes": {"hash": {"type": "hash"}, "numeric": {"type": "numeric"}},
 "tables": {
 "workload": {"column_vindexes": [{"column": "id", "name": "numeric"}]},
 "customer": {"column_vindexes": [{"column": "id", "name": "hash"}]},
 "orders": {"column_vindexes": [{"column": "customer_id", "name": "hash"}]},
 "order_log": {"column_vindexes": [{"column": "customer_id", "name": "hash"}]}}}`

// source is an external server with sourceSchema.
type source struct {
	*servers.External
	t    *testing.T
	root *sql.DB
}

// startEmptySource starts a server without the schema. options are those of the server.
func startEmptySource(t *testing.T, binary string, options ...string) *source {
	t.Helper()
	options = append([]string{"--event-scheduler=ON", "--sync-binlog=1", "--log-slave-updates"}, options...)
	s := &source{External: servers.StartExternal(t, binary, options...), t: t}
	s.root = open(t, s.Addr, "root", "", "")
	s.root.SetMaxOpenConns(1) // USE must last
	return s
}

// startSource starts a server with the schema, and with an account like a service's master user.
func startSource(t *testing.T, binary string, options ...string) *source {
	t.Helper()
	s := startEmptySource(t, binary, options...)
	// The mode that MySQL 5.7 has in addition does not survive a visit to MySQL 8.
	exec(t, s.root, "SET sql_mode = REPLACE(@@sql_mode, 'NO_AUTO_CREATE_USER', '')")
	exec(t, s.root, sourceSchema()...)
	hosted.CreateAccount(t, s.root, hosted.RDS, adminUser, adminPassword)
	return s
}

// loginFlags returns the flags that name the source and some of its databases.
func (s *source) loginFlags(databases string) []string {
	return []string{
		"--source", "mysql://" + adminUser + "@" + s.Addr + "/" + databases,
		"--password-file", writeFile(s.t, "password", adminPassword+"\n"),
	}
}

// definitions returns all that an import must leave unchanged on its source, apart from rows.
func (s *source) definitions() []string {
	s.t.Helper()
	const own = " IN ('shop', 'wiki', 'private') ORDER BY 1, 2"
	var all []string
	for _, query := range []string{
		"SELECT schema_name, default_collation_name FROM information_schema.schemata ORDER BY 1",
		"SELECT table_schema, table_name, table_type FROM information_schema.tables WHERE table_schema" + own,
		"SELECT trigger_name, definer, action_statement, sql_mode FROM information_schema.triggers " +
			"WHERE trigger_schema" + own,
		"SELECT table_name, definer, view_definition FROM information_schema.views WHERE table_schema" + own,
		"SELECT routine_name, definer, routine_definition FROM information_schema.routines WHERE routine_schema" + own,
		"SELECT event_name, definer, status, event_definition FROM information_schema.events WHERE event_schema" + own,
		"SELECT user, host FROM mysql.user ORDER BY 1, 2",
	} {
		all = append(all, rows(s.t, s.root, query)...)
	}
	return all
}

func (s *source) isMariaDB() bool {
	return strings.Contains(rows(s.t, s.root, "SELECT VERSION()")[0], "MariaDB")
}

// writes changes with every write to the source, other than that of MariaDB's worker account.
func (s *source) writes() string {
	s.t.Helper()
	files := rows(s.t, s.root, "SHOW BINARY LOGS")
	if !s.isMariaDB() {
		return strings.Join(files, "\n")
	}
	events := rows(s.t, s.root, "SHOW BINLOG EVENTS IN '"+strings.Fields(files[len(files)-1])[0]+"'")
	return strings.Join(slices.DeleteFunc(events, func(event string) bool {
		return strings.Fields(event)[2] == "Gtid" || strings.Contains(event, external.ForwardingPrefix)
	}), "\n")
}

// fixture is a cluster whose keyspace has two shards.
type fixture struct {
	*cluster.Cluster
	t *testing.T
}

// startCluster starts the cluster. more continues its configuration after the keyspace's shards.
func startCluster(t *testing.T, binary, more string) *fixture {
	t.Helper()
	c := cluster.Start(t, cluster.Options{
		Flavor: servers.FlavorOf(binary), Server: binary,
		Config: "keyspaces:\n  - name: " + keyspace + "\n    shards: [\"-80\", \"80-\"]\n" + more,
	})
	return &fixture{Cluster: c, t: t}
}

// withoutReplicas is an argument for startCluster.
const withoutReplicas = "    replicas: 0\n"

func (fx *fixture) sub(t *testing.T) *fixture { return &fixture{Cluster: fx.For(t), t: t} }

// createArgs returns the command that imports shop, sharded, and wiki as `legacy`.
func createArgs(s *source, more ...string) []string {
	return slices.Concat([]string{
		"import", "create", "legacy", "--keyspace", keyspace, "--replace-definers",
		"--vschema", "shop=" + writeFile(s.t, "vschema.json", shopVSchema),
	}, s.loginFlags("wiki,shop"), more)
}

// create imports the source and waits for the copy.
func (fx *fixture) create(s *source, more ...string) string {
	fx.t.Helper()
	return fx.Pelorus(createArgs(s, append(more, "--wait")...)...)
}

// do runs an operation of the import and waits for it.
func (fx *fixture) do(operation string, more ...string) string {
	fx.t.Helper()
	return fx.Pelorus(append([]string{"workflow", operation, "legacy", "--wait"}, more...)...)
}

// wantRefused runs a command that must fail with all the given words.
func (fx *fixture) wantRefused(args []string, words ...string) {
	fx.t.Helper()
	out, err := fx.Try(args...)
	if err == nil {
		fx.t.Fatalf("%v has succeeded: %s", args, out)
	}
	for _, word := range words {
		if !strings.Contains(out+err.Error(), word) {
			fx.t.Errorf("%v does not say %q:\n%s\n%v", args, word, out, err)
		}
	}
}

// app returns the application's connections through the gateway, with the user that came along.
func (fx *fixture) app() *sql.DB { return open(fx.t, fx.Gateway, appUser, appPassword, "shop") }

// appOnLastGateway is like app, for the cluster's last gateway.
func (fx *fixture) appOnLastGateway() *sql.DB {
	var port int
	for _, p := range fx.Processes() {
		if p.Role == devcluster.RoleGateway {
			port = p.Port
		}
	}
	return open(fx.t, fmt.Sprint("127.0.0.1:", port), appUser, appPassword, "shop")
}

// awaitEqual waits until the source has the rows that the gateway returns.
func (fx *fixture) awaitEqual(s *source) {
	fx.t.Helper()
	db := fx.DB("shop")
	fx.WaitFor("equal rows on both sides", func() error {
		for _, table := range []string{"shop.customer", "shop.orders", "shop.order_log", "shop.workload", "wiki.page"} {
			query := "SELECT * FROM " + table + " ORDER BY 1, 2"
			if got, want := rows(fx.t, s.root, query), rows(fx.t, db, query); !slices.Equal(got, want) {
				return fmt.Errorf("%s has %d rows on the source and %d through the gateway", table, len(got), len(want))
			}
		}
		return nil
	})
}

// placeOrder writes like an application: generated IDs, a trigger, and both databases in one
// transaction.
func placeOrder(t *testing.T, db *sql.DB, email string) (customer int64) {
	t.Helper()
	tx, err := db.BeginTx(t.Context(), nil)
	must(t, err)
	result, err := tx.Exec("INSERT INTO customer (email) VALUES (?)", email)
	must(t, err)
	customer, err = result.LastInsertId()
	must(t, err)
	_, err = tx.Exec("INSERT INTO orders (customer_id, total) VALUES (?, twice(40))", customer)
	must(t, err)
	_, err = tx.Exec("INSERT INTO wiki.page (title) VALUES (?)", email)
	must(t, err)
	must(t, tx.Commit())
	logged := rows(t, db, fmt.Sprint("SELECT total FROM order_log WHERE customer_id = ", customer))
	if !slices.Equal(logged, []string{"80"}) {
		t.Errorf("the trigger has logged %v for the order of %s", logged, email)
	}
	return customer
}

// checkHistory fails the test if the load has lost or invented a row in db.
func checkHistory(t *testing.T, load *workload.Workload, db *sql.DB) {
	t.Helper()
	result, err := load.Check(t.Context(), db)
	must(t, err)
	if len(result.Lost)+len(result.Unexpected)+len(result.Torn) > 0 || result.Checked == 0 {
		t.Errorf("the history does not match the rows: %+v", result)
	}
}

func open(t *testing.T, addr, user, password, database string) *sql.DB {
	t.Helper()
	cfg := mysql.NewConfig()
	cfg.Net = "tcp"
	cfg.Addr = addr
	cfg.User = user
	cfg.Passwd = password
	cfg.DBName = database
	connector, err := mysql.NewConnector(cfg)
	must(t, err)
	db := sql.OpenDB(connector)
	t.Cleanup(func() { db.Close() })
	return db
}

func exec(t *testing.T, db *sql.DB, statements ...string) {
	t.Helper()
	for _, statement := range statements {
		if _, err := db.ExecContext(t.Context(), statement); err != nil {
			t.Fatalf("%s: %v", statement, err)
		}
	}
}

// rows returns each row of a result as its values joined by spaces.
func rows(t *testing.T, db *sql.DB, query string) (all []string) {
	t.Helper()
	result, err := db.QueryContext(t.Context(), query)
	if err != nil {
		t.Fatalf("%s: %v", query, err)
	}
	defer result.Close()
	columns, err := result.Columns()
	must(t, err)
	for result.Next() {
		values := make([]sql.NullString, len(columns))
		targets := make([]any, len(columns))
		for i := range values {
			targets[i] = &values[i]
		}
		must(t, result.Scan(targets...))
		var texts []string
		for _, v := range values {
			texts = append(texts, v.String)
		}
		all = append(all, strings.Join(texts, " "))
	}
	must(t, result.Err())
	return all
}

func wantSame(t *testing.T, what string, got, want []string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("%s:\n%s\nwant:\n%s", what, strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

func writeFile(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	must(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
