package sorter

import (
	"context"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move/deferred"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestSortBehindLoggedStatement starts a sort while the server runs the last step of another
// coordinator. The table must end without marks.
func TestSortBehindLoggedStatement(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			addr := servers.Start(t, flavor).Addr
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			dial := func(ctx context.Context, initial []string) (*client.Conn, error) {
				return client.Dial(ctx, client.Config{Addr: addr, User: "root", InitSQL: initial})
			}
			session := func(initial ...string) *client.Conn {
				conn, err := dial(ctx, initial)
				must(err)
				t.Cleanup(func() { _ = conn.Close() })
				return conn
			}
			table := deferred.Table{
				Database: "d", Name: "t",
				Want: "CREATE TABLE t (id int, a int, PRIMARY KEY (id), KEY k (a)) ENGINE=InnoDB",
			}
			coordinator := session("CREATE DATABASE d", "USE d",
				deferred.WithPlaceholders(table.Want, deferred.Options{}))
			// This transaction makes the logged statement last, as a large table would.
			reader := session("BEGIN", "DO (SELECT 1 FROM d.t LIMIT 1)")
			awaitQueue := func(length int) {
				must(retry.Poll(ctx, 20*time.Millisecond, func() (bool, error) {
					_, rows, err := reader.QueryAll(ctx, "SELECT COUNT(*) FROM information_schema.processlist "+
						"WHERE state = 'Waiting for table metadata lock'")
					return err == nil && rows[0][0].String() == strconv.Itoa(length), err
				}))
			}
			s := New(Config{Dial: dial, Kill: func(context.Context, uint64) error { return nil }})

			var g errgroup.Group
			g.Go(func() error { return deferred.Shard{}.Build(ctx, coordinator, table) })
			awaitQueue(1)
			g.Go(func() error { return s.alter(ctx, table) })
			awaitQueue(2)
			must(reader.ExecAll(ctx, "COMMIT"))
			must(g.Wait())
			if have, err := table.Have(ctx, reader); err != nil || deferred.IsPending(have) {
				t.Errorf("got %s, %v; want a table without marks", have, err)
			}
		})
	}
}
