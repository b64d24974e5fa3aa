package store

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
)

const (
	// maxFileBytes is the size at which a file ends. A transaction never spans files.
	maxFileBytes = 64 << 20
	// minFiles is the least number of files into which the retention and the size limit are
	// divided. Only whole files expire, so the log exceeds a limit by about one such part.
	minFiles = 10
	// minObjectCost is what an object takes on a disk, however small it is.
	minObjectCost = 4 << 10
	// sweepInterval is how often Sweep looks for objects that a paused writer has left.
	sweepInterval = 10 * time.Minute
)

func totalCost(files []*binlogv1.StoredFile) (bytes uint64) {
	for _, f := range files {
		bytes += f.GetCost()
	}
	return bytes
}

// expiredFiles returns how many of the oldest files have expired. The last one never has.
func expiredFiles(files []*binlogv1.StoredFile, settings Settings, now time.Time) (count int) {
	bytes := totalCost(files)
	for ; count < len(files)-1; count++ {
		closed := files[count+1].GetCreated().AsTime()
		// Consumers that keep up are still reading the file that was closed last, which one
		// transaction can make as large as the limit.
		isTooLarge := bytes > settings.MaxBytes && count < len(files)-2
		if !isTooLarge && now.Sub(closed) <= settings.Retention {
			break
		}
		bytes -= files[count].GetCost()
	}
	return count
}

// mustRotate reports whether the next segment ends the file.
func (w *writer) mustRotate(settings Settings) bool {
	file := w.file()
	bytes := file.GetCost() + w.offset - w.start.GetOffset()
	isFull := w.offset >= maxFileBytes || bytes >= settings.MaxBytes/minFiles
	// An idle log keeps its file, so that the position of a consumer that has everything stays
	// valid.
	hasTransactions := w.transactions > file.GetTransactionsBefore()
	isOld := hasTransactions && time.Since(file.GetCreated().AsTime()) >= settings.Retention/minFiles
	hasOtherVersion := settings.ServerVersion != "" && settings.ServerVersion != file.GetServerVersion()
	return isFull || isOld || hasOtherVersion
}

// Maintain ends the current file and lets old ones expire, if that is due. Flush does the same, so
// this is for a log that gets no transactions. Call it about once a second. It does nothing while
// the log is not open or has transactions to flush.
func (l *Log) Maintain(ctx context.Context) error {
	if !l.mu.TryLock() {
		return nil
	}
	defer l.mu.Unlock()
	if l.w == nil || len(l.w.pieces) > 0 {
		return nil
	}
	return l.writeLocked(func(w *writer) error {
		settings := l.cfg.Settings()
		if !w.mustRotate(settings) && expiredFiles(w.files, settings, time.Now()) == 0 {
			return nil
		}
		return w.flush(ctx, w.checkpoint)
	})
}

// sweeper is the state of Sweep.
type sweeper struct {
	isDue atomic.Bool

	mu   sync.Mutex
	last time.Time
	// named has the directories of chunks that are known to belong to a segment.
	named map[string]bool
}

// Sweep deletes the objects of expired files, and the chunks of transactions that were never
// flushed. Call it about once a second; it seldom contacts the storage. It can run for long, but
// delays no other method.
//
// Even a superseded Log may sweep, because it goes by a stored segment: what that has let expire or
// does not name is garbage in all later ones too.
func (l *Log) Sweep(ctx context.Context) error {
	l.sweeper.mu.Lock()
	defer l.sweeper.mu.Unlock()
	isDue := l.sweeper.isDue.Swap(false) || time.Since(l.sweeper.last) > sweepInterval
	s := l.published.Load()
	if s == nil || !isDue {
		return nil
	}
	err := l.sweepSegments(ctx, s.files[0].GetFirstSegment())
	if err == nil {
		err = l.sweepChunks(ctx, s)
	}
	if err != nil {
		l.sweeper.isDue.Store(true)
		return fmt.Errorf("delete expired objects of the merged binlog: %w", err)
	}
	l.sweeper.last = time.Now()
	return nil
}

// sweepSegments deletes the segments before first.
func (l *Log) sweepSegments(ctx context.Context, first uint64) error {
	groups, err := l.listNumbers(ctx, l.dir+"/segments")
	if err != nil {
		return err
	}
	lastGroup := first / groupSegments
	for _, group := range groups {
		if group >= lastGroup {
			break
		}
		if err := l.cfg.Repo.DeleteDir(ctx, l.groupDir(group)); err != nil {
			return err
		}
	}
	indexes, err := l.listNumbers(ctx, l.groupDir(lastGroup))
	if err != nil {
		return err
	}
	var keys []string
	for _, index := range indexes {
		if n := lastGroup*groupSegments + index; n < first {
			keys = append(keys, l.segmentKey(n))
		}
	}
	return l.cfg.Repo.Delete(ctx, keys...)
}

// sweepChunks deletes the chunks whose segment has expired, or was stored without them.
func (l *Log) sweepChunks(ctx context.Context, s *snapshot) error {
	dirs, err := l.cfg.Repo.List(ctx, l.chunksDir(), false)
	if err != nil {
		return err
	}
	named := map[string]bool{}
	for _, dir := range dirs {
		digits, _, _ := strings.Cut(dir, "-")
		n, err := strconv.ParseUint(digits, 10, 64)
		if err != nil || n > s.head { // the latter may be in progress
			continue
		}
		isRetained := n >= s.files[0].GetFirstSegment()
		isNamed := isRetained && l.sweeper.named[dir]
		if isRetained && !isNamed {
			segment, err := l.segment(n).await(ctx)
			if err != nil {
				return err
			}
			isNamed = slices.ContainsFunc(segment.GetPieces(), func(p *binlogv1.Piece) bool {
				return strings.HasPrefix(p.GetChunk(), dir+"/")
			})
		}
		if isNamed {
			named[dir] = true
		} else if err := l.cfg.Repo.DeleteDir(ctx, l.chunksDir()+"/"+dir); err != nil {
			return err
		}
	}
	l.sweeper.named = named
	return nil
}
