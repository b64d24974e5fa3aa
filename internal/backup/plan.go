package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/backup/cut"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

const (
	// latestSlack is how far a restore to the latest point follows a shard's log beyond the end of
	// the shortest one, in microseconds. Shards flush their logs at different moments.
	latestSlack = int64(5 * time.Second / time.Microsecond)
	// maxPlanAttempts bounds the retries with a longer window or an earlier target.
	maxPlanAttempts = 32
)

// planner holds the state of one call of Plan.
type planner struct {
	*Catalog
	spec      *backupv1.RestoreSpec
	keyspaces []string
	// ranges holds the times at which all keyspaces are restorable.
	ranges []Range
	// omit lists the transactions that the restore must precede.
	omit  []omitted
	notes []string
	// movedBy names the schema change that the target was last moved before, or is empty.
	movedBy string
	// ddl and topologies cache what the attempts have read. ddl is keyed by shard and segment.
	ddl        map[string][]loggedStatement
	topologies map[SnapshotRef]*Topology
}

// window is the loaded part of a shard's log.
type window struct {
	cut.Log
	shard *backupv1.ShardRef
	// start is nil for a shard that is not restored.
	start *Start
	// whole is the gap-free log of a restored shard, and segments the loaded part.
	whole, segments Chain
	// running is cut.History.Running.
	running map[string]int64
	// firsts holds the index in Txns of each segment's first transaction.
	firsts []int
}

// Plan chooses the backups and log positions of a restore. It only reads the storage. A point that
// cannot be reached gives the code NotRestorable.
func (a Archive) Plan(ctx context.Context, spec *backupv1.RestoreSpec) (*backupv1.Plan, error) {
	c, err := a.Catalog(ctx)
	if err != nil {
		return nil, err
	}
	p := &planner{
		Catalog: c, spec: spec, keyspaces: spec.GetKeyspaces(),
		ddl: map[string][]loggedStatement{}, topologies: map[SnapshotRef]*Topology{},
	}
	requested, err := p.requestedTime(ctx)
	if err != nil {
		return nil, err
	}
	target := requested
	slack := int64(0)
	if requested == math.MaxInt64 {
		target = p.ranges[len(p.ranges)-1].To
		if i, _ := c.periodAt(target); c.periods[i].To == math.MaxInt64 {
			slack = latestSlack
		}
	}
	// Each attempt reads the logs from lo to the target and cuts them. The result can show that lo
	// or the target must be earlier.
	for lo, attempt := target-cut.Window.Microseconds(), 0; attempt < maxPlanAttempts; attempt++ {
		before, i := c.beforeCutover(target)
		if before < target {
			target = before
			p.notef("the requested time falls into a cutover, so the restore ends before it")
		}
		movedTooFar := requested != math.MaxInt64 && target < requested-maxAdjustment
		if !inRanges(p.ranges, target) || movedTooFar {
			if p.movedBy != "" {
				return nil, p.refuse("%s was incomplete, and the time before it, %s, is not restorable; choose a "+
					"later time, or accept different definitions with --allow-drift",
					p.movedBy, FormatTime(time.UnixMicro(target)))
			}
			return nil, p.outOfRange(min(requested, max(target, requested-maxAdjustment)))
		}
		lo = min(lo, target-cut.Window.Microseconds())
		windows, end, err := p.load(ctx, i, lo, target, slack)
		if err != nil {
			return nil, err
		}
		// The archive of a shard that shares transactions ends earlier. Their outcome is unknown
		// beyond that time.
		if end < target-latestSlack {
			target, slack = end, 0
			continue
		}
		point, needed := p.cut(windows, target, slack)
		switch {
		case needed < lo:
			lo = needed - (target - lo) // at least doubles the window
		case c.periods[i].afterCutover && point < c.periods[i].From-cutoverMargin:
			// The cut fell back across a cutover, to a time at which other shards had the rows.
			target = c.periods[i].From - 1
			slack = 0
		default:
			work, err := p.openWork(ctx, i, point, target+slack)
			if err != nil {
				return nil, err
			}
			earlier, partial, err := p.precedeSchemaChanges(ctx, windows, work, i, target)
			if err != nil {
				return nil, err
			}
			if earlier < target {
				// A schema change can take any time, so it does not count towards maxAdjustment.
				if requested != math.MaxInt64 {
					requested = earlier
				}
				target = earlier
				lo = target
				slack = 0
				continue
			}
			if err := p.withoutReused(ctx, windows, work, target+slack); err != nil {
				return nil, err
			}
			return p.finish(ctx, windows, &backupv1.Plan{
				Cluster: &p.Cluster, Snapshot: new(c.periods[i].snapshotAt(target + slack).Name()),
				Target: timestamppb.New(time.UnixMicro(target)), Point: timestamppb.New(time.UnixMicro(point)),
				Notes: slices.Concat(p.notes, work.notes), Orphans: work.orphans,
				PartialDdl: partial, NearbySnapshots: work.nearby,
			})
		}
	}
	return nil, p.refuse("no consistent point was found near %s; check the primaries' clocks",
		FormatTime(time.UnixMicro(target)))
}

func (p *planner) notef(format string, args ...any) {
	if note := fmt.Sprintf(format, args...); !slices.Contains(p.notes, note) {
		p.notes = append(p.notes, note)
	}
}

func (p *planner) refuse(format string, args ...any) error {
	object := "the cluster"
	if len(p.spec.GetKeyspaces()) > 0 {
		object = strings.Join(p.spec.GetKeyspaces(), ", ")
	}
	return errcode.New(errcode.NotRestorable, object, fmt.Sprintf(format, args...))
}

// outOfRange explains why t is not restorable, by the first keyspace that lacks it.
func (p *planner) outOfRange(t int64) error {
	for _, keyspace := range p.keyspaces {
		inv := p.inventories[keyspace]
		ranges, hint := p.Restorable(inv), p.missingSegment(inv)
		if len(p.spec.GetKeyspaces()) == 0 && len(p.keyspaces) > 1 {
			hint += "; to restore without it, name the other keyspaces in --keyspaces"
		}
		switch {
		case len(ranges) == 0:
			return p.refuse("keyspace %s has no usable backup with archived binlogs%s", keyspace, hint)
		case t != math.MaxInt64 && !inRanges(ranges, t):
			return p.refuse("%s is out of range; keyspace %s is restorable from %s%s",
				FormatTime(time.UnixMicro(t)), keyspace, FormatRanges(ranges), hint)
		}
	}
	if t == math.MaxInt64 {
		return p.refuse("the keyspaces have no restorable time in common; restore them separately")
	}
	return p.refuse("the archive has no consistent point shortly before %s; choose another time%s",
		FormatTime(time.UnixMicro(t)), strings.Join(append([]string{""}, p.notes...), "; "))
}

// missingSegment describes the first gap in a keyspace's logs, or returns "".
func (p *planner) missingSegment(inv *Inventory) string {
	for _, s := range inv.shards {
		for _, c := range inv.chains[shardDir(s)] {
			if whole := c.head(); len(whole) < len(c) {
				return fmt.Sprintf("; segment %d of the archived binlog of %s is missing from the storage",
					whole.Last().Seq+1, Path(s))
			}
		}
	}
	return ""
}

// requestedTime selects the keyspaces and computes their ranges. It returns math.MaxInt64 for the
// latest point.
func (p *planner) requestedTime(ctx context.Context) (t int64, err error) {
	t = math.MaxInt64
	if p.spec.GetToTime() != nil {
		t = p.spec.GetToTime().AsTime().UnixMicro()
	}
	if p.spec.GetBefore() != "" {
		if t, err = p.locateBefore(ctx); err != nil {
			return 0, err
		}
	}
	// Before the first keyspace existed, the error should name the keyspaces of a later time.
	i, _ := p.periodAt(t)
	for _, period := range slices.Concat(p.periods[min(i, len(p.periods)):], reversed(p.periods)) {
		if len(p.keyspaces) == 0 {
			p.keyspaces = slices.Sorted(maps.Keys(period.serving))
		}
	}
	if len(p.keyspaces) == 0 {
		return 0, p.refuse("the storage has no topology with a keyspace")
	}
	p.ranges = []Range{{0, math.MaxInt64}}
	for _, keyspace := range p.keyspaces {
		inv, err := p.Inventory(ctx, keyspace)
		if err != nil {
			return 0, err
		}
		p.ranges = intersect(p.ranges, p.exactRanges(inv))
	}
	if len(p.ranges) == 0 || t != math.MaxInt64 && t > p.ranges[len(p.ranges)-1].To {
		return 0, p.outOfRange(t)
	}
	if t == math.MaxInt64 {
		for _, keyspace := range p.keyspaces {
			if gap := p.missingSegment(p.inventories[keyspace]); gap != "" {
				p.notef("%s", gap[len("; "):])
			}
		}
	}
	return t, nil
}

func reversed[T any](list []T) []T {
	list = slices.Clone(list)
	slices.Reverse(list)
	return list
}

// chooseStart returns the newest start from which a shard reaches the target.
func (p *planner) chooseStart(s *backupv1.ShardRef, target int64) (*Start, error) {
	inv, wanted := p.inventories[s.GetKeyspace()], p.spec.GetBackup()
	if keyspace, _, _ := strings.Cut(wanted, "."); keyspace != s.GetKeyspace() &&
		slices.Contains(p.keyspaces, keyspace) {
		wanted = "" // it belongs to another restored keyspace
	}
	for _, b := range inv.Backups {
		if !b.Usable() {
			p.notef("backup %s is damaged and is not used", b.GetId())
		}
	}
	exists := slices.ContainsFunc(inv.Backups, func(b Backup) bool { return b.GetId() == wanted })
	for _, start := range slices.Backward(inv.starts(s)) {
		allowed := wanted == "" || exists && start.Backup <= wanted
		if allowed && start.Range.contains(target) {
			return &start, nil
		}
	}
	return nil, p.refuse("backup %s does not exist or does not lead to %s on shard %s",
		wanted, FormatTime(time.UnixMicro(target)), Path(s))
}

// load reads the logs of the restored shards around the target, and those of all shards that
// share transactions with them. end is the time at which the shortest log ends, or the target.
func (p *planner) load(ctx context.Context, period int, lo, target, slack int64) (map[string]*window, int64, error) {
	windows := map[string]*window{}
	end := target
	var queue []*window
	for _, keyspace := range p.keyspaces {
		for _, s := range p.servingIn(period, keyspace) {
			start, err := p.chooseStart(s, target)
			if err != nil {
				return nil, 0, err
			}
			// The cut and the search for DDL then share these packs.
			whole, err := p.Log(s).unpackBetween(ctx, start.chain.around(start.Segments), lo, target+slack)
			if err != nil {
				return nil, 0, err
			}
			windows[Path(s)] = &window{shard: s, start: start, whole: whole, segments: whole}
			queue = append(queue, windows[Path(s)])
		}
	}
	// Cutting a transaction from one shard cuts it from all of its participants, so the search
	// continues through shards that are not restored.
	for ; len(queue) > 0; queue = queue[1:] {
		w := queue[0]
		if err := w.read(ctx, p.Log(w.shard), lo, target+slack); err != nil {
			return nil, 0, err
		}
		for _, m := range w.Marks {
			for _, path := range m.Shards {
				if _, known := windows[path]; known || w.Txns[m.At].Time > target+slack {
					continue
				}
				other, err := p.otherShard(ctx, path, w.Txns[m.At].Time)
				if err != nil {
					return nil, 0, err
				}
				windows[path] = other
				if other == nil {
					p.notef("shard %s shares transactions with the restored shards, but its binlog is not archived",
						path)
					continue
				}
				if last := other.segments.Last().Reaches(); last < w.Txns[m.At].Time-cut.MaxSkew.Microseconds() {
					p.notef("the archive of shard %s, which shares transactions with the restored shards, ends at %s",
						path, FormatTime(time.UnixMicro(last)))
					end = min(end, last)
				}
				queue = append(queue, other)
			}
		}
	}
	maps.DeleteFunc(windows, func(_ string, w *window) bool { return w == nil })
	return windows, end, nil
}

// otherShard returns the window, not yet read, of the shard that had a name at time t. It returns
// nil if its log had not begun by then.
func (c *Catalog) otherShard(ctx context.Context, path string, t int64) (w *window, _ error) {
	keyspace, _, _ := strings.Cut(path, "/")
	inv, err := c.Inventory(ctx, keyspace)
	if err != nil {
		return nil, err
	}
	for _, s := range inv.shards {
		for _, chain := range inv.chains[shardDir(s)] {
			if Path(s) != path || s.GetId() > t {
				continue
			}
			// The name of a pack does not say when its first segment was written.
			rest, err := c.Log(s).unpackBetween(ctx, chain, t, t)
			if err != nil {
				return nil, err
			}
			for len(rest) > 0 {
				part := rest.head()
				rest = rest[len(part):]
				startsInTime := part[0].startsAtOrigin() || part[0].Time <= t
				covered := w != nil && w.segments.Last().Reaches() >= t
				if startsInTime && !covered {
					w = &window{shard: s, segments: part}
				}
			}
		}
	}
	return w, nil
}

// read loads the index of the segments from lo to hi.
func (w *window) read(ctx context.Context, l Log, lo, hi int64) error {
	unpacked, err := l.unpackBetween(ctx, w.segments, lo, hi)
	if err != nil {
		return err
	}
	w.segments = unpacked.between(lo, hi)
	err = l.Each(ctx, w.segments, func(ref SegmentRef, s *backupv1.Segment) error {
		// A statement can end between the last transaction of a segment and its sample, so the
		// sample before it counts too.
		if ref.Seq+1 >= w.segments.Last().Seq && s.Running != nil {
			if w.running == nil {
				w.running = map[string]int64{}
			}
			for name, since := range s.GetRunning().GetSince() {
				w.running[name] = cmp.Or(w.running[name], since)
			}
		}
		first := len(w.Txns)
		w.firsts = append(w.firsts, first)
		for _, t := range s.GetTransactions() {
			w.Txns = append(w.Txns, cut.Txn{Time: t.GetTime(), NotBefore: t.GetNotBefore()})
		}
		for _, m := range s.GetMarks() {
			if len(m.GetTxnId()) > 0 {
				w.Marks = append(w.Marks, cut.Mark{
					At: first + int(m.GetIndex()), Kind: m.GetKind(), TxnID: string(m.GetTxnId()),
					Shards: m.GetShards(), SavedAt: m.GetSavedAt(),
				})
			}
		}
		return nil
	})
	w.Smooth()
	return err
}

// cut makes the windows consistent at the target. It returns the restore point, and the time from
// which the logs should have been read.
func (p *planner) cut(windows map[string]*window, target, slack int64) (point, needed int64) {
	logs := map[string]*cut.Log{}
	var excluded []string
	for path, w := range windows {
		w.CutAt(target + slack)
		logs[path] = &w.Log
	}
	for _, o := range p.omit {
		excluded = append(excluded, o.txnIDs...)
		if w := windows[Path(o.shard)]; w != nil {
			if i, ok := w.segments.index(o.seq); ok {
				w.End = min(w.End, w.firsts[i]+o.index)
			}
		}
	}
	needed = cut.Consistent(logs, excluded...)
	point = target + slack
	complete := true
	for _, w := range windows {
		if w.start != nil {
			point = min(point, w.point())
		}
		complete = complete && w.segments[0].Seq == 0
	}
	// Logs that were read from their first segment have nothing earlier to offer.
	if complete || point == 0 {
		needed = math.MaxInt64
	}
	return point, needed
}

// point returns a time such that the cut has every change that was acknowledged before it.
func (w *window) point() int64 {
	if w.End < len(w.Txns) {
		return w.Point()
	}
	return max(w.Point(), w.segments.Last().IdleUntil)
}

// cutPoint returns the place of the cut in the segments.
func (w *window) cutPoint() Found {
	i, _ := slices.BinarySearch(w.firsts, w.End) // a cut between segments is the end of the first
	i = max(i-1, 0)
	return Found{Ref: w.segments[i], Index: w.End - w.firsts[i]}
}

// finish adds the cuts to a plan, as positions.
func (p *planner) finish(ctx context.Context, windows map[string]*window, plan *backupv1.Plan) (*backupv1.Plan, error) {
	for _, path := range slices.Sorted(maps.Keys(windows)) {
		w := windows[path]
		at := w.cutPoint()
		c := &backupv1.Cut{Shard: w.shard, End: at.Location(), Restored: new(w.start != nil)}
		plan.Cuts = append(plan.Cuts, c)
		if w.start == nil {
			continue
		}
		// Replay only goes forward, so it cannot remove transactions that the base may contain.
		end := w.start.Base.GetEnd()
		beforeBaseEnd := at.Ref.Seq < end.GetSeq() || at.Ref.Seq == end.GetSeq() && at.Index < int(end.GetIndex())
		if beforeBaseEnd {
			return nil, p.refuse("the consistent point on shard %s precedes the end of backup %s; choose a later "+
				"time, or an older backup with --backup", path, w.start.Backup)
		}
		s, err := p.Log(w.shard).Read(ctx, at.Ref)
		if err != nil {
			return nil, err
		}
		position, err := PositionAt(s, at.Index)
		if err != nil {
			return nil, p.Log(w.shard).Damaged(at.Ref, err)
		}
		c.Position = new(position.String())
		c.Backup = &w.start.Backup
		c.Flavor = s.Flavor
		if c.IndexRepairSeq, err = p.indexRepairSeq(ctx, windows, w, plan); err != nil {
			return nil, err
		}
		if lack := DescribeIncomplete(w.start.Base); lack != "" {
			plan.Notes = append(plan.Notes, "backup "+w.start.Backup+" "+lack)
		}
	}
	return plan, nil
}

// errFound ends a search of segments.
var errFound = errors.New("found")

// Decided reports whether a restore includes the commit decision of a cross-shard transaction.
// coordinator is KEYSPACE/SHARD, and savedAt is when a participant saved its redo record.
func (c *Catalog) Decided(
	ctx context.Context, plan *backupv1.Plan, txnID, coordinator string, savedAt time.Time,
) (bool, error) {
	w, err := c.otherShard(ctx, coordinator, savedAt.UnixMicro())
	if err != nil {
		return false, err
	}
	if w == nil {
		return false, errcode.New(errcode.NotRestorable, "transaction "+txnID,
			"the binlog of its coordinator "+coordinator+" is not archived for that time; choose another time")
	}
	target := plan.GetTarget().AsTime().UnixMicro()
	included := func(_ SegmentRef, _ uint32, t int64) bool { return t <= target }
	for _, other := range plan.GetCuts() {
		end := other.GetEnd()
		for _, chain := range c.inventories[w.shard.GetKeyspace()].chains[shardDir(w.shard)] {
			if SameShard(other.GetShard(), w.shard) && chain.Has(end) && chain.ID() == w.segments.ID() {
				if w.segments, err = c.Log(w.shard).Through(ctx, chain, end.GetSeq()); err != nil {
					return false, err
				}
				included = func(ref SegmentRef, index uint32, _ int64) bool {
					return ref.Seq < end.GetSeq() || index < end.GetIndex()
				}
			}
		}
	}
	decided := false
	lo, hi := savedAt.Add(-cut.MaxSkew).UnixMicro(), target+latestSlack
	refs, err := c.Log(w.shard).unpackBetween(ctx, w.segments, lo, hi)
	if err != nil {
		return false, err
	}
	refs = refs.between(lo, hi)
	// The decision may be in a missing segment, so a gap must not be read as "not decided".
	if whole := refs.head(); len(whole) < len(refs) {
		return false, c.Log(w.shard).Damaged(whole.Last(), errors.New("the next segment is missing"))
	}
	err = c.Log(w.shard).Each(ctx, refs, func(ref SegmentRef, s *backupv1.Segment) error {
		for _, m := range s.GetMarks() {
			if m.GetKind() == backupv1.MarkKind_MARK_KIND_DECIDE && string(m.GetTxnId()) == txnID {
				decided = included(ref, m.GetIndex(), s.GetTransactions()[m.GetIndex()].GetTime())
				return errFound
			}
		}
		return nil
	})
	if errors.Is(err, errFound) {
		err = nil
	}
	return decided, err
}
