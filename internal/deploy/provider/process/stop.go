package process

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/base/progress"
)

const (
	// StallLimit is how long a role may be idle after SIGTERM before it is killed.
	StallLimit = 10 * time.Second
	// DataStallLimit is the same for servers and etcd, which have data to flush.
	DataStallLimit = 5 * time.Minute

	killTimeout    = 10 * time.Second
	resendInterval = time.Second
)

// Signal sends sig to pid if that is still the named process, and otherwise does nothing.
func (g Group) Signal(name string, pid int, sig syscall.Signal) error {
	// FindProcess returns a pidfd, which stays bound to one process. Identifying the process after
	// taking the handle therefore rules out PID reuse.
	handle, err := os.FindProcess(pid)
	if err != nil {
		return nil // already exited
	}
	defer func() { _ = handle.Release() }() // frees the handle only
	if g.Identify(pid) != name {
		return nil
	}
	if err := handle.Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("signal %s (pid %d): %w", name, pid, err)
	}
	return nil
}

// Stop sends SIGTERM to a process and waits until it has exited. It kills the process only if that
// has been idle for idleLimit, and never because ctx has ended. When it returns nil, the process's
// ports are free. An agent leaves its server running.
func (g Group) Stop(ctx context.Context, name string, pid int, idleLimit time.Duration) error {
	// Identify cannot be used to wait. It stops matching as soon as the memory is released.
	p, err := mysqld.ProcessOf(pid)
	if err != nil || g.Identify(pid) != name {
		return nil // already exited
	}
	if err := g.Signal(name, pid, syscall.SIGTERM); err != nil {
		return err
	}
	exit := progress.Wait{
		What: name + " has exited", StallLimit: idleLimit, Report: g.Report,
		Sensor: progress.Processes(func() []int { return []int{pid} }),
	}
	if err := exit.Until(ctx, p.Wait); err == nil || ctx.Err() != nil {
		return err
	}
	if g.Report != nil {
		g.Report(fmt.Sprintf("%s has made no progress for %s and is killed", name, idleLimit))
	}
	if err := g.Signal(name, pid, syscall.SIGKILL); err != nil {
		return err
	}
	exit.StallLimit = killTimeout
	return exit.Until(ctx, p.Wait)
}

// StopAll calls Stop for every process with a name.
func (g Group) StopAll(ctx context.Context, name string, idleLimit time.Duration) error {
	pids, err := g.PIDs(name)
	for _, pid := range pids {
		err = errors.Join(err, g.Stop(ctx, name, pid, idleLimit))
	}
	return err
}

// StopTablet stops a tablet's agent and its server. The agent first hands over its primary role,
// and the next agent starts the server again. It also works if the agent is dead or hung.
func (g Group) StopTablet(ctx context.Context, alias string) error {
	running, err := g.Find()
	if err != nil {
		return err
	}
	name := AgentName(alias)
	if agent, err := mysqld.ProcessOf(running[name]); err == nil {
		exit := progress.Wait{
			What: name + " has stopped its server", StallLimit: DataStallLimit, Report: g.Report,
			Sensor: progress.Processes(func() []int { return []int{running[ServerName(alias)]} }),
		}
		err := exit.Until(ctx, func(ctx context.Context) error {
			// The signal is repeated, because an agent that has only just started ignores it.
			if err := g.Signal(name, agent.Pid, syscall.SIGUSR1); err != nil {
				return progress.Fatal(err)
			}
			ctx, cancel := context.WithTimeout(ctx, resendInterval)
			defer cancel()
			return agent.Wait(ctx)
		})
		if err != nil && ctx.Err() != nil {
			return err
		}
	}
	return g.TerminateTablet(ctx, alias)
}

// TerminateTablet stops a tablet's agent and then its servers, without a planned reparent.
func (g Group) TerminateTablet(ctx context.Context, alias string) error {
	if err := g.StopAll(ctx, AgentName(alias), StallLimit); err != nil {
		return err
	}
	return errors.Join(
		g.StopAll(ctx, ServerName(alias), DataStallLimit),
		g.StopAll(ctx, ServerName(alias+"-"+mysqld.ScratchDir), StallLimit),
	)
}
