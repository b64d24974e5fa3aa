package exec

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// OnLikelyShard calls try for the shard that probably has the only row of a locking route, if there
// is such a shard. try must lock or write the row, and report whether it exists. If the result is
// false, the row can be anywhere, and the caller must use the route itself.
func (e *Executor) OnLikelyShard(
	ctx context.Context, route *plan.Route, try func(ShardRef) (found bool, _ error),
) (found bool, _ error) {
	dest := &route.Dest
	if search := dest.Search; dest.Kind == plan.DestIndex && len(dest.Or) == 0 && search != nil {
		if search.IsProvenByRow() {
			return e.onIndexedShard(ctx, search, try)
		}
	}
	isComputed := dest.Kind == plan.DestValue && dest.Lookup == nil
	if !isComputed && dest.Kind != plan.DestPinned {
		return false, nil
	}
	targets, err := e.unwatchedTargets(ctx, route, 0)
	if err != nil || len(targets) != 1 {
		return false, err
	}
	return try(targets[0].Shard)
}

// onIndexedShard is OnLikelyShard for the remembered shard of a value, or else that of its entries.
func (e *Executor) onIndexedShard(
	ctx context.Context, search *plan.IndexSearch, try func(ShardRef) (bool, error),
) (found bool, err error) {
	x := search.Index
	l := Located{search: search, access: e.session.IndexAccess(x, true)}
	l.shards, err = e.session.Shards(x.Table.Database.Name)
	if err != nil || !l.access.Usable || len(l.shards) == 1 {
		return false, err
	}
	if l.tuples, err = e.resolveTuples(search); err != nil {
		return false, err
	}
	hashes, hashable, err := e.Hasher(AnyOf(x.Table.Database.Name, l.shards)).Search(ctx, x, e.env.Conversion, l.tuples)
	if err != nil || !hashable {
		return false, err
	}
	if hint := e.GuessShard(x, hashes[0], l.shards); hint != nil {
		if found, err = try(hint.Shard); found {
			return true, err
		}
		return false, hint.Withdraw(ctx, err)
	}
	entries, err := e.ReadEntries(ctx, x, hashes, globalindex.Current, false)
	if err != nil || len(entries.Shards(hashes[0])) != 1 {
		return false, err
	}
	at := entries.Shards(hashes[0])[0]
	if found, err = try(ShardRef{x.Table.Database.Name, l.shards[at].Name}); found {
		e.FoundRow(x, hashes[0])
	} else {
		e.MissedRow(x, hashes[0])
	}
	return found, err
}
