package session

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

func TestSortedRunsCannotBeRead(t *testing.T) {
	for table, isRefused := range map[string]bool{
		"_plr_sort_0123456789ab": true, "_PLR_SORT_0123456789AB": true, "_plr_kept_0123456789ab": false, "t": false,
	} {
		need := plan.Need{AnyOf: grant.Select}
		need.Table = table
		if err := checkHelperAccess([]plan.Need{need}); (err != nil) != isRefused {
			t.Errorf("read of %s: error %v, want refusal: %v", table, err, isRefused)
		}
	}
}
