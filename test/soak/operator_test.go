package soak

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
)

// This file has what an operation needs to act as a patient operator.

const (
	// stuckTimeout is how long a command may run and fail before the cluster counts as stuck.
	// Faults end with their round, and the rest covers the wait for a conflicting workflow.
	stuckTimeout = 12 * time.Minute
	// aftermath is how long a fault may explain the failure of a command.
	aftermath = time.Minute
	// retryInterval separates two attempts of a command.
	retryInterval = 3 * time.Second
	// exitRefused is the exit status of a command that the cluster's state does not allow.
	exitRefused = 3
)

// try runs a command once. The command is split at spaces, and more is appended as it is.
func (s *soak) try(command string, more ...string) (string, error) {
	ctx, cancel := context.WithTimeout(s.ctx, stuckTimeout)
	defer cancel()
	cmd := s.Command(ctx, append(strings.Fields(command), more...)...)
	var errOut bytes.Buffer
	cmd.Stderr = &errOut
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", command, err, strings.TrimSpace(errOut.String()))
	}
	return string(out), err
}

// insist repeats an attempt until it succeeds. A failure needs a fault that explains it. The
// refusal of an operation must be predicted; see episodes.predicts.
func (s *soak) insist(attempt func() error) {
	s.t.Helper()
	giveUp := time.Now().Add(stuckTimeout)
	previous := ""
	for {
		began := time.Now()
		err := attempt()
		if err == nil {
			return
		}
		s.stopIfAborted()
		exit, exited := errors.AsType[*exec.ExitError](err)
		failed := exited && exit.ExitCode() != exitRefused || errors.Is(err, errStatement)
		if failed && !s.followsFault(began) {
			s.t.Fatalf("a command failed without a fault: %v", err)
		}
		if code, isRefused := refusalCode(err); isRefused && s.episode != nil {
			if !s.episodes.predicts(s.episode, refusal{began, code, s.followsFault(began)}) {
				s.episodes.addUnpredicted(fmt.Errorf("%s at %s: %w", s.episode.name, began.Format(time.TimeOnly), err))
			}
		}
		if time.Now().After(giveUp) {
			s.t.Fatalf("still failing after %s: %v", stuckTimeout, err)
		}
		if err.Error() != previous {
			previous = err.Error()
			s.logf("will repeat: %v", err)
		}
		s.sleep(retryInterval)
	}
}

// followsFault reports whether a fault can have hit an attempt that has just ended.
func (s *soak) followsFault(began time.Time) bool {
	return began.Sub(time.Unix(0, s.calmSince.Load())) <= aftermath
}

// run repeats a command until it succeeds, and returns its output.
func (s *soak) run(command string, more ...string) (out string) {
	s.t.Helper()
	s.insist(func() (err error) {
		out, err = s.try(command, more...)
		return err
	})
	return out
}

// read runs a command with --json and decodes its output.
func (s *soak) read(into proto.Message, command string) {
	s.t.Helper()
	if err := decode(s.run(command+" --json"), into); err != nil {
		s.t.Fatalf("%s --json: %v", command, err)
	}
}

func decode(text string, into proto.Message) error {
	return protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal([]byte(text), into)
}

// drive repeats a workflow's command until the workflow has reached a goal. If a fault hides the
// answer, the workflow's record decides. A command that reports success must have reached the goal.
func (s *soak) drive(id string, goal func(*workflowv1.Workflow) bool, command string) {
	s.t.Helper()
	s.logf("%s", command)
	s.insist(func() error {
		_, err := s.try(command)
		w := s.settled(id)
		switch {
		case goal(w):
			return nil
		case err == nil:
			s.t.Fatalf("%s succeeded, but the workflow is %s in stage %q", command, w.GetState(), w.GetStage())
		}
		return err
	})
}

// settled waits until a workflow runs no operation, and returns it. It returns nil if there is no
// such workflow.
func (s *soak) settled(id string) (w *workflowv1.Workflow) {
	s.t.Helper()
	keyspace, _, _ := strings.Cut(id, ".")
	s.insist(func() error {
		res := new(controlv1.ListWorkflowsResponse)
		s.read(res, "workflow list --all --keyspace "+keyspace)
		i := slices.IndexFunc(res.GetWorkflows(), func(w *workflowv1.Workflow) bool { return w.GetId() == id })
		if i < 0 {
			return nil
		}
		w = res.GetWorkflows()[i]
		switch w.GetState() {
		case workflowv1.State_STATE_PENDING, workflowv1.State_STATE_RUNNING, workflowv1.State_STATE_UNDOING:
			return fmt.Errorf("%s is %s", id, w.GetState())
		case workflowv1.State_STATE_WAITING:
			s.t.Fatalf("%s waits for an operator: %s", id, w.GetWaitingFor())
		}
		return nil
	})
	return w
}

// openWorkflows returns the IDs of the unfinished workflows of a kind.
func (s *soak) openWorkflows(kind string) (ids []string) {
	s.t.Helper()
	res := new(controlv1.ListWorkflowsResponse)
	s.read(res, "workflow list --kind "+kind)
	for _, w := range res.GetWorkflows() {
		ids = append(ids, w.GetId())
	}
	return ids
}

// idleIn is the goal of a workflow that waits for its next command in a stage.
func idleIn(stage string) func(*workflowv1.Workflow) bool {
	return func(w *workflowv1.Workflow) bool {
		return w.GetState() == workflowv1.State_STATE_IDLE && w.GetStage() == stage
	}
}

func isDone(w *workflowv1.Workflow) bool { return w.GetState() == workflowv1.State_STATE_DONE }

func isCancelled(w *workflowv1.Workflow) bool {
	return w.GetState() == workflowv1.State_STATE_CANCELLED
}

// moment runs f, and offers the period to the restores.
func (s *soak) moment(f func()) {
	began := time.Now()
	f()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.moments = append(s.moments, span{began, time.Now()})
}

// avoidRestoring keeps the restores away from the period that begins at from and lasts until end is
// called.
func (s *soak) avoidRestoring(from time.Time) (end func()) {
	period := &span{from, from.Add(24 * time.Hour)}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.avoided = append(s.avoided, period)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		period.to = time.Now()
	}
}

// local runs a command of `pelorus local` while no fault is in progress.
func (s *soak) local(command string) {
	s.t.Helper()
	s.processes.Lock()
	defer s.processes.Unlock()
	verb, args, _ := strings.Cut(command, " ")
	s.logf("local %s", command)
	s.run(fmt.Sprintf("local %s --dir %s %s", verb, s.Dir, args))
}

// disturb runs f, which injects faults, and lets them explain failed commands.
func (s *soak) disturb(f func()) {
	s.processes.Lock()
	defer s.processes.Unlock()
	s.calmSince.Store(time.Now().Add(time.Hour).UnixNano())
	defer func() { s.calmSince.Store(time.Now().UnixNano()) }()
	f()
}

// shards returns the records of a keyspace's shards, or of all shards if keyspace is empty.
func (s *soak) shards(keyspace string) (shards []*topov1.Shard) {
	s.t.Helper()
	res := new(controlv1.GetStatusResponse)
	s.read(res, "status")
	for _, k := range res.GetKeyspaces() {
		if keyspace != "" && keyspace != k.GetName() {
			continue
		}
		for _, shard := range k.GetShards() {
			shards = append(shards, shard.GetShard())
		}
	}
	return shards
}

// serving is like shards, but omits those that do not serve.
func (s *soak) serving(keyspace string) []*topov1.Shard {
	s.t.Helper()
	return slices.DeleteFunc(s.shards(keyspace), func(shard *topov1.Shard) bool { return !shard.GetServing() })
}

// list returns the processes of a role.
func (s *soak) list(role string) []devcluster.Process {
	return slices.DeleteFunc(s.Processes(), func(p devcluster.Process) bool { return p.Role != role })
}

// queryTablet runs a statement directly on a tablet's server.
func (s *soak) queryTablet(alias, query string) (string, error) {
	for _, p := range s.list(devcluster.RoleMysqld) {
		if p.Tablet == alias {
			return s.QueryServer(p, query)
		}
	}
	return "", fmt.Errorf("there is no tablet %q", alias)
}

// uniqueName returns a name that no other subtest uses.
func (s *soak) uniqueName(prefix string) string {
	return fmt.Sprintf("%s%06x", prefix, s.rng.IntN(1<<24))
}

func (s *soak) sleep(d time.Duration) {
	_ = retry.Sleep(s.ctx, d)
	s.stopIfAborted()
}

// stopIfAborted ends the subtest quietly if another has failed.
func (s *soak) stopIfAborted() {
	if s.ctx.Err() != nil {
		s.t.Skip("the soak has failed elsewhere")
	}
}
