package txn

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const (
	bankDuration     = 9 * time.Second
	longBankDuration = 3 * time.Minute
	clients          = 4
)

// TestTransfersUnderRandomFaults transfers money between shards through several gateways while
// servers restart, connections are killed and coordinators are unreachable. All faults derive from
// one seed. Set PELORUS_SEED to repeat the faults of a run and PELORUS_TIER=long to run longer.
func TestTransfersUnderRandomFaults(t *testing.T) {
	seed := uint64(time.Now().UnixNano())
	if text := os.Getenv("PELORUS_SEED"); text != "" {
		var err error
		if seed, err = strconv.ParseUint(text, 10, 64); err != nil {
			t.Fatal(err)
		}
	}
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			t.Parallel()
			t.Logf("PELORUS_SEED=%d", seed)
			newFixture(t, flavor).runBank(seed)
		})
	}
}

// clientResult is the outcome that a gateway reported for a transaction.
type clientResult struct {
	id  string
	err error
}

func (fx *fixture) runBank(seed uint64) {
	limit := bankDuration
	if testenv.AtLeast(testenv.Long) {
		limit = longBankDuration
	}
	ctx, cancel := context.WithTimeout(fx.t.Context(), limit)
	defer cancel()
	var wg sync.WaitGroup
	results := make([][]clientResult, clients)
	for i := range clients {
		g := fx.newGateway()
		rng := rand.New(rand.NewPCG(seed, uint64(i)))
		wg.Go(func() { results[i] = fx.runClient(ctx, i, g, rng) })
	}
	faults := fx.injectFaults(ctx, rand.New(rand.NewPCG(seed, 1000)))
	wg.Wait()
	fx.waitResolved()
	fx.checkBalance()
	acked, failed, unknown := 0, 0, 0
	logs := [2]map[string]int{fx.nodes[0].logCounts(), fx.nodes[1].logCounts()}
	for _, list := range results {
		for _, p := range list {
			count := logs[0][p.id]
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
	if acked == 0 {
		fx.t.Error("no transaction was committed, so the test is inconclusive")
	}
}

// runClient runs transfers until ctx is done. It completes the transaction in progress before
// returning.
func (fx *fixture) runClient(ctx context.Context, number int, g *testGateway, rng *rand.Rand) []clientResult {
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
		txnCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), recoveryTimeout)
		err := g.run(txnCtx, tr, txn.Hooks{At: func(step string) {
			if step == disconnectStep {
				g.disconnect() // simulates a gateway crash; the commit continues and gets errors
			}
		}})
		cancel()
		out = append(out, clientResult{tr.ID, err})
		if err != nil {
			sleep(ctx, 20*time.Millisecond)
		}
	}
	return out
}

// injectFaults injects random faults until ctx is done and reverts each one. It returns the number
// of faults of each kind.
func (fx *fixture) injectFaults(ctx context.Context, rng *rand.Rand) map[string]int {
	counts := map[string]int{}
	for sleep(ctx, time.Duration(200+rng.IntN(1500))*time.Millisecond) {
		n := fx.nodes[rng.IntN(2)]
		switch k := rng.IntN(10); {
		case k < 4:
			counts["server killed"]++
			n.kill()
			sleep(ctx, time.Duration(rng.IntN(500))*time.Millisecond)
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
			sleep(ctx, time.Duration(rng.IntN(1500))*time.Millisecond)
			fx.setUnreachable(n.name, false)
		}
	}
	return counts
}

// sleep waits for d. It returns false if ctx is done first.
func sleep(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-t.C:
		return true
	}
}
