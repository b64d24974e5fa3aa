package site

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// Role selects a process on a host.
type Role int

const (
	// Agent is the host's Pelorus process. On a tablet's host, that is the agent.
	Agent Role = iota
	// Server is the database server.
	Server
)

// Pid returns the PID of a process, or 0 if it is not running.
func (c *Cluster) Pid(name string, role Role) int {
	c.t.Helper()
	list, err := c.Host(name).Processes()
	if err != nil {
		c.t.Fatal(err)
	}
	for _, p := range list {
		agent := len(p.Args) > 1 && p.Args[1] == "run"
		if role == Agent && agent || role == Server && !agent && slices.ContainsFunc(p.Args, isServer) {
			return p.Pid
		}
	}
	return 0
}

// isServer reports whether a command line argument names a server binary. It may not be the first
// argument if the server was started through a loader.
func isServer(arg string) bool {
	base := filepath.Base(arg)
	return base == "mysqld" || base == "mariadbd"
}

// Signal signals the given processes of a host in quick succession. All of them must be running.
func (c *Cluster) Signal(name string, sig syscall.Signal, roles ...Role) {
	c.t.Helper()
	pids := make([]int, len(roles))
	for i, role := range roles {
		if pids[i] = c.Pid(name, role); pids[i] == 0 {
			c.t.Fatalf("a process of %s is not running and cannot receive signal %q", name, sig)
		}
	}
	for _, pid := range pids {
		if err := syscall.Kill(pid, sig); err != nil && !errors.Is(err, syscall.ESRCH) {
			c.t.Fatalf("send the signal %q to a process of %s: %v", sig, name, err)
		}
	}
}

// CopyFiles takes a hot backup of a tablet's server with the vendor's tool. It creates dir for the
// backup and removes it afterward.
func (c *Cluster) CopyFiles(alias, dir string) error {
	defer os.RemoveAll(dir)
	host := c.Host(alias)
	if c.Flavor == servers.MySQL {
		_, err := c.Server(alias).Exec("CLONE LOCAL DATA DIRECTORY = '" + dir + "'")
		return err
	}
	cmd := exec.Command("mariadb-backup", "--no-defaults", "--backup", "--ssl", "--target-dir="+dir,
		"--datadir="+filepath.Join(c.TabletDir(alias), "server", "data"),
		"--host="+host.Addr().String(), fmt.Sprintf("--port=%d", ServerPort), "--user="+c.creds.DBA.User,
		"--password="+c.loginOn(alias, c.creds.DBA).Password)
	var output bytes.Buffer
	cmd.Stdout, cmd.Stderr = &output, &output
	if err := host.Run(cmd); err != nil {
		return fmt.Errorf("copy the files of %s: %w: %s", alias, err, output.Bytes()[max(0, output.Len()-2000):])
	}
	return nil
}
