package fault

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/lan"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/site"
)

// TestCloneLeavesPartitionedNode starts a clone on a control node that reaches etcd and the donor,
// but not the tablet to clone. The other node must finish it while the partition lasts.
func TestCloneLeavesPartitionedNode(t *testing.T) {
	testenv.Require(t, testenv.Full)
	lan.SkipIfUnsupported(t)
	s := site.Start(t, site.Options{Flavor: servers.MariaDB, Controls: 2})
	tablets := s.Tablets("-")
	replica := tablets[len(tablets)-1]
	s.Lan.Between([]*lan.Host{s.Host("control-1")}, []*lan.Host{s.Host(replica)}, lan.Link{Down: true})
	s.Pelorus("tablet", "clone", replica) // control-1 receives all commands
	s.WaitFor("the clone to finish", func() error {
		out := s.Pelorus("workflow", "list", "--all")
		for line := range strings.Lines(out) {
			if strings.Contains(line, ".clone-") && slices.Contains(strings.Fields(line), "done") {
				return nil
			}
		}
		return errors.New(out)
	})
}
