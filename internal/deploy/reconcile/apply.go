package reconcile

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reconcilev1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// Apply stores the request's spec in rec, with a task for each part that has changed. next is the
// parsed document after ChooseShards. The error is a *spec.Error if the cluster cannot be changed
// to the spec, and otherwise a refusal. The caller must discard rec after an error.
func Apply(rec *reconcilev1.Record, c *Cluster, next *spec.Spec, req *controlv1.ApplySpecRequest) error {
	if len(next.Keyspaces) == 0 && len(req.GetDeleteKeyspaces()) == 0 {
		return next.Errorf("keyspaces", "the spec needs at least one keyspace")
	}
	if err := checkServers(next, c); err != nil {
		return err
	}
	before := proto.CloneOf(rec)
	if rec.GetEpoch() != c.Epoch {
		// The members are adopted again from the providers' reports.
		rec.Members = nil
		rec.Keyspaces = nil
		rec.Document = nil
		rec.Rebalance = nil
	}
	previous, _ := storedSpec(rec) // without one, everything has changed
	// MariaDB would start with another value, and no longer find the tables with capital letters.
	nameCase := func(s *spec.Spec) string { return cmp.Or(s.ServerOption("lower_case_table_names"), "off") }
	if previous != nil && nameCase(previous) != nameCase(next) && c.hasPrimaries() {
		return next.Errorf("server_options", "lower_case_table_names can be chosen only for a new cluster")
	}
	previous = cmp.Or(previous, &spec.Spec{})
	rec.Document = req.Document
	rec.Epoch = &c.Epoch

	for _, k := range next.Keyspaces {
		state := stateOf(rec, k.Name)
		if slices.Contains(state.GetTasks(), taskDelete) {
			return errcode.Refused("keyspace %s is being deleted; add it again when that has finished", k.Name)
		}
		old := previous.Keyspace(k.Name)
		all := old == nil || req.GetCorrectDrift()
		old = cmp.Or(old, &k)
		addIf := func(task reconcilev1.Task, hasChanged bool) {
			if all || hasChanged {
				addTask(state, task)
			}
		}
		hasNewPrimaryCells := !slices.Equal(previous.PrimaryCells, next.PrimaryCells)
		hasNewCells := !slices.Equal(previous.Cells, next.Cells) || hasNewPrimaryCells
		hasNewShards := len(without(k.Shards.Ranges, old.Shards.Ranges)) > 0
		if hasNewShards && state.Reshard != nil {
			state.Reshard.ApprovedAt = nil // it was given for the other direction
		}
		if hasNewShards {
			rememberLayout(state, c.Keyspaces[k.Name].Serving(), k.Shards.Ranges)
		}
		state.Shards = k.Shards.Ranges
		addIf(taskShards, hasNewShards)
		addIf(taskTablets, k.ReplicaCount() != old.ReplicaCount() || k.Rdonly != old.Rdonly || hasNewCells)
		addIf(taskDurability, k.Durability != old.Durability)
		addIf(taskPrimaryCells, hasNewPrimaryCells)
		addIf(taskSchedule, next.Backups != previous.Backups)
		addIf(taskPrimaries, next.SpreadPrimaries != previous.SpreadPrimaries || hasNewCells)
		if req.GetCorrectDrift() {
			addTask(state, taskUnregistered)
		}
		if all || k.Restore != old.Restore {
			state.RestoreStarted = nil
		}
	}

	for _, name := range req.GetDeleteKeyspaces() {
		if i := slices.IndexFunc(next.Keyspaces, func(k spec.Keyspace) bool { return k.Name == name }); i >= 0 {
			return next.Errorf(fmt.Sprintf("keyspaces[%d]", i), "remove keyspace %s from the spec to delete it", name)
		}
		k := cmp.Or(c.Keyspaces[name], &Keyspace{})
		for _, shard := range sortedKeys(k.Shards) {
			if id := cmp.Or(k.Shards[shard].Movement, k.Restore.GetId()); id != "" {
				return errcode.Refused("workflow %s uses keyspace %s; complete or cancel it first", id, name)
			}
		}
		hasTablets := slices.ContainsFunc(rec.GetMembers(), func(m *reconcilev1.Member) bool {
			return name != "" && m.GetInstance().GetKeyspace() == name && m.GetPhase() != retired
		})
		if k.Record != nil || hasTablets { // otherwise the call is a repetition
			addTask(stateOf(rec, name), taskDelete)
		}
	}
	if !proto.Equal(rec, before) {
		rec.Generation = new(rec.GetGeneration() + 1)
		ResetStatus(rec)
	}
	return nil
}

// checkServers refuses a server to which the primaries of the declared keyspaces cannot change.
// Replicas do not count, because they can be replaced.
func checkServers(next *spec.Spec, c *Cluster) error {
	for _, k := range next.Keyspaces {
		shards := cmp.Or(c.Keyspaces[k.Name], &Keyspace{}).Shards
		for _, name := range sortedKeys(shards) {
			primary := shards[name].Tablets[shards[name].Record.GetPrimary()]
			if primary == nil || primary.Server == nil {
				continue
			}
			have := primary.Server
			if !slices.Contains([]string{"", spec.FlavorAuto, have.GetFlavor()}, next.Flavor) {
				return next.Errorf("flavor", "%s/%s runs %s, whose data %s cannot read", k.Name, name,
					have.GetFlavor(), next.Flavor)
			}
			if next.ServerVersion == "" {
				continue
			}
			if err := flavor.CheckSeriesChange(have.GetFlavor(), have.GetSeries(), next.ServerVersion); err != nil {
				return next.Errorf("server_version", "the primary of %s/%s: %v", k.Name, name, err)
			}
		}
	}
	return nil
}

// NewReshard returns the shards that an edit of a keyspace would replace, and their successors. It
// returns nil if the edit starts no reshard, as when it reverts one.
func NewReshard(rec *reconcilev1.Record, c *Cluster, k *spec.Keyspace) *reshardv1.ReshardSpec {
	previous, _ := storedSpec(rec)
	old := cmp.Or(previous, &spec.Spec{}).Keyspace(k.Name)
	isUnchanged := old != nil && len(without(k.Shards.Ranges, old.Shards.Ranges)) == 0
	if isUnchanged || c.Keyspaces[k.Name] == nil || rec.GetKeyspaces()[k.Name].GetReshard() != nil {
		return nil
	}
	current := c.Keyspaces[k.Name].Serving()
	sources := without(current, k.Shards.Ranges)
	if len(sources) == 0 {
		return nil
	}
	return &reshardv1.ReshardSpec{
		Keyspace: &k.Name, SourceShards: sources, TargetShards: without(k.Shards.Ranges, current),
	}
}

// Approve permits the next cutover of a keyspace's reshard, and returns its workflow's ID.
func Approve(rec *reconcilev1.Record, req *controlv1.ApproveCutoverRequest, now time.Time) (string, error) {
	state := rec.GetKeyspaces()[req.GetKeyspace()]
	r := state.GetReshard()
	if r == nil || cmp.Or(req.GetWorkflow(), r.GetWorkflow()) != r.GetWorkflow() {
		return "", errcode.Refused("keyspace %s has no such cutover to approve; see `pelorus cluster spec show`",
			req.GetKeyspace())
	}
	r.ApprovedAt = timestamppb.New(now)
	ResetStatus(rec)
	return r.GetWorkflow(), nil
}

// ResetStatus discards the last pass's status, which an operator's request has made obsolete.
func ResetStatus(rec *reconcilev1.Record) {
	if rec.GetDocument() != "" {
		rec.Status = &specv1.Status{Generation: rec.Generation, Converged: new(false)}
	}
}
