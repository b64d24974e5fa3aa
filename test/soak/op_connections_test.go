package soak

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// ConnectionShortage lowers max_connections, and sends both gateways more statements at once than
// fit. The other clients must be served, and the other lanes' workflows must get their connections.
func (operations) ConnectionShortage() operation {
	return operation{lane: "tablets", restartsTablets: true, run: func(s *soak) {
		const small, usual, readers, duration = 120, 1000, 100, 30 * time.Second
		setLimit := func(n int) {
			for _, p := range s.Processes() {
				if p.Role != devcluster.RoleMysqld || p.Keyspace != "bank" {
					continue
				}
				// A fault may have stopped the server, which then restarts with the usual limit.
				if _, err := s.QueryServer(p, fmt.Sprint("SET GLOBAL max_connections = ", n)); err != nil {
					s.logf("%s keeps its max_connections: %v", p.Name, err)
				}
			}
		}
		setLimit(small)
		defer setLimit(usual)
		gateways := bank.GatewaysFor(s.t, s.Cluster, "bank")
		s.insist(func() error {
			ctx, cancel := context.WithTimeout(s.t.Context(), duration)
			defer cancel()
			var starved atomic.Int64
			var wg sync.WaitGroup
			for _, db := range gateways {
				var served atomic.Bool
				starved.Add(1)
				for range readers {
					wg.Go(func() {
						for ctx.Err() == nil {
							// This keeps a connection on every shard without using the CPU.
							_, err := db.ExecContext(ctx, "SELECT SLEEP(0.1) FROM canary")
							if err == nil && !served.Swap(true) {
								starved.Add(-1)
							}
							_ = retry.Sleep(ctx, 100*time.Millisecond) // a gateway that is down fails at once
						}
					})
				}
			}
			wg.Wait()
			if n := starved.Load(); n > 0 {
				return fmt.Errorf("%d of %d gateways completed no statement", n, len(gateways))
			}
			return nil
		})
	}}
}
