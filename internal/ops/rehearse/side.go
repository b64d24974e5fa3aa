package rehearse

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight/rehearsal"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// positionInterval is how often a replica's position is read while it catches up.
const positionInterval = 10 * time.Millisecond

// plan returns the part of a record that describes the other side.
func (s *Service) plan(ctx context.Context, req *rehearsalv1.StartRehearsalRequest) (*rehearsalv1.Rehearsal, error) {
	switch {
	case (req.GetWorkflow() == "") == (len(req.GetTablets()) == 0):
		return nil, fmt.Errorf("name either a workflow or some tablets: %w", topo.ErrInvalid)
	case req.GetWorkflow() != "":
		return s.planWorkflow(ctx, req.GetWorkflow())
	}
	rec := &rehearsalv1.Rehearsal{Kind: new(rehearsal.KindTablets), Tablets: map[string]string{}}
	for _, alias := range req.GetTablets() {
		tablet, _, err := s.Topo.TabletByAlias(ctx, alias)
		if err != nil {
			return nil, err
		}
		shard, _, err := s.Topo.Shard(ctx, tablet.GetKeyspace(), tablet.GetShard())
		if err != nil {
			return nil, err
		}
		switch {
		case !canStandIn(tablet, shard) || !shard.GetServing():
			return nil, errcode.Refused("%s is not a replica of a serving shard", alias)
		case rec.Keyspace != nil && rec.GetKeyspace() != tablet.GetKeyspace():
			return nil, errcode.Refused("the tablets are in several keyspaces; rehearse each keyspace by itself")
		case rec.Tablets[tablet.GetShard()] != "":
			return nil, errcode.Refused("shard %s has several of the tablets; name one", tablet.GetShard())
		}
		rec.Name = tablet.Keyspace
		rec.Keyspace = tablet.Keyspace
		rec.Tablets[tablet.GetShard()] = alias
	}
	return rec, nil
}

func canStandIn(tablet *topov1.Tablet, shard *topov1.Shard) bool {
	servesReads := tablet.GetType() == topov1.TabletType_TABLET_TYPE_REPLICA ||
		tablet.GetType() == topov1.TabletType_TABLET_TYPE_RDONLY
	return servesReads && tablet.GetAlias() != shard.GetPrimary()
}

func (s *Service) planWorkflow(ctx context.Context, id string) (*rehearsalv1.Rehearsal, error) {
	w, _, err := s.Topo.Workflow(ctx, id)
	if err != nil {
		return nil, err
	}
	m, _, err := s.Topo.Movement(ctx, id)
	if errors.Is(err, topo.ErrNotFound) {
		return nil, errcode.Refused("%s has no copy to rehearse with; only an import, a reshard and a SHARD BY do", id)
	}
	if err != nil {
		return nil, err
	}
	// Even generations are reverse replication.
	if m.GetGeneration()%2 == 0 {
		return nil, errcode.Refused("the traffic of %s has been switched already", id)
	}
	rec := &rehearsalv1.Rehearsal{
		Name: &id, Keyspace: m.GetTargets()[0].Keyspace, WorkflowCreatedAt: w.GetCreatedAt(), Generation: m.Generation,
	}
	switch move.KindOf(m) {
	case reshardv1.MovementKind_MOVEMENT_KIND_IMPORT:
		rec.Kind = new(rehearsal.KindImport)
		var imported *topov1.Import
		imported, err = s.Topo.Import(ctx, id)
		rec.Databases = imported.GetDatabases().GetList()
	case move.KindReshard:
		rec.Kind = new(rehearsal.KindReshard)
		err = s.chooseStandIns(ctx, rec, m)
	case move.KindPlacement:
		rec.Kind = new(rehearsal.KindPlacement)
		rec.Placement, err = s.Migrations.OtherSide(ctx, w, m)
	default:
		err = errcode.Refused("%s cannot be rehearsed; only an import, a reshard and a SHARD BY can", id)
	}
	if err != nil {
		return nil, err
	}
	sessions, err := movement.OpenSessions(ctx, s.Topo, s.Login, m, false)
	if err != nil {
		return nil, err
	}
	defer sessions.Close()
	stale, err := sessions.Staleness(ctx)
	if err != nil {
		return nil, err
	}
	// Only the first copy is in the way. A client's DDL can make a table stale at any time, and
	// catchUp confirms no mismatch until that table has been copied again.
	if stale.Copying {
		return nil, refuseIncompleteCopy(id)
	}
	return rec, nil
}

// chooseStandIns picks a replica of each new shard. The primary of a shard that does not serve
// locks the gateways out, which is what keeps a gateway with old routing from writing to it.
func (s *Service) chooseStandIns(ctx context.Context, rec *rehearsalv1.Rehearsal, m *reshardv1.Movement) error {
	for _, source := range m.GetSources() {
		rec.ReplacedShards = append(rec.ReplacedShards, source.GetShard())
	}
	rec.Tablets = map[string]string{}
	for _, target := range m.GetTargets() {
		shard, _, err := s.Topo.Shard(ctx, target.GetKeyspace(), target.GetShard())
		if err != nil {
			return err
		}
		tablets, err := s.Topo.Tablets(ctx, target.GetKeyspace(), target.GetShard())
		if err != nil {
			return err
		}
		at := slices.IndexFunc(tablets, func(t *topov1.Tablet) bool { return canStandIn(t, shard) && !t.GetUnfit() })
		if at < 0 {
			return errcode.Refused("shard %s/%s has no replica, and its primary admits no gateway before it "+
				"serves; add a replica to the shard", target.GetKeyspace(), target.GetShard())
		}
		rec.Tablets[target.GetShard()] = tablets[at].GetAlias()
	}
	return nil
}

// checkCopied returns a refusal if the targets lack rows because a table is being copied.
func checkCopied(ctx context.Context, sessions *movement.Sessions) error {
	stale, err := sessions.Staleness(ctx)
	if err != nil {
		return err
	}
	if stale.Copying || len(stale.Suspended)+len(stale.Recopying) > 0 {
		return refuseIncompleteCopy(sessions.Movement.GetWorkflow())
	}
	return nil
}

func refuseIncompleteCopy(id string) error {
	return errcode.Refused("not all rows of %s are copied yet; see \"pelorus workflow streams %s\"", id, id)
}

// errSideGone means that the workflow of a rehearsal has switched its traffic or has ended.
var errSideGone = errors.New("the workflow has switched or ended")

// movementOf returns the movement that keeps the other side current, or nil for the kind tablets.
// It can fail with errSideGone.
func (s *Service) movementOf(ctx context.Context, rec *rehearsalv1.Rehearsal) (*reshardv1.Movement, error) {
	if rec.GetKind() == rehearsal.KindTablets {
		return nil, nil
	}
	w, _, err := s.Topo.Workflow(ctx, rec.GetName())
	var m *reshardv1.Movement
	if err == nil {
		m, _, err = s.Topo.Movement(ctx, rec.GetName())
	}
	if err != nil && !errors.Is(err, topo.ErrNotFound) {
		return nil, err
	}
	isSame := proto.Equal(w.GetCreatedAt(), rec.GetWorkflowCreatedAt()) && m.GetGeneration() == rec.GetGeneration()
	if !isSame || m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING {
		return nil, errSideGone
	}
	return m, nil
}

// catchUp returns once the other side has all that the serving side had committed at the call.
func (s *Service) catchUp(ctx context.Context, rec *rehearsalv1.Rehearsal) error {
	m, err := s.movementOf(ctx, rec)
	if err != nil {
		return err
	}
	if m != nil {
		sessions, err := movement.OpenSessions(ctx, s.Topo, s.Login, m, false)
		if err != nil {
			return err
		}
		defer sessions.Close()
		if err := sessions.WaitCaughtUp(ctx); err != nil {
			return err
		}
		// A stream's position advances without the tables that it has suspended.
		if err := checkCopied(ctx, sessions); err != nil {
			return err
		}
	}
	shards := slices.Sorted(maps.Keys(rec.GetTablets()))
	return fanout.All(len(shards), shards, func(_ int, shard string) error {
		return s.awaitReplica(ctx, rec.GetKeyspace(), shard, rec.GetTablets()[shard])
	})
}

// awaitReplica waits until a replica reaches the current position of its primary.
func (s *Service) awaitReplica(ctx context.Context, keyspace, shardName, alias string) error {
	shard, _, err := s.Topo.Shard(ctx, keyspace, shardName)
	if err != nil {
		return err
	}
	dial := func(alias string) (*client.Conn, error) {
		tablet, _, err := s.Topo.Tablet(ctx, keyspace, shardName, alias)
		if err != nil {
			return nil, err
		}
		return shards.Dial(ctx, tablet, s.Login)
	}
	primary, err := dial(shard.GetPrimary())
	if err != nil {
		return err
	}
	defer primary.Close()
	want, err := executedPosition(ctx, primary)
	if err != nil {
		return err
	}
	replica, err := dial(alias)
	if err != nil {
		return err
	}
	defer replica.Close()
	return retry.Poll(ctx, positionInterval, func() (bool, error) {
		at, err := executedPosition(ctx, replica)
		if err != nil {
			return false, err
		}
		relation := gtid.Compare(at, want)
		return relation == gtid.Equal || relation == gtid.Ahead, nil
	})
}

func executedPosition(ctx context.Context, conn *client.Conn) (position gtid.Position, _ error) {
	query := "SELECT @@GLOBAL.gtid_executed"
	if conn.IsMariaDB() {
		query = "SELECT @@GLOBAL.gtid_current_pos"
	}
	_, rows, err := conn.QueryAll(ctx, query)
	if err != nil {
		return position, err
	}
	return movement.ParsePosition(rows[0][0].String())
}
