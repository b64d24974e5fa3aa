package control

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/backfill"
	"github.com/pelorusdb/pelorus/internal/ops/onlineddl"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// maxConcurrentStatusCalls limits the agents that one request asks for stream status at once.
	maxConcurrentStatusCalls = 32
	// conditionsTimeout limits the check of workflows for calls that must work without etcd.
	conditionsTimeout = 4 * time.Second
)

func (s *Server) migrateDeps() movement.Deps {
	return movement.Deps{Topo: s.Topo, Agents: s.Agents, Login: s.Streams}
}

// setConditions sets the condition of each open workflow from its current step and its streams.
func setConditions(ctx context.Context, d movement.Deps, list ...*workflowv1.Workflow) error {
	open := map[string]*workflowv1.Workflow{}
	for _, w := range list {
		if !workflow.Final(w.GetState()) {
			open[w.GetId()] = w
		}
	}
	if len(open) == 0 {
		return nil
	}
	locks, err := d.Topo.HeldLocks(ctx)
	if err != nil {
		return err
	}
	holders := slices.Collect(maps.Values(locks))
	for _, w := range open {
		w.Condition = workflow.StepCondition(w, slices.Contains(holders, w.GetOwner().GetName()), time.Now())
		if w.GetKind() == onlineddl.Kind {
			_, c := onlineddl.Deps{Deps: d}.Describe(ctx, w)
			w.Condition = workflow.Worse(w.GetCondition(), c)
		}
	}
	movements, err := d.Topo.Movements(ctx)
	if err != nil {
		return err
	}
	movements = slices.DeleteFunc(movements, func(m *reshardv1.Movement) bool { return open[m.GetWorkflow()] == nil })
	for i, streams := range sourceStreams(ctx, d, movements...) {
		addStreamConditions(open[movements[i].GetWorkflow()], streams)
	}
	return nil
}

// addStreamConditions gives a workflow the worst condition of its streams, unless its own is worse.
func addStreamConditions(w *workflowv1.Workflow, streams []*controlv1.ShardStream) {
	for _, s := range streams {
		// Operations stop and start streams as part of their work.
		if c := s.GetCondition(); isIdle(w) || c.GetState() == workflow.Failed || c.GetState() == workflow.Stalled {
			w.Condition = workflow.Worse(w.GetCondition(), c)
		}
	}
}

// sourceStreams returns the status of each movement's streams, in the order of its sources.
func sourceStreams(ctx context.Context, d movement.Deps, movements ...*reshardv1.Movement) [][]*controlv1.ShardStream {
	out := make([][]*controlv1.ShardStream, len(movements))
	var g errgroup.Group
	g.SetLimit(maxConcurrentStatusCalls)
	for i, m := range movements {
		if m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING {
			continue
		}
		out[i] = make([]*controlv1.ShardStream, len(m.GetSources()))
		for k, e := range m.GetSources() {
			g.Go(func() error {
				out[i][k] = sourceStream(ctx, d, m, e)
				return nil
			})
		}
	}
	_ = g.Wait() // each stream carries its own error
	return out
}

// sourceStream returns the stream status reported by a source shard's primary, or the reason why it
// is unavailable.
func sourceStream(
	ctx context.Context, d movement.Deps, m *reshardv1.Movement, e *reshardv1.MovementEnd,
) *controlv1.ShardStream {
	out := &controlv1.ShardStream{Shard: new(e.GetKeyspace() + "/" + e.GetShard())}
	p, err := movement.FindPrimary(ctx, d.Topo, e.GetKeyspace(), e.GetShard())
	if err == nil {
		out.Tablet = p.Tablet.Alias
		out.Status, err = movement.StreamStatus(ctx, d.Agents.Agent(p.Tablet), m)
	}
	if err != nil {
		out.Error = new(err.Error())
	}
	out.Condition = movement.StreamCondition(m, e, out.GetStatus(), err)
	return out
}

// listWorkflows returns the matching workflows with their conditions, newest first. It includes
// failed backfills that still need attention, although they have finished.
func (s *Server) listWorkflows(ctx context.Context, f run.Filter) ([]*workflowv1.Workflow, error) {
	list, err := s.Workflows.Journal().List(ctx, f)
	if err != nil {
		return nil, err
	}
	for name, view := range s.Fleet.Keyspaces() {
		if f.Keyspace != "" && f.Keyspace != name || f.Kind != "" && f.Kind != backfill.Kind ||
			!strings.Contains(view.VSchema, backfill.WriteOnly) {
			continue
		}
		doc, err := vschema.Parse(view.VSchema)
		if err != nil {
			continue // reported as vschema_problem
		}
		history, err := s.Workflows.Journal().List(ctx, run.Filter{Keyspace: name, Kind: backfill.Kind, Finished: true})
		if err != nil {
			return nil, err
		}
		for _, w := range backfill.Unresolved(history, doc) {
			list = append(slices.DeleteFunc(list, func(o *workflowv1.Workflow) bool { return o.GetId() == w.GetId() }),
				w)
		}
	}
	slices.SortStableFunc(list, func(a, b *workflowv1.Workflow) int {
		return b.GetCreatedAt().AsTime().Compare(a.GetCreatedAt().AsTime())
	})
	if err := setConditions(ctx, s.migrateDeps(), list...); err != nil {
		return nil, err
	}
	for _, w := range list {
		trimForList(w)
	}
	return list, nil
}

// probeWorkflows is like listWorkflows for open workflows, but gives up quickly without etcd.
func (s *Server) probeWorkflows(ctx context.Context, keyspace string) ([]*workflowv1.Workflow, error) {
	ctx, cancel := context.WithTimeout(ctx, conditionsTimeout)
	defer cancel()
	if err := s.ready(ctx); err != nil {
		return nil, err
	}
	return s.listWorkflows(ctx, run.Filter{Keyspace: keyspace})
}

// addWorkflowStatus adds the workflows that have a condition to a status response.
func (s *Server) addWorkflowStatus(ctx context.Context, keyspace string, resp *controlv1.GetStatusResponse) {
	list, err := s.probeWorkflows(ctx, keyspace)
	if err != nil {
		resp.WorkflowsUnknown = new(err.Error())
	}
	resp.Workflows = slices.DeleteFunc(list, func(w *workflowv1.Workflow) bool { return w.GetCondition() == nil })
}

// workflowCollector counts workflows by condition at each scrape.
type workflowCollector struct {
	server *Server
	desc   *prometheus.Desc
}

func newWorkflowCollector(s *Server) workflowCollector {
	return workflowCollector{s, prometheus.NewDesc("pelorus_control_workflows",
		"Number of open workflows by keyspace and condition.", []string{"keyspace", "condition"}, nil)}
}

// Describe implements prometheus.Collector.
func (c workflowCollector) Describe(ch chan<- *prometheus.Desc) { ch <- c.desc }

// Collect implements prometheus.Collector. It reports nothing if the workflows cannot be read.
func (c workflowCollector) Collect(ch chan<- prometheus.Metric) {
	list, err := c.server.probeWorkflows(c.server.Security.Node.WithServerPolicy(context.Background()), "")
	if err != nil {
		return
	}
	const ok = "ok"
	counts := map[[2]string]float64{}
	for _, w := range list {
		keyspace, _, _ := strings.Cut(w.GetId(), ".")
		counts[[2]string{keyspace, cmp.Or(w.GetCondition().GetState(), ok)}]++
	}
	for keyspace := range c.server.Fleet.Keyspaces() {
		for _, state := range []string{ok, workflow.Paused, workflow.Unknown, workflow.Stalled, workflow.Failed} {
			ch <- prometheus.MustNewConstMetric(c.desc, prometheus.GaugeValue, counts[[2]string{keyspace, state}],
				keyspace, state)
		}
	}
}
