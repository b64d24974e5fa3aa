// Package process finds, starts and stops the detached Pelorus processes of one directory, for the
// local cluster and for a joined host. It stores no PIDs, which can become stale, and never signals
// a process that does not belong to the directory.
//
// A process is named ROLE or ROLE-SUFFIX, such as "gateway-1". A tablet's agent is "tablet-ALIAS",
// and its server "mysqld-ALIAS".
package process

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
)

// tagVariable is the environment variable that marks each started process, with the value
// DIRECTORY:NAME. It stays readable in /proc while the process lives. MySQL servers inherit it from
// their agents, so the role on the command line must match as well.
const tagVariable = "PELORUS_LOCAL"

// The subdirectories of Group.Dir.
const (
	LogsDir    = "logs"
	TabletsDir = "tablets"
)

// Group is the set of processes of one directory. Its methods are safe for concurrent use.
type Group struct {
	// Dir is an absolute path without symbolic links.
	Dir string
	// User, if set, runs the processes instead of the caller's user, which must then be root.
	// Processes of any other user are ignored, because anyone can imitate a command line.
	User *syscall.Credential
	// Report, if set, receives a line about each long wait and each killed process.
	Report func(line string)
}

// Name returns the name of an instance's process. For a tablet, that is its agent.
func Name(instance *specv1.Instance) string {
	if instance.GetRole() == specv1.Role_ROLE_TABLET {
		return AgentName(instance.GetName())
	}
	return instance.GetName()
}

// AgentName returns the name of a tablet's agent.
func AgentName(alias string) string { return "tablet-" + alias }

// ServerName returns the name of a tablet's server.
func ServerName(alias string) string { return "mysqld-" + alias }

// RoleOf returns the part of a process name before the first hyphen.
func RoleOf(name string) string {
	role, _, _ := strings.Cut(name, "-")
	return role
}

// TabletDir returns the --dir that a tablet's agent must have for its server to be found.
func (g Group) TabletDir(alias string) string { return filepath.Join(g.Dir, TabletsDir, alias) }

// Find returns the PIDs of the running processes by name. If two have one name, as during Replace,
// it returns either.
func (g Group) Find() (map[string]int, error) {
	running := map[string]int{}
	return running, g.scan(func(name string, pid int) { running[name] = pid })
}

// PIDs returns all running processes with a name.
func (g Group) PIDs(name string) ([]int, error) {
	var pids []int
	err := g.scan(func(found string, pid int) {
		if found == name {
			pids = append(pids, pid)
		}
	})
	return pids, err
}

func (g Group) scan(visit func(name string, pid int)) error {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return fmt.Errorf("list the processes of %s: %w", g.Dir, err)
	}
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil {
			if name := g.Identify(pid); name != "" {
				visit(name, pid)
			}
		}
	}
	return nil
}

// Identify returns the name of a process, or "" if it does not belong to the group.
func (g Group) Identify(pid int) string {
	cmdline := readProc(pid, "cmdline")
	args := bytes.Split(bytes.TrimSuffix(cmdline, []byte{0}), []byte{0})
	if len(args) < 2 { // also if it has exited, or is a kernel thread
		return ""
	}
	if g.User != nil && !bytes.Contains(readProc(pid, "status"), fmt.Appendf(nil, "\nUid:\t%d\t", g.User.Uid)) {
		return ""
	}
	if alias := serverOf(args, g.Dir); alias != "" {
		return ServerName(alias)
	}
	// A server role follows "run". The local cluster's provider is `pelorus local provider`.
	role := string(args[1])
	if role == "run" && len(args) > 2 {
		role = string(args[2])
	}
	if dir, name := tagOf(pid); dir == g.Dir && RoleOf(name) == role {
		return name
	}
	return ""
}

// Owner returns the directory and the name of a process. The name is empty if the process belongs
// to no group.
func Owner(pid int) (dir, name string) {
	if dir, _ = tagOf(pid); dir == "" {
		return "", ""
	}
	return dir, Group{Dir: dir}.Identify(pid)
}

func tagOf(pid int) (dir, name string) {
	for variable := range bytes.SplitSeq(readProc(pid, "environ"), []byte{0}) {
		tag, isTag := bytes.CutPrefix(variable, []byte(tagVariable+"="))
		if i := bytes.LastIndexByte(tag, ':'); isTag && i >= 0 {
			return string(tag[:i]), string(tag[i+1:])
		}
	}
	return "", ""
}

// readProc returns a file of /proc/PID. It is empty if the process has exited or is hidden.
func readProc(pid int, file string) []byte {
	data, _ := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), file))
	return data
}

// serverOf returns the alias of the tablet whose server has this command line, or "". It matches
// mysqld or mariadbd, possibly run through a dynamic loader, with an option file or data directory
// under the tablet's directory.
func serverOf(args [][]byte, dir string) string {
	server := false
	for _, a := range args {
		switch base := filepath.Base(string(a)); base {
		case "mysqld", "mariadbd", "mysqld-debug":
			server = true
		}
		for _, option := range []string{"--defaults-file=", "--datadir="} {
			rest, ok := bytes.CutPrefix(a, []byte(option+filepath.Join(dir, TabletsDir)+"/"))
			if ok && server {
				alias, path, _ := strings.Cut(string(rest), "/")
				// A scratch server runs beside the tablet's own, so it needs another name.
				if strings.Contains(path, "/"+mysqld.ScratchDir+"/") {
					alias += "-" + mysqld.ScratchDir
				}
				return alias
			}
		}
	}
	return ""
}
