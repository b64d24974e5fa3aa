// Package supervisor starts, replaces, stops and restarts the processes of instances on this
// machine. The daemon of a joined host and the local cluster both use it, so every test on a local
// cluster runs the code that production runs.
//
// Each of the two supplies a Store, which chooses ports, binaries and flags, and remembers those
// choices. Package process finds and signals single processes.
package supervisor

import (
	"context"
	"fmt"
	"regexp"

	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/deploy/provider"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
)

const (
	running = specv1.InstanceState_INSTANCE_STATE_RUNNING
	deleted = specv1.InstanceState_INSTANCE_STATE_DELETED
)

// Unit describes how an instance runs.
type Unit struct {
	// Instance has the state and the settings that the provider reports.
	Instance *specv1.Instance
	Group    process.Group
	Command  process.Command
	// ClientPort is the port on which a gateway accepts clients.
	ClientPort int
	// ServerConfig identifies all settings of a tablet's server. While it stays the same, a change
	// restarts only the agent. If it is empty, any setting may affect the server.
	ServerConfig string
}

// Store keeps a record of type R for each instance. No method modifies the record have.
type Store[R any] interface {
	// Unit describes a record.
	Unit(r *R) Unit
	// Plan returns the record that carries out an assignment, or refuses the assignment. It changes
	// nothing. have is nil for a new instance. For a deletion, the result is a stopped instance. It
	// is nil if the store keeps no record of such an instance.
	Plan(ctx context.Context, have *R, want *specv1.Instance) (*R, error)
	// Save stores a record durably. It assigns the ports of a new one.
	Save(ctx context.Context, r *R) error
	// BeginReplacement is called before a gateway has two processes with different settings.
	BeginReplacement(have *R) error
	// Start starts the process of a saved record, unless it is running.
	Start(r *R) error
	// Erase deletes the files of a stopped instance, and then its record.
	Erase(ctx context.Context, r *R) error
}

// namePattern keeps the name of an instance from leaving its directory.
var namePattern = regexp.MustCompile(`^\w[\w-]{0,127}$`)

// CheckName returns an error unless the name of an instance is a file name that suits its role.
func CheckName(instance *specv1.Instance) error {
	role := provider.RoleName(instance.GetRole())
	if !namePattern.MatchString(instance.GetName()) || process.RoleOf(process.Name(instance)) != role {
		return fmt.Errorf("%q is not a valid name for a %s", instance.GetName(), role)
	}
	return nil
}

// Ensure brings an instance to the state and the settings of want, as provider.Provider requires.
// have is its stored record, or nil. The caller has checked the name with CheckName, and keeps all
// others from starting or stopping the instance. An interrupted call can be repeated.
func Ensure[R any](ctx context.Context, store Store[R], have *R, want *specv1.Instance) error {
	if have == nil && want.GetState() == deleted {
		return nil
	}
	var (
		old  Unit
		pids []int
		err  error
	)
	if have != nil {
		old = store.Unit(have)
		if pids, err = old.Group.PIDs(old.Command.Name); err != nil {
			return err
		}
	}
	shouldRun := want.GetState() == running
	// An instance has two processes after an interrupted replacement.
	isCurrent := shouldRun && spec.Fulfills(old.Instance, want) && len(pids) <= 1
	if isCurrent && len(pids) == 1 {
		return nil
	}

	// Everything that can be refused is checked before the old processes are touched.
	next, err := store.Plan(ctx, have, want)
	if err != nil || next == nil {
		return err
	}
	unit := store.Unit(next)
	keepsServer := unit.ServerConfig != "" && unit.ServerConfig == old.ServerConfig
	switch {
	case have == nil, isCurrent: // if only an agent has died, its server keeps running
	case shouldRun && want.GetRole() == specv1.Role_ROLE_GATEWAY && len(pids) > 0:
		if err = store.BeginReplacement(have); err == nil {
			_, err = unit.Group.Replace(ctx, unit.Command, unit.ClientPort)
		}
	case shouldRun && keepsServer:
		err = old.Group.StopAll(ctx, old.Command.Name, process.StallLimit)
	default:
		err = Stop(ctx, old.Group, old.Instance)
	}
	if err != nil {
		return err
	}

	// The old processes are gone, and nothing else might start the instance again.
	ctx = context.WithoutCancel(ctx)
	// Saving also precedes a deletion, so that nothing starts a tablet with half of its files.
	if err := store.Save(ctx, next); err != nil {
		return err
	}
	switch want.GetState() {
	case running:
		return store.Start(next)
	case deleted:
		return store.Erase(ctx, next)
	}
	return nil
}

// Stop ends the processes of an instance, including a tablet's server. A primary first hands over
// its role.
func Stop(ctx context.Context, group process.Group, instance *specv1.Instance) error {
	if instance.GetRole() == specv1.Role_ROLE_TABLET {
		return group.StopTablet(ctx, instance.GetName())
	}
	return group.StopAll(ctx, instance.GetName(), process.DataStallLimit)
}
