package soak

import (
	"time"

	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1"
	"github.com/pelorusdb/pelorus/internal/insight/rehearsal"
)

// RehearseReshard mirrors the clients' reads to the new shards of a reshard, and then cancels it.
// No fault or other operation may make a result look different.
func (operations) RehearseReshard() operation {
	return operation{lane: "shards", claims: reshard, run: func(s *soak) {
		id, _, targets := s.createReshard()
		s.run("reshard rehearse --wait=false --share=20% --duration=1h " + id)
		s.sleep(between(s.rng, 10*time.Second, 30*time.Second))
		res := new(rehearsalv1.GetRehearsalResponse)
		s.insist(func() error {
			// The command also fails for a report that a fault has left incomplete.
			out, err := s.try("reshard rehearse --stop --json " + id)
			if decode(out, res) == nil && res.GetRehearsal().GetState() == rehearsal.Finished {
				return nil
			}
			return err
		})
		s.logf("the rehearsal of %s has %v", id, res.GetReport().GetTotals())
		for _, d := range res.GetReport().GetDigests() {
			if d.GetCounts().GetDifferent() > 0 {
				s.t.Fatalf("the rehearsal of %s has found a difference: %v", id, d)
			}
		}
		s.drive(id, isCancelled, "reshard cancel --wait "+id)
		s.feed.catchUp(s)
		s.local("remove-shards --force bank " + targets)
	}}
}
