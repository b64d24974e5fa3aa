package reparent

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"connectrpc.com/connect"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// stallPollInterval is how often a waiting step checks its tablets. Most steps end before the first
// check.
const stallPollInterval = 500 * time.Millisecond

var errStalled = errors.New("stopped waiting")

// unlessStalled runs wait, and cancels it with a permanent error if one of the tablets hangs. A
// reparent blocks all other recoveries of its shard, including the failover for that hang.
func unlessStalled(
	ctx context.Context, shard *discovery.Shard, aliases []string, wait func(context.Context) error,
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel(nil)
	for _, alias := range aliases {
		if _, registered := shard.Tablets[alias]; !registered {
			continue
		}
		wg.Go(func() {
			if why := awaitStall(ctx, shard, alias); why != "" {
				cancel(fmt.Errorf("%w for %s: %s; see \"pelorus tablet status %s\"", errStalled, alias, why, alias))
			}
		})
	}
	err := wait(ctx)
	if cause := context.Cause(ctx); err != nil && errors.Is(cause, errStalled) {
		return run.Permanent(cause)
	}
	return err
}

// awaitStall returns the reason when a tablet's server or agent hangs, or "" when ctx is done.
func awaitStall(ctx context.Context, shard *discovery.Shard, alias string) string {
	timeout := leadership.HangTimeout(leaseOf(shard.Tablets[alias].Record))
	for retry.Sleep(ctx, stallPollInterval) == nil {
		bounded, cancel := context.WithTimeout(ctx, timeout)
		resp, err := shard.Agent(alias).GetFullStatus(bounded, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
		// Only silence counts as a hang. An agent that is dead refuses the connection, and the
		// step's own calls then fail.
		silent := bounded.Err() != nil && ctx.Err() == nil
		cancel()
		if err == nil {
			if why := evidence.StallReason(resp.Msg.GetStatus()); why != "" {
				return why
			}
		} else if silent {
			return fmt.Sprintf("its agent has not responded for %v", timeout)
		}
	}
	return ""
}
