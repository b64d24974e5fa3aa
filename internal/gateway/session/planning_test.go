package session

import (
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// TestCostlyPlanningWaitsForItsUser checks that only a costly statement needs its user's turn, and
// that its time limit and KILL end the wait.
func TestCostlyPlanningWaitsForItsUser(t *testing.T) {
	addr, _, shared := startGateway(t, fakeServer)
	c := mustDial(t, addr, "sharded")
	costly := "SELECT 1 AS `v `"
	for range 40 {
		costly = "SELECT d.*, d.* FROM (" + costly + ") d"
	}
	expect := func(sql string, want uint16) {
		t.Helper()
		if _, err := c.Exec(t.Context(), sql); errno.Of(err) != want || want == 0 && err != nil {
			t.Errorf("%.40s: got %v, want error %d", sql, err, want)
		}
	}
	expect("SET @a = 1", 0) // the session has now logged in
	client := shared.Clients.List()[0]
	endTurn, err := shared.planningTurns.Take(t.Context(), client.User())
	if err != nil {
		t.Fatal(err)
	}
	expect("SELECT c FROM t WHERE id = 1", 0)
	expect(strings.Replace(costly, "SELECT", "SELECT /*+ MAX_EXECUTION_TIME(1) */", 1), errno.QueryTimeout)

	// A kill that arrives before the statement has no effect, so it is repeated.
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		expect(costly, errno.Interrupted)
	}()
	for done := false; !done && retry.Sleep(t.Context(), time.Millisecond) == nil; {
		select {
		case <-answered:
			done = true
		default:
			client.Session().Kill(true)
		}
	}

	endTurn()
	// Take would wait for ever if the statement kept the turn.
	expect(costly, errno.SelectTooBig)
	endTurn, err = shared.planningTurns.Take(t.Context(), client.User())
	if err != nil {
		t.Fatal(err)
	}
	endTurn()
}
