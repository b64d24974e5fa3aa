package manyshards

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/bootstrap"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// ownName is a literal for which a simulated server returns the name of its shard.
const ownName = "'the name of this shard'"

// result is the response to a statement. It has no columns if that returns no rows.
type result struct {
	columns []wire.Column
	rows    [][]client.Value
	err     error
}

// execute answers a statement on a tablet.
func (s *simulator) execute(tab *tablet, sql string) result {
	words := parse.Lexemes([]byte(sql), parse.Mode{Version: parse.AnyVersion})
	switch {
	case strings.Contains(sql, ownName):
		return oneRow(tab.record.GetShard())
	// No position ever advances, so every stream has caught up.
	case strings.HasPrefix(sql, strings.TrimSuffix(move.ReadStreamSQL(""), value.String(""))):
		return oneRow("0", tab.upstream.position, copier.CopiedProgress)
	case words.Is("SELECT", "WITH", "SHOW", "CALL", "XA"):
		return tab.model.read(sql)
	case words.Is("SET", "USE", "DO", "BEGIN", "START", "COMMIT", "ROLLBACK"):
		return result{}
	}
	s.mu.Lock()
	tab.writes = append(tab.writes, sql)
	s.mu.Unlock()
	if words.Is("CREATE", "ALTER", "DROP") && words.At(1).Word == "TABLE" {
		return tab.model.define(sql)
	}
	s.logOnce("ignored " + sql)
	return result{}
}

func oneRow(values ...string) result {
	r := result{rows: make([][]client.Value, 1)}
	for _, v := range values {
		r.columns = append(r.columns, wire.Column{
			Name: "value", Type: wire.TypeVarString, Charset: uint16(wire.CharsetUTF8MB4), Length: 1024,
		})
		r.rows[0] = append(r.rows[0], client.Value(v))
	}
	return r
}

// model is a real server with the schema of many simulated ones, and without rows. It answers their
// queries, so that the simulator need not know what gateways and workflows ask.
type model struct {
	version, position string

	mu   sync.Mutex
	conn *client.Conn
	// reads holds the results since readsSince, and definitions those of all DDL.
	reads, definitions map[string]result
	readsSince         time.Time
}

func startModel(t *testing.T) *model {
	ctx := t.Context()
	server := servers.Start(t, servers.MySQL)
	conn, err := client.Dial(ctx, client.Config{Network: "unix", Addr: server.Socket, User: "root"})
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	// The first statement gives the server a position, which then stays the same.
	must(t, conn.ExecAll(ctx, "CREATE DATABASE "+keyspace, "USE "+keyspace, "SET sql_log_bin = 0"))
	root := dba.Config{Network: "unix", Addr: server.Socket, User: "root"}
	// SetUp creates the DBA account only through another pool than the provisioner's own.
	own, other := dba.Open(root), dba.Open(root)
	defer own.Close()
	defer other.Close()
	provisioner := bootstrap.NewProvisioner(own, credentials.Generate(), false)
	must(t, provisioner.SetUp(ctx, other, server.Binary().Flavor, keyspace))
	must(t, conn.ExecAll(ctx, "CREATE PROCEDURE "+gatewayfence.ReadProcedure+gatewayfence.ReadDefinition()))
	_, rows, err := conn.QueryAll(ctx, "SELECT @@GLOBAL.gtid_executed")
	must(t, err)
	return &model{
		version: conn.ServerVersion(), position: rows[0][0].String(), conn: conn,
		reads: map[string]result{}, definitions: map[string]result{},
	}
}

// read answers a query. All tablets get the same result for a second, or until the next DDL.
func (m *model) read(sql string) result {
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Since(m.readsSince) > time.Second {
		clear(m.reads)
		m.readsSince = time.Now()
	}
	if _, known := m.reads[sql]; !known {
		m.reads[sql] = m.run(sql)
	}
	return m.reads[sql]
}

// define runs DDL for the first tablet that receives it. The others get the same result.
func (m *model) define(sql string) result {
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, known := m.definitions[sql]; !known {
		m.definitions[sql] = m.run(sql)
		clear(m.reads)
	}
	return m.definitions[sql]
}

func (m *model) run(sql string) (r result) {
	// The context is not the caller's, because canceling a statement closes the connection.
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	r.columns, r.rows, r.err = m.conn.QueryAll(ctx, sql)
	return r
}

// anyAccount knows every user.
type anyAccount struct{}

func (anyAccount) Account(string) (wire.Account, bool) { return wire.Account{}, true }

// acceptSessions serves the MySQL protocol for a tablet until the listener is closed.
func (s *simulator) acceptSessions(l net.Listener, tab *tablet) {
	cfg := &wire.ServerConfig{
		Version: tab.model.version, Charset: wire.CharsetUTF8MB4, DefaultAuth: wire.PluginNative, Auth: anyAccount{},
		Caps: wire.ClientMySQL | wire.ClientLongFlag | wire.ClientTransactions | wire.ClientMultiResults |
			wire.ClientConnectWithDB | wire.ClientFoundRows | wire.ClientDeprecateEOF | wire.ClientSessionTrack,
		// This accepts a login without checking its password.
		Check: func(wire.Proof) (bool, error) { return true, nil },
	}
	for id := uint32(1); ; id++ {
		socket, err := l.Accept()
		if err != nil {
			s.logOnce("stopped listening: " + err.Error())
			return
		}
		s.running.Go(func() {
			defer socket.Close()
			defer context.AfterFunc(s.t.Context(), func() { _ = socket.Close() })()
			s.serveSession(wire.NewConn(socket, 1<<24), id, cfg, tab)
		})
	}
}

func (s *simulator) serveSession(conn *wire.Conn, id uint32, cfg *wire.ServerConfig, tab *tablet) {
	login, conn, err := wire.ServerHandshake(conn, id, cfg)
	for err == nil {
		var command []byte
		if command, _, err = conn.ReadCommand(); err != nil {
			return
		}
		switch command[0] {
		case wire.ComQuit:
			return
		case wire.ComQuery:
			err = respond(conn, login.Caps, s.execute(tab, string(command[1:])))
		case wire.ComChangeUser:
			login, err = wire.ServerChangeUser(conn, command[1:], login, cfg)
		case wire.ComInitDB, wire.ComPing, wire.ComResetConnection:
			err = respond(conn, login.Caps, result{})
		default:
			s.logOnce(fmt.Sprintf("refused command %#x", command[0]))
			err = respond(conn, login.Caps, result{err: wire.Errorf(errno.UnknownCommand, "Unknown command")})
		}
	}
}

func respond(conn *wire.Conn, caps wire.Capability, r result) error {
	for _, packet := range r.packets(caps) {
		if err := conn.WritePacket(packet); err != nil {
			return err
		}
	}
	return conn.Flush()
}

func (r result) packets(caps wire.Capability) [][]byte {
	ok := wire.OK{Status: wire.StatusAutocommit}
	if r.err != nil {
		failure, fromServer := errors.AsType[*wire.MySQLError](r.err)
		if !fromServer {
			failure = wire.Errorf(errno.ServerShutdown, "%v", r.err)
		}
		return [][]byte{wire.AppendErr(nil, failure)}
	}
	if len(r.columns) == 0 {
		return [][]byte{wire.AppendOK(nil, ok, caps, false)}
	}
	packets := [][]byte{wire.AppendColumnCount(nil, len(r.columns), caps)}
	for i := range r.columns {
		packets = append(packets, wire.AppendColumn(nil, &r.columns[i], caps))
	}
	end := wire.AppendOK(nil, ok, caps, true)
	if !caps.Has(wire.ClientDeprecateEOF) {
		end = wire.AppendEOF(nil, 0, ok.Status)
		packets = append(packets, end)
	}
	for _, row := range r.rows {
		packets = append(packets, wire.AppendTextRow(nil, client.Raw(row)))
	}
	return append(packets, end)
}
