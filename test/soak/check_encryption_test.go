package soak

import (
	"fmt"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// isEncrypted reports whether the servers use encryption at rest. Clones and backups then take
// other paths, so half of the seeds keep the default.
func isEncrypted() bool { return testenv.Seed()%2 == 1 }

// keyringOption returns the server option for a new keyring directory, or "" without encryption.
func keyringOption(t *testing.T) string {
	if !isEncrypted() {
		return ""
	}
	return "keyring_dir = " + servers.TempDir(t)
}

// Encryption checks that every server encrypts all its tables, including the global indexes and the
// trash. Other checks read the rows on every server. Without encryption, the same query must find
// unencrypted tables, which shows that it can.
func (checks) Encryption(s *soak) {
	for _, p := range s.list(devcluster.RoleMysqld) {
		// MariaDB encrypts in the background.
		s.WaitFor("the expected encryption on "+p.Name, func() error {
			names, err := s.UnencryptedTablespaces(p)
			if err == nil && isEncrypted() != (len(names) == 0) {
				return fmt.Errorf("the unencrypted tables are %v", names)
			}
			return err
		})
	}
}
