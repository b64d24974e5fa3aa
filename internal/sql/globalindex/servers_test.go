package globalindex

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestAgainstServers checks the hashes and statements on each flavor. Hashes are stored, so run it
// with every new version of a server.
func TestAgainstServers(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		checkServer(t, client.Config{Addr: s.Addr, User: "root"})
	})
}
