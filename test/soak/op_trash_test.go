package soak

import (
	"context"
	"database/sql/driver"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/retry"
)

// UndoDrop drops or truncates a table, and restores it from the trash.
func (operations) UndoDrop() operation {
	return operation{lane: "schema", run: func(s *soak) {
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
			s.read(list, "trash list "+depot)
			i := slices.IndexFunc(list.GetEntries(), func(e *controlv1.Dropped) bool {
				return slices.Contains(e.GetTables(), table)
			})
			switch {
			case len(list.GetWarnings()) > 0 && s.followsFault(began):
				return fmt.Errorf("the list is incomplete: %v", list.GetWarnings())
			case i < 0 && hasTried: // a fault has hidden the answer
				return nil
			// A fault can keep the rows out of the trash, and a reshard leaves them on the old
			// shards.
			case i < 0 && s.followsFault(began), i >= 0 && list.Entries[i].Obstacle != nil:
				isLost = true
				return nil
			case i < 0:
				s.t.Fatalf("the trash lacks %s: %v", table, list)
			}
			hasTried = true
			_, err := s.try("trash restore " + list.Entries[i].GetId())
			// Nor does an entry follow a move of its database, which the list does not show.
			isLost = err != nil && strings.Contains(err.Error(), "database "+depot+" has been moved")
			if isLost {
				return nil
			}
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

// FailedTruncate has the trash rename a large child table for a statement that then fails. Another
// session keeps trying to delete the parent of its row.
func (operations) FailedTruncate() operation {
	return operation{lane: "schema", run: func(s *soak) {
		parent := s.uniqueName(scratch)
		child := parent + "_child"
		s.moment(func() {
			s.execute(depot, "CREATE TABLE IF NOT EXISTS "+parent+" (id int PRIMARY KEY, n int) SHARD BY (id)")
			s.execute(depot, fmt.Sprintf("CREATE TABLE IF NOT EXISTS %s (id int PRIMARY KEY, pad longblob, "+
				"FOREIGN KEY (id) REFERENCES %s (id)) SHARD BY %s", child, parent, pick(s.rng, "(id)", "NONE")))
		})
		rows := s.fill(depot, parent)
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
		if s.truncateReadOnly(depot+"."+child) == nil {
			s.t.Errorf("a read-only session has truncated %s", child)
		}
		stop()
		deleter.Wait()
		// This waits for a control node that is still returning the table after a fault.
		s.execute(depot, "UPDATE "+child+" SET pad = '1'")
		end()
		s.wantRows(depot+"."+parent, rows)
		s.wantRows(depot+"."+child, []string{"1\t1"})
		s.moment(func() { s.execute(depot, "DROP TABLE IF EXISTS "+child+", "+parent) })
	}}
}

// truncateReadOnly sends a TRUNCATE that only the server refuses.
func (s *soak) truncateReadOnly(table string) error {
	conn, err := s.gateways[0].Conn(s.ctx)
	if err != nil {
		return err
	}
	// The error makes the pool close the connection, which no other user may get.
	defer conn.Raw(func(any) error { return driver.ErrBadConn })
	if _, err := conn.ExecContext(s.ctx, "SET SESSION TRANSACTION READ ONLY"); err != nil {
		return err
	}
	_, err = conn.ExecContext(s.ctx, "TRUNCATE "+table)
	return err
}
