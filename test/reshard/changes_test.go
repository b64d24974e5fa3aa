package reshard

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/orch/fleet"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/test/ledger"
	"github.com/pelorusdb/pelorus/test/servers"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
)

// line is what `pelorus changes` prints.
type line struct {
	Table, Statement, Cursor string
	Before, After            map[string]any
}

// mirror keeps the column n of the table item by a change feed alone, as a program would: changes count when a cursor follows them.
type mirror struct {
	b    *bed
	args []string
	// kill ends the command without a word.
	kill func()

	mu         sync.Mutex
	cursor     string
	rows       map[string]any
	statements []string
	last       line
}

// mirror begins now, when the table is empty.
func (b *bed) mirror(args ...string) *mirror {
	m := &mirror{b: b, args: args, rows: map[string]any{}}
	m.start()
	b.WaitFor("a first cursor", func() error { return m.look(func() bool { return m.cursor != "" }) })
	return m
}

func (m *mirror) look(ok func() bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !ok() {
		return fmt.Errorf("the feed %q has %d rows, the statements %q, and last %v", m.args, len(m.rows), m.statements, m.last)
	}
	return nil
}

// start goes on behind the last cursor. A feed may end once, as docs/changes.md says: if the primary dies while a large transaction is on its way.
func (m *mirror) start() {
	ctx, cancel := context.WithCancel(m.b.t.Context())
	ended := make(chan struct{})
	m.kill = func() { cancel(); <-ended }
	m.b.t.Cleanup(m.kill)
	go func() {
		defer close(ended)
		within, err := m.read(ctx)
		if ctx.Err() == nil && within && strings.Contains(err.Error(), "ask again from the last cursor") {
			m.b.t.Logf("the feed %q was cut within a transaction, and is asked again", m.args)
			_, err = m.read(ctx)
		}
		if ctx.Err() == nil {
			m.b.t.Errorf("the feed %q has ended: %v", m.args, err)
		}
	}()
}

// read runs the command until it ends, and says why, and whether there were changes behind its last cursor.
func (m *mirror) read(ctx context.Context) (within bool, why error) {
	args := append([]string{"changes", "shop", "--control=" + m.b.Control}, m.args...)
	if m.cursor != "" {
		args = append(args, "--cursor="+m.cursor)
	}
	cmd, complaint := exec.CommandContext(ctx, m.b.Bin, args...), new(bytes.Buffer)
	cmd.Stderr = complaint
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return false, err
	}
	var open []line
	for lines := bufio.NewScanner(out); lines.Scan(); {
		var l line
		if err := json.Unmarshal(lines.Bytes(), &l); err != nil && ctx.Err() == nil {
			m.b.t.Errorf("%s: %v", lines.Bytes(), err)
		}
		if open = append(open, l); l.Cursor != "" {
			m.take(open)
			open = nil
		}
	}
	err = cmd.Wait()
	return len(open) > 0, fmt.Errorf("%v: %s", err, complaint)
}

// take applies changes. Each must find its row as the one before has left it: so none is missing, there twice, or out of order.
func (m *mirror) take(lines []line) {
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
		if m.rows[id] != l.Before["n"] && !m.b.t.Failed() {
			m.b.t.Errorf("the feed %q has %v, and the row had n = %v", m.args, l, m.rows[id])
		}
		if delete(m.rows, id); l.After != nil {
			m.rows[id], m.last = l.After["n"], l
		}
	}
}

// same waits until it has the rows of a key range.
func (m *mirror) same(keys string) {
	m.b.t.Helper()
	own, err := vindex.ParseShardName(keys)
	must(m.b.t, err)
	v, err := vindex.New("xxhash", "hash", nil, vindex.Options{})
	must(m.b.t, err)
	want := map[string]any{}
	for _, row := range m.b.list("SELECT CONCAT(id, ' ', n) FROM item") {
		id, n, _ := strings.Cut(row, " ")
		to, err := v.(vindex.Functional).Map(vindex.Value{Kind: vindex.Uint, Raw: []byte(id)}, nil)
		if must(m.b.t, err); own.Contains(to.ID) {
			want[id] = n
		}
	}
	m.b.WaitFor(fmt.Sprint(len(want), " rows by the feed"), func() error { return m.look(func() bool { return len(want) > 0 && maps.Equal(m.rows, want) }) })
}

// TestChanges: programs follow a keyspace by its change feed, through a transaction that comes in parts, a hand-over, a failover, a split and its way back, and their own deaths.
// They get each change once and in order. Meanwhile the table is altered on either side, and the streams follow that.
func TestChanges(t *testing.T) {
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			const rows = 12_000
			b := start(t, family, 0, "--replicas=2")
			for says, args := range map[string][]string{
				"no table items": {"--table=items"}, "no column nn": {"--table=item:nn"}, "the cursor is none": {"--cursor="}, "the key range": {"--key-range=80-40"},
			} {
				if out, err := b.Try(append([]string{"changes", "shop"}, args...)...); err == nil || !strings.Contains(err.Error(), says) {
					t.Errorf("%q: %s (%v)", args, out, err)
				}
			}
			whole, part, late := b.mirror(), b.mirror("--table=item:id,n", "--key-range=40-c0"), b.mirror("--table=item")
			late.kill()
			fill(t, b.db, rows)
			b.exec("UPDATE item SET n = n + 1")
			b.Kill("mysqld-" + b.primary("shop/-"))
			b.WaitFor("another primary", func() error { _, err := b.db.Exec("UPDATE item SET n = 0"); return err })
			b.load, b.model = ledger.Start(t, b.db, 1), startModel(t, b.db, rows)
			b.Pelorus("local", "add-shards", "shop", "-80,80-", "--replicas=0", "--dir", b.Dir)
			b.Pelorus("reshard", "create", "shop.split", "--source-shards=-", "--target-shards=-80,80-", "--wait")
			const readers = "SELECT COUNT(*) FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%' AND user = 'pelorus_dba'"
			b.WaitFor("one reader of the log for the stream and two feeds", func() error {
				if n := b.ask(b.primary("shop/-"), readers); n != "1" {
					return fmt.Errorf("there are %s", n)
				}
				return nil
			})
			b.Pelorus("schema", "apply", "shop", "--sql", "CREATE INDEX n ON item (n)")
			b.shows("shop.split", "--on-ddl=apply")
			if out := b.Pelorus("reshard", "pause", "shop.split", "--dry-run") + b.Pelorus("reshard", "resume", "shop.split", "--on-ddl=ignore", "--dry-run"); !strings.Contains(out, "to be stopped") {
				t.Errorf("the dry runs say %s", out)
			}
			b.shows("shop.split", "--on-ddl=apply")
			b.Pelorus("reshard", "resume", "shop.split", "--on-ddl=apply", "--wait")
			b.Pelorus("reparent", "planned", "shop/-")
			b.shows("shop.split", "follows")
			b.turn("switch-traffic", "shop.split")
			whole.kill()
			whole.start()

			// The old shard follows two: it is altered once, when both are.
			const alter = "ALTER TABLE item ADD KEY (n, name), MODIFY name VARCHAR(300) NOT NULL"
			execOn(t, b.DB("shop:-80"), alter)
			b.shows("shop.split", "waits for the same change")
			execOn(t, b.DB("shop:80-"), alter)
			b.turn("reverse-traffic", "shop.split")
			if got := b.list("SELECT DISTINCT index_name FROM information_schema.statistics WHERE table_schema = 'shop' AND table_name = 'item'"); fmt.Sprint(got) != "[PRIMARY n n_2 name]" {
				t.Errorf("the indexes are %q", got)
			}
			b.turn("switch-traffic", "shop.split")
			b.Pelorus("reshard", "complete", "shop.split", "--wait")
			b.judge()
			b.model.judge()
			late.start() // from before all of that
			whole.same("-")
			part.same("40-c0")
			late.same("-")
			must(t, part.look(func() bool { return slices.Equal(slices.Sorted(maps.Keys(part.last.After)), []string{"id", "n"}) }))
			must(t, late.look(func() bool {
				return len(late.last.After) == 4 && slices.Contains(late.statements, "CREATE INDEX n ON item (n)")
			}))
		})
	}
}

// ask reads one value on a tablet's server, past the gateway.
func (b *bed) ask(alias, query string) string {
	b.t.Helper()
	res, err := controlv1connect.NewFleetServiceClient(http.DefaultClient, "http://"+b.Control).GetTablet(b.t.Context(), connect.NewRequest(&controlv1.GetTabletRequest{Alias: &alias}))
	must(b.t, err)
	dialer := fleet.NewDialer()
	defer dialer.Close()
	rows, err := dialer.Agent(res.Msg.GetTablet().GetTablet()).ExecuteSql(b.t.Context(), connect.NewRequest(&tabletv1.ExecuteSqlRequest{Sql: proto.String(query)}))
	must(b.t, err)
	return string(rows.Msg.GetRows()[0].GetValues()[0].GetText())
}

// shows waits until the streams of a workflow say something.
func (b *bed) shows(name, words string) {
	b.t.Helper()
	b.WaitFor("the streams say "+words, func() error {
		if out := b.Pelorus("reshard", "show", name); !strings.Contains(out, words) {
			return fmt.Errorf("%s", out)
		}
		return nil
	})
}

// primary is the alias of the tablet that reigns over a shard.
func (b *bed) primary(shard string) string {
	for _, line := range strings.Split(b.Pelorus("shard", "list"), "\n") {
		if f := strings.Fields(line); len(f) > 2 && f[0] == shard {
			return f[2]
		}
	}
	b.t.Fatalf("there is no shard %s", shard)
	return ""
}
