package deploy

import (
	"bytes"
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/lan"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const hostDir = "/var/lib/pelorus-host"

var joinToken = regexp.MustCompile(`plrjoin_\S+`)

// joined is a cluster of joined hosts. Its clients use db2, which always runs.
type joined struct {
	*fixture
	db1, db2, db3, db4 *lan.Host
	// firstToken is the one that `host init` has printed.
	firstToken string
	// lastID is that of the last row that a client has written. The guide uses the lower ones.
	lastID int
}

const guideRows = 2

func newJoined(t *testing.T, flavor, bin, dist string) *joined {
	fx := newFixture(t, flavor, bin)
	j := &joined{fixture: fx, db1: fx.hosts[0], db2: fx.hosts[1], db3: fx.hosts[2], db4: fx.workstation}
	j.lastID = guideRows
	fx.run(j.db4, "rm /usr/local/bin/pelorus")
	fx.hosts = append(fx.hosts, j.db4)
	fx.workstation = j.db2
	for _, h := range fx.hosts {
		// The logs must outlast a host's disk.
		fx.run(h, "cp "+dist+"/*.deb .; mkdir -p logs "+hostDir+"/logs; mount --bind logs "+hostDir+"/logs")
	}
	return j
}

// TestGuide runs every shell block of the deployment guide where its first line says. Before and
// after the guide's power failure, it follows docs/guides/hosts.md.
func TestGuide(t *testing.T) {
	testenv.Require(t, testenv.Full)
	lan.SkipIfUnsupported(t)
	guide, err := os.ReadFile(repo + "/docs/guides/deployment.md")
	must(t, err)
	bin := cluster.Binary(t)
	dist := buildPackages(t, bin)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			j := newJoined(t, flavor, bin, dist)
			j.shards = 2
			var out string
			for _, block := range shellBlock.FindAllStringSubmatch(string(guide), -1) {
				if strings.HasPrefix(block[2], "systemctl poweroff") {
					j.operate()
					j.db1.PowerOff()
				} else {
					out = j.runGuideBlock(block[1], block[2])
				}
			}
			if !strings.Contains(out, "before,after") {
				t.Errorf("rows are missing after the failover:\n%s", out)
			}
			j.underLoad("replacing the lost first host", j.replaceFirstHost)
			j.underLoad("removing a running host", j.removeRunningHost)
			j.underLoad("joining it again", j.rejoin)
			t.Log(j.run(j.db2, "pelorus host list; pelorus status"))
		})
	}
}

func (j *joined) runGuideBlock(where, script string) (out string) {
	hosts := map[string][]*lan.Host{
		"# On each host": j.hosts, "# On db1": {j.db1}, "# On db2": {j.db2}, "# On db2 and db3": {j.db2, j.db3},
	}[where]
	if hosts == nil {
		j.t.Fatalf("cannot run a block that starts with %q", where)
	}
	for _, h := range hosts {
		began := time.Now()
		out = j.run(h, strings.ReplaceAll(script, "TOKEN", j.firstToken))
		j.t.Logf("%s took %v for %.30q:\n%s", h.Name(), time.Since(began).Round(time.Second), script, out)
	}
	if j.firstToken == "" {
		j.firstToken = joinToken.FindString(out)
	}
	return out
}

// join adds a host with a new token.
func (j *joined) join(h *lan.Host, tokenFlags string) {
	j.t.Helper()
	j.run(h, j.run(j.workstation, "pelorus host token 2>/dev/null "+tokenFlags))
}

func (j *joined) wantFailure(h *lan.Host, script, message string) {
	j.t.Helper()
	if out, err := j.try(h, script); err == nil || !strings.Contains(out, message) {
		j.t.Fatalf("on %s: %s\nwant a failure with %q, got %v:\n%s", h.Name(), script, message, err, out)
	}
}

// awaitMembers waits until exactly these hosts have a voting etcd member, and all hosts respond.
func (j *joined) awaitMembers(want ...string) {
	j.t.Helper()
	j.await(fmt.Sprint("the etcd members ", want), "pelorus host list --json", func(out []byte) bool {
		var rows []struct {
			Name, Etcd         string
			Responding, Behind bool
		}
		isSettled := json.Unmarshal(out, &rows) == nil
		var members []string
		for _, row := range rows {
			isSettled = isSettled && row.Responding && !row.Behind
			if row.Etcd == "member" {
				members = append(members, row.Name)
			}
		}
		return isSettled && slices.Equal(slices.Sorted(slices.Values(members)), want)
	})
}

func (j *joined) read(h *lan.Host, path string) []byte {
	j.t.Helper()
	text, err := os.ReadFile(h.Path(path))
	must(j.t, err)
	return text
}

// open returns a pool whose connections come from a host.
func (j *joined) open(from *lan.Host, addr, user, password string) *sql.DB {
	cfg := mysql.NewConfig()
	cfg.Net, cfg.Addr, cfg.Logger = "tcp", addr, &mysql.NopLogger{}
	cfg.User, cfg.Passwd, cfg.TLSConfig = user, password, "skip-verify"
	cfg.DialFunc = func(ctx context.Context, _, addr string) (net.Conn, error) { return from.Dial(ctx, addr) }
	connector, err := mysql.NewConnector(cfg)
	must(j.t, err)
	db := sql.OpenDB(connector)
	j.t.Cleanup(func() { db.Close() })
	return db
}

// underLoad runs an operation while a client inserts rows. Each insert has a new connection, so it
// also tests the gateway's port and certificate. The client must see no error and lose no row.
func (j *joined) underLoad(what string, operation func()) {
	password := bytes.TrimSpace(j.read(j.db2, j.home(j.db2)+"/password"))
	db := j.open(j.db2, j.db2.Addr().String()+":15306", "admin", string(password))
	db.SetMaxIdleConns(0)
	began, firstID := time.Now(), j.lastID
	var slowest time.Duration
	var client sync.WaitGroup
	defer client.Wait()
	running, stop := context.WithCancel(j.t.Context())
	defer stop()
	client.Go(func() {
		for retry.Sleep(running, 200*time.Millisecond) == nil {
			j.lastID++
			sent := time.Now()
			ctx, cancel := context.WithTimeout(j.t.Context(), hangGuard)
			_, err := db.ExecContext(ctx, fmt.Sprintf("INSERT INTO commerce.note (id) VALUES (%d)", j.lastID))
			cancel()
			if err != nil {
				j.t.Errorf("%s: a client has noticed %s: %v", sent.Format(time.TimeOnly), what, err)
			}
			slowest = max(slowest, time.Since(sent))
		}
	})
	operation()
	stop()
	client.Wait()
	var rows int
	must(j.t, db.QueryRow("SELECT COUNT(*) FROM commerce.note WHERE body IS NULL").Scan(&rows))
	if rows != j.lastID-guideRows {
		j.t.Errorf("after %s, %d of %d rows exist", what, rows, j.lastID-guideRows)
	}
	j.t.Logf("%s took %v; the slowest of %d inserts took %v", what, time.Since(began).Round(time.Second),
		j.lastID-firstID, slowest.Round(time.Millisecond))
}
