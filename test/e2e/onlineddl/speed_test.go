package onlineddl

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestSpeed logs the time of an online ALTER next to that of pt-online-schema-change on the same
// server, and the write pause next to that of a reshard's cutover. Only client errors fail it.
func TestSpeed(t *testing.T) {
	testenv.Require(t, testenv.Long)
	tool, err := exec.LookPath("pt-online-schema-change")
	if err != nil {
		t.Skip("install the Debian package percona-toolkit")
	}
	n, _ := strconv.Atoi(cmp.Or(os.Getenv("PELORUS_ALTER_ROWS"), "2000000"))
	forFlavors(t, func(t *testing.T, flavor string) {
		c := cluster.Start(t, cluster.Options{
			Flavor: flavor, Config: "keyspaces: [{name: shop, shards: ['-'], replicas: 0}]\n" +
				"server_options: ['innodb_buffer_pool_size = 1G']",
		})
		f := &fixture{Cluster: c, t: t, db: c.DB("shop")}
		f.exec("CREATE TABLE t (id int AUTO_INCREMENT PRIMARY KEY, k int NOT NULL, n int NOT NULL, "+
			"c char(120) NOT NULL, pad char(60) NOT NULL, KEY (k))",
			"INSERT INTO t VALUES (1, 1, 0, REPEAT('c', 120), REPEAT('p', 60))")
		for have := 1; have < n; have += min(have, 100_000) {
			f.exec(fmt.Sprintf("INSERT INTO t SELECT id + %d, CRC32(id + %[1]d) %% %d, 0, c, pad FROM t WHERE id <= %d",
				have, n, min(have, 100_000, n-have)))
		}
		variables := "innodb_lock_wait_timeout=1" // the tool's default
		if flavor == servers.MySQL {
			variables += ",explain_format=TRADITIONAL" // or it finds no row estimate, and copies a single chunk
		}
		login, socket := f.admin()
		measure := func(what string, fn func()) time.Duration {
			took, pause, errs := underWrites(t, f.db, n, fn)
			t.Logf("%s: %.1f s, longest write %v, %d errors", what, took.Seconds(), pause.Round(time.Millisecond),
				len(errs))
			if len(errs) > 0 && what != "pt-online-schema-change" {
				t.Errorf("%s: %v", what, errs[0])
			}
			return took
		}
		theirs := measure("pt-online-schema-change", func() {
			if out, err := exec.CommandContext(t.Context(), tool, "--execute", "--alter", "MODIFY n bigint NOT NULL",
				"--set-vars", variables, "--recursion-method=none",
				fmt.Sprintf("S=%s,u=%s,p=%s,D=shop,t=t", socket, login.User,
					login.Secret())).CombinedOutput(); err != nil {
				t.Fatalf("%v\n%s", err, out)
			}
		})
		var id string
		ours := measure("copy and verification", func() {
			f.PelorusWithin(longWait*4,
				apply("online", "ALTER TABLE t MODIFY n int NOT NULL", "--postpone", "--wait")...)
			id = f.newest()
		})
		ours += measure("cutover", func() {
			f.want("switched", "workflow", "switch-traffic", id, "--wait", "--no-verify")
		})
		t.Logf("%.2f times as fast\n%s", theirs.Seconds()/ours.Seconds(),
			f.Pelorus("workflow", "show", id, "--verbose"))
		for _, verb := range []string{"reverse-traffic", "switch-traffic"} {
			measure(verb, func() { f.want("", "workflow", verb, id, "--wait", "--no-verify") })
		}
		f.Pelorus("workflow", "complete", id, "--wait")
		f.exec("TRUNCATE t", "ALTER VSCHEMA CREATE VINDEX hash USING hash", "ALTER VSCHEMA ON t ADD VINDEX hash(id)",
			"INSERT INTO t VALUES (1, 1, 0, '', '')")
		f.Pelorus("local", "add-shards", "shop", "-80,80-", "--replicas=0", "--dir", f.Dir)
		f.Pelorus("reshard", "create", "shop.split", "--source-shards=-", "--target-shards=-80,80-", "--wait")
		for _, verb := range []string{"switch-traffic", "reverse-traffic", "switch-traffic"} {
			measure("reshard "+verb, func() { f.Pelorus("reshard", verb, "shop.split", "--wait") })
		}
	})
}

// admin returns the administrator's login and the socket of the first server.
func (f *fixture) admin() (credentials.Login, string) {
	all, err := credentials.Load(filepath.Join(f.Dir, "credentials.yaml"))
	sockets, _ := filepath.Glob(filepath.Join(f.Dir, "tablets", "zone1-101", "server", "*.sock"))
	if err != nil || len(sockets) == 0 {
		f.t.Fatalf("no socket or credentials: %v", err)
	}
	return all.DBA.On(f.ServerOf("zone1-101")), sockets[0]
}

// underWrites runs fn while four clients send 200 updates per second.
func underWrites(t *testing.T, db *sql.DB, rows int, fn func()) (took, longest time.Duration, errs []error) {
	ctx, stop := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	var mu sync.Mutex
	for i := range 4 {
		random := testenv.Rand(t, fmt.Sprint("client ", i))
		wg.Go(func() {
			for tick := time.Tick(20 * time.Millisecond); ctx.Err() == nil; <-tick {
				start := time.Now()
				_, err := db.Exec(fmt.Sprint("UPDATE t SET n = n + 1 WHERE id = ", 1+random.IntN(rows)))
				mu.Lock()
				longest = max(longest, time.Since(start))
				if err != nil {
					errs = append(errs, err)
				}
				mu.Unlock()
			}
		})
	}
	start := time.Now()
	fn()
	took = time.Since(start)
	stop()
	wg.Wait()
	return took, longest, errs
}
