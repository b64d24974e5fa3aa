package gather

import (
	"context"
	"errors"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
)

const sessionSettings = "SET NAMES latin1"

// fakeServer records statements. It responds with OK, unless respond returns an error or warnings.
type fakeServer struct {
	mu       sync.Mutex
	received []string
	respond  func(sql string) (warnings uint16, err *wire.MySQLError)
}

func (*fakeServer) Account(string) (wire.Account, bool) { return wire.Account{}, true }

func (f *fakeServer) serve(listener net.Listener) {
	socket, err := listener.Accept()
	if err != nil {
		return
	}
	defer socket.Close()
	login, conn, err := wire.ServerHandshake(wire.NewConn(socket, 1<<24), 1, &wire.ServerConfig{
		Version: "9.7.4", Charset: 45, DefaultAuth: wire.PluginNative, Auth: f,
		Caps: wire.ClientMySQL | wire.ClientProtocol41 | wire.ClientSecureConnection | wire.ClientPluginAuth,
	})
	for err == nil {
		var command []byte
		command, _, err = conn.ReadCommand()
		if err != nil || command[0] != wire.ComQuery {
			return
		}
		sql := string(command[1:])
		f.mu.Lock()
		f.received = append(f.received, sql)
		f.mu.Unlock()
		warnings, failure := f.respond(sql)
		packet := wire.AppendOK(nil, wire.OK{Warnings: warnings}, login.Caps, false)
		if failure != nil {
			packet = wire.AppendErr(nil, failure)
		}
		err = errors.Join(conn.WritePacket(packet), conn.Flush())
	}
}

// take returns the statements since the last call.
func (f *fakeServer) take() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	received := f.received
	f.received = nil
	return received
}

// failing makes the statements with a prefix give warnings, or an error if number is not 0.
func failing(prefix string, warnings, number uint16) *fakeServer {
	return &fakeServer{respond: func(sql string) (uint16, *wire.MySQLError) {
		switch {
		case !strings.HasPrefix(sql, prefix):
			return 0, nil
		case number == 0:
			return warnings, nil
		}
		return 0, &wire.MySQLError{Errno: number, State: "HY000", Message: "failed"}
	}}
}

func healthy() *fakeServer { return failing("", 0, 0) }

func (f *fakeServer) workspace(t *testing.T, shared bool) *Workspace {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	go f.serve(listener)
	conn, err := client.Dial(t.Context(), client.Config{Addr: listener.Addr().String(), User: "app"})
	must(t, err)
	t.Cleanup(func() { _ = conn.Kill() })
	f.take()
	return NewWorkspace(conn, sessionSettings, shared)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func oneColumn(typ string) *Table { return &Table{Name: "t", Columns: []Column{column("c", typ, "")}} }

// load writes one row for each value, and sends everything.
func load(ctx context.Context, w *Workspace, table *Table, values ...string) error {
	writer := w.Writer(table, 0, 1)
	for _, v := range values {
		if err := writer.Add(ctx, [][]byte{[]byte(v)}); err != nil {
			return err
		}
	}
	return errors.Join(writer.Close(ctx, int64(len(values))), w.Ready(ctx))
}

// wantPrefixes checks that the statements start with the prefixes.
func wantPrefixes(t *testing.T, got []string, prefixes ...string) {
	t.Helper()
	if !slices.EqualFunc(got, prefixes, strings.HasPrefix) {
		t.Errorf("got %.80q, want %q", got, prefixes)
	}
}

func TestSmallTablesWaitForReady(t *testing.T) {
	server := healthy()
	w := server.workspace(t, false)
	table := oneColumn("int")
	// The second source answers first. Its rows must still sort last.
	for _, source := range []int{1, 0} {
		writer := w.Writer(table, source, 2)
		must(t, writer.Add(t.Context(), [][]byte{[]byte("7")}))
		must(t, writer.Add(t.Context(), [][]byte{nil}))
		must(t, writer.Close(t.Context(), 4))
	}
	wantPrefixes(t, server.take())

	must(t, w.Ready(t.Context()))
	const insert = "INSERT INTO `t` (_pelorus_row,`c`) VALUES "
	wantPrefixes(t, server.take(), "SET "+exact.StoreSettings+", autocommit = 1", "SET SESSION TRANSACTION READ WRITE",
		"CREATE TEMPORARY TABLE `t`", insert+"(1099511627777,7),(1099511627778,NULL)", insert+"(1,7),(2,NULL)",
		"SET sql_mode = DEFAULT", sessionSettings)
}

func TestPooledConnectionGetsItsSettingsBack(t *testing.T) {
	server := healthy()
	w := server.workspace(t, false)
	must(t, load(t.Context(), w, oneColumn("int"), "1"))
	if !w.Close(t.Context()) {
		t.Error("the connection was given up")
	}
	received := server.take()
	wantPrefixes(t, received[len(received)-3:], "DROP TEMPORARY TABLE", "SET sql_mode = DEFAULT", sessionSettings)
}

func TestSharedConnectionKeepsItsTransaction(t *testing.T) {
	server := healthy()
	w := server.workspace(t, true)
	table := oneColumn("int")
	table.Clone = "original"
	must(t, load(t.Context(), w, table, "1"))
	w.Retire()
	if !w.Close(t.Context()) {
		t.Error("the session's own connection was given up")
	}
	received := server.take()
	for _, sql := range received {
		if regexp.MustCompile("autocommit|COMMIT|TRANSACTION|lock_wait").MatchString(sql) {
			t.Errorf("%s ran on the session's connection", sql)
		}
	}
	wantPrefixes(t, received[len(received)-3:], "DROP TEMPORARY TABLE", "SET sql_mode = DEFAULT", sessionSettings)
}

func TestChangedValuesFail(t *testing.T) {
	for _, c := range []struct {
		name, typ, value string
		server           *fakeServer
		fails            bool
	}{
		{"truncated value", "int", "0", failing("INSERT", 1, 0), true},
		{"duplicate key", "int", "1", failing("INSERT", 0, errno.DuplicateEntry), true},
		{"warning about the definition", "int", "1", failing("CREATE", 1, 0), false},
		{"error value of an ENUM", "enum('a')", "0", failing("INSERT", 1, 0), false},
		{"a second warning", "enum('a')", "0", failing("INSERT", 2, 0), true},
		{"valid ENUM", "enum('a')", "1", failing("INSERT", 1, 0), true},
	} {
		w := c.server.workspace(t, false)
		err := load(t.Context(), w, oneColumn(c.typ), c.value)
		if (err != nil) != c.fails || errcode.Has(err, errcode.GatherValue) != c.fails {
			t.Errorf("%s: got %v", c.name, err)
		}
		c.server.take()
		if !w.Close(t.Context()) || !slices.Contains(c.server.take(), "DROP TEMPORARY TABLE IF EXISTS `t`") {
			t.Errorf("%s: the table was not dropped", c.name)
		}
	}
}

func TestNothingIsSentAfterAFailure(t *testing.T) {
	server := failing("CREATE", 0, errno.TableExists)
	w := server.workspace(t, false)
	for range 2 {
		server.take()
		if err := load(t.Context(), w, oneColumn("int"), "1"); !errno.Is(err, errno.TableExists) {
			t.Errorf("got %v", err)
		}
	}
	wantPrefixes(t, server.take())
}

func TestStatementsAreBounded(t *testing.T) {
	server := healthy()
	w := server.workspace(t, false)
	values := slices.Repeat([]string{strings.Repeat("a", 1000)}, 500)
	values = append(values, strings.Repeat("b", 3*chunkBytes+1))
	must(t, load(t.Context(), w, oneColumn("longblob"), values...))
	inserts := 0
	for _, sql := range server.take() {
		if len(sql) > 2*chunkBytes+100 {
			t.Errorf("a statement has %d bytes: %.40s", len(sql), sql)
		}
		if strings.HasPrefix(sql, "INSERT") {
			inserts++
			values = append(values, sql)
		}
	}
	last := values[len(values)-1]
	if inserts < 4 || !strings.HasSuffix(last, "(501,CONCAT(x'',@_pelorus_1,@_pelorus_2,@_pelorus_3,@_pelorus_4))") {
		t.Errorf("%d batches, of which the last ends with %q", inserts, last[len(last)-80:])
	}
	w.Close(t.Context())
	received := server.take()
	wantPrefixes(t, received[len(received)-3:],
		"SET @_pelorus_1 = NULL,@_pelorus_2 = NULL,@_pelorus_3 = NULL,@_pelorus_4",
		"SET sql_mode = DEFAULT", sessionSettings)
}

func TestConnectionReuse(t *testing.T) {
	readOnly := func() *fakeServer { return failing("DROP", 0, errno.ReadOnlyTransaction) }
	for _, c := range []struct {
		name     string
		server   *fakeServer
		shared   bool
		bytes    int
		lose     bool
		reusable bool
	}{
		{name: "small table", server: healthy(), bytes: 1, reusable: true},
		{name: "large table", server: healthy(), bytes: maxReusedBytes + 1},
		{name: "lost connection", server: healthy(), bytes: 1, lose: true},
		{name: "failed drop", server: readOnly(), bytes: 1},
		{name: "read-only transaction", server: readOnly(), shared: true, bytes: 1, reusable: true},
	} {
		w := c.server.workspace(t, c.shared)
		if c.lose {
			must(t, w.conn.Kill())
		}
		err := load(t.Context(), w, oneColumn("longblob"), strings.Repeat("a", c.bytes))
		if (err != nil) != c.lose || w.Lost() != c.lose {
			t.Errorf("%s: got %v; lost: %v", c.name, err, w.Lost())
		}
		if got := w.Close(t.Context()); got != c.reusable {
			t.Errorf("%s: reusable is %v", c.name, got)
		}
	}
}
