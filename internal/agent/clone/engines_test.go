package clone

import (
	"errors"
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestCloneWithoutRowsIsRolledBack installs a clone with a table that its donor no longer has.
func TestCloneWithoutRowsIsRolledBack(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for flavor, engine := range map[string]string{servers.MySQL: "MyISAM", servers.MariaDB: "MEMORY"} {
		t.Run(flavor, func(t *testing.T) {
			server := servers.Start(t, flavor)
			db := dba.Open(dba.Config{Network: "unix", Addr: server.Socket, User: "root"})
			defer db.Close()
			err := db.Exec(t.Context(), "CREATE DATABASE d", "CREATE TABLE d.t (n INT) ENGINE = "+engine)
			if err != nil {
				t.Fatal(err)
			}
			b := newFixture(t)
			b.put("data", "theirs")
			b.put("data.old", "mine")
			c := b.open(record{ID: "x", Phase: adopting})
			c.cfg.DB = db
			if err := c.Adopt(t.Context(), server.Binary().Flavor); !errors.Is(err, ErrLacksRows) {
				t.Errorf("Adopt has returned %v", err)
			}
			_, err = c.Advance(t.Context())
			if err != nil || b.marker("data") != "mine" || c.currentPhase() != failed {
				t.Errorf("got %v, phase %s and the data %q", err, c.currentPhase(), b.marker("data"))
			}
		})
	}
}
