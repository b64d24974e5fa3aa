package repl_test

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

func TestDefaultIsolationAllowsNoDirtyReads(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		s := newPrimary(t, flavor, false)
		variable := "@@GLOBAL." + s.fl.DefaultIsolation().Name
		for level, want := range map[string]string{
			"READ-UNCOMMITTED": "REPEATABLE-READ",
			"READ-COMMITTED":   "READ-COMMITTED",
			"SERIALIZABLE":     "SERIALIZABLE",
		} {
			if err := s.db.Exec(t.Context(), "SET "+variable+" = '"+level+"'"); err != nil {
				t.Fatal(err)
			}
			if err := s.rp.KeepSettings(t.Context()); err != nil {
				t.Fatal(err)
			}
			if got := s.text(t, "SELECT "+variable); got != want {
				t.Errorf("a default of %s has become %s, want %s", level, got, want)
			}
		}
	})
}
