package soak

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// Reshard splits the upper shard, or merges it again, and removes the old shards. Shard names and
// tablet aliases therefore return with other servers behind them.
func (operations) Reshard() operation {
	return operation{lane: "shards", claims: reshard, run: func(s *soak) {
		id, sources, _ := s.createReshard()
		s.switchTraffic("reshard", id)
		s.moment(func() { s.drive(id, isDone, "reshard complete --wait "+id) })
		s.feed.catchUp(s)
		s.local("remove-shards --force bank " + sources)
	}}
}

// CancelReshard abandons a reshard, sometimes after it has served, and sometimes keeps its rows.
func (operations) CancelReshard() operation {
	return operation{lane: "shards", claims: reshard, run: func(s *soak) {
		id, _, targets := s.createReshard()
		if s.rng.IntN(2) == 0 {
			s.switchTraffic("reshard", id)
			s.moment(func() { s.drive(id, idleIn(movement.Running), "reshard reverse-traffic --wait "+id) })
		}
		if s.rng.IntN(2) == 0 {
			s.drive(id, isCancelled, "reshard cancel --wait "+id)
		} else {
			s.drive(id, isCancelled, "reshard cancel --wait --keep-data "+id)
			s.wantRowsKept(targets)
		}
		s.feed.catchUp(s)
		s.local("remove-shards --force bank " + targets)
	}}
}

// createReshard adds the target shards and copies the rows to them.
func (s *soak) createReshard() (id, sources, targets string) {
	sources, targets = "80-", "80-c0,c0-"
	isWhole := slices.ContainsFunc(s.serving(bank.Keyspace), func(shard *topov1.Shard) bool {
		return shard.GetName() == sources
	})
	if !isWhole {
		sources, targets = targets, sources
	}
	// A shard with one replica does not use semi-sync by default, so its failover may lose commits.
	s.local("add-shards --replicas 2 bank " + targets)
	id = s.uniqueName("bank.reshard")
	s.drive(id, idleIn(movement.Running),
		fmt.Sprintf("reshard create --wait %s --source-shards=%s --target-shards=%s %s",
			s.copyFromFlag(), sources, targets, id))
	return id, sources, targets
}

// copyFromFlag selects replicas for half of the movements.
func (s *soak) copyFromFlag() string {
	return "--copy-from=" + pick(s.rng, "primary", "rdonly,replica")
}

// switchTraffic takes a reshard or a table move to its target, sometimes with the reads first, and
// sometimes there, back and there again.
func (s *soak) switchTraffic(kind, id string) {
	step := func(goal func(*workflowv1.Workflow) bool, command string) {
		s.sleep(between(s.rng, 0, 5*time.Second))
		s.moment(func() { s.drive(id, goal, fmt.Sprintf("workflow %s --wait %s", command, id)) })
	}
	// The side keyspace has no replicas that could take the reads.
	if s.rng.IntN(2) == 0 && kind == "reshard" {
		// A merge needs a verification, which only the switch of the writes runs by itself. A
		// recopy in between makes it necessary again.
		s.insist(func() error {
			if _, err := s.try("reshard verify --wait " + id); err != nil {
				return err
			}
			_, err := s.try("reshard switch-traffic --wait --tablet-types replica " + id)
			return err
		})
	}
	step(idleIn(movement.Switched), "switch-traffic")
	if s.rng.IntN(3) == 0 {
		step(idleIn(movement.Running), "reverse-traffic")
		step(idleIn(movement.Switched), "switch-traffic")
	}
}

// wantRowsKept checks that a cancel has left accounts on each target shard.
func (s *soak) wantRowsKept(targets string) {
	for name := range strings.SplitSeq(targets, ",") {
		s.insist(func() error {
			for _, shard := range s.shards(bank.Keyspace) {
				if shard.GetName() != name {
					continue
				}
				count, err := s.queryTablet(shard.GetPrimary(), "SELECT COUNT(*) FROM bank.account")
				if err == nil && count == "0" {
					s.t.Fatalf("the cancel has kept no accounts on %s", name)
				}
				return err
			}
			s.t.Fatalf("the cancel has deleted shard %s", name)
			return nil
		})
	}
}
