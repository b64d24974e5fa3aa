// Package backups is the control node's side of backups. It serves the backup API, archives the
// topology, starts scheduled work, and defines the workflows that back up, verify, prune and
// restore. Agents move the data; see package agent/backups.
package backups

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"
	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/hostpause"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/indexes"
	"github.com/pelorusdb/pelorus/internal/ops/schema"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Workflow kinds.
const (
	KindBackup  = "backup"
	KindVerify  = "backup_verify"
	KindPrune   = "backup_prune"
	KindRestore = "restore"
	// These two restore into a live keyspace.
	KindRestoreTable    = "restore_table"
	KindRestoreDatabase = "restore_database"
)

// Workflow facts that clients display.
const (
	// FactProgress is a text with the bytes done, the rate and the time left.
	FactProgress = "progress"
	// FactResult is a text that summarizes the outcome.
	FactResult = "result"
	// FactPoint is the time before which every acknowledged transaction is restored.
	FactPoint = "restore_point"
)

const (
	// pollInterval is the time between two polls of an agent, and saveInterval between two
	// progress reports in the journal.
	pollInterval, saveInterval = 200 * time.Millisecond, 2 * time.Second
	// callTimeout bounds a short call to an agent or the storage.
	callTimeout = 10 * time.Second
	// unreachableTimeout is how long a step waits for an agent that does not respond.
	unreachableTimeout = 20 * time.Second
	// stepTimeout bounds a step that moves no data, and copyTimeout one that does.
	stepTimeout, copyTimeout = 10 * time.Minute, 7 * 24 * time.Hour
	maxAttempts              = 3
)

// Agents returns the clients for a tablet's agent.
type Agents interface {
	Agent(*topov1.Tablet) tabletv1connect.TabletServiceClient
	Backups(*topov1.Tablet) tabletv1connect.BackupServiceClient
	Definitions(*topov1.Tablet) tabletv1connect.DefinitionServiceClient
}

// Fleet is the control node's cache of the topology and of the agents' reports.
type Fleet interface {
	Keyspaces() map[string]*topo.KeyspaceView
	// Status returns a tablet's current status, or nil if its agent has not reported lately.
	Status(*topov1.Tablet) *tabletv1.FullStatus
	// ClockLead returns an upper bound on how far this node's clock is ahead of the tablets'.
	ClockLead() time.Duration
}

// Deps holds the dependencies of a Manager.
type Deps struct {
	Storage storage.Config
	Limits  Limits
	// Cluster returns the cluster's ID, or "" until it is known.
	Cluster func() string
	Topo    *topo.Topo
	Agents  Agents
	Fleet   Fleet
	// Owns reports whether this node starts the scheduled work for a key.
	Owns func(key string) bool
	Log  *slog.Logger
}

// Control holds the parts of a control node that are created after the workflow kinds.
type Control struct {
	Workflows *run.Runner
	// InitShard elects a shard's first primary.
	InitShard func(ctx context.Context, keyspace, shard, primary string) error
	// Schemas creates the copy of a restored table or database.
	Schemas schema.Client
	// Indexes repairs the global indexes of a restored keyspace.
	Indexes indexes.Deps
	// Steps converts the result of a dry run for the API.
	Steps func([]*workflowv1.Step) []*controlv1.Step
}

// Manager implements controlv1connect.BackupServiceHandler. Set Control before any other use than
// Kinds. It is safe for concurrent use.
type Manager struct {
	Deps
	Control
	// repo is nil without a storage URL.
	repo *storage.Repository
	// idleDemandedAt is the time of the last demandIdleReports, in Unix nanoseconds.
	idleDemandedAt atomic.Int64
	// clockSteps keeps a jump of this host's clock from aging the backups.
	clockSteps hostpause.Steps

	mu     sync.Mutex
	states map[string]*keyspaceState
	// recorderErr is the reason why the topology is not archived, or nil.
	recorderErr error
}

// New returns a Manager. It does not contact the storage.
func New(d Deps) (m *Manager, err error) {
	m = &Manager{Deps: d, states: map[string]*keyspaceState{}}
	m.clockSteps.Observe(hostpause.Read())
	if d.Storage.URL != "" {
		m.repo, err = storage.Open(d.Storage)
	}
	return m, errors.Join(err, d.Limits.validate())
}

// Run archives the topology and starts scheduled work until ctx is done.
func (m *Manager) Run(ctx context.Context) {
	if m.repo == nil {
		return
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { (&recorder{Manager: m}).run(ctx) })
	wg.Go(func() { m.recordIdle(ctx) })
	wg.Go(func() { m.runExpiry(ctx) })
	m.schedule(ctx)
}

// archive returns the cluster's own archive.
func (m *Manager) archive() (backup.Archive, error) {
	if m.repo == nil {
		return backup.Archive{}, errcode.New(errcode.BackupsOff, "this control node")
	}
	id := m.Cluster()
	if id == "" {
		return backup.Archive{}, connect.NewError(connect.CodeUnavailable,
			errors.New("the topology has not been read yet"))
	}
	return backup.Archive{Repo: m.repo, Cluster: id}, nil
}

// kind is a workflow kind with one operation.
type kind struct {
	name, cancelHint string
	steps            func() []run.Step
}

// Name implements run.Kind.
func (k kind) Name() string { return k.name }

// Operation implements run.Kind.
func (k kind) Operation(w *workflowv1.Workflow, name string, _ *anypb.Any) (run.Operation, error) {
	if name != run.FirstOperation {
		return run.Operation{}, errcode.New(errcode.WorkflowRefused, w.GetId(), workflow.StateName(w.GetState()),
			fmt.Sprintf("a %s has no operation %s", k.name, name))
	}
	return run.Operation{Steps: k.steps(), CancelHint: k.cancelHint}, nil
}

// Kinds returns the workflow kinds.
func (m *Manager) Kinds() []run.Kind {
	return []run.Kind{
		kind{KindBackup, "delete the finished backup with \"pelorus backup delete\"", m.backupSteps},
		kind{KindVerify, "", m.verifySteps},
		kind{KindPrune, "let it finish; the remaining backups stay usable", m.pruneSteps},
		kind{KindRestore, "let it finish, and then delete the restored keyspace", m.restoreSteps},
		kind{KindRestoreTable, "let it finish, and then drop the restored table", m.tableSteps},
		kind{KindRestoreDatabase, "drop the restored database", m.databaseSteps},
	}
}

// withSpec adapts a step function that takes the workflow's spec. It makes the errors permanent
// that a retry cannot resolve.
func withSpec[S any, P interface {
	*S
	proto.Message
}](f func(context.Context, *run.Work, P) error) func(context.Context, *run.Work) error {
	return func(ctx context.Context, w *run.Work) error {
		spec := P(new(S))
		if err := w.Spec(spec); err != nil {
			return err
		}
		err := f(ctx, w, spec)
		code := codeOf(err)
		isRefused := code >= errcode.BackupDamaged && code <= errcode.BackupRefused
		if isRefused || errcode.Has(err, errcode.OtherFormat) {
			return run.Permanent(err)
		}
		return err
	}
}

// codeOf returns the outermost code in err that is about backups, or 0.
func codeOf(err error) errcode.Code {
	for _, code := range errcode.Codes(err) {
		if errcode.BackupsOff <= code && code <= errcode.BackupRefused {
			return code
		}
	}
	return 0
}

func refusef(format string, args ...any) error {
	return errcode.New(errcode.BackupRefused, fmt.Sprintf(format, args...))
}

// setMessage stores a message as a fact.
func setMessage(w *run.Work, name string, m proto.Message) error {
	data, err := proto.Marshal(m)
	if err != nil {
		return err
	}
	return w.Set(name, workflow.Data(data))
}

// getMessage reads the result of setMessage.
func getMessage(w *run.Work, name string, m proto.Message) error {
	data, ok := w.Facts().Data(name)
	if !ok {
		return run.Permanent(fmt.Errorf("the workflow has no fact %q", name))
	}
	return proto.Unmarshal(data, m)
}

// progress adds up the progress of several tablets and reports it as FactProgress.
type progress struct {
	work  *run.Work
	began time.Time

	mu          sync.Mutex
	done, total map[string]uint64
	// first holds the bytes that were done when this attempt began.
	first map[string]uint64
	saved time.Time
	// reported is the sum of done in the last report.
	reported uint64
	// obstacle is what the work is waiting for, or "".
	obstacle string
}

func newProgress(w *run.Work) *progress {
	now := time.Now()
	return &progress{
		work: w, began: now, saved: now.Add(-saveInterval / 2),
		done: map[string]uint64{}, total: map[string]uint64{}, first: map[string]uint64{},
	}
}

// waitFor names what the work is waiting for in the next report. "" stands for nothing.
func (p *progress) waitFor(obstacle string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.obstacle = obstacle
}

// stall reports what the work is waiting for, until its next update.
func (p *progress) stall(ctx context.Context, obstacle string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	text := "waiting for " + prose.Clip(obstacle, maxReportBytes)
	shown, _ := p.work.Facts().Text(FactProgress)
	if text != shown && p.work.Set(FactProgress, workflow.Text(text)) == nil {
		_ = p.work.Save(ctx) // only for display
	}
}

// update records one target's progress. A failure to save it does not matter to the work.
func (p *progress) update(ctx context.Context, target string, done, total uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, seen := p.done[target]; !seen {
		p.first[target] = done
	}
	p.done[target], p.total[target] = done, max(done, total)
	if time.Since(p.saved) < saveInterval {
		return
	}
	p.saved = time.Now()
	done = 0
	total = 0
	var copied uint64         // since began
	left := time.Duration(-1) // the targets run in parallel, so the slowest decides
	for t, n := range p.done {
		done = done + n
		total = total + p.total[t]
		if n > p.first[t] {
			copied += n - p.first[t]
			left = max(left, time.Duration(float64(time.Since(p.began))*float64(p.total[t]-n)/float64(n-p.first[t])))
		}
	}
	if total == 0 {
		return
	}
	text := fmt.Sprintf("%s of about %s", humanize.IBytes(done), humanize.IBytes(total))
	// Starting a server or replaying its log moves no bytes, so a rate would predict nothing.
	hasAdvanced := done > p.reported
	p.reported = done
	if hasAdvanced && left >= 0 && done < total {
		rate := humanize.IBytes(uint64(float64(copied) / time.Since(p.began).Seconds()))
		text += fmt.Sprintf(" (%d%%), %s/s, about %s left", done*100/max(total, 1), rate, left.Round(time.Second))
	}
	if p.obstacle != "" {
		text += ", waiting for " + p.obstacle
	}
	if p.work.Set(FactProgress, workflow.Text(text)) == nil {
		_ = p.work.Save(ctx)
	}
}

// pollAgent calls poll until it is done. It tolerates an unavailable agent for unreachableTimeout.
func pollAgent(ctx context.Context, poll func(context.Context) (done bool, _ error)) error {
	responded := time.Now()
	return retry.Poll(ctx, pollInterval, func() (bool, error) {
		call, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		done, err := poll(call)
		switch code := connect.CodeOf(err); {
		case code != connect.CodeUnavailable && code != connect.CodeDeadlineExceeded:
			responded = time.Now()
		case time.Since(responded) < unreachableTimeout:
			return false, nil
		}
		return done, err
	})
}

// runJob runs a job on a tablet's agent to its end. It returns the agent's last response, if any,
// with an error too.
func (m *Manager) runJob(
	ctx context.Context, t *topov1.Tablet, req *tabletv1.RunJobRequest, p *progress,
) (res *tabletv1.RunJobResponse, _ error) {
	err := pollAgent(ctx, func(call context.Context) (bool, error) {
		resp, err := m.Agents.Backups(t).RunJob(call, connect.NewRequest(req))
		if err != nil {
			return false, err
		}
		if res = resp.Msg; res.Error != nil {
			return false, apierr.FromProto(res.GetError())
		}
		p.update(ctx, req.GetId(), res.GetBytes(), res.GetTotalBytes())
		return res.GetDone(), nil
	})
	if err != nil {
		return res, fmt.Errorf("tablet %s: %w", t.GetAlias(), err)
	}
	return res, nil
}

// cancelJobs cancels a workflow's job for each shard on the tablets that may run it. An agent that
// does not respond cancels its jobs by itself.
func (m *Manager) cancelJobs(ctx context.Context, w *run.Work) {
	jobs, _ := w.Facts().Texts(factJobs)
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, job := range jobs {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, unreachableTimeout)
			defer cancel()
			alias, shard, _ := strings.Cut(job, " ")
			t, _, err := m.Topo.TabletByAlias(ctx, alias)
			if err == nil {
				_, err = m.Agents.Backups(t).CancelJob(ctx,
					connect.NewRequest(&tabletv1.CancelJobRequest{Id: jobID(w, shard)}))
			}
			if err != nil {
				w.Note(alias, "the agent does not respond, and ends the job by itself")
			}
		})
	}
}

// factJobs lists the jobs that a workflow has started, each as "ALIAS SHARD".
const factJobs = "jobs"

func jobID(w *run.Work, shard string) *string { return new(w.ID() + " " + shard) }

// recordJobs saves the tablet of each shard's job before it starts.
func recordJobs(ctx context.Context, w *run.Work, tablets map[string]*topov1.Tablet) error {
	jobs, _ := w.Facts().Texts(factJobs)
	for shard, t := range tablets {
		jobs = append(jobs, t.GetAlias()+" "+shard)
	}
	slices.Sort(jobs)
	if err := w.Set(factJobs, workflow.Texts(slices.Compact(jobs))); err != nil {
		return err
	}
	return w.Save(ctx)
}
