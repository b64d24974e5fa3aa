package control

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/binlogs"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// lockTTL is how long a shard stays locked if this node dies. lockWait is how long to wait for
	// a lock that is already held.
	lockTTL  = 5 * time.Second
	lockWait = 10 * time.Second
)

// shardService implements ShardService.
type shardService struct{ *Server }

// CreateShard implements the API.
func (s shardService) CreateShard(
	ctx context.Context, req *connect.Request[controlv1.CreateShardRequest],
) (*connect.Response[controlv1.CreateShardResponse], error) {
	m := req.Msg
	if _, err := s.keyspace(ctx, m.GetKeyspace()); err != nil {
		return nil, err
	}
	if err := topo.ValidateShardName(m.GetName()); err != nil {
		return nil, err
	}
	var rec *topov1.Shard
	err := s.Topo.CreateShards(ctx, m.GetKeyspace(), func(existing []*topov1.Shard) ([]*topov1.Shard, error) {
		if i := slices.IndexFunc(existing, func(e *topov1.Shard) bool { return e.GetName() == m.GetName() }); i >= 0 {
			rec = existing[i]
			asRequested := m.Serving == nil || m.GetServing() == rec.GetServing()
			if m.GetIfNotExists() || isRetry(ctx) && asRequested {
				return nil, nil
			}
			return nil, errcode.New(errcode.RecordExists, "shard", m.GetKeyspace()+"/"+m.GetName())
		}
		overlap := servingOverlap(existing, m.GetName())
		if m.GetServing() && overlap != "" {
			return nil, errcode.New(errcode.ShardsOverlap, m.GetKeyspace(), m.GetName()+" and "+overlap)
		}
		// By default, a shard serves unless it overlaps one that does.
		rec = newShard(m.GetKeyspace(), m.GetName(), *cmp.Or(m.Serving, new(overlap == "")))
		return []*topov1.Shard{rec}, nil
	})
	return respond(&controlv1.CreateShardResponse{Shard: rec}, err)
}

func newShard(keyspace, name string, serving bool) *topov1.Shard {
	return &topov1.Shard{
		Keyspace: &keyspace, Name: &name, Term: proto.Uint64(0), Serving: &serving,
		CreatedAt: timestamppb.New(time.Now()),
	}
}

// servingOverlap returns another serving shard whose key range overlaps name, or "" if there is
// none.
func servingOverlap(shards []*topov1.Shard, name string) string {
	for _, s := range shards {
		if s.GetServing() && s.GetName() != name && topo.ShardsOverlap(s.GetName(), name) {
			return s.GetName()
		}
	}
	return ""
}

// ListShards implements the API.
func (s shardService) ListShards(
	ctx context.Context, req *connect.Request[controlv1.ListShardsRequest],
) (*connect.Response[controlv1.ListShardsResponse], error) {
	names := []string{req.Msg.GetKeyspace()}
	if req.Msg.GetKeyspace() == "" {
		var err error
		if names, err = s.Topo.Keyspaces(ctx); err != nil {
			return nil, err
		}
	} else if _, err := s.keyspace(ctx, req.Msg.GetKeyspace()); err != nil {
		return nil, err
	}
	resp := &controlv1.ListShardsResponse{}
	for _, name := range names {
		shards, err := s.Topo.Shards(ctx, name)
		if err != nil {
			return nil, err
		}
		resp.Shards = append(resp.Shards, shards...)
		if view := s.Fleet.Keyspaces()[name]; view != nil {
			for _, status := range s.health().Keyspace(ctx, view).GetShards() {
				status.Shard, status.Tablets = nil, nil
				resp.Statuses = append(resp.Statuses, status)
			}
		}
	}
	return connect.NewResponse(resp), nil
}

// shardRecord validates user-supplied names and reads the shard record.
func (s *Server) shardRecord(ctx context.Context, keyspace, name string) (*topov1.Shard, error) {
	if err := topo.ValidateKeyspaceName(keyspace); err != nil {
		return nil, err
	}
	if err := topo.ValidateShardName(name); err != nil {
		return nil, err
	}
	rec, _, err := s.Topo.Shard(ctx, keyspace, name)
	if errors.Is(err, topo.ErrNotFound) {
		return nil, errcode.Wrap(errcode.RecordMissing, err, "shard", keyspace+"/"+name)
	}
	return rec, err
}

// GetShard implements the API.
func (s shardService) GetShard(
	ctx context.Context, req *connect.Request[controlv1.GetShardRequest],
) (*connect.Response[controlv1.GetShardResponse], error) {
	rec, err := s.shardRecord(ctx, req.Msg.GetKeyspace(), req.Msg.GetName())
	if err != nil {
		return nil, err
	}
	tablets, err := s.Topo.Tablets(ctx, req.Msg.GetKeyspace(), req.Msg.GetName())
	if err != nil {
		return nil, err
	}
	resp := &controlv1.GetShardResponse{Shard: rec, Tablets: tablets}
	if view := s.Fleet.Keyspaces()[req.Msg.GetKeyspace()]; view != nil {
		status := s.health().Shard(ctx, view, req.Msg.GetName())
		resp.Health, resp.Reasons, resp.Advice = status.Health, status.Reasons, status.Advice
	}
	return connect.NewResponse(resp), nil
}

// UpdateShard implements the API.
func (s shardService) UpdateShard(
	ctx context.Context, req *connect.Request[controlv1.UpdateShardRequest],
) (*connect.Response[controlv1.UpdateShardResponse], error) {
	m := req.Msg
	if m.Serving == nil {
		return nil, connect.NewError(connect.CodeInvalidArgument,
			errors.New("nothing to change: specify whether the shard is serving"))
	}
	if _, err := s.shardRecord(ctx, m.GetKeyspace(), m.GetName()); err != nil {
		return nil, err
	}
	var out *topov1.Shard
	err := s.withShardLock(ctx, m.GetKeyspace(), m.GetName(), func(ctx context.Context) error {
		shards, err := s.Topo.Shards(ctx, m.GetKeyspace())
		if err != nil {
			return err
		}
		if overlap := servingOverlap(shards, m.GetName()); m.GetServing() && overlap != "" {
			return errcode.New(errcode.ShardsOverlap, m.GetKeyspace(), m.GetName()+" and "+overlap)
		}
		if !m.GetForce() {
			if err := s.checkShardUnclaimed(ctx, m.GetKeyspace(), m.GetName()); err != nil {
				return err
			}
		}
		return s.Topo.UpdateShard(ctx, m.GetKeyspace(), m.GetName(), func(rec *topov1.Shard) error {
			if rec.GetServing() && !m.GetServing() && !m.GetForce() {
				return errcode.New(errcode.ShardsOverlap, m.GetKeyspace(),
					"no shard would serve "+m.GetName()+"; use --force to proceed anyway")
			}
			// Undo must go on reading the binlog of a shard that has taken writes.
			if rec.GetServing() && !m.GetServing() && rec.GetTerm() > 0 {
				rec.ServedUntil = timestamppb.Now()
			}
			rec.Serving, rec.Reads, out = m.Serving, nil, rec
			return nil
		})
	})
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.UpdateShardResponse{Shard: out}), nil
}

// withShardLock runs fn while holding the shard lock. The context passed to fn is canceled if the
// lock is lost.
func (s *Server) withShardLock(ctx context.Context, keyspace, shard string, fn func(context.Context) error) error {
	return s.withLocks(ctx, []string{topo.ShardLock(keyspace, shard)}, fn)
}

func (s *Server) withLocks(ctx context.Context, names []string, fn func(context.Context) error) error {
	wait, cancel := s.Topo.WithTimeout(ctx, lockWait, 4)
	defer cancel()
	lock, err := s.Topo.LockAll(wait, names, s.Name, lockTTL)
	if err != nil {
		return err
	}
	defer lock.Unlock()
	lockCtx, done := lock.Context(ctx)
	defer done()
	return fn(lockCtx)
}

// DeleteShard implements the API.
func (s shardService) DeleteShard(
	ctx context.Context, req *connect.Request[controlv1.DeleteShardRequest],
) (*connect.Response[controlv1.DeleteShardResponse], error) {
	rec, err := s.shardRecord(ctx, req.Msg.GetKeyspace(), req.Msg.GetName())
	if err != nil {
		return nil, err
	}
	res := new(controlv1.DeleteShardResponse)
	if !rec.GetServing() && rec.GetTerm() > 0 {
		res.Warnings, err = s.trash().CheckDeletion(ctx, rec.GetKeyspace(), []string{rec.GetName()},
			req.Msg.GetDiscardUndo())
		if err != nil {
			return nil, err
		}
		old := binlogs.OldShards{Topo: s.Topo, App: s.App, Node: s.Security.Node}
		if err := old.AwaitRead(ctx, rec.GetKeyspace(), rec.GetName()); err != nil {
			return nil, err
		}
	}
	if err := s.deleteShards(ctx, []*topov1.Shard{rec}, req.Msg.GetRecursive(), req.Msg.GetForce()); err != nil {
		return nil, err
	}
	if len(res.Warnings) > 0 { // no operator sees the response to the reconciler
		s.Log.Warn("undo_ended", "keyspace", rec.GetKeyspace(), "shard", rec.GetName(), "losses", res.Warnings)
	}
	return connect.NewResponse(res), nil
}

// shardDeletion holds the records of a shard as they were when checkDeletable approved them.
type shardDeletion struct {
	rec     *topov1.Shard
	rev     int64
	tablets []*topov1.Tablet
}

// deleteShards deletes shard records of one keyspace. It locks and checks all shards first, so
// nothing is deleted if any check fails.
func (s *Server) deleteShards(ctx context.Context, shards []*topov1.Shard, recursive, force bool) error {
	return s.withShardLocks(ctx, shards, func(ctx context.Context) error {
		var all []shardDeletion
		for _, rec := range shards {
			d, err := s.checkDeletable(ctx, rec.GetKeyspace(), rec.GetName(), recursive, force)
			if errors.Is(err, topo.ErrNotFound) {
				continue // deleted while this call waited for the lock, perhaps by its earlier attempt
			}
			if err != nil {
				return err
			}
			all = append(all, d)
		}
		for _, d := range all {
			for _, t := range d.tablets {
				if err := s.Topo.DeleteTablet(ctx, t.GetAlias()); err != nil && !errors.Is(err, topo.ErrNotFound) {
					return err
				}
			}
			keyspace, name := d.rec.GetKeyspace(), d.rec.GetName()
			// The shard record goes last, because a repeated call finds the remaining work by it.
			if err := s.Topo.RemovePendingCleanups(ctx, keyspace, name); err != nil {
				return err
			}
			if err := s.Topo.DeleteShard(ctx, keyspace, name, d.rev); err != nil {
				return err
			}
		}
		return nil
	})
}

// withShardLocks is like withShardLock for several shards.
func (s *Server) withShardLocks(ctx context.Context, shards []*topov1.Shard, fn func(context.Context) error) error {
	if len(shards) == 0 {
		return fn(ctx)
	}
	names := make([]string, len(shards))
	for i, rec := range shards {
		names[i] = topo.ShardLock(rec.GetKeyspace(), rec.GetName())
	}
	return s.withLocks(ctx, names, fn)
}

// checkDeletable returns the records to delete, or an error if the shard is in use.
func (s *Server) checkDeletable(
	ctx context.Context, keyspace, name string, recursive, force bool,
) (shardDeletion, error) {
	refuse := func(why string) (shardDeletion, error) {
		return shardDeletion{}, errcode.New(errcode.RecordInUse, "shard", keyspace+"/"+name, why)
	}
	rec, rev, err := s.Topo.Shard(ctx, keyspace, name)
	if err != nil {
		return shardDeletion{}, err
	}
	if rec.GetServing() && rec.GetTerm() > 0 && !force {
		return refuse("it is serving; use --force to delete it anyway")
	}
	if err := s.checkShardUnclaimed(ctx, keyspace, name); err != nil {
		return shardDeletion{}, err
	}
	tablets, err := s.Topo.Tablets(ctx, keyspace, name)
	if err != nil {
		return shardDeletion{}, err
	}
	if len(tablets) > 0 && !recursive {
		return refuse(fmt.Sprintf("%s; --recursive deletes %s too", prose.Count(len(tablets), "tablet"),
			prose.Pick(len(tablets), "its record", "their records")))
	}
	return shardDeletion{rec: rec, rev: rev, tablets: tablets}, nil
}

// checkShardUnclaimed returns errcode.RecordInUse if a workflow needs a shard to stay as it is.
func (s *Server) checkShardUnclaimed(ctx context.Context, keyspace, shard string) error {
	wanted := claim.EditsShard.On(claim.Path{Keyspace: keyspace, Shards: []string{shard}})
	conflicts, err := run.Conflicts(ctx, s.Topo, "", wanted)
	if len(conflicts) > 0 {
		return errcode.New(errcode.RecordInUse, "shard", keyspace+"/"+shard, conflicts.String())
	}
	return err
}
