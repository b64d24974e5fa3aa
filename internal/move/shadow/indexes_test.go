package shadow

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/deferred"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// largeTable has 12,100 rows, and exceeds a quarter of the test servers' buffer pool.
const largeTable = "CREATE TABLE t (id int PRIMARY KEY, token varchar(40), n int, pad varchar(900), " +
	"UNIQUE KEY u (token(32)), KEY k (n)); INSERT INTO t WITH RECURSIVE s (i) AS (SELECT 0 UNION ALL " +
	"SELECT i + 1 FROM s WHERE i < 109) SELECT a.i * 110 + b.i, MD5(a.i * 110 + b.i), a.i * 110 + b.i, " +
	"REPEAT('x', 800) FROM s a, s b ORDER BY 1"

// stopBeforeIndexes copies largeTable, and leaves the stream stopped in the phase Index.
func stopBeforeIndexes(t *testing.T, s *servers.Server, change, clauses string) *fixture {
	f := newFixture(t, s, largeTable+"; "+change)
	f.query("ANALYZE TABLE online.t")
	conn, proceed := f.dial("root"), f.throttle
	f.throttle = func(ctx context.Context) error {
		if p, err := ReadProgress(ctx, conn, f.Change); err != nil || p.Phase != Index {
			return err
		}
		return ErrDiffers // any permanent error stops the fixture's stream
	}
	must(t, f.begin(clauses))
	if err := f.settle(); !errors.Is(err, ErrDiffers) {
		t.Fatalf("the stream did not reach the phase Index: %v", err)
	}
	f.throttle = proceed
	return f
}

func TestDeferredIndexes(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const widen = "MODIFY n bigint"
	forServers(t, func(t *testing.T, s *servers.Server) {
		t.Run("stale duplicate", func(t *testing.T) {
			f := stopBeforeIndexes(t, s, "", widen)
			// The value moves to another row, of which the target has the newer version.
			moves := " SET token = CONCAT(UPPER(MD5(1)), 'x') WHERE id = 9000"
			f.both("UPDATE t SET token = NULL WHERE id = 1; UPDATE t" + moves + "; DELETE FROM t WHERE id = 5")
			f.in("online", "UPDATE "+f.Target()+moves)
			conn := f.dial("root")
			f.throttle = func(ctx context.Context) error {
				p, err := ReadProgress(ctx, conn, f.Change)
				if p.Phase == Copy {
					t.Error("the whole table is copied again")
				}
				return err
			}
			f.verify() // such a request must not skip the phase
			must(t, f.settle())
			f.throttle = func(context.Context) error { return nil }
			f.swap()
			must(t, f.alterPlain(widen))
			f.compare()
		})
		for name, change := range map[string]string{
			"one real duplicate": "UPDATE t SET n = 7 WHERE id = 9000", "only duplicates": "UPDATE t SET n = 7",
		} {
			t.Run(name, func(t *testing.T) {
				const addKey = "ADD UNIQUE KEY w (n)"
				f := stopBeforeIndexes(t, s, change, addKey)
				f.run()
				err := f.settle()
				if !errcode.Has(err, errcode.RowDoesNotFit) || !strings.Contains(err.Error(), "has the same value") {
					t.Fatalf("got %v, want the duplicate", err)
				}
				f.both("UPDATE t SET n = id")
				f.run()
				f.swap()
				must(t, f.alterPlain(addKey))
				f.compare()
			})
		}
		t.Run("placeholders never serve", func(t *testing.T) {
			f := stopBeforeIndexes(t, s, "", widen)
			c := f.cutover()
			if err := c.Prepare(t.Context()); err == nil || !strings.Contains(err.Error(), "lacks indexes") {
				t.Errorf("got %v, want a refused cutover", err)
			}
			must(t, c.Keep(t.Context(), ""))
			if kept, err := showCreate(t.Context(), f.conn, f.Change, f.KeptName("")); err != nil ||
				deferred.IsPending(kept) {
				t.Errorf("kept %s, %v", kept, err)
			}
		})
	})
}
