package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/storage"
)

// segmentsPerDir bounds the listing that finds the end of a log.
const segmentsPerDir = 1000

// forkSuffix ends the directory name of a run that starts a branch.
const forkSuffix = "f"

// streamsSuffix ends the name of the directory with the streams of a segment.
const streamsSuffix = ".events"

// Run is one session of an archiver. Each has its own directory, so no writer ever reuses a key.
// A run continues its parent and supersedes the parent's segments from its own first number on.
type Run struct {
	// Term is the primary term. ID is the start time in Unix microseconds.
	Term uint64
	ID   int64
	// Chain is the ID of the run that began this gap-free history. Parent is 0 for that run.
	Chain, Parent int64
	// Fork is true if the primary lacked transactions of the earlier runs, after a failover that
	// lost commits. The earlier history then stays restorable as a separate branch.
	Fork bool
}

func (r Run) dir() string {
	dir := fmt.Sprintf("%010d.%016d.%d.%d", r.Term, r.ID, r.Chain, r.Parent)
	if r.Fork {
		dir += forkSuffix
	}
	return dir
}

// SegmentRef is what the key of a log's entry says about it. An entry is a segment or a pack of
// consecutive segments. Seq and Time of a pack are those of its last segment.
type SegmentRef struct {
	Run Run
	// Seq numbers the segments of a chain from 0.
	Seq uint64
	// Time is in Unix microseconds. The chain up to here has every commit acknowledged before it.
	Time int64
	// Origin is true if the segment starts with the first transaction of an empty server. Notable
	// is true if it has DDL or bulk changes.
	Origin, Notable bool
	// Level is 0 for a segment, and for a pack exceeds that of its entries. Preceding counts the
	// segments of a pack before its last.
	Level, Preceding uint64

	// The remaining fields are not in the key. Skipped counts the first segments of a pack that do
	// not belong to the chain. Block names the object that holds a packed segment.
	Skipped uint64
	Block   string
	// IdleUntil is the time until which only heartbeats are known to have followed, or 0.
	IdleUntil int64
}

// IsPack reports whether the entry is a pack.
func (s SegmentRef) IsPack() bool { return s.Level > 0 }

// Reaches returns the time before which the chain up to here has every acknowledged change.
func (s SegmentRef) Reaches() int64 { return max(s.Time, s.IdleUntil) }

// first returns the number of the entry's first segment.
func (s SegmentRef) first() uint64 { return s.Seq - s.Preceding + s.Skipped }

// from returns the entry without the segments before seq, which must not exceed Seq.
func (s SegmentRef) from(seq uint64) SegmentRef {
	s.Skipped += max(seq, s.first()) - s.first()
	return s
}

// startsAtOrigin reports whether the entry begins with the first transaction of an empty server.
func (s SegmentRef) startsAtOrigin() bool { return s.Origin && s.Skipped == 0 }

func (s SegmentRef) stem() string {
	return fmt.Sprintf("%s/%07d/%010d", s.Run.dir(), s.Seq/segmentsPerDir, s.Seq)
}

// Name returns the key below the log's directory.
func (s SegmentRef) Name() string {
	name := fmt.Sprintf("%s.%d.s", s.stem(), s.Time)
	if s.Origin {
		name += "o"
	}
	if s.Notable {
		name += "n"
	}
	if s.IsPack() {
		name += fmt.Sprintf(".%d.%d", s.Level, s.Preceding)
	}
	return name
}

func splitName(name string) []string {
	return strings.FieldsFunc(name, func(r rune) bool { return r == '.' || r == '/' })
}

// stemFields is the number of fields in TERM.ID.CHAIN.PARENT/NUMBER/SEQ.
const stemFields = 6

// parseStem returns Run and Seq from the name of any object of a log or of its packs.
func parseStem(name string) (s SegmentRef, ok bool) {
	f := splitName(name)
	if len(f) < stemFields {
		return s, false
	}
	var n [stemFields]int64
	for i := range n {
		n[i], _ = strconv.ParseInt(strings.TrimSuffix(f[i], forkSuffix), 10, 64) // see the comparison below
	}
	s.Run = Run{Term: uint64(n[0]), ID: n[1], Chain: n[2], Parent: n[3], Fork: strings.HasSuffix(f[3], forkSuffix)}
	s.Seq = uint64(n[5])
	return s, strings.HasPrefix(name, s.stem())
}

// parseSegment parses the name of an entry. ok is false for any other object.
func parseSegment(name string) (s SegmentRef, ok bool) {
	if s, ok = parseStem(name); !ok {
		return s, false
	}
	f := splitName(name)[stemFields:] // TIME.FLAGS, and for a pack LEVEL.PRECEDING
	if len(f) < 2 {
		return s, false
	}
	s.Time, _ = strconv.ParseInt(f[0], 10, 64) // the comparison below detects errors
	s.Origin = strings.Contains(f[1], "o")
	s.Notable = strings.Contains(f[1], "n")
	if len(f) == 4 {
		s.Level, _ = strconv.ParseUint(f[2], 10, 8)
		s.Preceding, _ = strconv.ParseUint(f[3], 10, 64)
	}
	return s, s.Name() == name && s.Preceding <= s.Seq
}

// Log is the archived binlog of one shard.
type Log struct {
	Shard *backupv1.ShardRef
	repo  *storage.Repository
	dir   string
	// packsDir has the contents of the packs.
	packsDir string
	cache    *packCache
}

// Log returns a shard's log.
func (a Archive) Log(s *backupv1.ShardRef) Log {
	path := s.GetKeyspace() + "/" + shardDir(s)
	return Log{
		Shard: s, repo: a.Repo, dir: a.Cluster + "/logs/" + path, packsDir: a.Cluster + "/packs/" + path,
		cache: new(packCache),
	}
}

// NewEventWriter starts the stream for a segment whose events are too long to be inline. Only Run
// and Seq of ref need to be final.
func (l Log) NewEventWriter(ctx context.Context, ref SegmentRef) *storage.Writer {
	return l.repo.NewWriter(ctx, l.streamsDir(ref))
}

func (l Log) streamsDir(ref SegmentRef) string { return l.dir + "/" + ref.stem() + streamsSuffix }

func (l Log) packedStreamsDir(ref SegmentRef) string {
	return l.packsDir + "/" + ref.stem() + streamsSuffix
}

// Append stores a segment, whose stream must be complete.
func (l Log) Append(ctx context.Context, ref SegmentRef, s *backupv1.Segment) error {
	return l.repo.Create(ctx, l.dir+"/"+ref.Name(), s)
}

// Read returns a segment, or the last one of a pack. It has at least one transaction, and its marks
// refer to them. The caller must not modify it.
func (l Log) Read(ctx context.Context, ref SegmentRef) (*backupv1.Segment, error) {
	s, err := l.load(ctx, ref)
	if err != nil {
		return nil, err
	}
	if n := len(s.GetTransactions()); n == 0 ||
		slices.ContainsFunc(s.GetMarks(), func(m *backupv1.Mark) bool { return int(m.GetIndex()) >= n }) {
		return nil, l.Damaged(ref, errors.New("its index is invalid"))
	}
	return s, nil
}

// Damaged returns the error for a segment that cannot be used.
func (l Log) Damaged(ref SegmentRef, cause error) error {
	return errcode.Wrap(errcode.BackupDamaged, cause, l.dir+"/"+ref.Name())
}

// Each reads the segments of entries ahead in parallel, and visits them in order.
func (l Log) Each(ctx context.Context, refs []SegmentRef, visit func(SegmentRef, *backupv1.Segment) error) error {
	for len(refs) > 0 {
		if refs[0].IsPack() {
			entries, err := l.open(ctx, refs[0])
			if err != nil {
				return err
			}
			refs = slices.Concat(entries, refs[1:])
			continue
		}
		// A batch stays within one block, which is then downloaded once.
		batch := refs[:min(len(refs), storage.Parallelism)]
		isElsewhere := func(e SegmentRef) bool { return e.IsPack() || e.Block != refs[0].Block }
		if end := slices.IndexFunc(batch, isElsewhere); end >= 0 {
			batch = batch[:end]
		}
		refs = refs[len(batch):]
		segments := make([]*backupv1.Segment, len(batch))
		if err := fanout.UntilError(ctx, storage.Parallelism, batch,
			func(ctx context.Context, i int, _ SegmentRef) (err error) {
				segments[i], err = l.Read(ctx, batch[i])
				return err
			}); err != nil {
			return err
		}
		for i, s := range segments {
			if err := visit(batch[i], s); err != nil {
				return err
			}
		}
	}
	return nil
}

// CopyEvents writes the binlog events of all transactions in a segment to w.
func (l Log) CopyEvents(ctx context.Context, w io.Writer, ref SegmentRef, s *backupv1.Segment) error {
	switch {
	case s.GetStream() == nil:
		_, err := w.Write(s.GetEvents())
		return err
	case s.GetPacked():
		return l.repo.Copy(ctx, w, l.packedStreamsDir(ref), s.GetStream())
	}
	resuming := &resumingWriter{to: w}
	missing := l.repo.Copy(ctx, resuming, l.streamsDir(ref), s.GetStream())
	if !errors.Is(missing, storage.ErrNotFound) {
		return missing
	}
	s, err := l.loadRelocated(ctx, ref, missing)
	if err != nil || !s.GetPacked() {
		return cmp.Or(err, missing)
	}
	resuming.offset = 0
	return l.CopyEvents(ctx, resuming, ref, s)
}

// Head returns the newest segment without listing the whole log. ok is false if there is none.
func (l Log) Head(ctx context.Context) (head SegmentRef, ok bool, _ error) { return l.last(ctx, "") }

// last searches the directory RUN or RUN/NUMBER, or the whole log, from its end.
func (l Log) last(ctx context.Context, dir string) (SegmentRef, bool, error) {
	names, err := l.repo.List(ctx, l.dir+dir, false)
	if err != nil {
		return SegmentRef{}, false, err
	}
	for _, name := range slices.Backward(names) {
		if strings.Count(dir, "/") < 2 {
			if s, ok, err := l.last(ctx, dir+"/"+name); ok || err != nil {
				return s, ok, err
			}
		} else if s, ok := parseSegment(dir[1:] + "/" + name); ok {
			return s, true, nil
		}
	}
	return SegmentRef{}, false, nil
}

// Chain is the stored entries of one history in ascending order. It is not empty. A gap in the
// numbers means that objects are missing.
type Chain []SegmentRef

// ID returns Run.Chain of the segments.
func (c Chain) ID() int64 { return c[0].Run.Chain }

// Last returns the newest segment.
func (c Chain) Last() SegmentRef { return c[len(c)-1] }

// index returns the position of the entry that has the segment with a number.
func (c Chain) index(seq uint64) (int, bool) {
	i, _ := slices.BinarySearchFunc(c, seq, func(s SegmentRef, seq uint64) int { return cmp.Compare(s.Seq, seq) })
	return i, i < len(c) && c[i].first() <= seq
}

// Count returns the number of segments.
func (c Chain) Count() (n int) {
	for _, e := range c {
		n += int(e.Seq-e.first()) + 1
	}
	return n
}

// head returns the entries before the first gap.
func (c Chain) head() Chain { return c.From(c[0].first()) }

// From returns the segments from seq to the next gap. It returns nil if seq itself is missing.
func (c Chain) From(seq uint64) Chain {
	i, ok := c.index(seq)
	if !ok {
		return nil
	}
	n := 1
	for i+n < len(c) && c[i+n].first() == c[i+n-1].Seq+1 {
		n++
	}
	if c[i].first() < seq {
		return append(Chain{c[i].from(seq)}, c[i+1:i+n]...)
	}
	return c[i : i+n]
}

// between returns the segments that can hold commits from lo to hi, and one more at each end.
func (c Chain) between(lo, hi int64) Chain {
	search := func(t int64) int {
		i, _ := slices.BinarySearchFunc(c, t, func(s SegmentRef, t int64) int { return cmp.Compare(s.Time, t) })
		return i
	}
	first := max(search(lo)-1, 0)
	return c[first:max(first+1, min(search(hi+1)+1, len(c)))]
}

// Chains lists the whole log. The newest chain is last.
func (l Log) Chains(ctx context.Context) ([]Chain, error) {
	entries, err := l.entries(ctx)
	return chainsOf(entries), err
}

// chainsOf returns a chain for the newest run of each history and of each abandoned branch.
// entries must be in the order of parseListing.
func chainsOf(entries []SegmentRef) (out []Chain) {
	segments := map[int64][]SegmentRef{}
	var runs []Run
	for _, s := range entries {
		if len(segments[s.Run.ID]) == 0 {
			runs = append(runs, s.Run)
		}
		segments[s.Run.ID] = append(segments[s.Run.ID], s)
	}
	for i, head := range runs {
		if next := slices.IndexFunc(runs[i+1:], func(r Run) bool { return r.Chain == head.Chain }); next >= 0 &&
			!runs[i+1+next].Fork {
			continue
		}
		var c Chain
		// A parent is older than its child, so a forged name cannot cause a loop.
		for id, child := head.ID, int64(math.MaxInt64); id < child && len(segments[id]) > 0; {
			for _, s := range slices.Backward(segments[id]) {
				if len(c) == 0 || s.Seq < c.Last().first() {
					c = append(c, s)
				}
			}
			id, child = segments[id][0].Run.Parent, id
		}
		slices.Reverse(c)
		if len(c) > 0 {
			out = append(out, c)
		}
	}
	return out
}

// Has reports whether the chain contains the segment of a location.
func (c Chain) Has(at *backupv1.Location) bool {
	i, ok := c.index(at.GetSeq())
	return ok && c[i].Run.ID == at.GetRun()
}

// Tail returns the segments after the last gap.
func (c Chain) Tail() Chain { return c.around(c[len(c)-1:]) }

// around extends a gap-free part of the chain in both directions to the nearest gaps.
func (c Chain) around(part Chain) Chain {
	first, _ := c.index(part[0].Seq)
	for first > 0 && c[first-1].Seq+1 == c[first].first() {
		first--
	}
	return c.From(c[first].first())
}

// ParsePosition parses a GTID position, or a single GTID, of the flavor "mysql" or "mariadb".
func ParsePosition(flavor, text string) (gtid.Position, error) {
	if flavor == gtid.MariaDB.String() {
		return gtid.Parse(gtid.MariaDB, text)
	}
	return gtid.Parse(gtid.MySQL, text)
}

// Covers reports whether position a has reached b. On MariaDB it assumes a common history.
func Covers(a, b gtid.Position) bool {
	order := gtid.Compare(a, b)
	return order == gtid.Equal || order == gtid.Ahead
}

// PositionAt returns the GTID position before transaction n of a segment.
func PositionAt(s *backupv1.Segment, n int) (gtid.Position, error) {
	if n >= len(s.GetTransactions()) {
		return ParsePosition(s.GetFlavor(), s.GetTo())
	}
	p, err := ParsePosition(s.GetFlavor(), s.GetFrom())
	for i := 0; i < n && err == nil; i++ {
		p, err = advance(p, s, i)
	}
	return p, err
}

// advance adds transaction i of a segment to a position.
func advance(p gtid.Position, s *backupv1.Segment, i int) (gtid.Position, error) {
	one, err := ParsePosition(s.GetFlavor(), s.GetTransactions()[i].GetGtid())
	if err != nil {
		return p, err
	}
	return p.Union(one)
}

// Errors of Locate.
var (
	// ErrNotArchived means that the position has transactions beyond the end of the chain.
	ErrNotArchived = errors.New("the archive does not have all transactions of the position")
	// ErrBeforeChain means that the position precedes the first segment.
	ErrBeforeChain = errors.New("the position precedes the archived binlogs")
)

// Found is a point in a chain.
type Found struct {
	Ref     SegmentRef
	Segment *backupv1.Segment
	// Index is the number of the segment's transactions that precede the point.
	Index int
}

// Location returns the point in its stored form.
func (f Found) Location() *backupv1.Location {
	return &backupv1.Location{Seq: new(f.Ref.Seq), Index: new(uint32(f.Index)), Run: new(f.Ref.Run.ID)}
}

// Locate returns the first point at which a chain has all transactions of a position.
func (l Log) Locate(ctx context.Context, c Chain, target gtid.Position) (f Found, _ error) {
	for lo, hi := 0, len(c); lo < hi; {
		mid := (lo + hi) / 2
		s, err := l.Read(ctx, c[mid])
		if storage.IsUnavailable(err) {
			return f, err
		}
		if err != nil { // a damaged segment must not hide the others
			c = slices.Concat(c[:mid], c[mid+1:])
			hi = hi - 1
			continue
		}
		to, err := ParsePosition(s.GetFlavor(), s.GetTo())
		if err != nil {
			return f, l.Damaged(c[mid], err)
		}
		if Covers(to, target) {
			hi = mid
			f = Found{Ref: c[mid], Segment: s}
		} else {
			lo = mid + 1
		}
	}
	if f.Segment == nil {
		return f, ErrNotArchived
	}
	if f.Ref.IsPack() {
		entries, err := l.open(ctx, f.Ref)
		if err != nil {
			return f, err
		}
		return l.Locate(ctx, entries, target)
	}
	p, err := PositionAt(f.Segment, 0)
	for ; err == nil && !Covers(p, target) && f.Index < len(f.Segment.GetTransactions()); f.Index++ {
		p, err = advance(p, f.Segment, f.Index)
	}
	switch {
	case err != nil:
		return f, l.Damaged(f.Ref, err)
	case f.Index == 0 && !Covers(target, p):
		return f, ErrBeforeChain
	case !Covers(p, target): // the same MariaDB sequence number from another server
		return f, ErrNotArchived
	}
	if domains, ok := target.Domains(); ok && f.Index > 0 &&
		!slices.ContainsFunc(domains, func(t gtid.Triple) bool {
			return t.String() == f.Segment.GetTransactions()[f.Index-1].GetGtid()
		}) {
		return f, ErrNotArchived
	}
	return f, nil
}
