package control

import (
	"context"
	"fmt"

	"github.com/dustin/go-humanize"

	"github.com/pelorusdb/pelorus/internal/api/reconcilev1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/deploy/reconcile"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
)

// chooseShards turns the numbers of shards in next into key ranges. The notes warn of a choice that
// was made without sizes. For a dry run, they also say how much of each keyspace is copied.
func (s *Server) chooseShards(
	ctx context.Context, stored *reconcilev1.Record, next *spec.Spec, cluster *reconcile.Cluster, isDryRun bool,
) (notes []*specv1.Note) {
	add := func(keyspace, format string, args ...any) {
		notes = append(notes, &specv1.Note{
			Kind: specv1.NoteKind_NOTE_KIND_SCHEDULED.Enum(), Scope: &keyspace,
			Message: new(fmt.Sprintf(format, args...)),
		})
	}
	reconcile.ChooseShards(stored, cluster, next, func(keyspace string) reconcile.Sizes {
		sizes := s.shardSizes(ctx, keyspace)
		for _, shard := range cluster.Keyspaces[keyspace].Serving() {
			if _, isKnown := sizes[shard]; !isKnown {
				add(keyspace, "the size of %s/%s is unknown, so the widths of the key ranges decide which shards "+
					"change; to choose others, list the ranges in the spec", keyspace, shard)
				break
			}
		}
		return sizes
	})
	for _, k := range next.Keyspaces {
		wanted := reconcile.NewReshard(stored, cluster, &k)
		if wanted == nil || !isDryRun {
			continue
		}
		sizes, serving := s.shardSizes(ctx, k.Name), cluster.Keyspaces[k.Name].Serving()
		describe := func(shards []string) string {
			if bytes, isKnown := sizes.Sum(shards); isKnown {
				return humanize.IBytes(bytes)
			}
			return "an unknown size"
		}
		sources := wanted.GetSourceShards()
		servers := len(wanted.GetTargetShards()) * (1 + k.ReplicaCount() + k.Rdonly)
		add(k.Name, "the change copies %d of %s (%s out of %s) to %s", len(sources), prose.Count(len(serving), "shard"),
			describe(sources), describe(serving), prose.Count(servers, "new server"))
	}
	return notes
}

func (s *Server) shardSizes(ctx context.Context, keyspace string) reconcile.Sizes {
	sizes := reconcile.Sizes{}
	for _, shard := range s.sizes.Get(ctx, s.Agents.Agent, s.Fleet.Keyspaces(), keyspace).GetShards() {
		sizes[shard.GetShard()] = shard.GetBytes()
	}
	return sizes
}
