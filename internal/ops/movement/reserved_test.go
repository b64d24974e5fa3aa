package movement

import (
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
)

func TestStrayTables(t *testing.T) {
	fills := func(database, table string) *reshardv1.Movement {
		return &reshardv1.Movement{
			Targets: []*reshardv1.MovementEnd{{Database: &database}}, Tables: []*reshardv1.MovedTable{{Into: &table}},
		}
	}
	want := []string{"_plr_mine", "_pelorus_index_mine", "_rows_of_elsewhere"}
	names := append([]string{"_item_old", "_plr_0123abcd_new", HelperName("trial", "w"), "_rows_of_sums"}, want...)
	movements := []*reshardv1.Movement{fills("shop", "_rows_of_sums"), fills("other", "_rows_of_elsewhere")}
	if got := strayTables(names, "shop", movements); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
