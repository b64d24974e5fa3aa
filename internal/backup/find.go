package backup

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/backup/cut"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/storage"
)

// Notable is an archived DDL statement or bulk change.
type Notable struct {
	Shard *backupv1.ShardRef
	// Time is the estimated commit time in Unix microseconds.
	Time       int64
	GTID, Text string
	// Database is Mark.database.
	Database string
	seq      uint64
	index    int
}

// Find returns the newest notable transactions of a keyspace's serving shards whose text matches,
// up to limit and oldest first.
func (c *Catalog) Find(
	ctx context.Context, keyspace string, during Range, limit int, match func(text string) bool,
) ([]Notable, error) {
	inv, err := c.Inventory(ctx, keyspace)
	if err != nil {
		return nil, err
	}
	var all []Notable
	for _, s := range inv.shards {
		var refs []SegmentRef
		for _, chain := range inv.chains[shardDir(s)] {
			refs = append(refs, chain.between(during.From, during.To)...)
		}
		enough := len(all) + limit
		err := c.Log(s).eachNotable(ctx, refs, during, func(ref SegmentRef, seg *backupv1.Segment) error {
			for _, m := range seg.GetMarks() {
				t := seg.GetTransactions()[m.GetIndex()]
				if m.Text == nil || !during.contains(t.GetTime()) {
					continue
				}
				if c.servedAt(s, t.GetTime()) && match(m.GetText()) {
					all = append(all, Notable{
						Shard: s, Time: t.GetTime(), GTID: t.GetGtid(), Text: m.GetText(), Database: m.GetDatabase(),
						seq: ref.Seq, index: int(m.GetIndex()),
					})
				}
			}
			if len(all) >= enough {
				return errFound
			}
			return nil
		})
		if err != nil && !errors.Is(err, errFound) {
			return nil, err
		}
	}
	slices.SortStableFunc(all, func(a, b Notable) int { return cmp.Compare(a.Time, b.Time) })
	return all[max(0, len(all)-limit):], nil
}

// eachNotable visits the notable segments of entries, newest first. It opens only notable packs.
func (l Log) eachNotable(
	ctx context.Context, entries Chain, during Range, visit func(SegmentRef, *backupv1.Segment) error,
) error {
	var segments Chain
	for _, e := range slices.Backward(entries) {
		switch {
		case !e.Notable:
		case !e.IsPack():
			segments = append(segments, e)
		default:
			if err := l.Each(ctx, segments, visit); err != nil {
				return err
			}
			segments = nil
			inner, err := l.open(ctx, e)
			if err != nil {
				return err
			}
			if err := l.eachNotable(ctx, inner.between(during.From, during.To), during, visit); err != nil {
				return err
			}
		}
	}
	return l.Each(ctx, segments, visit)
}

// omitted is a transaction that a restore must precede.
type omitted struct {
	shard *backupv1.ShardRef
	seq   uint64
	index int
	// txnIDs names the cross-shard transaction that it is a part of, if any.
	txnIDs []string
}

// locateBefore finds the transaction that the spec names and returns the time of the restore.
func (p *planner) locateBefore(ctx context.Context) (t int64, err error) {
	id := strings.TrimSpace(p.spec.GetBefore())
	position, err := gtid.Parse(gtid.MariaDB, id)
	if err != nil {
		position, err = gtid.Parse(gtid.MySQL, id)
	}
	set, _ := position.Set()
	several := strings.Contains(id, ",") || set.Count() > 1
	if err != nil || position.Empty() || several {
		return 0, p.refuse("%q is not a single GTID; \"pelorus backup find\" lists transactions", id)
	}
	keyspaces := p.keyspaces
	if len(keyspaces) == 0 {
		if keyspaces, err = p.Keyspaces(ctx); err != nil {
			return 0, err
		}
	}
	for _, keyspace := range keyspaces {
		inv, err := p.Inventory(ctx, keyspace)
		if err != nil {
			return 0, err
		}
		for _, s := range inv.shards {
			for _, chain := range inv.chains[shardDir(s)] {
				f, err := p.Log(s).Locate(ctx, chain, position)
				if err == nil && f.Index > 0 {
					return p.omitEverywhere(ctx, s, f)
				}
				// A GTID does not name its shard, so most chains are expected not to contain it.
				notInChain := errors.Is(err, ErrNotArchived) || errors.Is(err, ErrBeforeChain)
				if storage.IsUnavailable(err) || err != nil && !notInChain {
					return 0, err
				}
			}
		}
	}
	return 0, p.refuse("transaction %s is not in the archive; \"pelorus backup find\" lists transactions", id)
}

// omitEverywhere omits the transaction before f, and the parts of the same statement on the other
// shards of its keyspace. It returns the time of the earliest.
func (p *planner) omitEverywhere(ctx context.Context, s *backupv1.ShardRef, f Found) (int64, error) {
	named := omitted{shard: s, seq: f.Ref.Seq, index: f.Index - 1}
	t := f.Segment.GetTransactions()[named.index].GetTime()
	var text, database string
	spread := cut.MaxSkew
	for _, m := range f.Segment.GetMarks() {
		switch {
		case int(m.GetIndex()) != named.index:
		case m.Text == nil:
			named.txnIDs = append(named.txnIDs, string(m.GetTxnId()))
		case m.GetKind() == backupv1.MarkKind_MARK_KIND_DDL:
			text = m.GetText()
			database = m.GetDatabase()
			spread = cut.MaxSpread
		default:
			text = withoutCounts(m.GetText())
			database = m.GetDatabase()
		}
	}
	p.omit = append(p.omit, named)
	if text == "" || len(named.txnIDs) > 0 {
		return t, nil
	}
	const maxCopies = 100_000
	copies, err := p.Find(ctx, s.GetKeyspace(), Range{t - spread.Microseconds(), t + spread.Microseconds()}, maxCopies,
		func(other string) bool { return other == text || withoutCounts(other) == text })
	byShard := map[string][]Notable{}
	for _, n := range copies {
		// Tenants run the same statements. One without a recorded database may belong to any.
		if n.Database != database && n.Database != "" && database != "" {
			continue
		}
		byShard[shardDir(n.Shard)] = append(byShard[shardDir(n.Shard)], n)
	}
	own := byShard[shardDir(s)]
	earliest := t
	rank := slices.IndexFunc(own, func(n Notable) bool { return n.seq == named.seq && n.index == named.index })
	for _, dir := range slices.Sorted(maps.Keys(byShard)) {
		if dir != shardDir(s) {
			n := counterpart(own, rank, t, byShard[dir])
			p.omit = append(p.omit, omitted{shard: n.Shard, seq: n.seq, index: n.index})
			p.notef("on %s, the restore ends before the same statement, %s", Path(n.Shard), n.GTID)
			earliest = min(earliest, n.Time)
		}
	}
	return earliest, err
}

// counterpart returns the execution in other that belongs to own[rank], which committed at time t.
// Both list the executions of one statement on a shard, oldest first. rank is -1 if own lacks it.
//
// The nearest in time is too late if the own shard was slow and the statement was then repeated.
// Lists of equal length are therefore also paired by order, and the earlier choice wins.
func counterpart(own []Notable, rank int, t int64, other []Notable) Notable {
	distance := func(n Notable) int64 { return max(n.Time-t, t-n.Time) }
	nearest := slices.MinFunc(other, func(a, b Notable) int { return cmp.Compare(distance(a), distance(b)) })
	if rank >= 0 && len(own) == len(other) {
		// A session starts an execution only after all shards have finished the previous one.
		if n := other[rank]; n.Time < nearest.Time && (rank == 0 || n.Time > own[rank-1].Time) {
			return n
		}
	}
	return nearest
}

// withoutCounts removes the row count from the summary of a bulk change.
func withoutCounts(text string) string {
	if i := strings.LastIndex(text, " ("); i >= 0 && strings.HasSuffix(text, " rows)") {
		return text[:i]
	}
	return text
}
