package discovery

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"

	"connectrpc.com/connect"
	"golang.org/x/sync/errgroup"
)

// StatusTimeout is the usual timeout for a status request. A request normally takes milliseconds,
// but for a hung server it lasts until the agent's own timeout.
const StatusTimeout = 3 * time.Second

// Agents returns clients for tablet agents.
type Agents interface {
	Agent(tablet *topov1.Tablet) tabletv1connect.TabletServiceClient
}

// Refresher reads a shard's current records and tablet statuses. Workflows use it before each
// change to a shard. An unreachable agent does not cause an error; its tablet is returned with the
// reason. A Refresher is stateless and safe for concurrent use.
type Refresher struct {
	Topo   *topo.Topo
	Agents Agents
}

// Shard is the result of a refresh. The caller owns it.
type Shard struct {
	recovery.Shard
	// Revision is the revision of the shard record, for use in a compare-and-swap.
	Revision int64
	agents   Agents
}

// Refresh reads the records and polls all agents, each for at most StatusTimeout.
func (s Refresher) Refresh(ctx context.Context, keyspace, shard string) (*Shard, error) {
	state, err := s.Records(ctx, keyspace, shard)
	if err != nil {
		return nil, err
	}
	state.Poll(ctx, StatusTimeout)
	return state, nil
}

// Records reads a shard's topology records without contacting any agent.
func (s Refresher) Records(ctx context.Context, keyspace, shard string) (*Shard, error) {
	var ks *topov1.Keyspace
	var rec *topov1.Shard
	var rev int64
	var tablets []*topov1.Tablet
	var reads errgroup.Group // concurrently, because client writes may be buffered meanwhile
	reads.Go(func() (err error) { ks, _, err = s.Topo.Keyspace(ctx, keyspace); return err })
	reads.Go(func() (err error) { rec, rev, err = s.Topo.Shard(ctx, keyspace, shard); return err })
	reads.Go(func() (err error) { tablets, err = s.Topo.Tablets(ctx, keyspace, shard); return err })
	if err := reads.Wait(); err != nil {
		return nil, fmt.Errorf("read the records of shard %s/%s: %w", keyspace, shard, err)
	}
	state := &Shard{
		Shard:    recovery.Shard{Keyspace: ks, Record: rec, Tablets: make(map[string]recovery.Tablet, len(tablets))},
		Revision: rev, agents: s.Agents,
	}
	for _, t := range tablets {
		state.Tablets[t.GetAlias()] = recovery.Tablet{Record: t}
	}
	return state, nil
}

// Poll fetches the replicas' statuses concurrently and then the primary's. In this order, a
// transaction committed between the requests cannot appear errant. The timeout applies to each
// agent.
func (s *Shard) Poll(ctx context.Context, timeout time.Duration) {
	s.PollReplicas(ctx, timeout)
	s.poll(ctx, timeout, func(alias string) bool { return alias == s.Record.GetPrimary() })
}

// PollReplicas fetches the status of all tablets except the primary.
func (s *Shard) PollReplicas(ctx context.Context, timeout time.Duration) {
	s.poll(ctx, timeout, func(alias string) bool { return alias != s.Record.GetPrimary() })
}

// PollConcurrently fetches all statuses concurrently. Use it only if the replicas' positions are
// not compared with the primary's.
func (s *Shard) PollConcurrently(ctx context.Context, timeout time.Duration) {
	s.poll(ctx, timeout, func(string) bool { return true })
}

// PollOne fetches the status of one tablet, which must be in Tablets.
func (s *Shard) PollOne(ctx context.Context, timeout time.Duration, alias string) {
	s.poll(ctx, timeout, func(a string) bool { return a == alias })
}

func (s *Shard) poll(ctx context.Context, timeout time.Duration, include func(alias string) bool) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	results := make(map[string]recovery.Tablet, len(s.Tablets))
	var mu sync.Mutex
	var wg sync.WaitGroup
	for alias, t := range s.Tablets {
		if !include(alias) {
			continue
		}
		wg.Go(func() {
			t.Status, t.Unreachable, t.Rejected = fetchStatus(ctx, s.agents.Agent(t.Record))
			mu.Lock()
			defer mu.Unlock()
			results[alias] = t
		})
	}
	wg.Wait()
	maps.Copy(s.Tablets, results)
}

func fetchStatus(
	ctx context.Context, agent tabletv1connect.TabletServiceClient,
) (_ *tabletv1.FullStatus, unreachable string, rejected bool) {
	resp, err := agent.GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return nil, err.Error(), transport.Rejected(err)
	}
	return resp.Msg.GetStatus(), "", false
}

// Agent returns a client for the agent of a tablet, which must be in Tablets.
func (s *Shard) Agent(alias string) tabletv1connect.TabletServiceClient {
	return s.agents.Agent(s.Tablets[alias].Record)
}
