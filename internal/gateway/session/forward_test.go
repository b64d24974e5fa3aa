package session

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/traces"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/clients"
	"github.com/pelorusdb/pelorus/internal/gateway/crashguard"
	"github.com/pelorusdb/pelorus/internal/gateway/digests"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/hotkeys"
	"github.com/pelorusdb/pelorus/internal/gateway/logins"
	"github.com/pelorusdb/pelorus/internal/gateway/plancache"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/prepared"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/rules"
	"github.com/pelorusdb/pelorus/internal/gateway/schematrack"
	"github.com/pelorusdb/pelorus/internal/gateway/tableaudit"
	"github.com/pelorusdb/pelorus/internal/gateway/tracing"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/gateway/variables"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/topo/users/userstest"
)

// testTimeout bounds the waits in these tests.
const testTimeout = time.Minute

// noPasswords accepts every login.
type noPasswords struct{}

func (noPasswords) Account(string) (wire.Account, bool) { return wire.Account{}, true }

func fakeConfig(version string) *wire.ServerConfig {
	return &wire.ServerConfig{
		Version: version, Charset: 45, DefaultAuth: wire.PluginNative, Auth: noPasswords{},
		Caps: wire.ClientMySQL | wire.ClientFoundRows | wire.ClientLongFlag | wire.ClientConnectWithDB |
			wire.ClientProtocol41 |
			wire.ClientTransactions | wire.ClientSecureConnection | wire.ClientMultiResults |
			wire.ClientPSMultiResults |
			wire.ClientPluginAuth | wire.ClientConnectAttrs | wire.ClientPluginAuthLenenc | wire.ClientSessionTrack |
			wire.ClientDeprecateEOF | wire.ClientLocalFiles,
	}
}

// listen accepts on loopback until the test ends.
func listen(t testing.TB, serve func(net.Conn)) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			nc, err := l.Accept()
			if err != nil {
				return
			}
			go serve(nc)
		}
	}()
	return l.Addr().String()
}

// fakeServer returns one row with one column for every SELECT and EXECUTE, 0 for read_only, and OK
// for everything else. It does not allocate per command, so all measured allocations come from the
// gateway.
func fakeServer(t testing.TB) string {
	var ids atomic.Uint32
	return listen(t, func(nc net.Conn) {
		defer nc.Close()
		c, login, err := greet(nc, ids.Add(1))
		if err != nil {
			return
		}
		ok := frame(1, wire.AppendOK(nil, wire.OK{Status: wire.StatusAutocommit}, login.Caps, false))
		prepared := frame(1, wire.AppendPrepared(nil, wire.Prepared{ID: 1, Columns: 1, Params: 1}, login.Caps))
		for i, p := range listPackets(login.Caps, 2) {
			prepared = append(prepared, frame(byte(2+i), p)...)
		}
		text, binary := oneRow(login.Caps, []byte("\x0212")), oneRow(login.Caps, []byte{0, 0, 12, 0, 0, 0})
		readOnlyOff, readOnlyQuery := oneRow(login.Caps, []byte("\x010")), []byte("@@GLOBAL.read_only")
		for {
			payload, _, err := c.ReadCommand()
			if err != nil || payload[0] == wire.ComQuit {
				return
			}
			reply := ok
			switch {
			case isProbe(payload):
				reply = idleProbeResult(login.Caps)
			case payload[0] == wire.ComQuery && bytes.Contains(payload, readOnlyQuery):
				reply = readOnlyOff
			case payload[0] == wire.ComQuery && payload[1] == 'S' && payload[2] == 'E' && payload[3] == 'L':
				reply = text
			case payload[0] == wire.ComStmtPrepare:
				reply = prepared
			case payload[0] == wire.ComStmtExecute:
				reply = binary
			case payload[0] == wire.ComStmtClose:
				continue
			}
			if err := c.WriteRaw(reply); err != nil {
				return
			}
		}
	})
}

func greet(nc net.Conn, id uint32) (*wire.Conn, *wire.Login, error) {
	cfg := fakeConfig("9.7.4")
	// The gateway logs in with the derived passwords of its users' server accounts.
	cfg.Check = func(wire.Proof) (bool, error) { return true, nil }
	login, c, err := wire.ServerHandshake(wire.NewConn(nc, 0), id, cfg)
	return c, login, err
}

func frame(seq byte, payload []byte) []byte {
	n := len(payload)
	return append([]byte{byte(n), byte(n >> 8), byte(n >> 16), seq}, payload...)
}

// listPackets returns n column definitions, each followed by EOF if the client expects it.
func listPackets(caps wire.Capability, n int) [][]byte {
	var out [][]byte
	for range n {
		out = append(out,
			wire.AppendColumn(nil, &wire.Column{Name: "c", Table: "t", Charset: 63, Length: 11, Type: wire.TypeLong},
				caps))
		if caps&wire.ClientDeprecateEOF == 0 {
			out = append(out, wire.AppendEOF(nil, 0, wire.StatusAutocommit))
		}
	}
	return out
}

// oneRow returns a complete result set with one row.
func oneRow(caps wire.Capability, row []byte) []byte {
	values, _ := wire.ParseTextRow(row, nil)
	n := max(len(values), 1)
	last := listPackets(caps, 1)
	packets := slices.Concat([][]byte{{byte(n)}}, slices.Repeat(last[:1], n-1), last)
	packets = append(packets, row)
	if caps&wire.ClientDeprecateEOF != 0 {
		packets = append(packets, wire.AppendOK(nil, wire.OK{Status: wire.StatusAutocommit}, caps, true))
	} else {
		packets = append(packets, wire.AppendEOF(nil, 0, wire.StatusAutocommit))
	}
	var out []byte
	for i, p := range packets {
		out = append(out, frame(byte(i+1), p)...)
	}
	return out
}

// fakeTopology creates the databases plain (one shard) and sharded (two shards), with one server
// per shard.
func fakeTopology(t testing.TB, ctx context.Context, server func(testing.TB) string) *topo.Topo {
	t.Helper()
	top := topo.New(mem.New())
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	uid := uint32(100)
	for _, db := range []struct {
		name, vschema string
		shards        []string
	}{
		{"plain", `{"sharded": false, "tables": {"t": {}, "by_mail": {}}}`, []string{"-"}},
		{"sharded",
			`{"sharded": true, "vindexes": {"hash": {"type": "hash"}, "by_mail": {"type": "lookup_unique", "owner": "person",
				"params": {"table": "plain.by_mail", "from": "mail", "to": "kid", "autocommit": "true"}}},
			"tables": {"t": {"column_vindexes": [{"column": "id", "name": "hash"}]}, "u": {"pinned": "00"},
				"person": {"column_vindexes": [{"column": "id", "name": "hash"}, {"column": "mail", "name": "by_mail"}]}}}`, []string{"-80", "80-"}},
	} {
		must(top.CreateKeyspace(ctx, &topov1.Keyspace{Name: &db.name}))
		_, err := top.PutVSchema(ctx, db.name, &topov1.VSchema{Json: &db.vschema}, 0)
		must(err)
		for _, sh := range db.shards {
			uid++
			host, port, err := net.SplitHostPort(server(t))
			must(err)
			n, err := strconv.Atoi(port)
			must(err)
			alias, id, cell, flavor, version, mysqlPort := topo.Alias("zone1", uid), uid, "zone1", "mysql",
				"9.7.4", uint32(n)
			one, serving := uint64(1), true
			must(top.CreateShard(ctx, &topov1.Shard{
				Keyspace: &db.name, Name: &sh, Term: &one, Primary: &alias, Serving: &serving,
			}))
			must(top.CreateTablet(ctx, &topov1.Tablet{
				Alias: &alias, Cell: &cell, Uid: &id, Keyspace: &db.name, Shard: &sh,
				Type: topov1.TabletType_TABLET_TYPE_PRIMARY.Enum(), Host: &host, MysqlPort: &mysqlPort, Flavor: &flavor,
				ServerVersion: &version,
			}))
		}
	}
	return top
}

// fakeGateway serves sessions over a topology of fake servers and returns its address.
func fakeGateway(t testing.TB) string {
	t.Helper()
	return gatewayOver(t, fakeServer)
}

// gatewayOver is like fakeGateway with custom servers.
func gatewayOver(t testing.TB, server func(testing.TB) string) string {
	t.Helper()
	addr, _ := gatewayAndTopology(t, server)
	return addr
}

// gatewayAndTopology is like gatewayOver but also returns the topology.
func gatewayAndTopology(t testing.TB, server func(testing.TB) string) (string, *topo.Topo) {
	t.Helper()
	addr, top, _ := startGateway(t, server)
	return addr, top
}

// startGateway is like gatewayAndTopology but also returns the state that the sessions share.
func startGateway(t testing.TB, server func(testing.TB) string) (string, *topo.Topo, *Shared) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	t.Cleanup(cancel)
	log := slog.New(slog.NewTextHandler(io.Discard, nil))
	top := fakeTopology(t, ctx, server)
	newPool := func(t *topov1.Tablet, _, db string) *pool.Pool {
		return pool.New(pool.Config{
			Dial: client.Config{Addr: topo.ServerAddr(t), User: "app", Database: db}, Max: 10, Wait: testTimeout,
			IdleTimeout: time.Minute,
		})
	}
	targets := discovery.NewWatcher(top, discovery.Config{Log: log, NewPool: newPool})
	done := make(chan struct{})
	go func() { defer close(done); targets.Run(ctx) }()
	t.Cleanup(func() { cancel(); <-done; targets.Close() })
	limit := time.After(testTimeout)
	for !serving(targets.Current()) {
		changed := targets.Changed()
		if serving(targets.Current()) {
			break
		}
		select {
		case <-changed:
		case <-limit:
			t.Fatal("timed out waiting for the topology")
		}
	}
	reg, plans := clients.New(), plancache.New()
	sh := &Shared{
		Targets: targets, Plans: plans, Scopes: route.NewScopes(), Variables: &variables.Config{
			Settings: variables.NewSettingsTable(), MaxUser: 10, WriteTimeout: time.Minute,
		}, Prepared: &prepared.Config{Table: prepared.NewTable(), Max: 100, MaxLong: 1 << 20}, Clients: reg,
		Server: fakeConfig("9.7.4-pelorus"), Cutovers: new(schematrack.Cutovers),
		Backend: &backend.Config{
			Targets: targets, Sequences: exec.NewSequences(), Committer: txn.NewCommitter(log, txn.Hooks{}),
			Merge:        exec.Limits{MaxRows: 1000, MaxBytes: 1 << 20},
			MaxRedoBytes: 1 << 20, WaitPrimary: testTimeout, Log: log,
			HotKeys: hotkeys.New(), MarkerKey: marker.Following(func() string { return "secret" }),
			Crashes: crashguard.New(crashguard.Config{Secret: t.Name, Log: log}),
		},
		Errors:   prometheus.NewCounter(prometheus.CounterOpts{Name: "errors"}),
		Accounts: logins.NewDirectory(0), Rules: new(rules.Set),
		Digests: digests.New(digests.Config{MaxDigests: 64, SlowTime: time.Hour, Log: log}, prometheus.NewRegistry()),
		Limits:  Limits{MaxPacket: 1 << 20, WriteTimeout: time.Minute, IdleTransaction: time.Hour},
		Version: "9.7.4-pelorus", Log: log,
	}
	// The allocation tests also cover a rule that matches, and tracing that samples nothing.
	sh.Rules.Load([]*topov1.QueryRule{{Name: new("r"), User: new("root"), MaxConcurrency: new(uint32(1000))}}, log)
	tracer, err := tracing.Open(ctx, traces.Config{Endpoint: "http://127.0.0.1:1"}, 0, log)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(tracer.Close)
	sh.Tracer = tracer
	// The database list makes the allocation tests cover the checks of grants.
	root := userstest.Record("root", "", grant.ForDatabases([]string{"plain", "sharded"}, false))
	sh.Accounts.Load(map[string]*topov1.User{"root": root})
	return listen(t, func(nc net.Conn) { Serve(ctx, ctx, nc, sh) }), top, sh
}

func serving(snap *discovery.Snapshot) bool {
	for _, name := range []string{"plain", "sharded"} {
		db := snap.Databases[name]
		if db == nil || len(db.Shards) == 0 {
			return false
		}
		for _, sh := range db.Shards {
			if sh.Primary == nil {
				return false
			}
		}
	}
	return true
}

// fakeClient sends raw commands and scans their responses without allocating.
type fakeClient struct {
	c    *client.Conn
	scan wire.Scanner
}

func dialFake(t testing.TB, addr, database string, deprecateEOF bool) *fakeClient {
	t.Helper()
	c, err := client.Dial(t.Context(), client.Config{
		Addr: addr, User: "root", Database: database, DeprecateEOF: deprecateEOF, SessionTrack: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return &fakeClient{c: c}
}

func (f *fakeClient) do(t testing.TB, command []byte) {
	w := f.c.Wire()
	if err := w.WriteRaw(command); err != nil {
		t.Fatal(err)
	}
	f.scan.Reset(wire.ResponseQuery, f.c.Caps())
	for {
		chunk, err := w.Fill()
		if err != nil {
			t.Fatal(err)
		}
		n, done, err := f.scan.Feed(chunk)
		if err != nil {
			t.Fatal(err)
		}
		w.Discard(n)
		if done {
			w.Release()
			break
		}
	}
	if f.scan.IsErr {
		t.Fatalf("the gateway answered with error %d", f.scan.Errno)
	}
}

// steadyWorkloads returns commands that an application typically repeats, with their expected row
// counts.
func steadyWorkloads(t testing.TB, addr string) []struct {
	name     string
	client   *fakeClient
	commands [][]byte
	rows     uint64
} {
	query := func(q string) []byte { return frame(0, append([]byte{wire.ComQuery}, q...)) }
	plain, sharded, old := dialFake(t, addr, "plain", true), dialFake(t, addr, "sharded", true),
		dialFake(t, addr, "sharded", false)
	inTxn := dialFake(t, addr, "sharded", true)
	inTxn.do(t, query("BEGIN"))
	var points [][]byte
	for id := range 16 {
		points = append(points, query(fmt.Sprintf("SELECT c FROM t WHERE id=%d", 1000+id)))
	}
	var executes [][]byte
	handle, err := sharded.c.Prepare(t.Context(), "SELECT c FROM t WHERE id=?")
	if err != nil {
		t.Fatal(err)
	}
	for id := range 16 {
		executes = append(executes,
			frame(0,
				wire.AppendStmtExecute(nil, handle.ID, 0, []wire.Param{
					{Type: wire.TypeLongLong, Raw: binary.LittleEndian.AppendUint64(nil, uint64(1000+id))},
				}, nil, sharded.c.Caps())))
	}
	return []struct {
		name     string
		client   *fakeClient
		commands [][]byte
		rows     uint64
	}{
		{"unsharded text", plain, points, 1},
		{"sharded text", sharded, points, 1},
		{"sharded text with EOF", old, points, 1},
		{"sharded text in a transaction", inTxn, points, 1},
		{"sharded prepared", sharded, executes, 1},
		{"unsharded table of a spread database", sharded, [][]byte{query("SELECT c FROM u WHERE id=7")}, 1},
		{"unsharded write", plain, [][]byte{query("UPDATE t SET c=1 WHERE id=7")}, 0},
	}
}

// TestFootprintOfForwarding checks that the fast path does not allocate in the steady state. The
// count covers the whole process, including the fake client and server, which do not allocate
// either.
func TestFootprintOfForwarding(t *testing.T) {
	if raceEnabled {
		t.Skip("sync.Pool drops items under the race detector")
	}
	t.Run("plain", func(t *testing.T) { expectNoAllocations(t, fakeGateway(t)) })
	t.Run("with another table audited", func(t *testing.T) {
		addr, _, shared := startGateway(t, fakeServer)
		tables := map[string]*catalog.Table{}
		for _, name := range []string{"t", "u", "card"} {
			tables[name] = &catalog.Table{Name: name, Columns: []catalog.Column{
				{Name: "id", Type: catalog.ParseType("int", "")}, {Name: "c", Type: catalog.ParseType("int", "")},
			}}
		}
		mysql, _, err := flavor.Detect("9.7.4")
		if err != nil {
			t.Fatal(err)
		}
		schema := &catalog.Shard{Properties: catalog.Properties{Flavor: mysql}, Tables: tables}
		shared.Targets.SetCatalog(catalog.New(1, catalog.Merge("plain", schema), catalog.Merge("sharded", schema)))
		shared.AuditedTables.Store(new(tableaudit.Choice).Next([]*topov1.AuditedTable{
			{Table: new("plain.card"), Reads: new(true), Writes: new(true)},
			{Table: new("sharded.card"), Reads: new(true), Writes: new(true)},
		}, 1))
		expectNoAllocations(t, addr)
	})
}

func expectNoAllocations(t *testing.T, gateway string) {
	for _, s := range steadyWorkloads(t, gateway) {
		t.Run(s.name, func(t *testing.T) {
			next := 0
			one := func() {
				s.client.do(t, s.commands[next%len(s.commands)])
				next++
			}
			for range 4 * len(s.commands) {
				one() // warm up plans, connections and prepared statements
			}
			if s.client.scan.Rows != s.rows {
				t.Fatalf("%d rows came back, want %d", s.client.scan.Rows, s.rows)
			}
			if n := testing.AllocsPerRun(500, one); n != 0 {
				t.Errorf("%v allocations per query, want none", n)
			}
		})
	}
}

// BenchmarkForward measures one query through the gateway, over loopback, to a fake server.
func BenchmarkForward(b *testing.B) {
	for _, s := range steadyWorkloads(b, fakeGateway(b)) {
		b.Run(s.name, func(b *testing.B) {
			b.ReportAllocs()
			next := 0
			for b.Loop() {
				s.client.do(b, s.commands[next%len(s.commands)])
				next++
			}
		})
	}
}

var probeQuery = []byte(redo.Probe(0))

func isProbe(payload []byte) bool { return bytes.Equal(payload[1:], probeQuery) }

// idleProbeResult is the answer to redo.Probe of a primary without cross-shard transactions.
func idleProbeResult(caps wire.Capability) (reply []byte) {
	row := [][]byte{[]byte(redo.ProbeServer), []byte("1"), []byte("0")}
	packets := [][]byte{wire.AppendColumnCount(nil, len(row), caps)}
	for range row {
		packets = append(packets, wire.AppendColumn(nil, &wire.Column{Type: wire.TypeVarString}, caps))
	}
	end := wire.AppendOK(nil, wire.OK{Status: wire.StatusAutocommit}, caps, true)
	if !caps.Has(wire.ClientDeprecateEOF) {
		end = wire.AppendEOF(nil, 0, wire.StatusAutocommit)
		packets = append(packets, end)
	}
	for i, packet := range append(packets, wire.AppendTextRow(nil, row), end) {
		reply = append(reply, frame(byte(1+i), packet)...)
	}
	return reply
}
