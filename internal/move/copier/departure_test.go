package copier_test

import (
	"errors"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestDepartingRow moves a row away from the source -80 as a gateway does. The keys 1 and 2 belong
// to -40, and the keys 4 and 6 to 80-.
func TestDepartingRow(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor+"/shard that is not split", func(t *testing.T) {
			b := newFixture(t, flavor)
			quarters, err := vindex.SplitEven(4)
			if err != nil {
				t.Fatal(err)
			}
			b.ranges = quarters[:2]
			b.checkDeparture()
		})
		t.Run(flavor+"/other source", func(t *testing.T) {
			b := newFixture(t, flavor)
			b.tables[0].Owner = &copier.Owner{Placement: b.tables[0].Placement, Range: b.ranges[0]}
			b.checkDeparture()
		})
	}
}

func (b *fixture) checkDeparture() {
	b.tables = b.tables[:1]
	b.run(b.from, "SET sql_log_bin = 0", "DELETE FROM item WHERE id > 2", "SET sql_log_bin = 1")
	if _, err := b.copy(1, func(p copier.Progress) bool { return p.Done }); !errors.Is(err, errStop) {
		b.t.Fatal(err)
	}
	// The stream of the row's new shard is ahead.
	b.run(b.dial(b.targets[1]), "INSERT INTO shop.item (id) VALUES (4)", "COMMIT")
	remove := "DELETE /*+ SET_VAR(foreign_key_checks = OFF) */"
	if b.source.Flavor == servers.MariaDB {
		remove = "SET STATEMENT foreign_key_checks = OFF FOR DELETE"
	}
	b.run(b.from, "SET foreign_key_checks = 1", "BEGIN", "UPDATE item SET id = 4 WHERE id = 1",
		remove+" FROM item WHERE id = 4", "COMMIT")
	if _, err := b.copy(2, func(p copier.Progress) bool { return p.Changes >= 2 }); !errors.Is(err, errStop) {
		b.t.Fatal(err)
	}
	for i, id := range []string{"2", "4"} {
		if rows := b.read(b.dial(b.targets[i]), b.tables[0]); len(rows) != 1 || rows[id] == "" {
			b.t.Fatalf("target %d has %v, want only row %s", i, rows, id)
		}
	}

	b.run(b.from, "UPDATE item SET id = 6 WHERE id = 2", "COMMIT")
	_, err := b.copy(3, func(p copier.Progress) bool { return p.Changes >= 3 })
	if !errors.Is(err, copier.ErrUnroutable) {
		b.t.Errorf("a row stays on the wrong shard: %v", err)
	}
}
