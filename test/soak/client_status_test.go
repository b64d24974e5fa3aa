package soak

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
)

// Status checks that `pelorus status` does not call a cluster healthy while its writes fail. It
// writes to rows on all shards, and asks for the status once a row has been unwritable for a while.
func (clients) Status(s *soak) client {
	const (
		// rows is enough for the hash to reach each shard that Reshard creates.
		rows = 8
		// suspicious exceeds the time that the control nodes need to notice a failure.
		suspicious = 15 * time.Second
		// denial is how long the status may then call everything healthy without interruption.
		denial = 45 * time.Second
	)
	s.createSharded("canary", "id int PRIMARY KEY, writes bigint NOT NULL")
	for id := range rows {
		s.setUp(s.gateways[0], fmt.Sprintf("INSERT INTO canary VALUES (%d, 0)", id))
	}
	var mu sync.Mutex
	// failingSince has the start of each row's first attempt since its last success.
	var failingSince [rows]time.Time
	var longest time.Duration
	writer := s.repeat("canary", rows, time.Second, func(ctx context.Context, _ *rand.Rand, id, n int) error {
		mu.Lock()
		if failingSince[id].IsZero() {
			failingSince[id] = time.Now()
		}
		mu.Unlock()
		update := fmt.Sprint("UPDATE canary SET writes = writes + 1 WHERE id = ", id)
		if _, err := s.gateways[n%len(s.gateways)].ExecContext(ctx, update); err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		longest = max(longest, time.Since(failingSince[id]))
		failingSince[id] = time.Time{}
		return nil
	})
	outage := func() (d time.Duration) {
		mu.Lock()
		defer mu.Unlock()
		for _, since := range failingSince {
			if !since.IsZero() {
				d = max(d, time.Since(since))
			}
		}
		return d
	}
	admitted := time.Now()
	watcher := s.repeat("status", 1, 2*time.Second, func(context.Context, *rand.Rand, int, int) error {
		if outage() < suspicious || !s.claimsHealth() {
			admitted = time.Now()
		}
		if time.Since(admitted) > denial {
			return fmt.Errorf("%w: status reports no problem, but writes have failed for %s", errWrong, outage())
		}
		return nil
	})
	return client{
		progress: func(s *soak) {
			writer.progress(s)
			s.WaitFor("every shard to take writes", func() error {
				if d := outage(); d > time.Second {
					return fmt.Errorf("a row has been unwritable for %s", d)
				}
				return nil
			})
		},
		check: func(s *soak) {
			watcher.check(s)
			s.logf("the longest write outage of a shard in this round was %.1f s", longest.Seconds())
			longest = 0
		},
	}
}

// claimsHealth reports whether `pelorus status` answers and shows no problem.
func (s *soak) claimsHealth() bool {
	out, err := s.try("status --json")
	res := new(controlv1.GetStatusResponse)
	if err != nil || decode(out, res) != nil || res.GetTopology() != nil {
		return false
	}
	for _, k := range res.GetKeyspaces() {
		for _, shard := range k.GetShards() {
			if shard.GetHealth() != controlv1.Health_HEALTH_OK {
				return false
			}
		}
	}
	for _, w := range res.GetWorkflows() {
		if w.GetCondition() != nil {
			return false
		}
	}
	return true
}
