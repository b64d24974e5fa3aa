package devcluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
)

// settleTime is how long the reconciler may report a failure, or only waits, before `up` believes
// it. Its view can date from before the processes were started.
const settleTime = 15 * time.Second

// apply stores the requested spec if it differs from that of the last `up`, or if the cluster has
// never had one. It returns the generation to wait for, or 0 if there is none.
func (st *starter) apply(ctx context.Context, api *controlClient, file *File, changed bool) (uint64, error) {
	s := st.d.state
	if !changed && !s.Creating {
		return 0, nil
	}
	if !changed && s.Applied {
		// `pelorus apply` may have corrected the spec with which an earlier start has failed.
		stored, err := callControl(ctx, st, api.specs.GetSpec, &controlv1.GetSpecRequest{})
		return stored.GetGeneration(), err
	}
	res, err := callControl(ctx, st, api.specs.ApplySpec, &controlv1.ApplySpecRequest{Document: &file.Text})
	if err != nil {
		return 0, fmt.Errorf("apply the cluster file: %w", err)
	}
	for _, note := range res.GetNotes() {
		st.logf("warning: %s", note.GetMessage())
	}
	running, err := st.d.findProcesses()
	if err != nil {
		return 0, err
	}
	return res.GetGeneration(), st.d.update(ctx, func(s *state) error {
		s.File = file
		s.Applied = true
		// A stopped tablet needs no rolling restart, and may be unable to start with its options.
		for _, p := range s.byRole(RoleTablet) {
			if running.lacksTablet(p) {
				p.ServerOptions = file.spec.ServerOptions
			}
		}
		return nil
	})
}

// lacksTablet reports whether neither a tablet's agent nor its server is running.
func (running pidMap) lacksTablet(p *member) bool {
	return running[p.Name] == 0 && running[process.ServerName(p.Tablet)] == 0
}

// currentSpec returns the stored spec. If there is none or the control node does not answer, it
// returns that of the last `up`.
func (d *directory) currentSpec(ctx context.Context) *spec.Spec {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	res, err := d.newControlClient(d.state.control()).specs.GetSpec(ctx,
		connect.NewRequest(&controlv1.GetSpecRequest{}))
	if err == nil {
		if stored, err := spec.Parse(res.Msg.GetDocument()); err == nil {
			return stored
		}
	}
	return d.state.File.spec
}

// awaitSpec prints the reconciler's events until it has carried out a generation of the spec, or
// needs the operator for the rest. It fails as soon as a process or a server cannot start.
func (st *starter) awaitSpec(ctx context.Context, api *controlClient, generation uint64) error {
	var lastEvent uint64
	var advanced atomic.Bool
	serversWork := progress.Processes(func() (pids []int) {
		running, _ := st.d.findProcesses() // an error counts as no progress
		for name, pid := range running {
			if process.RoleOf(name) == RoleTablet {
				pids = append(pids, progress.Children(pid)...)
			}
		}
		return pids
	})
	sensor := func(ctx context.Context) bool { return advanced.Swap(false) || serversWork(ctx) }

	// Each new or changed server is watched until it has started once.
	var watchers sync.WaitGroup
	defer watchers.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watched := map[string]bool{}
	var starting atomic.Int32
	var failure atomic.Pointer[error]
	options := st.d.currentSpec(ctx).ServerOptions
	watch := func(p *member) {
		key := fmt.Sprint(p.Name, p.Server, p.ServerOptions)
		if watched[key] {
			return
		}
		watched[key] = true
		starting.Add(1)
		watchers.Go(func() {
			defer starting.Add(-1)
			// The spec may be about to replace the options with which a server fails.
			if err := st.awaitServers(ctx, []*member{p}); err != nil && slices.Equal(p.ServerOptions, options) {
				failure.CompareAndSwap(nil, &err)
			}
		})
	}

	var blockedSince time.Time
	return st.poll(ctx, "the cluster matches its file", sensor, func(ctx context.Context) error {
		if err := failure.Load(); err != nil {
			return progress.Fatal(*err)
		}
		s, err := readState(st.d.path)
		if err != nil || s == nil {
			return progress.Fatal(cmp.Or(err, ErrNoCluster))
		}
		for _, p := range s.active() {
			st.dependOn(p.Name)
			if p.Role == RoleTablet {
				watch(p)
			}
		}
		res, err := api.specs.GetSpec(ctx, connect.NewRequest(&controlv1.GetSpecRequest{}))
		if err != nil {
			return unlessTransient(err)
		}
		for _, event := range res.Msg.GetEvents() {
			if event.GetSequence() > lastEvent && event.GetTime().AsTime().After(st.began) {
				lastEvent = event.GetSequence()
				advanced.Store(true)
				st.logf("%s: %s", event.GetScope(), event.GetMessage())
			}
		}
		status := res.Msg.GetStatus()
		if status.GetGeneration() < generation {
			return errors.New("the reconciler has not seen it yet")
		}
		if status.GetConverged() {
			return nil
		}
		notes := map[specv1.NoteKind][]string{}
		for _, note := range status.GetNotes() {
			notes[note.GetKind()] = append(notes[note.GetKind()], note.GetScope()+": "+note.GetMessage())
			if note.GetKind() == specv1.NoteKind_NOTE_KIND_WORKING && note.GetWorkflow() != "" {
				advanced.Store(true) // a workflow's steps have their own limits
			}
		}
		working := notes[specv1.NoteKind_NOTE_KIND_WORKING]
		failed := notes[specv1.NoteKind_NOTE_KIND_FAILED]
		waiting := slices.Concat(notes[specv1.NoteKind_NOTE_KIND_WAITING], notes[specv1.NoteKind_NOTE_KIND_APPROVAL])
		// The reconciler also waits while the servers of a restarted cluster recover.
		isWorking := len(working) > 0 || starting.Load() > 0
		if blockedSince.IsZero() || isWorking && len(failed) == 0 {
			blockedSince = time.Now()
		}
		switch {
		case time.Since(blockedSince) < settleTime:
		case len(failed) > 0:
			return progress.Fatal(errors.New(strings.Join(failed, "\n")))
		case len(waiting) > 0 && !s.Creating:
			st.logf("the change is not complete: %s; follow it with `pelorus cluster spec show`",
				strings.Join(waiting, "; "))
			return nil
		}
		return errors.New(prose.List(slices.Concat(failed, working, waiting), 3))
	})
}
