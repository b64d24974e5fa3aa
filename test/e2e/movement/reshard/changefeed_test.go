package reshard

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/workload"

	"connectrpc.com/connect"
)

// feedEvent is one line of `pelorus changes` output.
type feedEvent struct {
	Table, Statement, Cursor string
	Before, After            map[string]any
}

// mirror maintains a copy of item.n from a change feed, as a consumer would. It applies changes
// only once a cursor follows them.
type mirror struct {
	fx       *fixture
	database string
	args     []string
	// kill terminates the command abruptly.
	kill func()

	mu         sync.Mutex
	cursor     string
	rows       map[string]any
	statements []string
	last       feedEvent
}

// startMirror starts a feed at the current position. The table must be empty.
func (fx *fixture) startMirror(args ...string) *mirror { return fx.startMirrorOf("shop", args...) }

// startMirrorOf is like startMirror for any database, which must be that of fx.db.
func (fx *fixture) startMirrorOf(database string, args ...string) *mirror {
	m := &mirror{fx: fx, database: database, args: args, rows: map[string]any{}}
	m.start()
	fx.WaitFor("a first cursor", func() error { return m.check(func() bool { return m.cursor != "" }) })
	return m
}

func (m *mirror) check(ok func() bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !ok() {
		return fmt.Errorf("the feed %q has %d rows, the statements %q, and last %v",
			m.args, len(m.rows), m.statements, m.last)
	}
	return nil
}

// start resumes after the last cursor. The feed may fail once, if the primary dies while a large
// transaction is being streamed (see docs/guides/change-feed.md).
func (m *mirror) start() {
	ctx, cancel := context.WithCancel(m.fx.t.Context())
	ended := make(chan struct{})
	m.kill = func() { cancel(); <-ended }
	m.fx.t.Cleanup(m.kill)
	go func() {
		defer close(ended)
		midTransaction, err := m.read(ctx)
		if ctx.Err() == nil && midTransaction && strings.Contains(err.Error(), "retry from the last cursor") {
			m.fx.t.Logf("the feed %q was interrupted inside a transaction; resuming", m.args)
			_, err = m.read(ctx)
		}
		if ctx.Err() == nil {
			m.fx.t.Errorf("the feed %q has ended: %v", m.args, err)
		}
	}()
}

// read runs the command until it exits. It reports whether changes arrived after the last cursor,
// and why the command exited.
func (m *mirror) read(ctx context.Context) (midTransaction bool, exitErr error) {
	args := append([]string{"changes", "feed", m.database, "--control=" + m.fx.Control}, m.args...)
	if m.cursor != "" {
		args = append(args, "--cursor="+m.cursor)
	}
	cmd, stderr := exec.CommandContext(ctx, m.fx.Bin, args...), new(bytes.Buffer)
	cmd.Stderr = stderr
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return false, err
	}
	var pending []feedEvent
	for lines := bufio.NewScanner(out); lines.Scan(); {
		var l feedEvent
		if err := json.Unmarshal(lines.Bytes(), &l); err != nil && ctx.Err() == nil {
			m.fx.t.Errorf("%s: %v", lines.Bytes(), err)
		}
		pending = append(pending, l)
		if l.Cursor != "" {
			m.apply(pending)
			pending = nil
		}
	}
	err = cmd.Wait()
	return len(pending) > 0, fmt.Errorf("%v: %s", err, stderr)
}

// apply applies changes. Each before image must match the current row, which detects missing,
// duplicate and reordered changes.
func (m *mirror) apply(lines []feedEvent) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, l := range lines {
		switch {
		case l.Cursor != "":
			m.cursor = l.Cursor
			continue
		case l.Statement != "":
			m.statements = append(m.statements, l.Statement)
			continue
		case l.Table != "item":
			continue
		}
		id := fmt.Sprint(l.Before["id"])
		if l.Before == nil {
			id = fmt.Sprint(l.After["id"])
		}
		if m.rows[id] != l.Before["n"] && !m.fx.t.Failed() {
			m.fx.t.Errorf("the feed %q has %v, and the row had n = %v", m.args, l, m.rows[id])
		}
		delete(m.rows, id)
		if l.After != nil {
			m.rows[id], m.last = l.After["n"], l
		}
	}
}

// waitInSync waits until the mirror matches the table's rows in a key range.
func (m *mirror) waitInSync(keys string) {
	m.fx.t.Helper()
	keyRange, err := vindex.ParseShardName(keys)
	must(m.fx.t, err)
	v, err := vindex.New("xxhash", "hash", nil, vindex.Options{})
	must(m.fx.t, err)
	want := map[string]any{}
	for _, row := range m.fx.sortedColumn("SELECT CONCAT(id, ' ', n) FROM item") {
		id, n, _ := strings.Cut(row, " ")
		to, err := v.(vindex.Functional).Map(vindex.Value{Kind: vindex.Uint, Raw: []byte(id)}, nil)
		must(m.fx.t, err)
		if keyRange.Contains(to.ID) {
			want[id] = n
		}
	}
	m.fx.WaitFor(fmt.Sprint(len(want), " rows from the feed"), func() error {
		return m.check(func() bool { return len(want) > 0 && maps.Equal(m.rows, want) })
	})
}

// TestChangeFeed consumes a keyspace's change feed across a multi-part transaction, a planned
// reparent, a failover, a split and its reversal, and consumer crashes. Each change must arrive
// exactly once and in order. The table is also altered on the source and the targets, and the
// streams must apply that DDL.
func TestChangeFeed(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			const rows = 12_000
			fx := start(t, flavor, 0, "--replicas=2")
			for wantErr, args := range map[string][]string{
				"no table items": {"--table=items"}, "no column nn": {"--table=item:nn"},
				"malformed cursor": {"--cursor="}, "parse key range": {"--key-range=80-40"},
			} {
				if out, err := fx.Try(append([]string{"changes", "feed", "shop"}, args...)...); err == nil ||
					!strings.Contains(err.Error(), wantErr) {
					t.Errorf("%q: %s (%v)", args, out, err)
				}
			}
			full, filtered, late := fx.startMirror(), fx.startMirror("--table=item:id,n", "--key-range=40-c0"),
				fx.startMirror("--table=item")
			late.kill()
			fill(t, fx.db, rows)
			fx.exec("UPDATE item SET n = n + 1")
			fx.Kill("mysqld-" + fx.primary("shop/-"))
			fx.WaitFor("a new primary", func() error { _, err := fx.db.Exec("UPDATE item SET n = 0"); return err })
			fx.load, fx.model = workload.Start(t, fx.db, 1), startModel(t, fx.db, rows)
			fx.Pelorus("local", "add-shards", "shop", "-80,80-", "--replicas=0", "--dir", fx.Dir)
			fx.Pelorus("reshard", "create", "shop.split", "--source-shards=-", "--target-shards=-80,80-",
				"--on-ddl=stop", "--wait")
			const readers = "SELECT COUNT(*) FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%' " +
				"AND user = 'pelorus_dba'"
			fx.WaitFor("one binlog reader shared by the stream and two feeds", func() error {
				if n := fx.queryTablet(fx.primary("shop/-"), readers); n != "1" {
					return fmt.Errorf("there are %s", n)
				}
				return nil
			})
			fx.Pelorus("schema", "apply", "shop", "--sql", "CREATE INDEX n ON item (n)")
			fx.waitShowContains("shop.split", "--on-ddl=apply")
			if out := fx.Pelorus("reshard", "pause", "shop.split", "--dry-run") + fx.Pelorus("reshard", "resume",
				"shop.split", "--on-ddl=ignore", "--dry-run"); !strings.Contains(out, "stop the streams") {
				t.Errorf("dry run output: %s", out)
			}
			fx.waitShowContains("shop.split", "--on-ddl=apply")
			fx.Pelorus("reshard", "resume", "shop.split", "--on-ddl=apply", "--wait")
			fx.Pelorus("reparent", "planned", "shop/-")
			fx.waitShowContains("shop.split", "replicating")
			fx.switchTraffic("switch-traffic", "shop.split")
			full.kill()
			full.start()

			// The old shard replicates from two shards. It is altered once, after both of them are.
			const alter = "ALTER TABLE item ADD KEY (n, name), MODIFY name VARCHAR(300) NOT NULL"
			execOn(t, fx.DB("shop:-80"), alter)
			fx.waitShowContains("shop.split", "waiting for the same DDL")
			execOn(t, fx.DB("shop:80-"), alter)
			fx.switchTraffic("reverse-traffic", "shop.split")
			if got := fx.sortedColumn("SELECT DISTINCT index_name FROM information_schema.statistics WHERE " +
				"table_schema = 'shop' AND table_name = 'item'"); fmt.Sprint(got) != "[PRIMARY n n_2 name]" {
				t.Errorf("the indexes are %q", got)
			}
			fx.switchTraffic("switch-traffic", "shop.split")
			fx.Pelorus("reshard", "complete", "shop.split", "--wait")
			fx.checkHistory()
			fx.model.stopAndCheck()
			late.start() // resumes from the initial cursor
			full.waitInSync("-")
			filtered.waitInSync("40-c0")
			late.waitInSync("-")
			must(t, filtered.check(func() bool {
				return slices.Equal(slices.Sorted(maps.Keys(filtered.last.After)), []string{"id", "n"})
			}))
			must(t, late.check(func() bool {
				return len(late.last.After) == 4 && slices.Contains(late.statements, "CREATE INDEX n ON item (n)")
			}))
		})
	}
}

// queryTablet reads one value from a tablet's server, bypassing the gateway.
func (fx *fixture) queryTablet(alias, query string) string {
	fx.t.Helper()
	res, err := controlv1connect.NewFleetServiceClient(fx.HTTP(certs.Control), "http://"+fx.Control).GetTablet(
		fx.t.Context(), connect.NewRequest(&controlv1.GetTabletRequest{Alias: &alias}))
	must(fx.t, err)
	dialer := discovery.NewDialer(fx.Node(certs.Control))
	defer dialer.Close()
	rows, err := dialer.Agent(res.Msg.GetTablet().GetTablet()).ExecuteSql(fx.t.Context(),
		connect.NewRequest(&tabletv1.ExecuteSqlRequest{Sql: new(query)}))
	must(fx.t, err)
	return string(rows.Msg.GetRows()[0].GetValues()[0].GetText())
}

// waitShowContains waits until the output of `reshard show` for a workflow contains words.
func (fx *fixture) waitShowContains(name, words string) {
	fx.t.Helper()
	fx.WaitFor("the stream status to contain "+words, func() error {
		if out := fx.Pelorus("reshard", "show", name); !strings.Contains(out, words) {
			return fmt.Errorf("%s", out)
		}
		return nil
	})
}

// primary returns the alias of a shard's primary.
func (fx *fixture) primary(shard string) string {
	for line := range strings.SplitSeq(fx.Pelorus("shard", "list"), "\n") {
		if f := strings.Fields(line); len(f) > 2 && f[0] == shard {
			return f[2]
		}
	}
	fx.t.Fatalf("there is no shard %s", shard)
	return ""
}
