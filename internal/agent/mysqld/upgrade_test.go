package mysqld

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

func TestNeedsUpgrade(t *testing.T) {
	v := func(text string) *flavor.Flavor {
		f, _, err := flavor.Detect(text)
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	my80, my84 := v("8.0.33"), v("8.4.2")
	maria10, maria11 := v("10.11.9-MariaDB"), v("11.8.3-MariaDB")
	for name, tt := range map[string]struct {
		data    dataState
		binary  *flavor.Flavor
		upgrade bool
		refusal string
	}{
		"unknown data":          {dataState{crashed: true}, my84, false, ""},
		"patch after a crash":   {dataState{lastRun: my84, crashed: true}, v("8.4.5"), false, ""},
		"next series":           {dataState{lastRun: my80}, my84, true, ""},
		"skipped series":        {dataState{lastRun: my80}, v("9.7.0"), false, "upgraded to 8.4 before"},
		"upgrade after a crash": {dataState{lastRun: my80, crashed: true}, my84, false, "not shut down cleanly"},
		"downgrade":             {dataState{lastRun: my84}, my80, false, "cannot read"},
		"other flavor":          {dataState{lastRun: my84}, maria11, false, "cannot read"},
		"interrupted":           {dataState{lastRun: maria10, upgradingTo: maria11, crashed: true}, maria11, true, ""},
		"MariaDB reverted":      {dataState{lastRun: maria10, upgradingTo: maria11}, maria10, false, "cannot read"},
		"MySQL reverted":        {dataState{lastRun: my80, upgradingTo: my84}, my80, false, ""},
		"old tables":            {dataState{lastRun: maria11, systemTables: maria10}, maria11, true, ""},
		"old tables, crashed":   {dataState{systemTables: maria10, crashed: true}, maria11, false, ""},
	} {
		upgrade, err := tt.data.needsUpgrade(tt.binary)
		errorMatches := err == nil && tt.refusal == "" ||
			err != nil && tt.refusal != "" && strings.Contains(err.Error(), tt.refusal)
		if upgrade != tt.upgrade || !errorMatches {
			t.Errorf("%s: got %v, %v; want %v, %q", name, upgrade, err, tt.upgrade, tt.refusal)
		}
	}
}
