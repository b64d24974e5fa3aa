package txn

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
)

const (
	clients = 4
	// progressCommits is the number of commits that shows that transfers succeed.
	progressCommits = 20
)

// faultCount returns the number of random faults to inject.
func faultCount() int {
	if testenv.AtLeast(testenv.Long) {
		return 120
	}
	return 8
}

// TestTransfersUnderRandomFaults transfers money between shards through several gateways while
// servers restart, connections are killed and coordinators are unreachable.
func TestTransfersUnderRandomFaults(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		newFixture(t, flavor, takeoverTimings()).runBank()
	})
}

// clientResult is the outcome that a gateway reported for a transaction.
type clientResult struct {
	id  string
	err error
}

func (fx *fixture) runBank() {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(fx.t.Context())
	defer cancel()
	var commits atomic.Int64
	results := make([][]clientResult, clients)
	for i := range clients {
		g := fx.newGateway()
		rng := testenv.Rand(fx.t, "client", i)
		wg.Go(func() { results[i] = fx.runClient(ctx, i, g, rng, &commits) })
	}
	fx.waitFor("transfers commit", func() bool { return commits.Load() >= progressCommits })
	faults := fx.injectFaults(ctx, testenv.Rand(fx.t, "faults"))
	cancel()
	wg.Wait()
	fx.waitResolved()
	fx.checkBalance()
	acked, failed, unknown := 0, 0, 0
	logs := [2]map[string]int{fx.nodes[0].logCounts(), fx.nodes[1].logCounts()}
	for _, list := range results {
		for _, p := range list {
			count := logs[0][p.id]
			p.err = ignoreNotApplied(p.err)
			switch {
			case count != logs[1][p.id] || count > 1:
				fx.t.Errorf("%s was applied %d times on one shard and %d times on the other",
					p.id, count, logs[1][p.id])
			case p.err == nil && count == 0:
				fx.t.Errorf("%s was acknowledged but is missing", p.id)
			case p.err != nil && !errors.Is(p.err, txn.ErrInDoubt) && count == 1:
				fx.t.Errorf("%s was committed although the gateway returned an error: %v", p.id, p.err)
			}
			switch {
			case p.err == nil:
				acked++
			case errors.Is(p.err, txn.ErrInDoubt):
				unknown++
			default:
				failed++
			}
		}
	}
	fx.t.Logf("%d committed, %d failed, %d with unknown outcome; faults: %v", acked, failed, unknown, faults)
}

// runClient runs transfers until ctx is done. It completes the transaction in progress before
// returning.
func (fx *fixture) runClient(
	ctx context.Context, number int, g *testGateway, rng *rand.Rand, commits *atomic.Int64,
) []clientResult {
	var out []clientResult
	for i := 0; ctx.Err() == nil; i++ {
		tr := transfer{
			ID: fmt.Sprintf("bank-%d-%d", number, i), From: rng.IntN(accounts), To: rng.IntN(accounts),
			Amount: 1 + rng.IntN(50), First: rng.IntN(2),
		}
		disconnectStep, roll := "", rng.IntN(40)
		if roll < len(txn.Steps()) {
			disconnectStep = txn.Steps()[roll]
		}
		txnCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), waitTimeout)
		err := g.run(txnCtx, tr, txn.Hooks{At: func(step string) {
			if step == disconnectStep {
				g.disconnect() // simulates a gateway crash; the commit continues and gets errors
			}
		}})
		cancel()
		out = append(out, clientResult{tr.ID, err})
		if err != nil {
			_ = retry.Sleep(ctx, 20*time.Millisecond)
		} else {
			commits.Add(1)
		}
	}
	return out
}

// injectFaults injects random faults and reverts each one. It returns the number
// of faults of each kind.
func (fx *fixture) injectFaults(ctx context.Context, rng *rand.Rand) map[string]int {
	counts := map[string]int{}
	for range faultCount() {
		_ = retry.Sleep(ctx, time.Duration(200+rng.IntN(1500))*time.Millisecond)
		n := fx.nodes[rng.IntN(2)]
		switch k := rng.IntN(10); {
		case k < 4:
			counts["server killed"]++
			n.kill()
			_ = retry.Sleep(ctx, time.Duration(rng.IntN(500))*time.Millisecond)
			n.restart()
		case k < 5:
			counts["both servers killed"]++
			fx.forEachNode(3, (*node).kill)
			fx.forEachNode(3, (*node).restart)
		case k < 8:
			counts["connections killed"]++
			_ = n.killSessions() // the server may be down
		default:
			counts["shard unreachable"]++
			fx.setUnreachable(n.name, true)
			_ = retry.Sleep(ctx, time.Duration(rng.IntN(1500))*time.Millisecond)
			fx.setUnreachable(n.name, false)
		}
	}
	return counts
}
