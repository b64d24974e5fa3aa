package apps

import (
	"database/sql"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const root = "../../.."

// application describes a script that takes the name of a phase as its argument. See
// testdata/common.php for its environment.
type application struct {
	// name is also the name of its database.
	name    string
	command []string
	// installerCreatesDatabase is set if the database need not exist before the first phase.
	installerCreatesDatabase bool
	// before and after are the phases around "serve", during which the tables are sharded.
	before, after []string
	// shardFile has one ALTER TABLE ... SHARD BY per line.
	shardFile string
	// growing lists the tables with AUTO_INCREMENT into which "serve" inserts.
	growing []string
}

var applications = []application{{
	name:      "wordpress",
	command:   []string{"php", "testdata/wordpress.php"},
	before:    []string{"install", "network", "populate"},
	after:     []string{"upgrade", "use"},
	shardFile: root + "/examples/wordpress/shard.sql",
	growing:   []string{"wp_posts", "wp_postmeta", "wp_comments", "wp_commentmeta"},
}, {
	name:                     "mediawiki",
	command:                  []string{"php", "testdata/mediawiki.php"},
	installerCreatesDatabase: true,
	before:                   []string{"install", "populate"},
	after:                    []string{"upgrade", "use"},
	shardFile:                root + "/examples/mediawiki/shard.sql",
	growing:                  []string{"revision", "text", "content", "comment"},
}, {
	name: "django",
	// The interpreter of a version manager does not see the distribution's modules.
	command:   []string{"/usr/bin/python3", "-B", "testdata/django/scenario.py"},
	before:    []string{"install", "populate"},
	after:     []string{"upgrade", "use", "test"},
	shardFile: "testdata/django/shard.sql",
	growing:   []string{"shop_order", "shop_line"},
}}

// TestApplications compares each application on two shards with a single server: once with the
// tables of its shardFile sharded while it serves, and once with all sharded from the start.
func TestApplications(t *testing.T) {
	testenv.Require(t, testenv.Full)
	if _, err := os.Stat(root + "/bin/apps"); err != nil {
		t.Fatalf("%v; run scripts/setup.sh apps", err)
	}
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			single := open(t, servers.Start(t, flavor).Addr)
			// WordPress gets the keyspace's first database, which exists on all shards. The others
			// begin on one shard, and their first SHARD BY spreads them.
			c := cluster.Start(t, cluster.Options{Flavor: flavor, Args: []string{
				"--keyspace=wordpress", "--shards=-80,80-", "--replicas=0",
			}})
			gateway := open(t, c.Gateway)
			for _, app := range applications {
				t.Run(app.name, func(t *testing.T) { compare(t, app, c, gateway, single) })
			}
		})
	}
}

func compare(t *testing.T, app application, c *cluster.Cluster, gateway, single endpoint) {
	// The sharded run is first, because it decides how many requests the others must repeat.
	var got []string
	requests := 0
	t.Run("shard by", func(t *testing.T) {
		s := newSite(t, app, gateway, app.name)
		s.prepareDatabase()
		got = s.run(func(request func()) { requests = s.shardWhile(request) })
		s.wantSharded()
		// verify finds misplaced rows, duplicate keys, orphans and gaps in global indexes.
		c.For(t).Pelorus("verify", s.database, "--wait")
	})
	repeat := func(request func()) {
		for range max(requests, 1) {
			request()
		}
	}

	reference := newSite(t, app, single, app.name)
	reference.prepareDatabase()
	want := reference.run(repeat)
	if len(want) < 500 {
		t.Fatalf("the scenario printed only %d lines:\n%s", len(want), strings.Join(want, "\n"))
	}
	if diff := cmp.Diff(want, got); got != nil && diff != "" {
		t.Errorf("output differs (-single server +sharded while serving):\n%s", diff)
	}

	t.Run("auto", func(t *testing.T) {
		s := newSite(t, app, gateway, app.name+"_auto")
		s.exec("CREATE DATABASE " + s.database + " CHARACTER SET utf8mb4 SHARDING = AUTO")
		if diff := cmp.Diff(want, s.run(repeat)); diff != "" {
			t.Errorf("output differs (-single server +every table sharded):\n%s", diff)
		}
	})
}

// endpoint is a gateway or a single server, with connections as root.
type endpoint struct {
	addr string
	root *sql.DB
}

func open(t *testing.T, addr string) endpoint {
	// MySQL's default sql_mode refuses any ALTER of WordPress's tables, whose dates default to
	// zero.
	db, err := sql.Open("mysql", "root@tcp("+addr+")/?sql_mode='STRICT_TRANS_TABLES'")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	return endpoint{addr, db}
}

func (s *site) prepareDatabase() {
	if !s.app.installerCreatesDatabase {
		s.exec("CREATE DATABASE IF NOT EXISTS " + s.database + " CHARACTER SET utf8mb4")
	}
}

// shardWhile runs the statements of the application's shardFile, and sends requests until they have
// ended. It returns the number of requests.
func (s *site) shardWhile(request func()) int {
	statements := s.shardStatements()
	// The owner keeps the default sql_mode, as in a command-line client.
	owner, err := sql.Open("mysql", fmt.Sprintf("%s:%s@tcp(%s)/%[1]s", s.database, password, s.addr))
	s.must(err)
	defer owner.Close()

	request()
	ended := make(chan error, 1)
	go func() {
		for _, statement := range statements {
			if _, err := owner.ExecContext(s.ctx, statement); err != nil {
				ended <- fmt.Errorf("%s: %w", statement, err)
				return
			}
		}
		ended <- nil
	}()
	for requests := 2; ; requests++ {
		select {
		case err := <-ended:
			s.must(err)
			// The scripts rely on one last request that no cutover can interrupt.
			request()
			s.t.Logf("%d requests during %d statements", requests, len(statements))
			return requests
		case <-time.After(requestInterval):
			request()
		}
	}
}

func (s *site) shardStatements() (statements []string) {
	content, err := os.ReadFile(s.app.shardFile)
	s.must(err)
	for line := range strings.Lines(string(content)) {
		if strings.HasPrefix(line, "ALTER TABLE ") {
			statements = append(statements, strings.TrimRight(line, ";\n"))
		}
	}
	return statements
}

// wantSharded checks that the migrations have kept every placement, also of renamed tables. Equal
// output alone would not notice a table that is unsharded again.
func (s *site) wantSharded() {
	rows, err := s.root.QueryContext(s.ctx, "SHOW TABLES FROM "+s.database)
	s.must(err)
	defer rows.Close()
	var placed []string
	for rows.Next() {
		var table, definition string
		s.must(rows.Scan(&table))
		show := fmt.Sprintf("SHOW CREATE TABLE %s.`%s`", s.database, table)
		s.must(s.root.QueryRowContext(s.ctx, show).Scan(&table, &definition))
		if strings.Contains(definition, " SHARD BY ") {
			placed = append(placed, table)
		}
	}
	s.must(rows.Err())
	if want := len(s.shardStatements()); len(placed) != want {
		s.t.Errorf("%d tables are sharded or reference tables, want %d: %v", len(placed), want, placed)
	}
}
