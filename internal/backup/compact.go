package backup

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/storage"
)

const (
	// segmentsPerPack and packsPerPack are the sizes of a full pack. With a segment every two
	// seconds, the first three levels hold 9 minutes, 9 hours and 24 days.
	segmentsPerPack, packsPerPack = 256, 64
	// maxPackedEvents is the size in bytes up to which a segment's events move into its block.
	maxPackedEvents = storage.ChunkBytes / 2
	// PackAge is the age from which segments are packed. Most restores read newer ones.
	PackAge = 5 * time.Minute
)

// Compact packs the segments that end before a time, and merges packs. It returns the number of
// packs that it has written; further calls may then find more to merge. Readers and other
// compactions may run meanwhile, and an interruption at any point loses nothing.
//
// It deletes only what earlier calls have replaced. A listing is not atomic, and could miss both a
// new pack and its segments if they were exchanged at once.
func (l Log) Compact(ctx context.Context, before time.Time) (packs int, _ error) {
	names, err := l.repo.List(ctx, l.dir, true)
	if err != nil {
		return 0, err
	}
	entries, covered := parseListing(names)
	if err := l.deleteReplaced(ctx, names, entries, covered); err != nil {
		return 0, err
	}

	var damage error
	for queue := planPacks(entries, before.UnixMicro()); len(queue) > 0; queue = queue[1:] {
		group := queue[0]
		if len(group) == 0 {
			continue
		}
		read, err := l.writePack(ctx, group)
		e, hasCode := errcode.Of(err)
		switch {
		case err == nil:
			packs++
		case hasCode && e.Code() == errcode.BackupDamaged:
			// The damaged segment stays, and must not keep the others from being packed.
			damage = err
			if len(group) > 1 {
				middle := min(max(read, 1), len(group)-1)
				queue = append(queue, group[:middle], group[middle:])
			}
		default:
			return packs, err
		}
	}
	return packs, damage
}

// deleteReplaced deletes the covered entries, and the streams of packed segments.
func (l Log) deleteReplaced(ctx context.Context, names []string, entries, covered []SegmentRef) error {
	var keys []string
	for _, e := range covered {
		keys = append(keys, l.dir+"/"+e.Name())
	}
	packs := map[Run]Chain{}
	for _, e := range entries {
		if e.IsPack() {
			packs[e.Run] = append(packs[e.Run], e)
		}
	}
	for _, name := range names {
		stem, _, isStream := strings.Cut(name, streamsSuffix+"/")
		owner, ok := parseStem(stem)
		_, isPacked := packs[owner.Run].index(owner.Seq)
		if isStream && ok && isPacked {
			keys = append(keys, l.dir+"/"+name)
		}
	}
	return l.repo.Delete(ctx, keys...)
}

// planPacks returns the groups of entries that should become packs. before is in Unix microseconds.
func planPacks(entries []SegmentRef, before int64) (groups []Chain) {
	points := branchPoints(entries)
	for start := 0; start < len(entries); {
		first := entries[start]
		// An earlier run gets no more segments, so its packs of all levels can be merged.
		isRunFinished := first.Run != entries[len(entries)-1].Run
		isLikeFirst := func(e SegmentRef) bool {
			arePacks := e.IsPack() && first.IsPack()
			return e.Level == first.Level || (isRunFinished && arePacks)
		}
		limit := segmentsPerPack
		if first.IsPack() {
			limit = packsPerPack
		}

		end := start + 1
		for ; end < len(entries) && end-start < limit; end++ {
			e := entries[end]
			continues := e.Run == first.Run && e.Seq-e.Preceding == entries[end-1].Seq+1
			if !continues || !isLikeFirst(e) || slices.Contains(points[e.Run.ID], e.first()) {
				break
			}
		}
		group := Chain(entries[start:end])
		start = end

		// The newest segment stays, because archivers and idle reports refer to it.
		if end == len(entries) || group.Last().Time >= before {
			continue
		}
		// A short group of segments has ended at a gap or with its run, and cannot grow.
		isComplete := len(group) == limit || isRunFinished || !first.IsPack()
		if isComplete && (len(group) > 1 || !first.IsPack()) {
			groups = append(groups, group)
		}
	}
	return groups
}

// packOf returns the entry that stands for consecutive entries of one run.
func packOf(group Chain) SegmentRef {
	last := group.Last()
	ref := SegmentRef{
		Run: last.Run, Seq: last.Seq, Time: last.Time, Origin: group[0].Origin,
		Preceding: last.Seq - (group[0].Seq - group[0].Preceding),
	}
	for _, e := range group {
		ref.Level = max(ref.Level, e.Level+1)
		ref.Notable = ref.Notable || e.Notable
	}
	return ref
}

// writePack stores a pack, and lists it last. read is the number of segments that it could read.
func (l Log) writePack(ctx context.Context, group Chain) (read int, err error) {
	pack := new(backupv1.Pack)
	for _, e := range group {
		pack.Entries = append(pack.Entries, e.Name())
	}
	if !group[0].IsPack() {
		if pack.Blocks, read, err = l.writeBlocks(ctx, group); err != nil {
			return read, err
		}
	}
	name := packOf(group).Name()
	if err := l.repo.Create(ctx, l.packsDir+"/"+name, pack); err != nil {
		return read, err
	}
	return read, l.repo.Create(ctx, l.dir+"/"+name, new(backupv1.Pack))
}

// writeBlocks copies segments to blocks, and returns the name of each one's block.
func (l Log) writeBlocks(ctx context.Context, group Chain) (names []string, read int, _ error) {
	var block *backupv1.Block
	size := 0
	err := l.Each(ctx, group, func(ref SegmentRef, original *backupv1.Segment) error {
		s, err := l.moveEvents(ctx, ref, original)
		if err != nil {
			return err
		}
		if block == nil {
			block = &backupv1.Block{FirstSeq: new(ref.Seq)}
		}
		block.Segments = append(block.Segments, s)
		size += proto.Size(s)
		read++
		if size < storage.ChunkBytes && read < len(group) {
			return nil
		}

		// The name has both ends, so another compaction that uses it stores the same segments.
		name := fmt.Sprintf("%s.block%d", ref.stem(), len(block.Segments))
		names = append(names, slices.Repeat([]string{name}, len(block.Segments))...)
		err = l.repo.Create(ctx, l.packsDir+"/"+name, block)
		block = nil
		size = 0
		return err
	})
	return names, read, err
}

// moveEvents returns a segment as it is stored in a block. It copies a long stream to the packs.
func (l Log) moveEvents(ctx context.Context, ref SegmentRef, original *backupv1.Segment) (*backupv1.Segment, error) {
	s := proto.CloneOf(original)
	s.Packed = new(true)
	switch {
	case s.GetStream() == nil:
		return s, nil
	case s.GetStream().GetBytes() <= maxPackedEvents:
		var events bytes.Buffer
		err := l.CopyEvents(ctx, &events, ref, original)
		s.Events = events.Bytes()
		s.Stream = nil
		return s, err
	}
	w := l.repo.NewWriter(ctx, l.packedStreamsDir(ref))
	copyErr := l.CopyEvents(ctx, w, ref, original)
	stream, err := w.Close()
	s.Stream = stream
	return s, cmp.Or(err, copyErr)
}
