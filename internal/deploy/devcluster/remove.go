package devcluster

import (
	"context"
	"fmt"
	"slices"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
)

// RemoveKeyspace deletes an added or restored keyspace with its tablets and their data. It refuses
// a keyspace of the cluster's spec. An interrupted call can be repeated.
func RemoveKeyspace(ctx context.Context, dir, keyspace string, w Waiting) error {
	return withCluster(ctx, dir, w, func(ctx context.Context, st *starter) error {
		s := st.d.state
		inKeyspace := func(p *member) bool { return p.Role == RoleTablet && p.Keyspace == keyspace }
		if err := st.checkControlRunning(); err != nil {
			return err
		}
		switch {
		case st.d.currentSpec(ctx).Keyspace(keyspace) != nil:
			return fmt.Errorf("keyspace %s is in the cluster file; remove it there and run `pelorus apply`: %w",
				keyspace, ErrConfigMismatch)
		case !slices.ContainsFunc(s.Processes, inKeyspace):
			return fmt.Errorf("keyspace %s: %w", keyspace, ErrNotFound)
		}
		api := st.d.newControlClient(s.control())
		_, err := callControl(ctx, st, api.keyspaces.DeleteKeyspace,
			&controlv1.DeleteKeyspaceRequest{Name: &keyspace, Recursive: new(true), Force: new(true)})
		if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
			return fmt.Errorf("delete keyspace %s: %w", keyspace, err)
		}
		return st.removeTablets(ctx, api, inKeyspace)
	})
}

// RemoveShards deletes shards with their tablets and their data. The control node refuses a shard
// that is serving or that a workflow uses. An interrupted call can be repeated.
func RemoveShards(ctx context.Context, dir, keyspace string, shards []string, w Waiting) error {
	return withCluster(ctx, dir, w, func(ctx context.Context, st *starter) error {
		if err := st.checkControlRunning(); err != nil {
			return err
		}
		s := st.d.state
		isLocal := func(shard string) bool { return slices.Contains(s.shards(), keyspace+"/"+shard) }
		for _, shard := range shards {
			if !isLocal(shard) {
				return fmt.Errorf("shard %s/%s: %w", keyspace, shard, ErrNotFound)
			}
		}
		api := st.d.newControlClient(s.control())
		// All records go first, so that a refusal leaves every tablet's files in place.
		for _, shard := range shards {
			_, err := callControl(ctx, st, api.shards.DeleteShard,
				&controlv1.DeleteShardRequest{
					Keyspace: &keyspace, Name: &shard, Recursive: new(true), DiscardUndo: new(true),
				})
			if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
				return fmt.Errorf("delete shard %s/%s: %w", keyspace, shard, err)
			}
		}
		return st.removeTablets(ctx, api, func(p *member) bool {
			return p.Keyspace == keyspace && slices.Contains(shards, p.Shard)
		})
	})
}

func (st *starter) removeTablets(ctx context.Context, api *controlClient, selected func(*member) bool) error {
	for _, p := range st.d.state.Processes {
		if !selected(p) {
			continue
		}
		err := st.d.withMember(ctx, p.Name, func(*member) error { return st.removeTablet(ctx, api, p) })
		if err != nil {
			return fmt.Errorf("remove tablet %s: %w", p.Tablet, err)
		}
		st.logf("%s removed", p.Tablet)
	}
	return nil
}

// removeTablet stops a tablet's processes and deletes its record and its files.
func (st *starter) removeTablet(ctx context.Context, api *controlClient, p *member) error {
	if err := st.d.update(ctx, func(s *state) error {
		s.Removed = append(s.Removed, p.Tablet)
		return nil
	}); err != nil {
		return err
	}
	if err := st.d.group().TerminateTablet(ctx, p.Tablet); err != nil {
		return err
	}
	// The agent may have registered again.
	_, err := callControl(ctx, st, api.fleet.DeleteTablet,
		&controlv1.DeleteTabletRequest{Alias: &p.Tablet, Force: new(true)})
	if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
		return err
	}
	return st.d.erase(ctx, p)
}
