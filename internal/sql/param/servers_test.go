package param

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestAgainstServers checks that a server gives the same result for the expressions as for the
// parameters.
func TestAgainstServers(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		c, err := client.Dial(t.Context(), client.Config{
			Addr: s.Addr, User: "root", InitSQL: []string{"CREATE DATABASE IF NOT EXISTS d", "USE d"},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		compareWithServer(t, c, func(statement, sample, difference string) {
			t.Errorf("%s with %q: %s", statement, sample, difference)
		})
	})
}
