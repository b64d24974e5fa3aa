package guides

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/certs/certstest"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/hosted"
	"github.com/pelorusdb/pelorus/test/harness/release"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestCommonTasks covers six of the common tasks in docs/README.md. TestDocuments in package backup
// runs the guide to restoring, and TestLeaving in package binlog the guide to leaving.
func TestCommonTasks(t *testing.T) {
	testenv.Require(t, testenv.Full)
	// These tasks share the cluster of the tutorial. None depends on an earlier one.
	t.Run("tutorial", func(t *testing.T) {
		r := startReader(t, cluster.Options{})
		r.follow(tutorial, "Shard a table")
		t.Run("shard-a-table", func(t *testing.T) { shardTable(t, r.sub(t)) })
		t.Run("undo", func(t *testing.T) { undoMistake(t, r.sub(t)) })
		t.Run("import", func(t *testing.T) { importDatabases(t, r.sub(t)) })
		t.Run("failover", func(t *testing.T) { surviveFailover(t, r.sub(t)) })
	})
	t.Run("add-a-shard", addShard)
	t.Run("upgrade", upgrade)
}

// wantOrders checks the rows that the tutorial has inserted into both of its tables.
func (r *reader) wantOrders() {
	r.t.Helper()
	wantColumn(r.t, r.DB("commerce"),
		"SELECT CONCAT(o.id, ' ', c.name) FROM orders o JOIN customer c ON c.id = o.customer_id ORDER BY o.id",
		"1 Ann", "2 Di")
}

func shardTable(t *testing.T, r *reader) {
	r.follow("guides/sharding-tables.md", introduction)
	wantColumn(t, r.DB("commerce:-80"), "SELECT customer_id FROM orders", "1")
	wantColumn(t, r.DB("commerce:80-"), "SELECT customer_id FROM orders", "4")
	r.wantOrders()
}

func undoMistake(t *testing.T, r *reader) {
	if out := r.follow("guides/undo.md", introduction); !strings.Contains(out, "orders: 2 deleted") {
		t.Error("the list does not show the mistake")
	}
	r.wantOrders()
}

func surviveFailover(t *testing.T, r *reader) {
	if out := r.follow(tutorial, "Crash a primary"); !strings.Contains(out, "primary_server_dead") {
		t.Error("the list does not show the recovery")
	}
	wantColumn(t, r.DB("commerce"), "SELECT city FROM customer WHERE id = 4", "Lima")
	r.wantOrders()
	newPrimary := regexp.MustCompile(`(?m)^commerce/80- +ok +zone1-20[23] `)
	oldPrimary := regexp.MustCompile(`(?m)^zone1-201 +commerce/80- +replica +\S+ +ok `)
	r.WaitFor("the return of the old primary as a replica", func() error {
		// The command fails while a shard is unhealthy, and its output then says why.
		if status, _ := r.Try("status"); !newPrimary.MatchString(status) || !oldPrimary.MatchString(status) {
			return errors.New(status)
		}
		return nil
	})
}

func importDatabases(t *testing.T, r *reader) {
	const guide = "guides/import.md"
	addr, source := startSource(t, r)
	// The source's certificate names localhost.
	r.follow(guide, "1. Copy", "db.example.com:3306", strings.Replace(addr, "127.0.0.1", "localhost", 1))

	const items = "SELECT name FROM shop.item ORDER BY id"
	app := open(t, "app:App-secret-1@tcp("+r.Gateway+")/shop")
	execute(t, app, "INSERT INTO item (name) VALUES ('forwarded')")
	wantColumn(t, source, items, "copied", "forwarded")

	stopReading := keepReading(t, app, items)
	r.follow(guide, "2. Rehearse")
	r.follow(guide, "3. Switch")
	stopReading()
	execute(t, app, "INSERT INTO item (name) VALUES ('switched')")
	const directWrite = "INSERT INTO shop.item (name) VALUES ('on the source')"
	if _, err := source.ExecContext(t.Context(), directWrite); err == nil {
		t.Error("the source accepts writes after the switch")
	}

	r.follow(guide, "4. Complete")
	execute(t, source, directWrite)
	wantColumn(t, source, items, "copied", "forwarded", "switched", "on the source")
	wantColumn(t, app, items, "copied", "forwarded", "switched")
	wantColumn(t, app, "SELECT title FROM wiki.page", "Home")
}

// startSource starts the server that the guide to importing assumes, and gives the reader the files
// that it asks for. It returns the server's HOST:PORT and root's connections.
func startSource(t *testing.T, r *reader) (addr string, root *sql.DB) {
	issued := certstest.Issue(t, certstest.NewCA(t), "localhost")
	server := servers.StartExternal(t, servers.Binary(t, servers.MySQL),
		"--ssl-ca="+issued.CA(), "--ssl-cert="+issued.Cert(certs.Tablet), "--ssl-key="+issued.Key(certs.Tablet))
	root = open(t, "root@tcp("+server.Addr+")/")
	execute(t, root,
		"CREATE DATABASE shop",
		"CREATE TABLE shop.item (id INT AUTO_INCREMENT PRIMARY KEY, name VARCHAR(20))",
		"INSERT INTO shop.item (name) VALUES ('copied')",
		"CREATE DATABASE wiki",
		"CREATE TABLE wiki.page (title VARCHAR(20) PRIMARY KEY)",
		"INSERT INTO wiki.page VALUES ('Home')",
		"CREATE USER app IDENTIFIED BY 'App-secret-1'",
		"GRANT ALL ON shop.* TO app",
		"GRANT SELECT ON wiki.* TO app")
	const password = "Source-secret-1"
	hosted.CreateAccount(t, root, hosted.RDS, "admin", password)
	r.writeFile("password.txt", []byte(password+"\n"))
	ca, err := os.ReadFile(issued.CA())
	must(t, err)
	r.writeFile("ca.pem", ca)
	return server.Addr, root
}

// keepReading repeats a query, which must not fail, until stop is called or the test ends.
func keepReading(t *testing.T, db *sql.DB, query string) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var client sync.WaitGroup
	client.Go(func() {
		for retry.Sleep(ctx, 200*time.Millisecond) == nil {
			if _, err := db.Exec(query); err != nil {
				t.Errorf("%s: %v", query, err)
				return
			}
		}
	})
	stop = func() {
		cancel()
		client.Wait()
	}
	t.Cleanup(stop)
	return stop
}

func open(t *testing.T, dsn string) *sql.DB {
	t.Helper()
	db, err := sql.Open("mysql", dsn)
	must(t, err)
	t.Cleanup(func() { db.Close() })
	return db
}

// addShard has a cluster without replicas, because that of the tutorial would grow to 12 servers.
func addShard(t *testing.T) {
	r := startReader(t, cluster.Options{Args: []string{"--replicas", "0"}})
	r.follow(tutorial, "Shard a table")
	r.follow("guides/cluster-file.md", introduction)
	shards := r.Pelorus("shard", "list")
	if serving := regexp.MustCompile(`(?m)^commerce/\S+ +true `).FindAllString(shards, -1); len(serving) != 3 {
		t.Errorf("want three serving shards:\n%s", shards)
	}
	wantColumn(t, r.DB("commerce"), "SELECT name FROM customer ORDER BY id", "Ann", "Bob", "Cy", "Di")
	r.wantOrders()
}

// upgrade starts a cluster with the last release. The reader's `pelorus` is already the new binary.
func upgrade(t *testing.T) {
	const guide = "guides/upgrades.md"
	r := startReader(t, cluster.Options{Bin: release.Previous(t).Binary(t), Args: []string{"--shards", "1"}})
	r.follow(guide, introduction, "release: 0.5.0", "release: "+version.Version)
	r.follow(guide, "Upgrade Pelorus")
	status := r.Pelorus("cluster", "upgrade", "status", "--json")
	var got struct {
		Finalized bool
		Processes []struct{ Name, Release string }
	}
	must(t, json.Unmarshal([]byte(status), &got))
	if !got.Finalized || len(got.Processes) == 0 {
		t.Errorf("the upgrade is not finalized:\n%s", status)
	}
	for _, p := range got.Processes {
		if p.Release != version.Version {
			t.Errorf("%s runs release %q, want %s", p.Name, p.Release, version.Version)
		}
	}
	r.wantOrders()
}
