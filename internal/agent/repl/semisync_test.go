package repl_test

import (
	"reflect"
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestSemiSyncReader verifies that cached variable names yield the same settings as discovery, and
// that removing the plugin is detected.
func TestSemiSyncReader(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			s := newTestServer(t, flavor, 1, credentials.Generate())
			var settings repl.SemiSyncReader
			for range 3 {
				names, values, err := new(repl.SemiSyncReader).Read(t.Context(), s.db, s.fl)
				if err != nil || names == nil {
					t.Fatalf("discovery: %v, %v", names, err)
				}
				again, known, err := settings.Read(t.Context(), s.db, s.fl)
				if err != nil {
					t.Fatal(err)
				}
				want, got := names.ParseSemiSync(values, nil), again.ParseSemiSync(known, nil)
				if !reflect.DeepEqual(got, want) || want.SourceEnabled == nil || want.WaitPoint == nil {
					t.Errorf("cached %+v, discovered %+v", got, want)
				}
				if err := s.db.Exec(t.Context(),
					append(names.SetReplica(!*want.ReplicaEnabled), names.EnableSource(1)...)...); err != nil {
					t.Fatal(err)
				}
			}
			if flavor == servers.MariaDB {
				return // it is built in
			}
			if err := s.db.Exec(t.Context(), "UNINSTALL PLUGIN rpl_semi_sync_source",
				"UNINSTALL PLUGIN rpl_semi_sync_replica"); err != nil {
				t.Fatal(err)
			}
			if names, _, err := settings.Read(t.Context(), s.db, s.fl); names != nil || err != nil {
				t.Errorf("without plugins: %+v, %v", names, err)
			}
		})
	}
}
