package control

import (
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// serverStallLimit is how long a call that starts or stops a server waits while the agent does not
// report a running process. The agent itself gives up on a process that makes no progress.
const serverStallLimit = 10 * time.Minute

// fleetService implements FleetService.
type fleetService struct{ *Server }

// ListTablets implements the API.
func (s fleetService) ListTablets(
	ctx context.Context, req *connect.Request[controlv1.ListTabletsRequest],
) (*connect.Response[controlv1.ListTabletsResponse], error) {
	m := req.Msg
	if m.GetKeyspace() != "" {
		if _, err := s.keyspace(ctx, m.GetKeyspace()); err != nil {
			return nil, err
		}
	}
	if m.GetShard() != "" {
		if _, err := s.shardRecord(ctx, m.GetKeyspace(), m.GetShard()); err != nil {
			return nil, err
		}
	}
	tablets, err := s.Topo.Tablets(ctx, m.GetKeyspace(), m.GetShard())
	if err != nil {
		return nil, err
	}
	resp := &controlv1.ListTabletsResponse{}
	shards := make(map[string]*topov1.Shard)
	for _, t := range tablets {
		if m.GetCell() != "" && t.GetCell() != m.GetCell() {
			continue
		}
		resp.Tablets = append(resp.Tablets, s.health().Tablet(t, s.shardOf(ctx, shards, t)))
	}
	return connect.NewResponse(resp), nil
}

// shardOf returns the record of a tablet's shard, or nil if there is none. It caches results in
// known.
func (s *Server) shardOf(ctx context.Context, known map[string]*topov1.Shard, t *topov1.Tablet) *topov1.Shard {
	path := t.GetKeyspace() + "/" + t.GetShard()
	if rec, ok := known[path]; ok {
		return rec
	}
	rec, _, err := s.Topo.Shard(ctx, t.GetKeyspace(), t.GetShard())
	if err != nil {
		rec = nil
		if view := s.Fleet.Keyspaces()[t.GetKeyspace()]; view != nil { // etcd may have lost the record
			rec = view.Shards[t.GetShard()]
		}
	}
	known[path] = rec
	return rec
}

// tablet reads the tablet record for a user-supplied alias, and its shard record, which may be nil.
func (s *Server) tablet(ctx context.Context, alias string) (*topov1.Tablet, *topov1.Shard, error) {
	rec, _, err := s.Topo.TabletByAlias(ctx, alias)
	if errors.Is(err, topo.ErrNotFound) {
		return nil, nil, errcode.Wrap(errcode.RecordMissing, err, "tablet", alias)
	}
	if err != nil {
		return nil, nil, err
	}
	shard, _, err := s.Topo.Shard(ctx, rec.GetKeyspace(), rec.GetShard())
	if err != nil && !errors.Is(err, topo.ErrNotFound) {
		return nil, nil, err
	}
	return rec, shard, nil
}

// GetTablet implements the API.
func (s fleetService) GetTablet(
	ctx context.Context, req *connect.Request[controlv1.GetTabletRequest],
) (*connect.Response[controlv1.GetTabletResponse], error) {
	rec, shard, err := s.tablet(ctx, req.Msg.GetAlias())
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.GetTabletResponse{Tablet: s.health().Tablet(rec, shard)}), nil
}

// GetTabletStatus implements the API.
func (s fleetService) GetTabletStatus(
	ctx context.Context, req *connect.Request[controlv1.GetTabletStatusRequest],
) (*connect.Response[controlv1.GetTabletStatusResponse], error) {
	rec, _, err := s.tablet(ctx, req.Msg.GetAlias())
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, agentTimeout)
	defer cancel()
	resp, err := s.Agents.Agent(rec).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return nil, agentError(rec, err)
	}
	return connect.NewResponse(&controlv1.GetTabletStatusResponse{Status: resp.Msg.GetStatus()}), nil
}

// agentError adds the tablet alias to an RPC error. Connection failures and timeouts become
// AgentUnreachable; the agent's own errors keep their code.
func agentError(t *topov1.Tablet, err error) error {
	if code := connect.CodeOf(err); code == connect.CodeUnavailable || code == connect.CodeDeadlineExceeded {
		return errcode.Wrap(errcode.AgentUnreachable, err, t.GetAlias(),
			fmt.Sprintf("%s:%d", t.GetHost(), t.GetAgentPort()))
	}
	return fmt.Errorf("agent of %s: %w", t.GetAlias(), err)
}

// SetTabletType implements the API. It only updates the tablet record, which the agent and the
// gateways watch.
func (s fleetService) SetTabletType(
	ctx context.Context, req *connect.Request[controlv1.SetTabletTypeRequest],
) (*connect.Response[controlv1.SetTabletTypeResponse], error) {
	m := req.Msg
	switch m.GetType() {
	case topov1.TabletType_TABLET_TYPE_REPLICA, topov1.TabletType_TABLET_TYPE_RDONLY,
		topov1.TabletType_TABLET_TYPE_SPARE, topov1.TabletType_TABLET_TYPE_DRAINED:
	case topov1.TabletType_TABLET_TYPE_PRIMARY:
		return nil, connect.NewError(connect.CodeInvalidArgument,
			errors.New("cannot set the type to primary; use \"pelorus reparent planned\""))
	default:
		return nil, connect.NewError(connect.CodeInvalidArgument,
			errors.New("type must be replica, rdonly, spare or drained"))
	}
	rec, shard, err := s.tablet(ctx, m.GetAlias())
	if err != nil {
		return nil, err
	}
	// The checks concern a change. They could refuse a repeated call whose first attempt has
	// passed.
	if rec.GetType() == m.GetType() && shard.GetPrimary() != m.GetAlias() {
		return connect.NewResponse(&controlv1.SetTabletTypeResponse{Tablet: rec}), nil
	}
	var out *topov1.Tablet
	err = s.withShardLock(ctx, rec.GetKeyspace(), rec.GetShard(), func(ctx context.Context) error {
		if err := s.checkTypeChange(ctx, rec, m.GetType()); err != nil {
			return err
		}
		return s.Topo.UpdateTablet(ctx, m.GetAlias(), func(rec *topov1.Tablet) error {
			rec.Type, out = m.Type, rec
			return nil
		})
	})
	if err != nil {
		return nil, err
	}
	s.Log.InfoContext(ctx, "tablet type set", "tablet", m.GetAlias(), "type", recovery.TypeName(m.GetType()), "shard",
		shard.GetName())
	return connect.NewResponse(&controlv1.SetTabletTypeResponse{Tablet: out}), nil
}

// checkTypeChange rejects a type change of the primary, or one that would leave no replica to send
// semi-sync ACKs. The caller holds the shard lock, so the records are read again here.
func (s *Server) checkTypeChange(ctx context.Context, t *topov1.Tablet, to topov1.TabletType) error {
	shard, _, err := s.Topo.Shard(ctx, t.GetKeyspace(), t.GetShard())
	if errors.Is(err, topo.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	if shard.GetPrimary() == t.GetAlias() {
		return errcode.Refused("%s is the primary of %s/%s; reparent first",
			t.GetAlias(), t.GetKeyspace(), t.GetShard())
	}
	ks, _, err := s.Topo.Keyspace(ctx, t.GetKeyspace())
	if err != nil {
		return err
	}
	if ks.GetDurability() == topov1.Durability_DURABILITY_NONE || shard.GetTerm() == 0 {
		return nil
	}
	if !durability.Acknowledges(&topov1.Tablet{Type: &to}) {
		if err := s.checkReplicaRemovable(ctx, t); err != nil {
			return err
		}
		if err := s.checkKeepsSemiSync(ctx, t); err != nil {
			return err
		}
	}
	tablets, err := s.Topo.Tablets(ctx, t.GetKeyspace(), t.GetShard())
	if err != nil {
		return err
	}
	records := make(map[string]*topov1.Tablet, len(tablets))
	for _, rec := range tablets {
		if rec.GetAlias() == t.GetAlias() {
			takesNoACKsAway := !durability.Acknowledges(rec) && !durability.Restoring(rec)
			if takesNoACKsAway {
				return nil
			}
			rec.Type = to.Enum()
		}
		records[rec.GetAlias()] = rec
	}
	if len(durability.Ackers(ks, records, shard.GetPrimary())) >= durability.Acks {
		return nil
	}
	// Without an explicit durability policy, ask the primary whether its commits wait for ACKs. If
	// it does not report this, assume that they do.
	if explicit := ks.GetDurability() != topov1.Durability_DURABILITY_UNSPECIFIED; explicit ||
		recovery.CommitsWait(ks, s.fetchStatus(ctx, records[shard.GetPrimary()])) {
		return errcode.Refused(
			"no replica would be left to acknowledge commits on %s/%s; change the keyspace's durability first",
			t.GetKeyspace(), t.GetShard())
	}
	return nil
}

// checkKeepsSemiSync refuses to take a replica out of service if the default durability policy
// would then turn semi-sync off. A later failover could lose commits without anyone having chosen
// that.
func (s *Server) checkKeepsSemiSync(ctx context.Context, leaving *topov1.Tablet) error {
	// The reconciler keeps semi-sync on by itself, unless the cluster file has too few replicas.
	// ApplySpec has warned of that.
	if ctx.Value(reconcilerKey{}) != nil {
		return nil
	}
	refresher := discovery.Refresher{Topo: s.Topo, Agents: s.Agents}
	seen, err := refresher.Records(ctx, leaving.GetKeyspace(), leaving.GetShard())
	if err != nil {
		return err
	}
	records := map[string]*topov1.Tablet{}
	for alias, t := range seen.Tablets {
		records[alias] = t.Record
	}
	primary := seen.Record.GetPrimary()
	isDefault := seen.Keyspace.GetDurability() == topov1.Durability_DURABILITY_UNSPECIFIED
	if !isDefault || primary == "" || !durability.SemiSync(seen.Keyspace, records, primary) {
		return nil
	}
	delete(records, leaving.GetAlias())
	if durability.SemiSync(seen.Keyspace, records, primary) {
		return nil
	}
	return errcode.Refused("without %s, the default durability turns semi-sync off on %s/%s, and a failover can "+
		"lose acknowledged commits; first run \"pelorus keyspace set %[2]s --durability semi_sync\", or choose none",
		leaving.GetAlias(), leaving.GetKeyspace(), leaving.GetShard())
}

// fetchStatus fetches the current status from a tablet's agent. It returns nil on failure.
func (s *Server) fetchStatus(ctx context.Context, t *topov1.Tablet) *tabletv1.FullStatus {
	if t == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	resp, err := s.Agents.Agent(t).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return nil
	}
	return resp.Msg.GetStatus()
}

// whileServerRuns returns the context for a call that waits for a server's start or shutdown.
func (s *Server) whileServerRuns(ctx context.Context, t *topov1.Tablet) (context.Context, func()) {
	return progress.WithStallLimit(ctx, serverStallLimit, func(ctx context.Context) bool {
		resp, err := s.Agents.Agent(t).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
		return err == nil && resp.Msg.GetStatus().GetServer().GetRunning()
	})
}

// serverCallError is like agentError for a call with the context from whileServerRuns.
func serverCallError(ctx context.Context, t *topov1.Tablet, err error) error {
	if cause := context.Cause(ctx); errors.Is(cause, progress.ErrTimeout) {
		return connect.NewError(connect.CodeDeadlineExceeded, fmt.Errorf(
			"%w waiting for the server of %s; its agent keeps trying: see `pelorus tablet status %[2]s`",
			cause, t.GetAlias()))
	}
	// Aborted means a conflict in this API, but a server that has exited is a failure.
	if connect.CodeOf(err) == connect.CodeAborted {
		return connect.NewError(connect.CodeInternal, agentError(t, err))
	}
	return agentError(t, err)
}

// StartTablet implements the API.
func (s fleetService) StartTablet(
	ctx context.Context, req *connect.Request[controlv1.StartTabletRequest],
) (*connect.Response[controlv1.StartTabletResponse], error) {
	rec, _, err := s.tablet(ctx, req.Msg.GetAlias())
	if err != nil {
		return nil, err
	}
	// A replica counts too, because a failover may rely on what it has acknowledged.
	if req.Msg.GetAcceptDataLoss() {
		event := "the start of " + rec.GetAlias() + " with --accept-data-loss"
		if err := s.Topo.RecordLoss(ctx, rec.GetKeyspace(), rec.GetShard(), event); err != nil {
			return nil, fmt.Errorf("record the loss of data on %s: %w", rec.GetAlias(), err)
		}
	}
	ctx, cancel := s.whileServerRuns(ctx, rec)
	defer cancel()
	if _, err := s.Agents.Agent(rec).StartServer(ctx,
		connect.NewRequest(&tabletv1.StartServerRequest{AcceptDataLoss: req.Msg.AcceptDataLoss})); err != nil {
		return nil, serverCallError(ctx, rec, err)
	}
	return connect.NewResponse(&controlv1.StartTabletResponse{}), nil
}

// StopTablet implements the API. The server stays down until it is started explicitly.
func (s fleetService) StopTablet(
	ctx context.Context, req *connect.Request[controlv1.StopTabletRequest],
) (*connect.Response[controlv1.StopTabletResponse], error) {
	m := req.Msg
	rec, shard, err := s.tablet(ctx, m.GetAlias())
	if err != nil {
		return nil, err
	}
	if shard.GetPrimary() == m.GetAlias() && !m.GetForce() {
		return nil, errcode.Refused("%s is the primary of %s/%s; reparent first, or stop it with --force",
			m.GetAlias(), rec.GetKeyspace(), rec.GetShard())
	}
	ctx, cancel := s.whileServerRuns(ctx, rec)
	defer cancel()
	res, err := s.Agents.Agent(rec).StopServer(ctx,
		connect.NewRequest(&tabletv1.StopServerRequest{Fast: m.Fast, KeepDown: new(true)}))
	if err != nil {
		return nil, serverCallError(ctx, rec, err)
	}
	return connect.NewResponse(&controlv1.StopTabletResponse{Killed: res.Msg.Killed}), nil
}

// DeleteTablet implements the API.
func (s fleetService) DeleteTablet(
	ctx context.Context, req *connect.Request[controlv1.DeleteTabletRequest],
) (*connect.Response[controlv1.DeleteTabletResponse], error) {
	m := req.Msg
	rec, shard, err := s.tablet(ctx, m.GetAlias())
	if err != nil {
		return nil, err
	}
	if shard.GetPrimary() == m.GetAlias() && !m.GetForce() {
		return nil, errcode.New(errcode.RecordInUse, "tablet", m.GetAlias(),
			fmt.Sprintf("it is the primary of %s/%s; use --force to delete it anyway",
				rec.GetKeyspace(), rec.GetShard()))
	}
	if !m.GetForce() {
		if err := s.checkReplicaRemovable(ctx, rec); err != nil {
			return nil, err
		}
		if err := s.checkKeepsSemiSync(ctx, rec); err != nil {
			return nil, err
		}
	}
	if err := s.Topo.DeleteTablet(ctx, m.GetAlias()); err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.DeleteTabletResponse{}), nil
}

// checkReplicaRemovable returns an error if a failover could still need this replica's position
// because it may be the only one with some acknowledged commits. While the primary is serving,
// another replica gets catchUpTimeout to catch up.
func (s *Server) checkReplicaRemovable(ctx context.Context, rec *topov1.Tablet) error {
	seen, err := discovery.Refresher{Topo: s.Topo, Agents: s.Agents}.Records(ctx, rec.GetKeyspace(), rec.GetShard())
	if err != nil {
		return err
	}
	seen.PollOne(ctx, probeTimeout, seen.Record.GetPrimary())
	end := time.Now().Add(catchUpTimeout)
	// The condition checks ctx, so that a canceled call also reports why the replica is needed.
	return retry.Poll(context.WithoutCancel(ctx), 100*time.Millisecond, func() (bool, error) {
		seen.PollReplicas(ctx, probeTimeout)
		if err := seen.CheckRemovable(rec.GetAlias()); err == nil || time.Now().After(end) || ctx.Err() != nil {
			return true, err
		}
		return false, nil
	})
}
