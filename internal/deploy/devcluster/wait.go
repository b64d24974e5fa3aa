package devcluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/api/request"
	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
)

// stallLimit is how long a command waits for processes that show no progress.
const stallLimit = 5 * time.Minute

// dependOn makes all later waits fail as soon as the named process has crashed.
func (st *starter) dependOn(name string) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if _, ok := st.dependencies[name]; !ok {
		st.dependencies[name] = mysqld.Process{} // checkDependencies looks it up
	}
}

// checkDependencies returns an error with the log of a process that has crashed. The provider may
// restart or remove a process meanwhile.
func (st *starter) checkDependencies() error {
	st.mu.Lock()
	defer st.mu.Unlock()
	find := sync.OnceValues(st.d.group().Find)
	for name, known := range st.dependencies {
		if known.Alive() {
			continue
		}
		running, err := find()
		switch pid, runs := running[name]; {
		case err != nil:
			return err
		case runs:
			st.dependencies[name], _ = mysqld.ProcessOf(pid) // after an error, it is not alive
		case !st.d.isWanted(name):
			delete(st.dependencies, name)
		case st.d.hasCrashed(name):
			return st.d.group().ExitError(name)
		}
	}
	return nil
}

// isDependency reports whether the command still waits for the named process.
func (st *starter) isDependency(name string) bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	_, ok := st.dependencies[name]
	return ok
}

// poll calls check as progress.Wait.Until does, and fails as soon as a dependency has exited. what
// completes the phrase "waiting until".
func (st *starter) poll(
	ctx context.Context, what string, sensor progress.Sensor, check func(context.Context) error,
) error {
	wait := progress.Wait{What: what, StallLimit: stallLimit, Sensor: sensor, Report: st.report}
	return wait.Until(ctx, func(ctx context.Context) error {
		if err := st.checkDependencies(); err != nil {
			return progress.Fatal(err)
		}
		return check(ctx)
	})
}

func (st *starter) report(line string) { st.logf("%s", line) }

// working returns a sensor for the work that makes p ready.
func (d *directory) working(p *member) progress.Sensor {
	return progress.Processes(func() []int {
		running, _ := d.findProcesses() // an error counts as no progress
		pid, ok := running[p.Name]
		switch server, hasServer := running[process.ServerName(p.Tablet)]; {
		case !ok:
			return nil
		case p.Role != RoleTablet:
			return []int{pid}
		// An agent polls all the time, which says nothing about its server.
		case hasServer:
			return []int{server}
		}
		return progress.Children(pid)
	})
}

// explainTimeout adds the next steps to a timeout, after which the processes keep running.
func (st *starter) explainTimeout(err error) error {
	if !errors.Is(err, progress.ErrTimeout) {
		return err
	}
	return st.explainRunning(err)
}

func (st *starter) explainRunning(err error) error {
	// Repeating a command such as add-tablet would add another tablet. `up` only waits for the
	// existing ones.
	return fmt.Errorf("%w\nthe processes keep running and may still become ready: check with `pelorus status`, "+
		"wait again with `pelorus up --detach --dir %s`, or stop them with `pelorus down --dir %[2]s`", err, st.d.path)
}

// withCause makes the error of a step that ctx has cut short wrap the reason, such as a timeout.
func withCause(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); err != nil && cause != nil && !errors.Is(err, cause) {
		return fmt.Errorf("%w: %w", cause, err)
	}
	return err
}

// callControl calls the control API, and repeats the call while the control node or etcd is too
// slow to answer it.
func callControl[Req, Res any](
	ctx context.Context, st *starter,
	method func(context.Context, *connect.Request[Req]) (*connect.Response[Res], error), msg *Req,
) (*Res, error) {
	var res *connect.Response[Res]
	wait := progress.Wait{What: "the control node has answered", Report: st.report, StallLimit: stallLimit}
	// The control node limits a call itself, so a long call is no stall while the node answers
	// others. A series of failed calls is one.
	var failed atomic.Bool
	wait.Sensor = func(ctx context.Context) bool {
		return !failed.Load() && st.d.newControlClient(st.d.state.control()).ready(ctx) == nil
	}
	call := request.NewCall("")
	err := wait.Until(ctx, func(ctx context.Context) (err error) {
		if err := st.checkDependencies(); err != nil {
			return progress.Fatal(err)
		}
		req := connect.NewRequest(msg)
		call.SetHeaders(req.Header())
		if res, err = method(ctx, req); err != nil {
			failed.Store(true)
			call.MarkUnanswered()
		}
		return unlessTransient(err)
	})
	if err != nil {
		return nil, err
	}
	return res.Msg, nil
}

// unlessTransient marks an error of the control API as fatal unless waiting can end it.
func unlessTransient(err error) error {
	if code := connect.CodeOf(err); code == connect.CodeUnavailable || code == connect.CodeDeadlineExceeded {
		return err
	}
	return progress.Fatal(err)
}
