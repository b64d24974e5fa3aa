package devcluster

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
)

// member is one process of the cluster; for a tablet, its agent. Its PID is not stored but looked
// up each time, so it cannot become stale.
type member struct {
	Name     string `json:"name"`
	Role     string `json:"role"`
	Cell     string `json:"cell,omitempty"`
	Keyspace string `json:"keyspace,omitempty"`
	Shard    string `json:"shard,omitempty"`
	Tablet   string `json:"tablet,omitempty"`
	// Type is the tablet's initial type. The topology has the current one.
	Type string `json:"type,omitempty"`
	// Port is the main port: MySQL protocol for a gateway, HTTP for control nodes and agents, and
	// the client port for etcd.
	Port int `json:"port"`
	// SidePort is the HTTP port of a gateway, the MySQL port of a tablet, or the peer port of etcd.
	SidePort int `json:"side_port,omitempty"`
	// Retired is true if the reconciler has stopped the member. No command starts or lists it.
	Retired bool `json:"retired,omitempty"`

	settings
}

// settings are a member's specv1.Settings, with the binaries that provide them.
type settings struct {
	// Binary, if set, is used instead of the binary that starts the member. Release is the version
	// that was last started, or empty if that is unknown.
	Binary        string         `json:"binary,omitempty"`
	Release       string         `json:"release,omitempty"`
	BackupURL     string         `json:"backup_url,omitempty"`
	Server        process.Server `json:"server,omitzero"`
	ServerOptions []string       `json:"server_options,omitempty"`
}

func (s *settings) proto() *specv1.Settings {
	out := &specv1.Settings{
		Release: ifSet(s.Release), BackupUrl: ifSet(s.BackupURL), ServerOptions: s.ServerOptions,
	}
	if s.Server.Series != "" {
		out.Server = s.Server.Proto()
	}
	return out
}

func ifSet(value string) *string {
	if value == "" {
		return nil
	}
	return &value
}

// instance returns the member as the provider reports it.
func (p *member) instance() *specv1.Instance {
	out := &specv1.Instance{
		Name: new(cmp.Or(p.Tablet, p.Name)),
		Role: specv1.Role(specv1.Role_value["ROLE_"+strings.ToUpper(p.Role)]).Enum(),
		Cell: ifSet(p.Cell), Keyspace: ifSet(p.Keyspace), Shard: ifSet(p.Shard),
		State: specv1.InstanceState_INSTANCE_STATE_RUNNING.Enum(), Settings: p.proto(),
	}
	if p.Role == RoleTablet {
		out.InitialType = topov1.TabletType(topov1.TabletType_value["TABLET_TYPE_"+strings.ToUpper(p.Type)]).Enum()
	}
	if p.Retired {
		out.State = specv1.InstanceState_INSTANCE_STATE_STOPPED.Enum()
	}
	return out
}

// number returns the number that ends the member's name. For a tablet, that is its UID.
func (p *member) number() int { return numberOf(p.Name) }

func numberOf(name string) int {
	n, _ := strconv.Atoi(name[strings.LastIndexByte(name, '-')+1:]) // etcd has none
	return n
}

// add appends a new member, and assigns the ports that it lacks.
func (s *state) add(p *member, alloc *allocator) (err error) {
	if s.byName(p.Name) != nil {
		return fmt.Errorf("%s already exists: %w", p.Name, ErrConfigMismatch)
	}
	if p.Port == 0 {
		if p.Port, err = alloc.any(); err != nil {
			return err
		}
	}
	if p.SidePort == 0 && p.Role != RoleControl {
		if p.SidePort, err = alloc.any(); err != nil {
			return err
		}
	}
	s.Processes = append(s.Processes, p)
	return nil
}

// allocate is like update for a change that needs ports. They stay claimed afterwards.
func (d *directory) allocate(ctx context.Context, change func(*state, *allocator) error) error {
	return d.update(ctx, func(s *state) error {
		alloc := newAllocator(d.statePath(), s)
		defer alloc.close()
		return change(s, alloc)
	})
}

// pidMap maps the names of a cluster's running processes to their PIDs.
type pidMap map[string]int

func (d *directory) group() process.Group { return process.Group{Dir: d.path, Report: d.report} }

// findProcesses returns the running members and servers, without the provider.
func (d *directory) findProcesses() (pidMap, error) {
	running, err := d.group().Find()
	delete(running, providerName)
	return running, err
}

// withMember calls f with the current record of a member, or with nil if it has none. A caller
// stops or starts a member only inside f, which excludes the provider and other commands.
func (d *directory) withMember(ctx context.Context, name string, f func(*member) error) error {
	lock, err := d.acquire(ctx, name)
	if err != nil {
		return err
	}
	defer lock.Unlock()
	if err := d.reload(); err != nil {
		return err
	}
	return f(d.state.byName(name))
}

// hasCrashed reports whether a member should run but does not, and is not being restarted.
func (d *directory) hasCrashed(name string) bool {
	lock, err := d.tryAcquire(name)
	if err != nil {
		return false
	}
	defer lock.Unlock()
	pids, err := d.group().PIDs(name)
	return err == nil && len(pids) == 0 && d.isWanted(name)
}

// isWanted reports whether a process should still run, according to the state on disk.
func (d *directory) isWanted(name string) bool {
	s, err := readState(d.path)
	if err != nil || s == nil {
		return true // nothing shows that it was retired
	}
	p := s.byName(name)
	return name == providerName || p != nil && !p.Retired
}

// startIfDown starts a member unless it is running or has been retired.
func (d *directory) startIfDown(ctx context.Context, name string) error {
	return d.withMember(ctx, name, func(p *member) error {
		if p == nil || p.Retired {
			return nil
		}
		if pids, err := d.group().PIDs(name); err != nil || len(pids) > 0 {
			return err
		}
		p.Release = releaseOf(ctx, p.Binary)
		if err := d.saveMember(ctx, p); err != nil {
			return err
		}
		return d.launch(p)
	})
}

// launch starts a member that is not running. The caller is inside withMember.
func (d *directory) launch(p *member) error {
	switch p.Role {
	case RoleTablet:
		if err := os.MkdirAll(d.group().TabletDir(p.Tablet), 0o700); err != nil {
			return fmt.Errorf("create the directory of %s: %w", p.Tablet, err)
		}
	case RoleGateway:
		// With --reuse-port, the kernel would let it share the clients of another cluster.
		for _, port := range []int{p.Port, p.SidePort} {
			if process.Listener(port) != 0 {
				return portTaken(port, p.Name, p)
			}
		}
	}
	_, err := d.group().Start(d.command(p))
	return err
}

// releaseOf returns the version of a member's binary, or "" if the binary does not tell it.
func releaseOf(ctx context.Context, binary string) string {
	if binary == "" {
		return version.Version
	}
	release, _ := process.ReleaseOf(ctx, binary) // a binary that cannot run fails when it is started
	return release
}

// saveMember replaces the record of a member.
func (d *directory) saveMember(ctx context.Context, p *member) error {
	return d.update(ctx, func(s *state) error {
		stored := s.byName(p.Name)
		if stored == nil {
			return fmt.Errorf("process %s: %w", p.Name, ErrNotFound)
		}
		*stored = *p
		return nil
	})
}

// erase deletes the files and the record of a member whose processes have exited.
func (d *directory) erase(ctx context.Context, p *member) error {
	if p.Role == RoleTablet {
		if err := os.RemoveAll(d.group().TabletDir(p.Tablet)); err != nil {
			return fmt.Errorf("delete the files of %s: %w", p.Tablet, err)
		}
	}
	return d.update(ctx, func(s *state) error {
		s.Processes = slices.DeleteFunc(s.Processes, func(other *member) bool { return other.Name == p.Name })
		return nil
	})
}
