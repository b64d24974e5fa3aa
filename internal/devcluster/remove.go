package devcluster

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
)

// RemoveKeyspace deletes an added or restored keyspace with its tablets and their data. It refuses
// a keyspace of the cluster's configuration. An interrupted call can be repeated.
func RemoveKeyspace(ctx context.Context, dir, keyspace string, w Waiting) error {
	return withCluster(ctx, dir, w, func(ctx context.Context, st *starter) error {
		s := st.d.state
		inKeyspace := func(p *process) bool { return p.Role == RoleTablet && p.Keyspace == keyspace }
		switch {
		case slices.ContainsFunc(s.Spec.Keyspaces, func(k KeyspaceConfig) bool { return k.Name == keyspace }):
			return fmt.Errorf("keyspace %s was created by `up`, so only `down --purge` removes it: %w", keyspace,
				ErrConfigMismatch)
		case !slices.ContainsFunc(s.Processes, inKeyspace):
			return fmt.Errorf("keyspace %s: %w", keyspace, ErrNotFound)
		}
		if err := st.checkControlRunning(); err != nil {
			return err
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
				&controlv1.DeleteShardRequest{Keyspace: &keyspace, Name: &shard, Recursive: new(true)})
			if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
				return fmt.Errorf("delete shard %s/%s: %w", keyspace, shard, err)
			}
		}
		return st.removeTablets(ctx, api, func(p *process) bool {
			return p.Keyspace == keyspace && slices.Contains(shards, p.Shard)
		})
	})
}

// remainingShards returns the configured shards of a keyspace that RemoveShards has not removed.
// The configuration itself keeps them, because a later `up` compares its options with it.
func (s *state) remainingShards(k KeyspaceConfig) []string {
	return slices.DeleteFunc(slices.Clone(k.Shards),
		func(shard string) bool { return s.firstTablet(k.Name, shard) == "" })
}

// removeTablets removes the selected tablets, and saves the state without them.
func (st *starter) removeTablets(ctx context.Context, api *controlClient, selected func(*process) bool) error {
	s := st.d.state
	for _, p := range s.Processes {
		if selected(p) {
			if err := st.removeTablet(ctx, api, p); err != nil {
				return fmt.Errorf("remove tablet %s: %w", p.Tablet, err)
			}
			st.logf("%s removed", p.Tablet)
		}
	}
	s.Processes = slices.DeleteFunc(s.Processes, selected)
	return st.d.save()
}

// removeTablet stops a tablet's processes and deletes its record and its files.
func (st *starter) removeTablet(ctx context.Context, api *controlClient, p *process) error {
	for _, role := range []string{RoleTablet, RoleMysqld} { // the agent would restart its server
		running, err := st.d.findProcesses()
		if err != nil {
			return err
		}
		maps.DeleteFunc(running, func(name string, _ int) bool {
			// The hyphen selects the tablet's scratch server too, but not a longer alias.
			return !strings.HasPrefix(name+"-", role+"-"+p.Tablet+"-")
		})
		if err := st.d.stopRoles(ctx, running, st.report, role); err != nil {
			return err
		}
	}
	// The agent may have registered again.
	_, err := callControl(ctx, st, api.fleet.DeleteTablet,
		&controlv1.DeleteTabletRequest{Alias: &p.Tablet, Force: new(true)})
	if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
		return err
	}
	return os.RemoveAll(st.d.tabletDir(p.Tablet))
}
