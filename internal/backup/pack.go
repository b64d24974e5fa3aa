package backup

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/storage"
)

// This file reads packs. A pack replaces consecutive entries of a run in the log's directory, so
// that the listing stays short. The directory has only an empty object with the pack's name. The
// contents are in a parallel directory, which no reader lists.

// maxCachedBlocks lets parallel reads share the blocks on both sides of a boundary.
const maxCachedBlocks = 3

// packCache holds what a Log has read last.
type packCache struct {
	// mu is held during a download, so that parallel readers wait for it instead of repeating it.
	mu     sync.Mutex
	blocks []cachedBlock
	// relocated is the last listing that found a segment in a pack.
	relocated Chain
}

type cachedBlock struct {
	name string
	*backupv1.Block
}

func (l Log) floorsKey() string { return l.packsDir + "/floors" }

func (l Log) floors(ctx context.Context) (map[int64]uint64, error) {
	floors := new(backupv1.Floors)
	err := l.repo.Get(ctx, l.floorsKey(), floors)
	return floors.GetFirstSeq(), unlessMissing(err)
}

func (l Log) getPacked(ctx context.Context, name string, m proto.Message) error {
	return storage.Retry(ctx, func() error { return l.repo.Get(ctx, l.packsDir+"/"+name, m) })
}

// open returns the entries of a pack, without those that it skips.
func (l Log) open(ctx context.Context, ref SegmentRef) (Chain, error) {
	pack := new(backupv1.Pack)
	if err := l.getPacked(ctx, ref.Name(), pack); err != nil {
		return nil, err
	}
	entries, ok := entriesOfPack(ref, pack)
	if !ok {
		return nil, l.Damaged(ref, errors.New("its entries do not match its name"))
	}
	return entries.From(ref.first()), nil
}

// entriesOfPack checks that a pack has exactly the segments of its name. The levels must descend,
// so that a forged pack cannot contain itself.
func entriesOfPack(ref SegmentRef, pack *backupv1.Pack) (entries Chain, ok bool) {
	next := ref.Seq - ref.Preceding
	for i, name := range pack.GetEntries() {
		e, ok := parseSegment(name)
		continues := e.Run == ref.Run && e.first() == next
		if !ok || !continues || e.Level >= ref.Level {
			return nil, false
		}
		if !e.IsPack() {
			if i >= len(pack.GetBlocks()) || pack.GetBlocks()[i] == "" {
				return nil, false
			}
			e.Block = pack.GetBlocks()[i]
		}
		entries = append(entries, e)
		next = e.Seq + 1
	}
	return entries, next == ref.Seq+1
}

// Unpack returns the chain with packs replaced by their entries, until the part that pick selects
// has only segments.
func (l Log) Unpack(ctx context.Context, c Chain, pick func(Chain) Chain) (Chain, error) {
	for {
		packs := slices.DeleteFunc(slices.Clone(pick(c)), func(e SegmentRef) bool { return !e.IsPack() })
		if len(packs) == 0 {
			return c, nil
		}
		contents := make([]Chain, len(packs))
		if err := fanout.UntilError(ctx, storage.Parallelism, packs,
			func(ctx context.Context, i int, _ SegmentRef) (err error) {
				contents[i], err = l.open(ctx, packs[i])
				return err
			}); err != nil {
			return nil, err
		}
		var unpacked Chain
		for _, e := range c {
			if i := slices.Index(packs, e); i >= 0 {
				unpacked = append(unpacked, contents[i]...)
			} else {
				unpacked = append(unpacked, e)
			}
		}
		c = unpacked
	}
}

// unpackBetween returns a chain in which between(lo, hi) has only segments.
func (l Log) unpackBetween(ctx context.Context, c Chain, lo, hi int64) (Chain, error) {
	return l.Unpack(ctx, c, func(c Chain) Chain { return c.between(lo, hi) })
}

// Through returns the chain up to the segment with a number, which it must have.
func (l Log) Through(ctx context.Context, c Chain, seq uint64) (Chain, error) {
	c, err := l.unpackAt(ctx, c, seq)
	if err != nil {
		return nil, err
	}
	i, _ := c.index(seq)
	return c[:i+1], nil
}

func (l Log) unpackAt(ctx context.Context, c Chain, seq uint64) (Chain, error) {
	return l.Unpack(ctx, c, func(c Chain) Chain {
		if i, ok := c.index(seq); ok {
			return c[i : i+1]
		}
		return nil
	})
}

// load returns a segment from wherever it is now, or the last one of a pack.
func (l Log) load(ctx context.Context, ref SegmentRef) (*backupv1.Segment, error) {
	switch {
	case ref.IsPack():
		entries, err := l.open(ctx, ref)
		if err != nil {
			return nil, err
		}
		return l.load(ctx, entries.Last())
	case ref.Block != "":
		return l.loadFromBlock(ctx, ref)
	}
	s := new(backupv1.Segment)
	err := storage.Retry(ctx, func() error { return l.repo.Get(ctx, l.dir+"/"+ref.Name(), s) })
	if errors.Is(err, storage.ErrNotFound) {
		return l.loadRelocated(ctx, ref, err)
	}
	return s, err
}

func (l Log) loadFromBlock(ctx context.Context, ref SegmentRef) (*backupv1.Segment, error) {
	l.cache.mu.Lock()
	defer l.cache.mu.Unlock()
	blocks := l.cache.blocks
	i := slices.IndexFunc(blocks, func(b cachedBlock) bool { return b.name == ref.Block })
	if i < 0 {
		block := cachedBlock{ref.Block, new(backupv1.Block)}
		if err := l.getPacked(ctx, ref.Block, block.Block); err != nil {
			return nil, err
		}
		blocks = append([]cachedBlock{block}, blocks[:min(len(blocks), maxCachedBlocks-1)]...)
		l.cache.blocks = blocks
		i = 0
	}
	offset := ref.Seq - blocks[i].GetFirstSeq()
	if offset >= uint64(len(blocks[i].GetSegments())) {
		return nil, l.Damaged(ref, errors.New("its block does not contain it"))
	}
	return blocks[i].GetSegments()[offset], nil
}

// loadRelocated returns a segment that has been packed since it was listed, or else missing.
func (l Log) loadRelocated(ctx context.Context, ref SegmentRef, missing error) (*backupv1.Segment, error) {
	l.cache.mu.Lock()
	run := l.cache.relocated
	l.cache.mu.Unlock()
	at := Found{Ref: ref}.Location()
	if !run.Has(at) {
		names, err := l.repo.List(ctx, l.dir, true)
		if err != nil {
			return nil, err
		}
		entries, _ := parseListing(names)
		run = slices.DeleteFunc(entries, func(e SegmentRef) bool { return e.Run != ref.Run || !e.IsPack() })
	}
	if !run.Has(at) {
		return nil, missing
	}
	run, err := l.unpackAt(ctx, run, ref.Seq)
	if err != nil {
		return nil, err
	}
	l.cache.mu.Lock()
	l.cache.relocated = run
	l.cache.mu.Unlock()
	i, _ := run.index(ref.Seq)
	return l.loadFromBlock(ctx, run[i])
}

// resumingWriter lets a copy start again, by dropping the bytes that it has already passed on.
type resumingWriter struct {
	to              io.Writer
	offset, written int
}

func (w *resumingWriter) Write(p []byte) (int, error) {
	repeated := min(len(p), w.written-w.offset)
	n, err := w.to.Write(p[repeated:])
	w.offset += repeated + n
	w.written += n
	return repeated + n, err
}

// parseListing returns the entries of a log's directory by run and number. covered has those that
// a pack has replaced, and that are yet to be deleted.
func parseListing(names []string) (entries, covered []SegmentRef) {
	var all []SegmentRef
	for _, name := range names {
		if e, ok := parseSegment(name); ok {
			all = append(all, e)
		}
	}
	slices.SortStableFunc(all, func(a, b SegmentRef) int {
		return cmp.Or(cmp.Compare(a.Run.Term, b.Run.Term), cmp.Compare(a.Run.ID, b.Run.ID),
			cmp.Compare(a.first(), b.first()), cmp.Compare(b.Seq, a.Seq), cmp.Compare(b.Level, a.Level))
	})
	for _, e := range all {
		if len(entries) > 0 && Chain(entries).Last().Run == e.Run {
			previous := Chain(entries).Last()
			if e.Seq <= previous.Seq {
				covered = append(covered, e)
				continue
			}
			e = e.from(previous.Seq + 1) // two agents have packed overlapping ranges
		}
		entries = append(entries, e)
	}
	return entries, covered
}

// branchPoints returns, by the ID of a run, the numbers at which other runs continue it.
func branchPoints(entries []SegmentRef) map[int64][]uint64 {
	points := map[int64][]uint64{}
	for i, e := range entries {
		if i == 0 || entries[i-1].Run != e.Run {
			points[e.Run.Parent] = append(points[e.Run.Parent], e.first())
		}
	}
	return points
}

// entries lists the log without its pruned segments. No pack extends across a branch point.
func (l Log) entries(ctx context.Context) ([]SegmentRef, error) {
	names, err := l.repo.List(ctx, l.dir, true)
	entries, _ := parseListing(names)
	if err != nil || !slices.ContainsFunc(entries, SegmentRef.IsPack) {
		return entries, err
	}
	floors, err := l.floors(ctx)
	if err != nil {
		return nil, err
	}
	entries = slices.DeleteFunc(entries, func(e SegmentRef) bool { return e.Seq < floors[e.Run.Chain] })
	for i, e := range entries {
		entries[i] = e.from(floors[e.Run.Chain])
	}
	points := branchPoints(entries)
	return l.Unpack(ctx, entries, func(all Chain) (divided Chain) {
		for _, e := range all {
			if slices.ContainsFunc(points[e.Run.ID], func(seq uint64) bool { return e.first() < seq && seq <= e.Seq }) {
				divided = append(divided, e)
			}
		}
		return divided
	})
}
