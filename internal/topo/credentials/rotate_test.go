package credentials_test

import (
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

func TestAdjacentStepsWorkTogether(t *testing.T) {
	first := credentials.Generate()
	c := first
	for _, step := range []credentials.Step{credentials.Add, credentials.Switch, credentials.Retire} {
		next := c.Rotate()
		if err := next.Validate(); err != nil || c.NextStep() != step || c.Fingerprint() == next.Fingerprint() {
			t.Fatalf("%s: took %s: %v", step, c.NextStep(), err)
		}
		for _, pair := range [][2]credentials.Login{
			{c.Repl, next.Repl}, {c.App.Derive("u", ""), next.App.Derive("u", "")},
		} {
			if !slices.Contains(pair[0].Accepted(), pair[1].Secret()) ||
				!slices.Contains(pair[1].Accepted(), pair[0].Secret()) {
				t.Errorf("%s locks out %s", step, pair[0].User)
			}
		}
		c = next
	}
	if slices.Contains(c.DBA.Accepted(), first.DBA.Password) {
		t.Error("the old password is still accepted")
	}
}
