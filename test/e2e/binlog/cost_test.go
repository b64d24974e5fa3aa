package binlog

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestCost reports the commit rate with and without the log, and how far a consumer trails. It
// requires only that the consumer gets every row.
func TestCost(t *testing.T) {
	testenv.Require(t, testenv.Long)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, options{Options: cluster.Options{Flavor: flavor}})
			fx.exec("CREATE TABLE note (id BIGINT PRIMARY KEY, sent BIGINT NOT NULL, body CHAR(100)) SHARD BY (id)")
			var lastID atomic.Int64
			for _, rowsPerCommit := range []int{1, 2} {
				const rounds = 3
				var ratios []float64
				for range rounds {
					fx.Pelorus("changes", "binlog", "disable", keyspace)
					without := fx.insertNotes(&lastID, rowsPerCommit)
					fx.Pelorus("changes", "binlog", "enable", keyspace)
					lags := fx.readNotes()
					with := fx.insertNotes(&lastID, rowsPerCommit)
					sorted := lags(with * rowsPerCommit)
					t.Logf("%d rows per commit: %d commits/s without the log, %d with it; "+
						"lag %v median, %v p99, %v at most",
						rowsPerCommit, without/costSeconds, with/costSeconds, sorted[len(sorted)/2],
						sorted[len(sorted)*99/100], sorted[len(sorted)-1])
					ratios = append(ratios, float64(with)/float64(without))
				}
				slices.Sort(ratios)
				t.Logf("%d rows per commit: the median ratio is %.2f", rowsPerCommit, ratios[rounds/2])
			}
		})
	}
}

const costSeconds = 4

// insertNotes inserts as fast as it can, and returns the number of commits. Half of those with two
// rows span both shards.
func (fx fixture) insertNotes(lastID *atomic.Int64, rowsPerCommit int) int {
	const clients = 8
	var commits atomic.Int64
	var running sync.WaitGroup
	end := time.Now().Add(costSeconds * time.Second)
	for range clients {
		running.Go(func() {
			conn, err := client.Dial(fx.t.Context(), client.Config{Addr: fx.Gateway, User: "root", Database: keyspace})
			if err != nil {
				fx.t.Error(err)
				return
			}
			defer conn.Close()
			for time.Now().Before(end) {
				insert := []byte("INSERT INTO note VALUES ")
				for range rowsPerCommit {
					insert = fmt.Appendf(insert, "(%d, %d, REPEAT('x', 100)),", lastID.Add(1), time.Now().UnixMicro())
				}
				if _, err := conn.Exec(fx.t.Context(), string(insert[:len(insert)-1])); err != nil {
					fx.t.Error(err)
					return
				}
				commits.Add(1)
			}
		})
	}
	running.Wait()
	return int(commits.Load())
}

// readNotes starts a consumer. The result waits for that many rows, and returns the sorted times
// from their INSERT to their arrival.
func (fx fixture) readNotes() (lags func(rows int) []time.Duration) {
	ctx, cancel := context.WithCancel(fx.t.Context())
	conn, err := client.Dial(ctx, client.Config{Addr: fx.Gateway, User: "root"})
	fx.must(err)
	kind := gtid.MySQL
	if fx.Flavor == servers.MariaDB {
		kind = gtid.MariaDB
	}
	empty, err := gtid.Parse(kind, "")
	fx.must(err)
	stream, err := dump.Open(ctx, conn, dump.Config{From: empty, ServerID: 99})
	fx.must(err)

	var mu sync.Mutex
	var all []time.Duration
	var reading sync.WaitGroup
	reading.Go(func() {
		defer stream.Close()
		for e, err := stream.Next(); err == nil; e, err = stream.Next() {
			rows, isRows := e.Body.(*event.Rows)
			for isRows && rows.Next() {
				row := event.NamedRow{Row: rows.After()}
				sent, _ := strconv.ParseInt(row.Text("sent"), 10, 64) // 0 shows as an absurd lag
				mu.Lock()
				all = append(all, time.Since(time.UnixMicro(sent)).Round(time.Millisecond))
				mu.Unlock()
			}
		}
	})
	return func(rows int) []time.Duration {
		defer reading.Wait()
		defer cancel()
		fx.WaitFor("all rows", func() error {
			mu.Lock()
			defer mu.Unlock()
			if len(all) != rows {
				return fmt.Errorf("the consumer has %d of %d", len(all), rows)
			}
			slices.Sort(all)
			return nil
		})
		return all
	}
}
