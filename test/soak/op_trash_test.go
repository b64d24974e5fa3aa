package soak

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
)

// UndoDrop drops or truncates a table, and restores it from the trash.
func (operations) UndoDrop() operation {
	return operation{lane: "trash", claims: ddl.and(claim.Untrashes), run: func(s *soak) {
		table := s.uniqueName(scratch)
		s.moment(func() {
			s.execute(depot, fmt.Sprintf("CREATE TABLE IF NOT EXISTS %s (id int PRIMARY KEY, n int) SHARD BY %s",
				table, pick(s.rng, "(id)", "REFERENCE", "NONE")))
		})
		rows := s.fill(depot, table)
		began := time.Now()
		s.moment(func() { s.execute(depot, pick(s.rng, "DROP TABLE IF EXISTS ", "TRUNCATE ")+table) })

		// The shards get their rows back one by one, and a point-in-time restore may show that.
		end := s.avoidRestoring(time.Now())
		var hasTried, isLost bool
		s.insist(func() error {
			list := new(controlv1.ListDroppedResponse)
			s.read(list, "undo trash list "+depot)
			i := slices.IndexFunc(list.GetEntries(), func(e *controlv1.Dropped) bool {
				return slices.Contains(e.GetTables(), table)
			})
			switch {
			case len(list.GetWarnings()) > 0 && s.followsFault(began):
				return fmt.Errorf("the list is incomplete: %v", list.GetWarnings())
			case i < 0 && hasTried: // a fault has hidden the answer
				return nil
			// A fault can keep the rows out of the trash, and the soak deletes the old shards of a
			// reshard at once.
			case i < 0 && s.followsFault(began), i >= 0 && list.Entries[i].Obstacle != nil:
				isLost = true
				return nil
			case i < 0:
				s.t.Fatalf("the trash lacks %s: %v", table, list)
			}
			hasTried = true
			_, err := s.try("undo trash restore " + list.Entries[i].GetId())
			return err
		})
		end()
		if !isLost {
			s.wantRows(depot+"."+table, rows)
		}
		s.moment(func() { s.execute(depot, "DROP TABLE IF EXISTS "+table) })
		s.wantNoTable(depot + "." + table)
	}}
}

// KilledTruncate kills the TRUNCATE of a large child table at a random moment, while another
// session keeps trying to delete the parent of its row. The row must not outlive that parent.
func (operations) KilledTruncate() operation {
	return operation{lane: "trash", claims: ddl, run: func(s *soak) {
		parent := s.uniqueName(scratch)
		child := parent + "_child"
		s.moment(func() {
			s.execute(depot, "CREATE TABLE IF NOT EXISTS "+parent+" (id int PRIMARY KEY, n int) SHARD BY (id)")
			s.execute(depot, fmt.Sprintf("CREATE TABLE IF NOT EXISTS %s (id int PRIMARY KEY, pad longblob, "+
				"FOREIGN KEY (id) REFERENCES %s (id)) SHARD BY %s", child, parent, pick(s.rng, "(id)", "NONE")))
		})
		s.fill(depot, parent)
		s.execute(depot, "REPLACE INTO "+child+" VALUES (1, REPEAT('x', 5 << 20))")

		// A point-in-time restore may show the empty table.
		end := s.avoidRestoring(time.Now())
		deleting, stop := context.WithCancel(s.ctx)
		var deleter sync.WaitGroup
		deleter.Go(func() {
			for retry.Sleep(deleting, 20*time.Millisecond) == nil {
				// The rows below show whether it has ever succeeded.
				_, _ = s.gateways[1].ExecContext(s.ctx, "DELETE FROM "+depot+"."+parent+" WHERE id = 1")
			}
		})
		s.runAndKill("TRUNCATE "+depot+"."+child, time.Duration(s.rng.Int64N(int64(8*time.Second))))
		stop()
		deleter.Wait()
		// This waits for a control node that is still working on the statement.
		s.execute(depot, "UPDATE "+child+" SET pad = '1'")
		end()
		orphans := fmt.Sprintf("SELECT id FROM %s.%s WHERE id NOT IN (SELECT id FROM %[1]s.%[3]s)",
			depot, child, parent)
		if rows := s.rows(s.gateways[0], orphans); len(rows) > 0 {
			s.t.Fatalf("%s has the orphans %q", child, rows)
		}
		s.moment(func() { s.execute(depot, "DROP TABLE IF EXISTS "+child+", "+parent) })
	}}
}

// runAndKill runs a statement, and kills it after a delay. The statement may have any outcome.
func (s *soak) runAndKill(statement string, delay time.Duration) {
	conn, err := s.gateways[0].Conn(s.ctx)
	if err != nil {
		return
	}
	defer conn.Close()
	var id string
	if conn.QueryRowContext(s.ctx, "SELECT CONNECTION_ID()").Scan(&id) != nil {
		return
	}
	// The connection must not return to the pool before the KILL has ended.
	var killer sync.WaitGroup
	defer killer.Wait()
	killer.Go(func() {
		if retry.Sleep(s.ctx, delay) == nil {
			_, _ = s.gateways[0].ExecContext(s.ctx, "KILL QUERY "+id)
		}
	})
	_, err = conn.ExecContext(s.ctx, statement)
	s.t.Logf("%s, killed after %s: %v", statement, delay, err)
}
