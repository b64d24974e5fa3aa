package cluster

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

// queryTimeout only guards against hangs.
const queryTimeout = time.Minute

// QueryServer runs a statement directly on a server, as its administrator. It returns one line per
// row, with tabs between the columns.
func (c *Cluster) QueryServer(server devcluster.Process, query string) (string, error) {
	// The file is read each time, because a test may rotate the passwords.
	creds, err := credentials.Load(filepath.Join(c.Dir, "credentials.yaml"))
	if err != nil {
		return "", err
	}
	// The test's context is already canceled when a failure is reported.
	ctx, cancel := context.WithTimeout(context.Background(), queryTimeout)
	defer cancel()
	db := dba.Open(dba.Config{
		Network: "tcp", Addr: fmt.Sprintf("127.0.0.1:%d", server.Port), User: creds.DBA.User,
		Password: creds.DBA.On(server).Secret(),
	})
	defer db.Close()
	res, err := db.Query(ctx, query)
	if err != nil {
		return "", err
	}
	lines := make([]string, len(res.Rows))
	for i := range lines {
		cells := make([]string, len(res.Columns))
		for j := range cells {
			cells[j] = res.Text(i, j)
		}
		lines[i] = strings.Join(cells, "\t")
	}
	return strings.Join(lines, "\n"), nil
}

// UnencryptedTablespaces returns those of a server as DATABASE/TABLE, apart from the system's own.
func (c *Cluster) UnencryptedTablespaces(server devcluster.Process) ([]string, error) {
	query := "SELECT name FROM information_schema.innodb_tablespaces WHERE encryption <> 'Y'"
	if c.Flavor == servers.MariaDB {
		query = "SELECT name FROM information_schema.innodb_sys_tablespaces WHERE space NOT IN " +
			"(SELECT space FROM information_schema.innodb_tablespaces_encryption WHERE min_key_version > 0)"
	}
	names, err := c.QueryServer(server, query+" AND name LIKE '%/%' AND name NOT REGEXP '^(mysql|sys)/'")
	return strings.Fields(names), err
}

// ServerOf returns the server of a tablet.
func (c *Cluster) ServerOf(alias string) devcluster.Process {
	c.t.Helper()
	for _, p := range c.Processes() {
		if p.Role == devcluster.RoleMysqld && p.Tablet == alias {
			return p
		}
	}
	c.t.Fatalf("there is no tablet %s", alias)
	return devcluster.Process{}
}

// PrimaryServers returns the servers of the primaries. `local ps` gives a busy control node only a
// moment to name them, and otherwise lists the types with which the tablets were created.
func (c *Cluster) PrimaryServers() (primaries []devcluster.Process) {
	c.t.Helper()
	c.WaitFor("the types of the tablets", func() error {
		primaries = slices.DeleteFunc(c.Processes(), func(p devcluster.Process) bool {
			return p.Role != devcluster.RoleMysqld || p.TabletType != "primary"
		})
		if len(primaries) == 0 {
			return errors.New("no primary is listed")
		}
		return nil
	})
	return primaries
}

// Tally returns a meter for the servers that are running, which are named as in `local ps`.
func (c *Cluster) Tally() *tally.Meter {
	c.t.Helper()
	creds, err := credentials.Load(filepath.Join(c.Dir, "credentials.yaml"))
	if err != nil {
		c.t.Fatal(err)
	}
	var list []tally.Server
	for _, p := range c.Processes() {
		if p.Role != devcluster.RoleMysqld || p.Pid == nil {
			continue
		}
		login := client.Config{
			Addr: fmt.Sprintf("127.0.0.1:%d", p.Port), User: creds.DBA.User, Password: creds.DBA.On(p).Secret(),
		}
		server, err := tally.Managed(c.t.Context(), p.Name, login)
		if errors.Is(err, tally.ErrNeedsRoot) {
			c.t.Skip(err)
		} else if err != nil {
			c.t.Fatal(err)
		}
		list = append(list, server)
	}
	return tally.New(c.t, list...)
}
