package reserved

import "testing"

func TestIsGeneratedTable(t *testing.T) {
	for name, want := range map[string]bool{
		"_plr_0123abcd_new":               true,
		"_plr_0123abcd_dropped":           true,
		"_plr_revert_0123abcd_12":         true,
		"_plr_restore_0123456789ab_1_0":   true,
		"_plr_result_0123456789ab":        true,
		"_pelorus_index_5f0c2a91d3e47b68": true,
		"_plr_mine":                       false,
		"_plr_20240101":                   false,
		"_plr_log_202401011200":           false,
		"_plr_0123abcd_newer":             false,
		"_pelorus_index_mine":             false,
		"_rows_of_totals":                 false,
	} {
		if got := IsGeneratedTable(name); got != want || !HasPrefix(name) {
			t.Errorf("%s: generated %t, reserved %t", name, got, HasPrefix(name))
		}
	}
}
