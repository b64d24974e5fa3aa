package gateway

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/gateway/overload"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// TestCommandIsNotShedAfterItsWrite floods the queue for gathers with joins of many digests. A
// client repeats a shed command, so a join that follows a write in one command has to wait instead.
func TestCommandIsNotShedAfterItsWrite(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixtureWith(t, flavor, func(c *Config) { c.GatherConcurrency, c.PoolWait = 1, time.Hour })
		const join = "SELECT RANK() OVER (ORDER BY a.v) AS r%d FROM sbtest1 a JOIN sbtest1 b ON a.id < b.id"
		const write = "UPDATE sbtest1 SET v = v + 1 WHERE id = 1"
		writer := b.dial(t, "shop")
		expectAll(t, writer, "CREATE TABLE sbtest1 (id bigint PRIMARY KEY, v int)",
			"INSERT INTO sbtest1 VALUES (1, 0), (4, 0)")
		flood := make([]*client.Conn, 200)
		for i := range flood {
			flood[i] = b.dial(t, "shop")
			mustExec(t, flood[i], write) // it must not protect the session's next command
		}
		gathers := b.gw.shared.Backend.Gather
		onlySlot, err := gathers.Admit(t.Context(), new(overload.Statement), false)
		if err != nil {
			t.Fatal(err)
		}

		var running sync.WaitGroup
		defer running.Wait()
		release := sync.OnceFunc(onlySlot.Release)
		defer release()
		running.Go(func() {
			if got := runLine(writer, fmt.Sprintf(write+"; "+join, 0)); strings.Contains(got, "error") {
				t.Errorf("the command that has written gets %s", got)
			}
		})
		b.await(t, "the writer's join waits", func() bool { return gathers.Waiting() == 1 })
		// In each round, the writer stays in a flood for as long as it takes to shed the others.
		var shed atomic.Int64
		for i, c := range flood {
			running.Go(func() {
				for range 2 {
					if strings.Contains(runLine(c, fmt.Sprintf("SELECT 1; "+join, i)), "error 1041") {
						shed.Add(1)
					}
				}
			})
		}
		b.await(t, "the second round is being shed", func() bool { return shed.Load() > int64(len(flood)) })
		release()
		running.Wait()
		expect(t, writer, "SELECT v FROM sbtest1 WHERE id = 1", fmt.Sprint(len(flood)+1))
	})
}
