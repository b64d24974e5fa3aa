// Package providertest tests the contract of provider.Provider. The local cluster, a joined host
// and the Kubernetes operator all pass it. It needs no control node, and no instance has to become
// ready, so the processes can be stand-ins.
package providertest

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/provider"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
)

const (
	running = specv1.InstanceState_INSTANCE_STATE_RUNNING
	stopped = specv1.InstanceState_INSTANCE_STATE_STOPPED
	deleted = specv1.InstanceState_INSTANCE_STATE_DELETED

	waitTimeout  = 5 * time.Minute
	waitInterval = 20 * time.Millisecond
)

// Fixture gives the tests a provider, and a view of its instances that does not depend on it.
type Fixture struct {
	// Open returns the provider, which needs room for two more tablets. Each further call returns
	// it as it would be after a restart.
	Open func(t *testing.T) provider.Provider
	// Observe looks at an instance's processes or pods, and at its files.
	Observe func(t *testing.T, instance *specv1.Instance) Observation
	// Crash kills an instance's process, or deletes its pod.
	Crash func(t *testing.T, instance *specv1.Instance)
}

// Observation is what exists of an instance.
type Observation struct {
	// Processes has the PID or the pod's UID for each running copy. It omits a tablet's server.
	Processes []string
	// Args is the command line of one of them.
	Args []string
	// HasData is true if a tablet's directory or volume exists.
	HasData bool
}

// Run takes instances of each offered role through their lives, and leaves none behind.
func Run(t *testing.T, f Fixture) {
	s := &suite{Fixture: f, provider: f.Open(t)}
	s.offer = s.report(t)
	offersTablets := slices.Contains(s.offer.GetRoles(), specv1.Role_ROLE_TABLET)
	if s.offer.GetProvider() == "" || !offersTablets {
		t.Fatalf("the report has no name or offers no tablets: %v", s.offer)
	}
	tablet, bystander := s.tablet(9001, "-80"), s.tablet(9101, "80-")
	restart := func() { s.provider = s.Open(t) } // with the outer test, which outlasts the step
	// Each step starts from the state that the previous one has left.
	step := func(name string, test func(t *testing.T)) {
		if !t.Run(name, test) {
			t.FailNow()
		}
	}

	step("concurrent creation", func(t *testing.T) {
		var wg sync.WaitGroup
		for _, instance := range []*specv1.Instance{tablet, bystander} {
			wg.Go(func() {
				if err := s.provider.Ensure(t.Context(), proto.CloneOf(instance)); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		s.check(t, tablet)
	})
	defer s.ensure(t, inState(bystander, deleted))
	bystanderBefore := s.check(t, bystander)

	step("a repetition disturbs nothing, also after a restart", func(t *testing.T) {
		before := s.check(t, tablet)
		sameProcess(t, before, s.ensure(t, tablet))
		restart()
		s.check(t, tablet)
		sameProcess(t, before, s.ensure(t, tablet))
		// The reconciler adopts an instance by assigning what was reported.
		sameProcess(t, before, s.ensure(t, s.reported(t, tablet)))
	})
	step("new settings replace the process", func(t *testing.T) {
		for _, options := range [][]string{{"max_connections = 77", "sql_mode = A,B"}, nil} {
			before := s.check(t, tablet)
			tablet.Settings.ServerOptions = options
			after := s.ensure(t, tablet)
			if slices.Equal(before.Processes, after.Processes) {
				t.Errorf("process %v still runs", before.Processes)
			}
			if slices.Contains(after.Args, "--server-option=max_connections = 77") != (options != nil) {
				t.Errorf("the options are %q, and the arguments %q", options, after.Args)
			}
		}
	})
	step("an empty setting keeps the current one", func(t *testing.T) {
		for _, server := range s.offer.GetServers() {
			if server.GetFlavor() == s.reported(t, tablet).GetSettings().GetServer().GetFlavor() {
				tablet.Settings.Server = server
			}
		}
		before := s.ensure(t, tablet)
		open := proto.CloneOf(tablet)
		open.Settings = nil
		sameProcess(t, before, s.ensure(t, open))
		s.check(t, tablet)
	})
	step("an interrupted change can be repeated", func(t *testing.T) {
		for i, timeout := range []time.Duration{0, time.Millisecond, 10 * time.Millisecond} {
			tablet.Settings.ServerOptions = []string{fmt.Sprintf("max_connections = %d", 100+i)}
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			_ = s.provider.Ensure(ctx, proto.CloneOf(tablet)) // it may also have finished
			cancel()
			restart()
			s.ensure(t, tablet)
		}
	})
	step("a crash does not change the state", func(t *testing.T) {
		before := s.check(t, tablet)
		s.Crash(t, tablet)
		await(t, "the process has exited", func() bool {
			return !slices.Equal(before.Processes, s.Observe(t, tablet).Processes)
		})
		if got := s.reported(t, tablet); !spec.Fulfills(got, tablet) {
			t.Errorf("reported %v, want %v", got, tablet)
		}
	})
	step("a stopped tablet keeps its data and can return", func(t *testing.T) {
		s.ensure(t, inState(tablet, stopped))
		restart()
		s.check(t, inState(tablet, stopped))
		s.ensure(t, tablet)
		s.ensure(t, inState(tablet, stopped))
	})
	step("deletion", func(t *testing.T) {
		s.ensure(t, inState(tablet, deleted))
		restart()
		s.ensure(t, inState(tablet, deleted))
	})
	for _, role := range []specv1.Role{specv1.Role_ROLE_GATEWAY, specv1.Role_ROLE_CONTROL} {
		if !slices.Contains(s.offer.GetRoles(), role) {
			continue
		}
		step(provider.RoleName(role), func(t *testing.T) {
			instance := &specv1.Instance{
				Name: new(provider.RoleName(role) + "-9"), Role: &role, Cell: tablet.Cell, State: running.Enum(),
			}
			sameProcess(t, s.ensure(t, instance), s.ensure(t, instance))
			s.ensure(t, inState(instance, deleted))
		})
	}
	sameProcess(t, bystanderBefore, s.check(t, bystander))
}

type suite struct {
	Fixture
	provider provider.Provider
	offer    *specv1.Report
}

func (s *suite) tablet(uid int, shard string) *specv1.Instance {
	cell := s.offer.GetCell()
	if cell == "" {
		cell = spec.DefaultCell
	}
	return &specv1.Instance{
		Name: new(fmt.Sprintf("%s-%d", cell, uid)), Role: specv1.Role_ROLE_TABLET.Enum(), Cell: &cell,
		Keyspace: new("contract"), Shard: &shard, InitialType: topov1.TabletType_TABLET_TYPE_RDONLY.Enum(),
		State: running.Enum(), Settings: &specv1.Settings{},
	}
}

func inState(instance *specv1.Instance, state specv1.InstanceState) *specv1.Instance {
	instance = proto.CloneOf(instance)
	instance.State = &state
	return instance
}

func (s *suite) report(t *testing.T) *specv1.Report {
	t.Helper()
	report, err := s.provider.Report(t.Context())
	must(t, err)
	return report
}

// reported returns an instance as the provider lists it, or nil.
func (s *suite) reported(t *testing.T, instance *specv1.Instance) *specv1.Instance {
	for _, entry := range s.report(t).GetInstances() {
		if entry.GetInstance().GetName() == instance.GetName() {
			return entry.GetInstance()
		}
	}
	return nil
}

func (s *suite) ensure(t *testing.T, instance *specv1.Instance) Observation {
	t.Helper()
	must(t, s.provider.Ensure(t.Context(), proto.CloneOf(instance)))
	return s.check(t, instance)
}

// check compares both the report and the observation with an assignment.
func (s *suite) check(t *testing.T, want *specv1.Instance) Observation {
	t.Helper()
	got := s.reported(t, want)
	seen := s.Observe(t, want)
	if want.GetState() != running && len(seen.Processes) > 0 {
		t.Fatalf("%v still has the processes %v", want, seen.Processes)
	}
	if want.GetState() == deleted {
		if got != nil && got.GetState() != deleted {
			t.Fatalf("a deleted instance is reported as %v", got)
		}
		await(t, "the data is deleted", func() bool { return !s.Observe(t, want).HasData })
		return seen
	}
	identity := func(i *specv1.Instance) string {
		return fmt.Sprintln(i.GetRole(), i.GetCell(), i.GetKeyspace(), i.GetShard(), i.GetInitialType())
	}
	if !spec.Fulfills(got, want) || identity(got) != identity(want) {
		t.Fatalf("reported %v, want %v", got, want)
	}
	if want.GetRole() == specv1.Role_ROLE_TABLET && !seen.HasData {
		t.Fatalf("%s has no directory or volume", want.GetName())
	}
	if want.GetState() == stopped {
		return seen
	}
	await(t, want.GetName()+" runs", func() bool {
		seen = s.Observe(t, want)
		return len(seen.Processes) > 0
	})
	if len(seen.Processes) > 1 {
		t.Fatalf("%s runs more than once: %v", want.GetName(), seen.Processes)
	}
	for _, arg := range provider.Args(want) {
		if !slices.Contains(seen.Args, arg) {
			t.Fatalf("%s runs without %q: %q", want.GetName(), arg, seen.Args)
		}
	}
	return seen
}

func sameProcess(t *testing.T, before, after Observation) {
	t.Helper()
	if !slices.Equal(before.Processes, after.Processes) {
		t.Errorf("process %v was replaced by %v", before.Processes, after.Processes)
	}
}

func await(t *testing.T, what string, holds func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	if err := retry.Poll(ctx, waitInterval, func() (bool, error) { return holds(), nil }); err != nil {
		t.Fatalf("waiting until %s: %v", what, err)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
