package gateway

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// TestWriteCompatibility compares upserts that become updates, staged timestamps, LOAD DATA and
// table maintenance with a single server.
func TestWriteCompatibility(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		p := newInsertPair(t, newFixture(t, flavor))
		p.runScript(t, "testdata/compatibility.sql")
	})
}
