package soak

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// DeclaredReshard splits or merges the upper shard by an edit of the spec, which it sometimes
// reverts at a random moment.
func (operations) DeclaredReshard() operation {
	return operation{lane: "shards", claims: reshard, run: func(s *soak) {
		declared := s.currentSpec()
		k := declared.Keyspace(bank.Keyspace)
		before := k.Shards.Ranges
		k.Shards.Ranges = []string{stableShard, "80-"}
		if len(before) == len(k.Shards.Ranges) {
			k.Shards.Ranges = []string{stableShard, "80-c0", "c0-"}
		}
		if s.rng.IntN(3) == 0 {
			// After a cutover, the reconciler would delete the targets before the feed has left
			// them.
			declared.Cutover = spec.CutoverApproval
			s.apply(declared)
			s.sleep(between(s.rng, 0, time.Minute))
			// The number alone must lead back to the same ranges.
			k.Shards = spec.Shards{Ranges: before, IsCount: true}
		}
		s.apply(declared)
		s.moment(s.awaitSpec)
		s.feed.catchUp(s)
		declared.RevertWithin = "0s"
		s.apply(declared)
		s.awaitSpec()
		if got := s.shardNames(); !slices.Equal(got, k.Shards.Ranges) {
			s.t.Fatalf("the spec has the shards %v, and the keyspace %v", k.Shards.Ranges, got)
		}
	}}
}

// RollOutOptions restarts every server with a new option. It shares the lane of the reshards,
// because it writes the current shards into the spec.
func (operations) RollOutOptions() operation {
	return operation{lane: "shards", restartsTablets: true, run: func(s *soak) {
		declared := s.currentSpec()
		value := fmt.Sprint(100 + s.rng.IntN(10_000))
		const option = "slow_launch_time = "
		isEarlierValue := func(line string) bool { return strings.HasPrefix(line, option) }
		declared.ServerOptions = append(slices.DeleteFunc(declared.ServerOptions, isEarlierValue), option+value)
		s.apply(declared)
		s.awaitSpec()
		for _, p := range s.list(devcluster.RoleMysqld) {
			s.insist(func() error {
				got, err := s.QueryServer(p, "SELECT @@slow_launch_time")
				if err == nil && got != value {
					s.t.Fatalf("%s has slow_launch_time %s after the rollout of %s", p.Name, got, value)
				}
				return err
			})
		}
	}}
}

func (s *soak) shardNames() (names []string) {
	for _, shard := range s.shards(bank.Keyspace) {
		names = append(names, shard.GetName())
	}
	return names
}

// currentSpec applies and returns a spec with the shards that manual reshards have left.
func (s *soak) currentSpec() *spec.Spec {
	declared := &spec.Spec{
		RevertWithin: "1h", RetireAfter: "0s", ParallelRestarts: 4,
		Keyspaces: []spec.Keyspace{
			{Name: bank.Keyspace, Shards: spec.Shards{Ranges: s.shardNames()}},
			{Name: sideKeyspace, Shards: spec.ShardCount(1), Replicas: new(0)},
		},
	}
	s.insist(func() error {
		document, err := s.try("cluster spec show --document")
		if stored, _ := spec.Parse(document); stored != nil {
			declared.ServerOptions = stored.ServerOptions
		}
		return err
	})
	s.apply(declared)
	return declared
}

func (s *soak) apply(declared *spec.Spec) {
	s.t.Helper()
	path := filepath.Join(s.t.TempDir(), "cluster.yaml")
	if err := os.WriteFile(path, []byte(declared.Document()), 0o600); err != nil {
		s.t.Fatal(err)
	}
	s.logf("apply shards %v, options %v", declared.Keyspaces[0].Shards.Ranges, declared.ServerOptions)
	s.run("apply --file", path)
}

// awaitSpec waits until the reconciler has finished without any help, and without drift.
func (s *soak) awaitSpec() {
	s.insist(func() error {
		res := new(controlv1.GetSpecResponse)
		s.read(res, "cluster spec show")
		for _, n := range res.GetStatus().GetNotes() {
			if n.GetKind() != specv1.NoteKind_NOTE_KIND_SCHEDULED {
				return fmt.Errorf("%s: %s", n.GetScope(), n.GetMessage())
			}
		}
		if !res.GetStatus().GetConverged() {
			return errors.New("the spec is being applied")
		}
		return nil
	})
}
