package diff_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// hookedSession calls a hook before each query.
type hookedSession struct {
	*client.Conn
	before func()
}

func (b hookedSession) QueryAll(ctx context.Context, sql string) ([]wire.Column, [][]client.Value, error) {
	b.before()
	return b.Conn.QueryAll(ctx, sql)
}

// TestHotRows checks that rows that change on every read are verified if the target replicates
// them, and unverified otherwise. A differing row next to them must be found in both cases.
func TestHotRows(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			w := newFixture(t, flavor)
			w.runOnBoth("CREATE TABLE counter (name VARCHAR(9), id INT, n INT, PRIMARY KEY (name, id))",
				"INSERT INTO counter WITH RECURSIVE s AS (SELECT 1 AS n UNION ALL SELECT n + 1 FROM s WHERE n < 300) "+
					"SELECT 'é', n, 0 FROM s")
			w.run(w.target, "UPDATE counter SET n = -1 WHERE id = 300")
			for _, tt := range []struct {
				name       string
				hot        int
				replicates bool
				unverified int
			}{{"more than are watched at once", 150, true, 0}, {"target is stalled", 2, false, 2}} {
				// The source increments twice before each query, and the target lags by three
				// queries. Right after catching up, the target has a value that no source query
				// returned.
				var now, applied atomic.Int64
				set := func(c *client.Conn, n int64) {
					w.run(c, fmt.Sprintf("UPDATE counter SET n = %d WHERE id <= %d", n, tt.hot))
				}
				w.runOnBoth("UPDATE counter SET n = 0 WHERE id < 300")
				p := diff.Pair{
					Source: []diff.Session{hookedSession{w.source, func() { set(w.source, now.Add(2)) }}},
					Target: []diff.Session{w.target},
				}
				p.WaitCaughtUp = func(context.Context) error { applied.Store(now.Load() + 1); return nil }
				if tt.replicates {
					p.Target[0] = hookedSession{w.target, func() { set(w.target, max(applied.Load(), now.Load()-6)) }}
				}
				var unverified int
				var found []string
				err := p.Compare(t.Context(), w.table("counter"), nil, func(g diff.Progress) error {
					unverified += int(g.Unverified)
					if len(g.UnverifiedRows) != int(g.Unverified) {
						t.Errorf("%s: %d unverified rows but %d listed", tt.name, g.Unverified, len(g.UnverifiedRows))
					}
					for _, d := range g.Differences {
						found = append(found, d.Row.String())
					}
					return nil
				})
				if err != nil || unverified != tt.unverified || len(found) != 1 ||
					!strings.HasSuffix(found[0], ", 300") {
					t.Errorf("%s: %d unverified rows, and %q differ (%v)", tt.name, unverified, found, err)
				}
			}
		})
	}
}
