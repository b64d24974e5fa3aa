package errant

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// When a crashed MariaDB server restarts as a replica, it truncates from its binlog the
// transactions that the storage engine had not committed. The agent therefore copies the newest
// binlogs before the start and later compares them with the primary's history. If the server is
// promoted first, they are compared with its own state at the promotion, because from then on it
// reuses the truncated GTIDs.

const (
	// preservedBinlogs is how many of the newest binlogs are copied. Two commit groups can be
	// waiting for an ACK, and each of them can have filled a file.
	preservedBinlogs = 3
	// maxTailTransactions is how many trailing transactions are copied if the disk has no room for
	// whole binlogs. Each client or applier has at most one uncommitted transaction, and the
	// default connection limit is 1,000.
	maxTailTransactions = 10_000
	// minFreeBytes is the space that must remain free for the server after whole binlogs are
	// copied.
	minFreeBytes = 256 << 20
	// pendingPrefix marks directories of copies that await comparison. incompleteSuffix marks those
	// still being written.
	pendingPrefix    = "recovering-"
	incompleteSuffix = ".new"
	// binlogPattern matches the copies in such a directory. promotionFile holds the server's GTID
	// state at its promotion.
	binlogPattern = "binlog.*"
	promotionFile = "promotion.json"
)

// PreserveBinlogs copies the newest binlogs if the server did not close them cleanly. Call it
// before starting a MariaDB server as a replica. Binlogs that were copied before a failed start are
// not copied again.
func (s *Store) PreserveBinlogs(logs Binlogs) error {
	files, err := logs.files()
	if errors.Is(err, fs.ErrNotExist) {
		return nil // a server that has never run
	}
	if err != nil {
		return err
	}
	head, err := readHead(files[len(files)-1])
	if errors.Is(err, binlog.ErrFormat) || errors.Is(err, binlog.ErrEncrypted) {
		return nil // it crashed before writing the header, or the binlog is encrypted
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil // the start shows whether the server can do without the file
	}
	if err != nil {
		return err
	}
	// Only crash recovery truncates, and it runs only if the last binlog was not closed.
	if !head.InUse {
		return nil
	}
	if err := s.createDir(); err != nil {
		return err
	}
	files = files[max(0, len(files)-preservedBinlogs):]
	files = slices.DeleteFunc(files, func(file string) bool {
		_, err := readHead(file)
		// Encryption may have been on until the last start, or the file may have been deleted.
		return errors.Is(err, binlog.ErrEncrypted) || errors.Is(err, fs.ErrNotExist)
	})
	before, err := s.Pending()
	if err != nil {
		return err
	}
	if len(before) > 0 && alreadyCopied(before[len(before)-1], files) {
		return nil
	}
	dir := filepath.Join(s.dir, pendingPrefix+time.Now().UTC().Format("20060102T150405.000000"))
	if err := s.copyBinlogs(files, dir+incompleteSuffix); err != nil {
		err = fmt.Errorf(
			"cannot start the server as a replica until its newest binlogs are copied; free disk space in %s: %w",
			s.dir, err)
		return errors.Join(err, remove(dir+incompleteSuffix))
	}
	// The rename makes the copies count only once they are complete.
	if err := os.Rename(dir+incompleteSuffix, dir); err != nil {
		return fmt.Errorf("preserve the newest binlogs: %w", err)
	}
	return atomicfile.SyncDir(s.dir)
}

// copyBinlogs copies files, given oldest first, into a new directory. If space is short it copies
// only their last transactions.
func (s *Store) copyBinlogs(files []string, dir string) error {
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	free, err := s.free()
	if err != nil {
		return err
	}
	for _, file := range files {
		st, err := os.Stat(file)
		if err != nil {
			return err
		}
		free -= st.Size()
	}
	left := maxTailTransactions
	// The newest file comes first, because truncation affects the last transactions.
	for _, file := range slices.Backward(files) {
		to := filepath.Join(dir, filepath.Base(file))
		if free >= minFreeBytes {
			err = mysqld.CopyFile(file, to)
		} else {
			left, err = copyTail(file, to, left)
		}
		if err != nil {
			return err
		}
	}
	return atomicfile.SyncDir(dir)
}

// copyTail copies the format description and up to limit trailing transactions of a binlog,
// preserving their offsets. It returns the unused part of limit. A binlog that cannot be parsed
// completely is copied whole.
func copyTail(from, to string, limit int) (left int, err error) {
	head, headErr := readHead(from)
	list, err := readTransactions(from, 0, math.MaxInt64)
	if headErr != nil || err != nil || len(list) <= limit {
		return max(0, limit-len(list)), mysqld.CopyFile(from, to)
	}
	gap := list[len(list)-limit-1].End - head.End
	// The padding event's size field has 32 bits.
	if gap > math.MaxUint32 {
		return 0, mysqld.CopyFile(from, to)
	}
	in, err := os.Open(from)
	if err != nil {
		return 0, err
	}
	defer in.Close()
	st, err := in.Stat()
	if err != nil {
		return 0, err
	}
	out, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	if _, err := io.CopyN(out, in, head.End); err != nil {
		return 0, err
	}
	// One padding event stands for the skipped part, which stays a hole in the file and takes no
	// space.
	if _, err := out.Write(binlog.PaddingHeader(uint32(gap))); err != nil {
		return 0, err
	}
	for _, f := range []*os.File{in, out} {
		if _, err := f.Seek(head.End+gap, io.SeekStart); err != nil {
			return 0, err
		}
	}
	if _, err := io.Copy(out, in); err != nil {
		return 0, err
	}
	return 0, errors.Join(out.Truncate(st.Size()), out.Sync())
}

// freeBytes returns the free space on the file system that contains dir.
func freeBytes(dir string) (int64, error) {
	var disk unix.Statfs_t
	if err := unix.Statfs(dir, &disk); err != nil {
		return 0, fmt.Errorf("check free disk space: %w", err)
	}
	return int64(disk.Bavail) * disk.Bsize, nil
}

// removeIncomplete removes copies that a previous agent did not finish. It ignores errors, because
// the files only waste disk space.
func (s *Store) removeIncomplete() {
	left, _ := filepath.Glob(filepath.Join(s.dir, pendingPrefix+"*"+incompleteSuffix))
	for _, dir := range left {
		_ = remove(dir)
	}
}

// alreadyCopied reports whether dir has current copies of the binlogs. Comparing sizes is enough: a
// binlog does not grow after its server exits, and crash recovery only shrinks it.
func alreadyCopied(dir string, logs []string) bool {
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) != len(logs) {
		return false
	}
	for _, log := range logs {
		now, err := os.Stat(log)
		if err != nil {
			return false
		}
		if then, err := os.Stat(filepath.Join(dir, filepath.Base(log))); err != nil || then.Size() != now.Size() {
			return false
		}
	}
	return true
}

// Pending returns the directories of copies that await comparison, oldest first.
func (s *Store) Pending() ([]string, error) {
	entries, err := os.ReadDir(s.dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("list preserved binlogs: %w", err)
	}
	var out []string
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), pendingPrefix) && !strings.HasSuffix(e.Name(), incompleteSuffix) {
			out = append(out, filepath.Join(s.dir, e.Name()))
		}
	}
	return out, nil
}

// promotionRecord is a server's GTID state at its promotion: a list of the last GTID of each
// originating server.
type promotionRecord struct {
	Term  uint64 `json:"term"`
	GTIDs string `json:"gtids"`
}

// RecordPromotion stores the server's GTID state in a directory of copies as the baseline for their
// comparison, unless one is already stored. It must be called before the new primary writes
// anything.
func (s *Store) RecordPromotion(dir string, term uint64, local Primary) error {
	path := filepath.Join(dir, promotionFile)
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return wrapPromotionError(err)
	}
	b, err := json.Marshal(promotionRecord{Term: term, GTIDs: gtid.Domains(local.last()).String()})
	if err == nil {
		err = atomicfile.Write(path, b, 0o600)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil // the copies were just compared and removed
	}
	return wrapPromotionError(err)
}

func wrapPromotionError(err error) error {
	if err != nil {
		return fmt.Errorf("record the GTID state at promotion: %w", err)
	}
	return nil
}

// readPromotion reads the state stored by RecordPromotion. ok is false if there is none.
func readPromotion(dir string) (local Primary, term uint64, ok bool, err error) {
	b, err := os.ReadFile(filepath.Join(dir, promotionFile))
	if errors.Is(err, fs.ErrNotExist) {
		return local, 0, false, nil
	}
	var r promotionRecord
	if err == nil {
		err = json.Unmarshal(b, &r)
	}
	if err == nil {
		local.State, err = gtid.ParseTriples(r.GTIDs)
	}
	if err != nil {
		return local, 0, false, fmt.Errorf("read the GTID state recorded at promotion: %w", err)
	}
	return local, r.Term, true, nil
}

// SaveTruncated compares a directory of copies with the binlogs of the restarted server. It saves
// the truncated transactions that the primary lacks and then removes the copies. If the server has
// been promoted since, its state at the promotion is used instead of the primary's.
func (s *Store) SaveTruncated(
	ctx context.Context, logs Binlogs, dir string, primary Primary, cause Cause,
) (saved *tabletv1.ErrantFile, err error) {
	local, term, ok, err := readPromotion(dir)
	if err != nil {
		return nil, err
	}
	if ok {
		primary = local
		cause = Cause{
			Term: term,
			Reason: "truncated from the binlog during crash recovery as a replica; the server later became primary " +
				"without them",
		}
	}
	found, err := logs.findTruncated(dir, primary)
	if err != nil {
		return nil, err
	}
	if !found.Empty() {
		if saved, err = s.Save(ctx, logs, found, cause); err != nil {
			return nil, err
		}
	}
	return saved, remove(dir)
}

// findTruncated returns the transactions in the copies that are missing from both the current
// binlogs and the primary's history. A missing binlog counts as fully truncated, even if it was
// purged. The exception is when there is no history to compare with: then a purged binlog is
// skipped.
func (l Binlogs) findTruncated(dir string, primary Primary) (Found, error) {
	var found Found
	copies, err := filepath.Glob(filepath.Join(dir, binlogPattern))
	if err != nil {
		return found, fmt.Errorf("list preserved binlogs: %w", err)
	}
	// The number of a binlog gains a digit after 999999.
	slices.SortFunc(copies, func(a, b string) int { return cmp.Or(cmp.Compare(len(a), len(b)), cmp.Compare(a, b)) })
	truncated := false
	for _, preserved := range copies {
		before, err := os.Stat(preserved)
		if err != nil {
			return found, fmt.Errorf("stat a preserved binlog: %w", err)
		}
		var from int64
		now, err := os.Stat(filepath.Join(l.Dir, filepath.Base(preserved)))
		switch {
		case errors.Is(err, fs.ErrNotExist) && !truncated && len(primary.last()) == 0:
			continue // too old, and purged since
		case errors.Is(err, fs.ErrNotExist):
		case err != nil:
			return found, fmt.Errorf("stat a binlog: %w", err)
		// The file has not shrunk, so nothing was truncated from it.
		case now.Size() >= before.Size():
			continue
		default:
			from, truncated = now.Size(), true
		}
		head, err := readHead(preserved)
		if err != nil {
			return found, err
		}
		list, err := readTransactions(preserved, from, math.MaxInt64)
		if err != nil {
			return found, err
		}
		list = slices.DeleteFunc(list, func(t binlog.Transaction) bool { return primary.has(t.GTID) })
		if len(list) > 0 {
			found.segments = append(found.segments, segment{file: preserved, head: head.End, list: list})
		}
	}
	return found, nil
}
