package session

import (
	"bytes"
	"errors"
	"net"
	"sync/atomic"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// scriptedServer is a fake server that responds with OK by default and tracks the transaction
// status.
type scriptedServer struct {
	// onQuery is called with each statement before the response. onDisconnect is called with the ID
	// of a session that the server closed. Both may be nil.
	onQuery      func(sql []byte)
	onDisconnect func(id uint32)
	// neverDisconnect disables the scripted disconnects. By default, a statement that contains
	// "vanish" closes the session. A statement that contains "goodbye", or a COMMIT after one that
	// contains "doomed", gets a shutdown error before the close.
	neverDisconnect bool
	// respond overrides the response to a statement. A nil result means the default response.
	respond func(id uint32, sql string) *scriptedResponse
	// resets counts COM_RESET_CONNECTION commands. If it is nil, that command closes the
	// connection.
	resets *atomic.Int32
}

// scriptedResponse is an error, a row, a LOCAL INFILE request or, by default, an OK packet.
type scriptedResponse struct {
	my   *wire.MySQLError
	row  []byte
	file bool
	ok   wire.OK
	// closeAfter closes the session after the response.
	closeAfter bool
}

// send writes the response.
func (a *scriptedResponse) send(c *wire.Conn, caps wire.Capability, status uint16) error {
	a.ok.Status |= status
	packet := frame(1, wire.AppendOK(nil, a.ok, caps, false))
	switch {
	case a.my != nil:
		packet = frame(1, wire.AppendErr(nil, a.my))
	case a.row != nil:
		packet = oneRow(caps, a.row)
	case a.file:
		if err := c.WriteRaw(frame(1, []byte("\xfbfile"))); err != nil {
			return err
		}
		c.SetSeq(2)
		for {
			data, err := c.ReadPacket()
			if err != nil {
				return err
			}
			if len(data) == 0 {
				break
			}
		}
		packet[3] = c.Seq()
	}
	return c.WriteRaw(packet)
}

// disconnectingServer starts a scriptedServer with the default disconnect behavior.
func disconnectingServer(t testing.TB) string { return scriptedServer{}.start(t) }

func (m scriptedServer) start(t testing.TB) string {
	var ids atomic.Uint32
	return listen(t, func(nc net.Conn) {
		id := ids.Add(1)
		disconnected := m.serve(nc, id)
		_ = nc.Close() // it may be closed already
		if disconnected && m.onDisconnect != nil {
			m.onDisconnect(id)
		}
	})
}

// serve handles one connection until either side closes it.
func (m scriptedServer) serve(nc net.Conn, id uint32) (disconnected bool) {
	c, login, err := greet(nc, id)
	if err != nil {
		return false
	}
	var open, doomed bool
	for {
		payload, _, err := c.ReadCommand()
		if err == nil && payload[0] == wire.ComResetConnection && m.resets != nil {
			m.resets.Add(1)
			payload = []byte{wire.ComQuery}
		}
		if err == nil && payload[0] == wire.ComInitDB { // it gets the OK of an empty statement
			payload = []byte{wire.ComQuery}
		}
		if err != nil || payload[0] != wire.ComQuery {
			return false
		}
		// A server ignores the comment that labels a write.
		payload, _, _ = bytes.Cut(payload, []byte("\n/* pelorus "))
		if m.onQuery != nil {
			m.onQuery(payload[1:])
		}
		contains := func(word string) bool { return bytes.Contains(payload, []byte(word)) }
		if !m.neverDisconnect && contains("vanish") {
			return true
		}
		if !m.neverDisconnect && (contains("goodbye") || doomed && contains("COMMIT")) {
			my := &wire.MySQLError{Errno: 1053, State: "08S01", Message: "Server shutdown in progress"}
			_ = c.WriteRaw(frame(1, wire.AppendErr(nil, my))) // the gateway may be gone
			return true
		}
		open = contains("START TRANSACTION") || open && !contains("COMMIT") && !contains("ROLLBACK")
		doomed = doomed || contains("doomed")
		status := wire.StatusAutocommit
		if open {
			status |= wire.StatusInTrans
		}
		reply := frame(1, wire.AppendOK(nil, wire.OK{Status: status, Affected: 1}, login.Caps, false))
		if m.respond != nil {
			if a := m.respond(id, string(payload[1:])); a != nil {
				if err := a.send(c, login.Caps, status); err != nil || a.closeAfter {
					return false
				}
				continue
			}
		}
		if contains("read_only") || contains("GET_LOCK") {
			reply = oneRow(login.Caps, []byte("\x010"))
		}
		if isProbe(payload) {
			reply = idleProbeResult(login.Caps)
		}
		if err := c.WriteRaw(reply); err != nil {
			return false
		}
	}
}

// TestServerDisconnectDuringWrite checks that a write interrupted by a server shutdown is reported
// as having an unknown outcome. A write in an uncommitted transaction is reported as rolled back.
func TestServerDisconnectDuringWrite(t *testing.T) {
	const unknown, rolledBack = 1180, 1213
	addr := gatewayOver(t, disconnectingServer)
	for name, tt := range map[string]struct {
		statements []string // all but the last one succeed
		want       uint16
	}{
		"a write": {[]string{"INSERT INTO t VALUES ('goodbye')"}, unknown},
		"a write on a reserved connection": {[]string{"SELECT GET_LOCK('x', 1)", "INSERT INTO t VALUES ('goodbye')"},
			unknown},
		"a write that assigns": {[]string{"INSERT INTO t VALUES (@a := 'goodbye')"}, unknown},
		"a COMMIT":             {[]string{"BEGIN", "INSERT INTO t VALUES ('doomed')", "COMMIT"}, unknown},
		"a write before the COMMIT": {[]string{
			"BEGIN", "INSERT INTO t VALUES (1)", "INSERT INTO t VALUES ('goodbye')",
		}, rolledBack},
		"DDL":                    {[]string{"CREATE TABLE goodbye (a INT)"}, unknown},
		"DDL without autocommit": {[]string{"SET autocommit = 0", "CREATE TABLE goodbye (a INT)"}, unknown},
		"an implicit COMMIT":     {[]string{"BEGIN", "INSERT INTO t VALUES ('doomed')", "BEGIN"}, unknown},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, err := client.Dial(t.Context(), client.Config{Addr: addr, User: "root", Database: "plain"})
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			for i, sql := range tt.statements {
				_, _, err := c.QueryAll(t.Context(), sql)
				if i < len(tt.statements)-1 {
					if err != nil {
						t.Fatalf("%s: %v", sql, err)
					}
					continue
				}
				var my *wire.MySQLError
				if !errors.As(err, &my) || my.Errno != tt.want {
					t.Errorf("%s: %v, want error %d", sql, err, tt.want)
				}
			}
		})
	}
}
