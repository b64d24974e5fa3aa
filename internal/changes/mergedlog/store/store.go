// Package store keeps the files of a merged binlog in a backup storage, and reads them back. See
// docs/design/merged-binlog.md.
//
// The objects of a log are below merged-binlogs/UUID:
//
//	holder                   a binlogv1.Holder, which names the latest writer
//	segments/GROUP/INDEX     binlogv1.Segment number GROUP*1000 + INDEX, from 1
//	chunks/SEGMENT-ID/INDEX  a binlogv1.Piece of a large transaction of that segment
//
// A writer creates each segment exclusively, as the continuation of the one before. So there is
// only one history, however many writers believe that they own the log.
package store

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/storage"
)

const (
	rootDir = "merged-binlogs"
	// groupSegments is the number of segments in one directory, and of names in one page of S3.
	groupSegments = 1000
	// openAttempts limits how often Open loses the next segment to the previous writer.
	openAttempts = 5
)

var (
	// ErrSuperseded means that another writer has opened the log, or that the log was deleted. The
	// Log cannot be opened again, and what it reads may be incomplete.
	ErrSuperseded = errors.New("another control node has taken over the merged binlog")
	// ErrPosition is wrapped by the errors about a position that has expired, is ahead of the log,
	// or is not the start of an event.
	ErrPosition = errors.New("the merged binlog does not have this position")
	// ErrClosed means that Close was called.
	ErrClosed = errors.New("this control node no longer serves the merged binlog")

	errNotOpen = errors.New("the merged binlog must be opened before it is written")
	errTaken   = errors.New("another attempt has stored the next segment of the merged binlog")
)

// Settings is what can change while a log is open.
type Settings struct {
	// Retention and MaxBytes are as in topov1.MergedBinlog.
	Retention time.Duration
	MaxBytes  uint64
	// ServerVersion is for new files, and is written as in a tablet's record. If it is "", the log
	// keeps its version.
	ServerVersion string
}

// Config configures a Log.
type Config struct {
	Repo *storage.Repository
	// Record has the identity of the log. Its settings are ignored.
	Record *topov1.MergedBinlog
	// Settings is called often, and must not block.
	Settings func() Settings
}

// Log is one writer's handle on a merged binlog, through which it also serves readers. It
// implements merge.Log. Its methods are safe for concurrent use.
type Log struct {
	cfg   Config
	dir   string
	id    string // in the holder object
	cache *cache
	// lifetime ends with Close.
	lifetime context.Context
	close    context.CancelFunc

	published atomic.Pointer[snapshot]
	buffered  atomic.Int64

	// mu is held while the log is written, which can take minutes.
	mu      sync.Mutex
	isTaken bool // the holder object has had id
	// w is nil before Open, and after an error.
	w *writer

	sweeper sweeper
}

// snapshot is the stored state of a log. It does not change.
type snapshot struct {
	// files have not expired. There is at least one, and the last is open.
	files []*binlogv1.StoredFile
	// head is the number of the last segment.
	head uint64
	end  *binlogv1.Position
	// replaced is closed when there is a newer snapshot.
	replaced chan struct{}
}

// New returns a Log without contacting the storage. The caller must call Close.
func New(cfg Config) *Log {
	l := &Log{cfg: cfg, dir: rootDir + "/" + cfg.Record.GetUuid(), id: rand.Text()}
	l.lifetime, l.close = context.WithCancel(context.Background())
	l.cache = newCache(l.lifetime)
	return l
}

// Close ends all reads with ErrClosed.
func (l *Log) Close() { l.close() }

func holderKey(uuid string) string { return rootDir + "/" + uuid + "/holder" }

func (l *Log) groupDir(group uint64) string { return fmt.Sprintf("%s/segments/%09d", l.dir, group) }

func (l *Log) segmentKey(n uint64) string {
	return fmt.Sprintf("%s/%03d", l.groupDir(n/groupSegments), n%groupSegments)
}

func (l *Log) chunksDir() string { return l.dir + "/chunks" }

// Probe creates the repository if its location has none. It returns an error unless the storage
// refuses to replace an object that must be new, because that is what excludes a second writer.
func Probe(ctx context.Context, repo *storage.Repository) error {
	if err := repo.Init(ctx); err != nil {
		return err
	}
	key := rootDir + "/probe-" + rand.Text()
	if err := repo.Create(ctx, key, &binlogv1.Holder{Id: new("first")}); err != nil {
		return err
	}
	second := repo.CreateExclusive(ctx, key, &binlogv1.Holder{Id: new("second")})
	if err := repo.Delete(ctx, key); err != nil {
		return err
	}
	if errors.Is(second, storage.ErrExists) {
		return nil
	}
	if second != nil {
		return second
	}
	return errcode.Refused("the storage %s replaces existing objects, so two control nodes could overwrite each "+
		"other's events; give --storage-url a file system with hard links, or an S3 service with conditional writes",
		repo.URL())
}

// Create makes an empty log, unless it exists. Open never does that: a node with the wrong storage
// would give new transactions the GTIDs of old ones.
func Create(ctx context.Context, repo *storage.Repository, uuid string) error {
	return repo.Create(ctx, holderKey(uuid), &binlogv1.Holder{})
}

// Delete removes all objects of a log. A writer that is still active can leave one more.
func Delete(ctx context.Context, repo *storage.Repository, uuid string) error {
	if err := repo.Delete(ctx, holderKey(uuid)); err != nil { // this stops the writer
		return err
	}
	return repo.DeleteDir(ctx, rootDir+"/"+uuid)
}

// Open takes the log from its previous writer, and continues at its last segment. After any error
// of a method that writes, Open must be called again. It then discards what was not flushed, and
// readers are not disturbed.
func (l *Log) Open(ctx context.Context) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.w = nil
	l.buffered.Store(0)
	if err := l.take(ctx); err != nil {
		return err
	}
	for attempt := 1; ; attempt++ {
		w, err := l.resume(ctx)
		// The new segment makes a late request of any earlier attempt fail. Only after that are the
		// chunks of such an attempt known to be orphans.
		if err == nil && w.head > 0 {
			err = w.flush(ctx, w.checkpoint)
		}
		if errors.Is(err, errTaken) && attempt < openAttempts {
			continue
		}
		if err != nil {
			return err
		}
		l.w = w
		l.sweeper.isDue.Store(true)
		return nil
	}
}

// take makes the holder object name this Log, but only once. Whether to take the log back is a
// decision of the caller.
func (l *Log) take(ctx context.Context) error {
	if l.isTaken {
		return l.Confirm(ctx)
	}
	key := holderKey(l.cfg.Record.GetUuid())
	err := l.cfg.Repo.Get(ctx, key, new(binlogv1.Holder))
	if errors.Is(err, storage.ErrNotFound) {
		return errcode.Refused("the storage %s lacks the object %s; all control nodes must share that storage",
			l.cfg.Repo.URL(), key)
	}
	if err == nil {
		err = l.cfg.Repo.Replace(ctx, key, &binlogv1.Holder{Id: &l.id})
	}
	l.isTaken = err == nil
	return err
}

// Confirm asks the storage whether this Log is still the latest writer. If it returns nil, no other
// had published anything that this one lacks. Otherwise the error can be ErrSuperseded.
func (l *Log) Confirm(ctx context.Context) error {
	var holder binlogv1.Holder
	err := l.cfg.Repo.Get(ctx, holderKey(l.cfg.Record.GetUuid()), &holder)
	if errors.Is(err, storage.ErrNotFound) || err == nil && holder.GetId() != l.id {
		return ErrSuperseded
	}
	return err
}

// resume returns a writer that continues the last stored segment.
func (l *Log) resume(ctx context.Context) (*writer, error) {
	w := &writer{log: l, attempt: rand.Text(), tableIDs: map[string]uint64{}}
	var err error
	if w.head, err = l.findHead(ctx); err != nil {
		return nil, err
	}
	if w.head == 0 {
		return w, w.startFile()
	}
	head, err := l.fetchSegment(ctx, w.head)
	if err != nil {
		return nil, err
	}
	first, err := l.fetchSegment(ctx, head.GetFile().GetFirstSegment())
	if err != nil {
		return nil, err
	}
	w.files = slices.DeleteFunc(first.GetEarlier(), func(f *binlogv1.StoredFile) bool {
		return f.GetNumber() < head.GetFirstFile()
	})
	w.files = append(w.files, head.GetFile())
	if err := checkFiles(w.files); err != nil {
		return nil, errcode.Wrap(errcode.BackupDamaged, err, l.segmentKey(head.GetFile().GetFirstSegment()))
	}
	w.checkpoint = head.GetCheckpoint()
	w.lastTableID = head.GetLastTableId()
	w.transactions = head.GetEnd().GetTransactions()
	w.offset = head.GetEnd().GetOffset()
	w.start = head.GetEnd()
	if w.encoder, err = newEncoder(l.cfg.Record, head.GetFile().GetServerVersion()); err != nil {
		return nil, err
	}
	if head.GetClosesFile() { // the writer stopped in the middle of a rotation
		return w, w.startFile()
	}
	return w, nil
}

// findHead returns the number of the last segment, or 0.
func (l *Log) findHead(ctx context.Context) (uint64, error) {
	groups, err := l.listNumbers(ctx, l.dir+"/segments")
	if err != nil {
		return 0, err
	}
	// A crash can leave the last directory empty.
	for _, group := range slices.Backward(groups) {
		indexes, err := l.listNumbers(ctx, l.groupDir(group))
		if err != nil {
			return 0, err
		}
		if len(indexes) > 0 {
			return group*groupSegments + indexes[len(indexes)-1], nil
		}
	}
	return 0, nil
}

// listNumbers returns the names in a directory that are numbers, in ascending order.
func (l *Log) listNumbers(ctx context.Context, dir string) ([]uint64, error) {
	names, err := l.cfg.Repo.List(ctx, dir, false)
	var numbers []uint64
	for _, name := range names {
		if n, err := strconv.ParseUint(name, 10, 64); err == nil {
			numbers = append(numbers, n)
		}
	}
	slices.Sort(numbers)
	return numbers, err
}

// fetch reads an object from the storage, and waits during a brief outage.
func (l *Log) fetch(ctx context.Context, key string, m proto.Message) error {
	return storage.Retry(ctx, func() error { return l.cfg.Repo.Get(ctx, key, m) })
}

func (l *Log) fetchSegment(ctx context.Context, n uint64) (*binlogv1.Segment, error) {
	segment := new(binlogv1.Segment)
	if err := l.fetch(ctx, l.segmentKey(n), segment); err != nil {
		return nil, err
	}
	if err := checkSegment(segment, n); err != nil {
		return nil, errcode.Wrap(errcode.BackupDamaged, err, l.segmentKey(n))
	}
	return segment, nil
}

// checkSegment verifies what readers and writers assume about segment number n.
func checkSegment(s *binlogv1.Segment, n uint64) error {
	offset := s.GetStart().GetOffset()
	for _, piece := range s.GetPieces() {
		offset += pieceSize(piece)
	}
	file := s.GetFile()
	switch {
	case offset != s.GetEnd().GetOffset(), offset != file.GetSize():
		return errors.New("its events do not end at its end position")
	case s.GetStart().GetFile() != file.GetNumber(), s.GetEnd().GetFile() != file.GetNumber():
		return errors.New("its positions are not in its file")
	case file.GetFirstSegment() == 0, file.GetFirstSegment() > n, s.Checkpoint == nil:
		return errors.New("it lacks the start of its file or its checkpoint")
	}
	return nil
}

func checkFiles(files []*binlogv1.StoredFile) error {
	for i, f := range files[1:] {
		if f.GetNumber() != files[i].GetNumber()+1 || f.GetFirstSegment() <= files[i].GetFirstSegment() {
			return errors.New("its files are not consecutive")
		}
	}
	return nil
}

func pieceSize(p *binlogv1.Piece) uint64 {
	if p.Chunk != nil {
		return p.GetSize()
	}
	return uint64(len(p.GetEvents()))
}

// publish lets readers see a snapshot. The caller must hold l.mu.
func (l *Log) publish(next *snapshot) {
	next.replaced = make(chan struct{})
	previous := l.published.Swap(next)
	if previous == nil {
		return
	}
	close(previous.replaced)
	if previous.files[0].GetNumber() != next.files[0].GetNumber() {
		l.sweeper.isDue.Store(true)
	}
}

// Summary describes the stored part of a log.
type Summary struct {
	// Files have not expired. They are in ascending order, and must not be modified.
	Files []*binlogv1.StoredFile
	End   *binlogv1.Position
	// ServerVersion and Flavor are those of the last file, as in a tablet's record.
	ServerVersion, Flavor string
	// GTIDs is End as that flavor writes a position.
	GTIDs string
	// Bytes is what counts toward Settings.MaxBytes.
	Bytes uint64
}

// Summary returns what readers can see. It returns false until the log has been opened and has its
// first segment.
func (l *Log) Summary() (Summary, bool) {
	s := l.published.Load()
	if s == nil {
		return Summary{}, false
	}
	version := s.files[len(s.files)-1].GetServerVersion()
	e, err := newEncoder(l.cfg.Record, version)
	if err != nil { // the writer has made the same call
		return Summary{}, false
	}
	return Summary{
		Files: s.files, End: s.end, ServerVersion: version, Flavor: e.server.Name(),
		GTIDs: e.gtids(s.end.GetTransactions()), Bytes: totalCost(s.files),
	}, true
}
