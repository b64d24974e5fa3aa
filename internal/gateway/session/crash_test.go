package session

import (
	"bytes"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// crashingServer is a fake. It closes the connection of each statement with the word "poison", and
// after it has answered one with "farewell". It always claims to have just restarted.
func crashingServer(t testing.TB, crashes *atomic.Int32) string {
	return listen(t, func(nc net.Conn) {
		defer nc.Close()
		c, login, err := greet(nc, 1)
		for err == nil {
			var payload []byte
			if payload, _, err = c.ReadCommand(); err != nil {
				return
			}
			reply := frame(1, wire.AppendOK(nil, wire.OK{Status: wire.StatusAutocommit}, login.Caps, false))
			switch {
			case bytes.Contains(payload, []byte("poison")):
				crashes.Add(1)
				return
			case bytes.Contains(payload, []byte("farewell")):
				_ = c.WriteRaw(frame(1, wire.AppendOK(nil, wire.OK{Status: wire.StatusInTrans}, login.Caps, false)))
				return
			case isProbe(payload):
				reply = idleProbeResult(login.Caps)
			case bytes.Contains(payload, []byte("Uptime")): // -1 offsets the allowance for rounding
				reply = oneRow(login.Caps, []byte("\x06Uptime\x02-1"))
			case bytes.HasPrefix(payload[1:], []byte("SELECT")):
				reply = oneRow(login.Caps, []byte("\x010"))
			}
			err = c.WriteRaw(reply)
		}
	})
}

// A client retries each statement four times. Only two attempts may reach a server.
func TestCrashingStatementIsBlocked(t *testing.T) {
	const read = "SELECT 'poison' FROM t WHERE id = 1"
	for name, tt := range map[string]struct {
		before, sql string
		prepares    bool
		first       errcode.Code
	}{
		"read":        {sql: read, first: errcode.CrashSuspected},
		"familiar":    {before: "SELECT 'food' FROM t WHERE id = 1", sql: read, first: errcode.CrashBlocked},
		"prepare":     {sql: read, prepares: true, first: errcode.CrashSuspected},
		"any shard":   {sql: "SELECT MD5('poison')", first: errcode.CrashSuspected},
		"variable":    {sql: "SET @a = MD5('poison')", first: errcode.CrashSuspected},
		"transaction": {before: "BEGIN", sql: read, first: errcode.TxnRolledBack},
		"write":       {sql: "UPDATE t SET c = 'poison' WHERE id = 1", first: errcode.OutcomeUnknownClose},
		"call":        {before: "USE plain", sql: "CALL poison()", first: errcode.OutcomeUnknownClose},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var crashes atomic.Int32
			addr := gatewayOver(t, func(t testing.TB) string { return crashingServer(t, &crashes) })
			var results []string
			for range 4 {
				c, err := client.Dial(t.Context(), client.Config{Addr: addr, User: "root", Database: "sharded"})
				if err != nil {
					t.Fatal(err)
				}
				for i := 0; i < 3 && tt.before != ""; i++ {
					if _, err := c.Exec(t.Context(), tt.before); err != nil {
						t.Fatal(err)
					}
				}
				if tt.prepares {
					_, err = c.Prepare(t.Context(), tt.sql)
				} else {
					_, err = c.Exec(t.Context(), tt.sql)
				}
				results = append(results, fmt.Sprint(err))
				_ = c.Close()
			}
			isBlocked := strings.Contains(results[3], errcode.CrashBlocked.String())
			if crashes.Load() != 2 || !strings.Contains(results[0], tt.first.String()) || !isBlocked {
				t.Errorf("%d crashes:\n%s", crashes.Load(), strings.Join(results, "\n"))
			}
		})
	}
}

func TestStatementAfterCrashIsNotBlamed(t *testing.T) {
	addr := gatewayOver(t, func(t testing.TB) string { return crashingServer(t, new(atomic.Int32)) })
	c, err := client.Dial(t.Context(), client.Config{Addr: addr, User: "root", Database: "plain"})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for range 10 {
		for _, sql := range []string{"BEGIN", "UPDATE t SET c = 'farewell'"} {
			if _, err := c.Exec(t.Context(), sql); err != nil {
				t.Fatal(err)
			}
		}
		_, err := c.Exec(t.Context(), "SELECT c FROM t")
		if got := fmt.Sprint(err); !strings.Contains(got, errcode.TxnRolledBack.String()) {
			t.Fatal(got)
		}
	}
}
