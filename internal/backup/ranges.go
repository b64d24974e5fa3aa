package backup

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/storage"
)

const (
	// ReadyMargin is the time after a backup's last commit from which restores can use it. It
	// leaves room for moving a cut back.
	ReadyMargin = time.Second
	// maxAdjustment is how far a restore may end before the requested time, in microseconds.
	maxAdjustment = int64(30 * time.Second / time.Microsecond)
)

// Range is an interval in Unix microseconds that includes both ends.
type Range struct{ From, To int64 }

func (r Range) contains(t int64) bool { return r.From <= t && t <= r.To }

func (r Range) String() string {
	return FormatTime(time.UnixMicro(r.From)) + " to " + FormatTime(time.UnixMicro(r.To))
}

// FormatRanges lists ranges for a message.
func FormatRanges(ranges []Range) string {
	parts := make([]string, len(ranges))
	for i, r := range ranges {
		parts[i] = r.String()
	}
	return strings.Join(parts, ", ")
}

// union sorts ranges, drops the empty ones and merges those that are at most gap apart.
func union(ranges []Range, gap int64) (out []Range) {
	slices.SortFunc(ranges, func(a, b Range) int { return cmp.Compare(a.From, b.From) })
	for _, r := range ranges {
		if n := len(out); r.From <= r.To && n > 0 && r.From-gap <= out[n-1].To {
			out[n-1].To = max(out[n-1].To, r.To)
		} else if r.From <= r.To {
			out = append(out, r)
		}
	}
	return out
}

func intersect(a, b []Range) (out []Range) {
	for _, x := range a {
		for _, y := range b {
			out = append(out, Range{max(x.From, y.From), min(x.To, y.To)})
		}
	}
	return union(out, 0)
}

// Start is a state from which a shard's log can be replayed: a base backup, or an empty server if
// the archive has the shard's whole history.
type Start struct {
	// Backup is empty and Base is nil for an empty server.
	Backup string
	Base   *backupv1.Base
	// Segments is the gap-free log from the start on. It is a part of chain.
	Segments, chain Chain
	// Range holds the times that replay can reach.
	Range Range
}

// Starts returns the possible starts of a shard, oldest first. For each, the branch that was
// current first comes last.
func Starts(s *backupv1.ShardRef, chains []Chain, backups []Backup) (out []Start) {
	for _, c := range slices.Backward(chains) {
		if c[0].startsAtOrigin() {
			segments := c.head()
			out = append(out, Start{Segments: segments, chain: c, Range: Range{s.GetId(), segments.Last().Reaches()}})
		}
	}
	for _, b := range backups {
		base := BaseOf(b.Manifest, s)
		if base == nil || !b.Usable() {
			continue
		}
		for _, c := range slices.Backward(chains) {
			if segments := c.From(base.GetFirstSeq()); segments.Has(base.GetEnd()) {
				ready := base.GetReadyAt().AsTime().Add(ReadyMargin).UnixMicro()
				out = append(out, Start{b.GetId(), base, segments, c, Range{ready, segments.Last().Reaches()}})
			}
		}
	}
	return out
}

// Current returns the newest start that leads to the end of a shard's log. If there is none, the
// error has the code NotRestorable.
func (a Archive) Current(ctx context.Context, s *backupv1.ShardRef) (*Start, error) {
	backups, _, err := a.Backups(ctx, s.GetKeyspace())
	if err != nil {
		return nil, err
	}
	chains, err := a.Log(s).Chains(ctx)
	if start := current(s, chains, backups); start != nil || err != nil {
		return start, err
	}
	return nil, errcode.New(errcode.NotRestorable, Path(s),
		"no backup leads to the end of its archived binlog; run \"pelorus backup create\"")
}

func current(s *backupv1.ShardRef, chains []Chain, backups []Backup) *Start {
	for _, start := range slices.Backward(Starts(s, chains, backups)) {
		if start.Segments.Last().Name() == chains[len(chains)-1].Last().Name() {
			return &start
		}
	}
	return nil
}

// Inventory is what an archive holds for one keyspace.
type Inventory struct {
	Keyspace string
	Backups  []Backup
	// Unfinished lists the IDs of backups without a manifest.
	Unfinished []string
	shards     []*backupv1.ShardRef
	chains     map[string][]Chain // by shardDir
	horizon    int64
}

// Catalog caches the listings of an archive for one request. It is not safe for concurrent use.
type Catalog struct {
	Archive
	periods     []period
	inventories map[string]*Inventory
}

// Catalog reads the history of the topology.
func (a Archive) Catalog(ctx context.Context) (*Catalog, error) {
	c := a.LogCatalog()
	var err error
	c.periods, err = a.readPeriods(ctx)
	return c, err
}

// Inventory lists a keyspace's backups and logs.
func (c *Catalog) Inventory(ctx context.Context, keyspace string) (inv *Inventory, err error) {
	if inv = c.inventories[keyspace]; inv != nil {
		return inv, nil
	}
	inv = &Inventory{Keyspace: keyspace, chains: map[string][]Chain{}}
	if inv.Backups, inv.Unfinished, err = c.Backups(ctx, keyspace); err != nil {
		return nil, err
	}
	if inv.shards, err = c.Shards(ctx, keyspace); err != nil {
		return nil, err
	}
	chains := make([][]Chain, len(inv.shards))
	if err := fanout.UntilError(ctx, storage.Parallelism, chains,
		func(ctx context.Context, i int, _ []Chain) (err error) {
			chains[i], err = c.Log(inv.shards[i]).Chains(ctx)
			return err
		}); err != nil {
		return nil, err
	}
	idle, err := c.Idle(ctx)
	if err != nil {
		return nil, err
	}
	for i, s := range inv.shards {
		extendIdle(s, chains[i], idle)
		inv.chains[shardDir(s)] = chains[i]
	}
	if inv.horizon, err = c.horizon(ctx, keyspace); err != nil { // last: a prune raises it before it deletes
		return nil, err
	}
	c.inventories[keyspace] = inv
	return inv, nil
}

// Current is like Archive.Current, but returns nil if there is no such start.
func (inv *Inventory) Current(s *backupv1.ShardRef) *Start {
	return current(s, inv.chains[shardDir(s)], inv.Backups)
}

func (inv *Inventory) starts(s *backupv1.ShardRef) []Start {
	return Starts(s, inv.chains[shardDir(s)], inv.Backups)
}

// exactRanges returns the restorable times without the gaps of cutovers.
func (c *Catalog) exactRanges(inv *Inventory) (out []Range) {
	byShard := map[string][]Range{}
	for _, s := range inv.shards {
		var spans []Range
		for _, start := range inv.starts(s) {
			spans = append(spans, start.Range)
		}
		byShard[shardDir(s)] = union(spans, 0)
	}
	for _, p := range c.periods {
		if len(p.serving[inv.Keyspace]) == 0 {
			continue
		}
		ranges := []Range{{max(p.From, inv.horizon), p.To}}
		for _, s := range p.serving[inv.Keyspace] {
			ranges = intersect(ranges, byShard[shardDir(s)])
		}
		out = append(out, ranges...)
	}
	return union(out, 0)
}

// Restorable returns the times to which a keyspace can be restored, oldest first. They include the
// seconds around a cutover, for which Plan chooses the time before it.
func (c *Catalog) Restorable(inv *Inventory) []Range {
	exact := c.exactRanges(inv)
	ranges := slices.Clone(exact)
	periods := slices.DeleteFunc(slices.Clone(c.periods), period.empty)
	for i := 1; i < len(periods); i++ {
		gap := Range{periods[i-1].To, periods[i].From}
		if gap.To-gap.From <= maxAdjustment && inRanges(exact, gap.From) && inRanges(exact, gap.To) {
			ranges = append(ranges, gap)
		}
	}
	return union(ranges, 0)
}

func inRanges(ranges []Range, t int64) bool {
	return slices.ContainsFunc(ranges, func(r Range) bool { return r.contains(t) })
}

// periodAt returns the period that contains t, or else the one before it.
func (c *Catalog) periodAt(t int64) (int, bool) {
	for i, p := range slices.Backward(c.periods) {
		if p.From <= t {
			return i, true
		}
	}
	return 0, false
}

// beforeCutover returns t, or the end of the last period before it if t falls into a cutover.
func (c *Catalog) beforeCutover(t int64) (_ int64, period int) {
	period, _ = c.periodAt(t)
	inCutover := t > c.periods[period].To && period+1 < len(c.periods)
	if !inCutover {
		return t, period
	}
	for period > 0 && c.periods[period].empty() {
		period--
	}
	return c.periods[period].To, period
}

// servedAt reports whether a shard was serving at t.
func (c *Catalog) servedAt(s *backupv1.ShardRef, t int64) bool {
	i, ok := c.periodAt(t)
	for _, rec := range c.servingIn(i, s.GetKeyspace()) {
		if ok && SameShard(rec, s) {
			return true
		}
	}
	return false
}

func (c *Catalog) servingIn(period int, keyspace string) []*backupv1.ShardRef {
	if period >= len(c.periods) {
		return nil
	}
	return c.periods[period].serving[keyspace]
}

// LogCatalog returns a Catalog without the history of the topology, for Inventory and Decided.
func (a Archive) LogCatalog() *Catalog {
	return &Catalog{Archive: a, inventories: map[string]*Inventory{}}
}

// DescribeIncomplete returns a phrase such as "lacks the rows of shop.log" if the bases of a backup
// have incomplete tables, and otherwise "". A base may be nil.
func DescribeIncomplete(bases ...*backupv1.Base) string {
	const maxListed = 5
	var tables []string
	for _, b := range bases {
		tables = append(tables, b.GetIncompleteTables()...)
	}
	if len(tables) == 0 {
		return ""
	}
	slices.Sort(tables)
	return "lacks the rows of " + prose.List(slices.Compact(tables), maxListed)
}
