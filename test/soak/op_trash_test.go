package soak

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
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
