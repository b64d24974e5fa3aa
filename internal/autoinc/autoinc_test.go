package autoinc

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func dial(t *testing.T, s *servers.Server, user string) Server {
	t.Helper()
	c, err := client.Dial(t.Context(), client.Config{Addr: s.Addr, User: user, InitSQL: []string{SessionSQL}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return func(_ context.Context, sql string) (res Result, _ error) {
		rows, err := c.Query(t.Context(), sql)
		if err != nil {
			return res, err
		}
		if rows.Next() {
			res.Value = string(rows.Values()[0])
		}
		err = rows.Close()
		res.Affected, res.InsertID = rows.OK().Affected, rows.OK().InsertID
		return res, err
	}
}

func TestCounters(t *testing.T) {
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		admin := dial(t, s, "root")
		run := func(sql string) string {
			res, err := admin(t.Context(), sql)
			if err != nil {
				t.Fatal(err)
			}
			return res.Value
		}
		run("CREATE DATABASE _pelorus")
		run("CREATE TABLE " + Store + " (name varbinary(64) PRIMARY KEY, value varbinary(1024))")
		run("CREATE " + ViewDefinition)
		run("CREATE TABLE _pelorus.t (id BIGINT AUTO_INCREMENT PRIMARY KEY)")
		var gateways [3]Counters
		var tables [3]Table
		for i := range tables {
			tables[i] = Table{
				Database: "_pelorus", Name: "t", Column: "id", Max: math.MaxInt64, Shards: []Server{dial(t, s, "root")},
			}
			tables[i].Records = tables[i].Shards[0]
		}
		one := Request{Series: Series{1, 1}, Count: 1}
		next := func(i int) uint64 {
			n, err := gateways[i].Next(t.Context(), &tables[i], one)
			if err != nil {
				t.Error(err)
			}
			return n
		}

		// Leases leave no gaps while there is one gateway.
		last := uint64(0)
		for last < 2000 || !strings.Contains(run("SELECT value FROM "+Store), " ") {
			last++
			if next(0) != last || last > 1e6 {
				t.Fatalf("value %d was skipped, or no lease was taken", last)
			}
		}
		run(fmt.Sprintf("INSERT INTO _pelorus.t VALUES (%d)", last+1))
		gateways[1].Advance(t.Context(), &tables[1], last+1)
		if next(0) <= last+1 {
			t.Error("a leased value was generated after another gateway had stored it")
		}

		// The last gateway runs every statement twice, as after a lost response.
		once := tables[2].Records
		tables[2].Records = func(ctx context.Context, sql string) (Result, error) {
			_, first := once(ctx, sql)
			res, err := once(ctx, sql)
			return res, errors.Join(first, err)
		}
		var seen sync.Map
		var finished atomic.Uint64
		var wg sync.WaitGroup
		for i := range 9 {
			wg.Go(func() {
				for range 300 {
					earlier := finished.Load()
					n := next(i % 3)
					if _, again := seen.LoadOrStore(n, true); again || n <= earlier {
						t.Errorf("got %d (repeated: %v) after %d", n, again, earlier)
					}
					finished.Store(n)
				}
			})
		}
		wg.Wait()

		// An asynchronous failover loses updates of the record, but another shard has the rows.
		run("INSERT INTO _pelorus.t VALUES (5000000)")
		run("UPDATE " + Store + " SET value = '3'")
		tables[0].Term++
		if next(0) != 5000001 {
			t.Error("the counter was not recovered from the rows")
		}

		// The rows are read if the server's counter is at its limit, but never through a view.
		run("CREATE TABLE _pelorus.full (id TINYINT AUTO_INCREMENT, KEY k (id))")
		run("INSERT INTO _pelorus.full VALUES (127)")
		run("CREATE FUNCTION _pelorus.bait() RETURNS INT DETERMINISTIC SQL SECURITY INVOKER RETURN @ran := 1")
		run("CREATE SQL SECURITY INVOKER VIEW _pelorus.v AS SELECT _pelorus.bait() AS id")
		other := Table{Database: "_pelorus", Name: "full", Column: "id", Max: 127, Shards: []Server{admin}}
		if n, err := other.highestStored(t.Context(), admin); n != 127 || err != nil {
			t.Errorf("the highest value of a full table is %d, %v", n, err)
		}
		other.Name = "v"
		if _, err := other.highest(t.Context()); err == nil || run("SELECT @ran") != "" {
			t.Errorf("the counter read a view: %v", err)
		}

		// The view's definer must not let a gateway write to a fenced server.
		run("CREATE USER app, app@localhost")
		run("GRANT SELECT, UPDATE ON " + View + " TO app, app@localhost")
		run("SET GLOBAL read_only = ON")
		if _, _, err := recordOf(dial(t, s, "app"), "_pelorus", "t").add(t.Context(), one,
			math.MaxInt64); !strings.Contains(fmt.Sprint(err), "read-only") {
			t.Errorf("update on a read-only server: %v", err)
		}
	})
}
