package devcluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster/ports"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
)

// Range of automatically assigned ports. It lies below 32768, where the kernel's ephemeral ports
// start.
const firstPort, lastPort = 16000, 22999

// ErrPortTaken indicates that a required port is in use.
var ErrPortTaken = errors.New("port taken")

// allocator assigns free ports on 127.0.0.1. It locks each port until the command finishes and the
// process is listening, so concurrent commands cannot pick the same one. Automatically assigned
// ports stay claimed while the cluster is stopped (see ports.Lock.Claim). Explicitly requested
// ports are first come, first served.
type allocator struct {
	owner string // path of the state file
	taken map[int]bool
	locks map[int]*ports.Lock
	next  int
}

// newAllocator creates the allocator for a cluster. s is nil for a new cluster.
func newAllocator(owner string, s *state) *allocator {
	p := &allocator{owner: owner, taken: map[int]bool{}, locks: map[int]*ports.Lock{}, next: firstPort}
	if s == nil {
		return p
	}
	for _, proc := range s.Processes {
		p.taken[proc.Port] = true
		p.taken[proc.SidePort] = true
	}
	return p
}

func (p *allocator) close() {
	for _, f := range p.locks {
		f.Close()
	}
}

// any returns a free port.
func (p *allocator) any() (int, error) {
	for ; p.next <= lastPort; p.next++ {
		if p.claim(p.next) {
			p.next++
			return p.next - 1, nil
		}
	}
	return 0, errors.Join(fmt.Errorf("no free port between %d and %d on 127.0.0.1", firstPort, lastPort),
		ports.CheckLockDir())
}

// prefer returns the preferred port if it is free, and any free port otherwise.
func (p *allocator) prefer(preferred int) (int, error) {
	if p.claim(preferred) {
		return preferred, nil
	}
	return p.any()
}

// require reserves an explicitly requested port. Port 0 selects any free port.
func (p *allocator) require(port int, flag string) (int, error) {
	if port == 0 {
		return p.any()
	}
	if port < 1 || port > 65535 {
		return 0, fmt.Errorf("port %d is not between 1 and 65535", port)
	}
	lock, ok := (*ports.Lock)(nil), false
	if !p.taken[port] {
		lock, ok = ports.Reserve(port)
	}
	if !ok {
		return 0, fmt.Errorf("port %d on 127.0.0.1 is in use by %s; choose another with %s (0 picks a free port): %w",
			port, describeListener(port), flag, ErrPortTaken)
	}
	p.keep(port, lock)
	return port, nil
}

// claim claims a port persistently if it is free and unclaimed.
func (p *allocator) claim(port int) bool {
	if p.taken[port] {
		return false
	}
	lock, ok := ports.ReserveUnclaimed(port)
	if !ok {
		return false
	}
	if lock.Claim(p.owner) != nil {
		lock.Close()
		return false
	}
	p.keep(port, lock)
	return true
}

func (p *allocator) keep(port int, lock *ports.Lock) {
	p.taken[port] = true
	p.locks[port] = lock
}

// reserveAll checks that the ports of the processes about to start are free, and locks them against
// other commands. A gateway's HTTP port is reassigned if it is taken, because nothing depends on
// it.
func (p *allocator) reserveAll(s *state, running pidMap) error {
	for _, proc := range s.active() {
		_, runs := running[proc.Name]
		sideRuns, side := runs, proc.Name
		if proc.Role == RoleTablet {
			side = RoleMysqld + "-" + proc.Tablet
			_, sideRuns = running[side]
		}
		for _, need := range []struct {
			port int
			name string
			runs bool
		}{{proc.Port, proc.Name, runs}, {proc.SidePort, side, sideRuns}} {
			if need.port == 0 || need.runs || p.locks[need.port] != nil {
				continue
			}
			if lock, ok := ports.Reserve(need.port); ok {
				// Restore a claim that was lost because the cluster was moved or the temporary
				// directory was cleaned. This is best effort: it matters only for the next start.
				if lock.Owner() == "" && (portFlagHint(proc) == "" || need.port == proc.SidePort) {
					_ = lock.Claim(p.owner)
				}
				p.keep(need.port, lock)
				continue
			}
			if dir, _ := process.Owner(process.Listener(need.port)); dir == filepath.Dir(p.owner) {
				continue // an agent or the provider has just started it
			}
			if proc.Role != RoleGateway || need.port != proc.SidePort {
				return portTaken(need.port, need.name, proc)
			}
			var err error
			if proc.SidePort, err = p.any(); err != nil {
				return err
			}
		}
	}
	return nil
}

// portTaken describes the conflict over a port of p, or of its server, whichever name says.
func portTaken(port int, name string, p *member) error {
	return fmt.Errorf("port %d on 127.0.0.1, which %s needs, is in use by %s; stop that process%s: %w",
		port, name, describeListener(port), portFlagHint(p), ErrPortTaken)
}

// portFlagHint returns a hint about the flag that changes a process's port, or "" if there is none.
func portFlagHint(p *member) string {
	switch p.Name {
	case RoleGateway + "-1":
		return ", or choose another port with --gateway-port"
	case RoleControl + "-1":
		return ", or choose another port with --control-port"
	}
	return ""
}

// describeListener describes the process that listens on a port.
func describeListener(port int) string {
	pid := process.Listener(port)
	if pid == 0 {
		return "another program or a cluster that is starting"
	}
	if dir, name := process.Owner(pid); name != "" {
		return fmt.Sprintf("%s (pid %d) of the cluster in %s", name, pid, dir)
	}
	b, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "comm"))
	if err != nil {
		return fmt.Sprintf("process %d", pid)
	}
	return fmt.Sprintf("%s (pid %d)", strings.TrimSpace(string(b)), pid)
}
