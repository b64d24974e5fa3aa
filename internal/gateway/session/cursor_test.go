package session

import (
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// TestCursorOutlivesLateKill checks that a cursor remains usable if KILL QUERY arrives after the
// server has opened it.
func TestCursorOutlivesLateKill(t *testing.T) {
	executing, killed := make(chan struct{}), make(chan struct{})
	var once sync.Once
	addr := gatewayOver(t, func(t testing.TB) string {
		return listen(t, func(nc net.Conn) {
			defer nc.Close()
			c, login, err := greet(nc, 1)
			for err == nil {
				var p []byte
				if p, _, err = c.ReadCommand(); err != nil {
					return
				}
				reply := frame(1, wire.AppendOK(nil, wire.OK{Status: wire.StatusAutocommit}, login.Caps, false))
				switch p[0] {
				case wire.ComStmtPrepare:
					reply = frame(1, []byte{0, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0})
				case wire.ComStmtExecute:
					close(executing)
					<-killed
					reply = frame(1, []byte{1})
					reply = append(reply, frame(2, listPackets(login.Caps, 1)[0])...)
					reply = append(reply,
						frame(3, wire.AppendEOF(nil, 0, wire.StatusAutocommit|wire.StatusCursorExists))...)
				case wire.ComStmtFetch:
					reply = frame(1, wire.AppendEOF(nil, 0, wire.StatusAutocommit|wire.StatusLastRowSent))
				case wire.ComStmtClose:
					continue
				case wire.ComQuery:
					switch sql := string(p[1:]); {
					case strings.HasPrefix(sql, "KILL"):
						once.Do(func() { close(killed) })
					case strings.Contains(sql, "read_only"):
						reply = oneRow(login.Caps, []byte("\x010"))
					}
				}
				err = c.WriteRaw(reply)
			}
		})
	})
	c, other := mustDial(t, addr, "plain"), mustDial(t, addr, "plain")
	st, err := c.Prepare(t.Context(), "SELECT a FROM t")
	if err != nil {
		t.Fatal(err)
	}
	var killing sync.WaitGroup
	killing.Go(func() {
		<-executing
		// If this fails, OpenCursor never gets a response.
		_, _ = other.Exec(t.Context(), fmt.Sprintf("KILL QUERY %d", c.ConnectionID()))
	})
	rows, err := st.OpenCursor(t.Context())
	killing.Wait()
	if err != nil {
		t.Fatal(err)
	}
	cols := rows.Columns()
	if err := rows.Close(); err != nil {
		t.Fatal(err)
	}
	if rows, err = st.Fetch(t.Context(), 1, cols); err == nil {
		err = rows.Close()
	}
	if err != nil {
		t.Error(err)
	}
}
