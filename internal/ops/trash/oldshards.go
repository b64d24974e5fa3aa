package trash

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

// maxLosses limits the entries that Losses describes.
const maxLosses = 20

// Losses describes what can no longer be undone if some shards of a keyspace are deleted at a time.
// isEarly is true if that cuts a promised period short. It ignores shards that have never served.
func (s Service) Losses(
	ctx context.Context, keyspace string, names []string, at time.Time,
) (losses []string, isEarly bool, _ error) {
	record, _, err := s.Topo.Keyspace(ctx, keyspace)
	if err != nil {
		return nil, false, err
	}
	views, err := s.Topo.ReadShards(ctx, keyspace)
	if err != nil {
		return nil, false, err
	}
	var shards []*shard
	var neededUntil time.Time
	for _, name := range names {
		view := views[name]
		if view == nil || !view.Shard.GetServing() && view.Shard.GetServedUntil() == nil {
			continue
		}
		shards = append(shards, &shard{Shard: view.Shard, primary: view.Tablets[view.Shard.GetPrimary()]})
		if end := view.Shard.GetServedUntil().AsTime().Add(trash.OldShardPeriod(record)); end.After(neededUntil) {
			neededUntil = end
		}
	}
	if err := s.readRecords(ctx, shards, ""); err != nil || len(shards) == 0 {
		return nil, false, err
	}
	for id, e := range join(shards) {
		r := e[0].first()
		if expires := r.GetExpires().AsTime(); expires.After(at) {
			losses = append(losses, fmt.Sprintf("%s of %s in %s (%s, kept until %s)", r.GetKind(),
				prose.List(e[0].tables(), maxListed), e[0].database(), id, expires.Format(time.RFC3339)))
		}
	}
	slices.Sort(losses)
	isEarly = len(losses) > 0 || at.Before(neededUntil)
	if len(losses) > maxLosses {
		losses = append(losses[:maxLosses], fmt.Sprint(len(losses)-maxLosses, " more entries of the trash"))
	}
	if message := unanswered(shards); message != "" {
		losses = append(losses, "any other DROP or TRUNCATE ("+message+")")
	}
	transactions := "the transactions that ran on " + keyspace + "/" + prose.List(names, maxListed)
	if at.Before(neededUntil) {
		transactions += " (kept until " + neededUntil.Format(time.RFC3339) + ")"
	}
	return append(losses, transactions), isEarly, nil
}

// CheckDeletion returns a warning for each loss that deleting some old shards causes now. Unless
// discards is true, it refuses a deletion that is early.
func (s Service) CheckDeletion(
	ctx context.Context, keyspace string, shards []string, discards bool,
) (warnings []string, _ error) {
	losses, isEarly, err := s.Losses(ctx, keyspace, shards, time.Now())
	if isEarly && !discards {
		return nil, errcode.Refused("cannot delete %s/%s yet, because `pelorus undo` would lose %s; wait, or give "+
			"that up with --discard-undo", keyspace, prose.List(shards, maxListed), strings.Join(losses, ", and "))
	}
	for _, loss := range losses {
		warnings = append(warnings, loss+" can no longer be undone")
	}
	return warnings, err
}
