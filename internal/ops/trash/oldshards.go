package trash

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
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

// Stranded returns a warning for each entry that cannot be restored while a reshard has replaced
// some shards of a keyspace. Of those shards, it looks at the ones that serve or, if isSwitched, at
// the others. unread has a warning if the trash of any shard could not be read.
func (s Service) Stranded(
	ctx context.Context, keyspace string, names []string, isSwitched bool,
) (warnings, unread []string, _ error) {
	views, err := s.Topo.ReadShards(ctx, keyspace)
	if err != nil {
		return nil, nil, err
	}
	var replaced, others []*shard
	for _, name := range slices.Sorted(maps.Keys(views)) {
		view := views[name]
		sh := &shard{Shard: view.Shard, primary: view.Tablets[view.Shard.GetPrimary()]}
		if slices.Contains(names, name) && sh.GetServing() != isSwitched {
			replaced = append(replaced, sh)
		} else {
			others = append(others, sh)
		}
	}
	if err := s.readRecords(ctx, replaced, ""); err != nil {
		return nil, nil, err
	}
	// A restore copies a whole entry, so its rows on the shards that stay count too.
	entries, hasPart := join(replaced), map[string]bool{}
	for _, e := range entries {
		for _, p := range e {
			for _, name := range p.first().GetShards() {
				hasPart[name] = true
			}
		}
	}
	others = slices.DeleteFunc(others, func(sh *shard) bool { return !hasPart[sh.GetName()] })
	if err := s.readRecords(ctx, others, ""); err != nil {
		return nil, nil, err
	}
	all := slices.Concat(replaced, others)
	found := make([][]string, len(all))
	fanout.Do(fanout.Shards, all, func(i int, sh *shard) {
		sh.records = slices.DeleteFunc(sh.records, func(r *tabletv1.TrashRecord) bool {
			return entries[trash.EntryID(r.GetId())] == nil
		})
		if len(sh.records) > 0 {
			found[i], sh.err = s.strandedOn(ctx, sh)
		}
	})
	if message := unanswered(all); message != "" {
		unread = []string{message}
	}
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(found...)))), unread, nil
}

func (s Service) strandedOn(ctx context.Context, sh *shard) (warnings []string, _ error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	conn, err := shards.Dial(ctx, sh.primary, s.DBA) // no other account may read the trash
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	for _, summary := range sh.records {
		p := &part{records: []*tabletv1.TrashRecord{summary}}
		record, err := p.readWholeRecord(ctx, conn)
		if errcode.Has(err, errcode.NoSuchDropped) { // it has just expired
			continue
		}
		if err != nil {
			return warnings, err
		}
		doc, err := vschema.Parse(record.GetVschema())
		if err != nil {
			return warnings, err
		}
		for _, t := range record.GetTables() {
			if reason := whyUncopyable(doc, t); reason != "" {
				warnings = append(warnings, fmt.Sprintf("%s in %s (%s) cannot be undone on other shards, because "+
					"%s; restore it while its own shards serve", record.GetKind(), p.database(), p.id(), reason))
			}
		}
	}
	return warnings, nil
}
