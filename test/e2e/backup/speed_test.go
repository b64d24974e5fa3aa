package backup

import (
	"cmp"
	"database/sql"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const (
	writers      = 8
	writeRounds  = 4
	writesInTurn = 2500 // per writer and round
)

// TestSpeed logs the times of a backup, a restore and a replay next to those of the server's own
// tools, and the cost of archiving. Only wrong data fails it.
func TestSpeed(t *testing.T) {
	testenv.Require(t, testenv.Long)
	megabytes, err := strconv.Atoi(cmp.Or(os.Getenv("PELORUS_BACKUP_MB"), "2000"))
	must(t, err)
	eachFlavor(t, func(t *testing.T, flavor string) {
		s := startShop(t, flavor, servers.TempDir(t), 0, "'binlog_expire_logs_seconds = 1'")
		p := startPeer(s.fixture, flavor)
		s.fill(s.DB("shop"), megabytes)
		s.fill(p.db, megabytes)
		s.awaitRestorable("shop")
		compare := func(what string, ours, theirs time.Duration) {
			t.Logf("%s: %.1f s, the server's tools %.1f s, ratio %.2f", what, ours.Seconds(), theirs.Seconds(),
				ours.Seconds()/theirs.Seconds())
		}
		compare("backup", timed(func() { s.run("backup create shop --wait") }), timed(p.backUp))
		base := timed(func() { s.restore("shop", "base") })
		compare("restore", base, timed(p.restore))
		s.expect("base", "SELECT COUNT(*) FROM bulk", strconv.Itoa(megabytes*1000))

		plain := on(t, cluster.Start(t, cluster.Options{
			Flavor: flavor, Config: "keyspaces: [{name: shop, shards: ['-'], replicas: 0}]",
		}))
		plain.exec(plain.DB("shop"), "CREATE TABLE item (id int PRIMARY KEY, note longtext)")
		var with, without, lag time.Duration
		for round := range writeRounds {
			with += timed(func() { s.write(s.DB("shop"), round) })
			lag = max(lag, timed(func() { s.awaitRestorable("shop") }))
			without += timed(func() { s.write(plain.DB("shop"), round) })
			s.write(p.db, round)
		}
		t.Logf("writes: %.1f s with the archive, %.1f s without; longest archive lag %.1f s", with.Seconds(),
			without.Seconds(), lag.Seconds())
		compare("replay", timed(func() { s.restore("shop", "replayed") })-base, timed(p.replay))
		s.expect("replayed", "SELECT COUNT(*) FROM item", strconv.Itoa(1+writers*writeRounds*writesInTurn))
		for _, name := range []string{"tablet-zone1-101", "tablet-zone1-301"} {
			status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", s.Running()[name]))
			must(t, err)
			t.Logf("peak memory of %s: %s", name, regexp.MustCompile(`VmHWM:\s*(.*)`).FindSubmatch(status)[1])
		}
	})
}

func timed(f func()) time.Duration {
	start := time.Now()
	f()
	return time.Since(start)
}

// fill creates a table of 1 kB rows that compress to about half.
func (f fixture) fill(db *sql.DB, megabytes int) {
	f.exec(db, "CREATE TABLE bulk (id int PRIMARY KEY, body varbinary(1000))", "CREATE TABLE digit (n int PRIMARY KEY)",
		"INSERT INTO digit VALUES (0), (1), (2), (3), (4), (5), (6), (7), (8), (9)")
	for i := range megabytes {
		f.exec(db, fmt.Sprintf("INSERT INTO bulk SELECT %d + a.n * 100 + b.n * 10 + c.n, HEX(RANDOM_BYTES(480)) "+
			"FROM digit a, digit b, digit c ORDER BY 1", i*1000))
	}
}

// write commits single-row transactions from several connections.
func (f fixture) write(db *sql.DB, round int) {
	db.SetMaxIdleConns(writers)
	var group sync.WaitGroup
	for writer := range writers {
		group.Go(func() {
			for i := range writesInTurn {
				id := 10 + (round*writers+writer)*writesInTurn + i
				if _, err := db.Exec(fmt.Sprintf("INSERT INTO item VALUES (%d, SHA2(%d, 512))", id,
					id)); err != nil {
					f.t.Error(err)
					return
				}
			}
		})
	}
	group.Wait()
}

// peer is a plain server that is backed up and restored with its own tools.
type peer struct {
	fixture
	server   *servers.Server
	db       *sql.DB
	dir      string
	restored *mysqld.Server
}

func startPeer(f fixture, flavor string) *peer {
	p := &peer{fixture: f, dir: servers.TempDir(f.t), server: servers.StartWith(f.t, flavor, servers.Options{
		Durable: true, Extra: []string{"innodb_buffer_pool_size = 64M"}, // as in `pelorus up`
	})}
	root, err := sql.Open("mysql", "root@tcp("+p.server.Addr+")/")
	must(f.t, err)
	defer root.Close()
	f.exec(root, "CREATE DATABASE shop", "CREATE TABLE shop.item (id int PRIMARY KEY, note longtext)")
	if flavor == servers.MySQL {
		f.exec(root, "INSTALL PLUGIN clone SONAME 'mysql_clone.so'")
	}
	p.db, err = sql.Open("mysql", "root@tcp("+p.server.Addr+")/shop")
	must(f.t, err)
	f.t.Cleanup(func() { p.db.Close() })
	return p
}

func (p *peer) shell(script string) {
	cmd := exec.Command("bash", "-eo", "pipefail", "-c", script)
	cmd.Dir = p.dir
	cmd.Env = append(os.Environ(), "SOCKET="+p.server.Socket, "DATA="+p.server.DataDir(),
		"PATH="+filepath.Dir(servers.Binary(p.t, p.server.Flavor))+":"+os.Getenv("PATH"))
	if out, err := cmd.CombinedOutput(); err != nil {
		p.t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

func (p *peer) backUp() {
	p.exec(p.db, "FLUSH BINARY LOGS")
	p.shell(`tail -1 "$DATA/binlog.index" > first-binlog`)
	if p.server.Flavor == servers.MariaDB {
		p.shell(`mariadb-backup --no-defaults --backup --stream=xbstream -u root -S "$SOCKET" --datadir="$DATA" |
			zstd > backup.zst`)
		return
	}
	p.exec(p.db, "CLONE LOCAL DATA DIRECTORY = '"+p.dir+"/clone'")
	p.shell("tar -C clone -c . | zstd > backup.zst; rm -r clone")
}

func (p *peer) restore() {
	var err error
	p.restored, err = mysqld.New(p.t.Context(), mysqld.Config{
		Dir: p.dir + "/restored", Binary: servers.Binary(p.t, p.server.Flavor), Port: servers.FreePort(p.t),
		Bind: "127.0.0.1", ServerID: 2, BufferPoolBytes: 64 << 20, RedoLogBytes: 16 << 20, RelaxedSync: true,
	})
	must(p.t, err)
	must(p.t, os.MkdirAll(p.restored.DataDir(), 0o700))
	if p.server.Flavor == servers.MariaDB {
		p.shell(`zstd -dc backup.zst | mbstream -x -C restored/data
			mariadb-backup --no-defaults --prepare --target-dir=restored/data`)
	} else {
		p.shell("zstd -dc backup.zst | tar -x -C restored/data")
	}
	p.t.Cleanup(func() { must(p.t, p.restored.Kill()) })
	_, err = p.restored.Start(p.t.Context(), mysqld.StartOptions{Open: true})
	must(p.t, err)
}

func (p *peer) replay() {
	p.shell(`first=$(cat first-binlog); cd "$DATA"
		mysqlbinlog --no-defaults $(grep -A 1000 -F "$first" binlog.index) |
		mysql --no-defaults -u root -S ` + p.restored.Socket())
}
