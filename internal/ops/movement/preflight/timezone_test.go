package preflight

import (
	"testing"
)

func TestTimeZoneDependence(t *testing.T) {
	z := zoneColumns{timestamps: []string{"since", "until"}, derived: []string{"day"}}
	for _, c := range []struct {
		expression             string
		inColumn, inConstraint bool
	}{
		{"cast(`since` as date)", true, true},
		{"month(`DAY`)", true, true},
		{"(`since` < `until`)", true, false},
		{"(`since` < `until` and hour(`since`) > 7)", true, true},
		{"(`since` < `plain`)", true, true},
		{"if((`since` is not null),1,NULL)", false, false},
		{"unix_timestamp(`since`)", false, false},
		{"unix_timestamp(`plain`)", true, true},
		{"from_unixtime(`n`)", true, true},
		{"cast(`since` at time zone '+00:00' as datetime)", false, false},
		{"concat(`name`,_utf8mb4' `since` from_unixtime(')", false, false},
		{"`my_unix_timestamp(` + 1", false, false},
		{"no such syntax here", true, true},
	} {
		inColumn, inConstraint := z.affect(c.expression, false), z.affect(c.expression, true)
		if inColumn != c.inColumn || inConstraint != c.inConstraint {
			t.Errorf("%s: depends on the time zone in a column: %v, in a constraint: %v", c.expression, inColumn,
				inConstraint)
		}
	}
}
