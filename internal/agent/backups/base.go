package backups

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/agent/clone"
	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/throttle"
	"github.com/pelorusdb/pelorus/internal/mysql/clonestream"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/storage"
)

const (
	// archiveTimeout is how long the archive may stay at one segment while a backup waits for it.
	archiveTimeout      = time.Minute
	archivePollInterval = 200 * time.Millisecond
	// ackTimeout is how long a copy without progress may wait behind an unacknowledged commit.
	ackTimeout = 5 * time.Second
	// cleanupTimeout bounds the removal of a staged copy.
	cleanupTimeout = time.Minute
	// minFreeBytes is the disk space that a copy must leave.
	minFreeBytes = 256 << 20
	// lastFreeBytes is the least disk space at which a running copy gives up.
	lastFreeBytes = 32 << 20
	// userTables restricts a query of information_schema.TABLES to the tables with user data.
	userTables = " FROM information_schema.TABLES WHERE TABLE_TYPE IN ('BASE TABLE', 'SYSTEM VERSIONED') AND " +
		"TABLE_SCHEMA NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema', '_pelorus')"
)

// copyServer stores the shard's part of a backup. The copy's exact position is known only after a
// restore, so the backup records positions from before and after it.
func (s *Service) copyServer(ctx context.Context, j *job, archive backup.Archive, id string) error {
	release, err := acquire(ctx, s.staging)
	if err != nil {
		return err
	}
	defer release()
	rec, _ := s.cfg.Shard()
	if rec.GetTerm() == 0 {
		return errors.New("the shard has no primary")
	}
	binary := s.cfg.Server.Binary()
	shard := backup.RefOf(rec)
	log := archive.Log(shard)
	before, state, err := s.position(ctx)
	if err != nil {
		return err
	}
	if _, err := awaitArchived(ctx, log, gtid.Position{}, 0); err != nil {
		return err
	}
	total, err := s.dataBytes(ctx)
	if err != nil {
		return err
	}
	j.total.Store(total)
	base := &backupv1.Base{
		Shard: shard, Tablet: &s.cfg.Alias, Flavor: &binary.FlavorName, ServerVersion: &binary.Version,
		BinlogState: &state,
	}
	// The files of an interrupted attempt must not count against the room for this one.
	if err := s.removeStaging(ctx); err != nil {
		return err
	}
	base.Recorded = new(!binary.Flavor.IsMariaDB() && (j.noLocalCopy || !s.hasRoomForClone(total)))
	base.Stream, err = s.upload(ctx, j, archive.Repo, archive.BaseDir(id, shard), base)
	// The control node waits for the end of an outage. A full storage needs its space back instead,
	// because the archive cannot continue either.
	if storage.IsUnavailable(err) && (errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT)) {
		return errcode.New(errcode.BackupRefused, "the storage is full: "+err.Error())
	}
	if err != nil {
		return err
	}
	j.total.Store(j.bytes.Load())
	after, laterState, err := s.position(ctx)
	if err != nil {
		return err
	}
	if binary.Flavor.IsMariaDB() {
		advanced, err := clone.AdvanceState(state, laterState, after.String())
		if err != nil {
			return err
		}
		base.BinlogState = &advanced
	}
	if err := locateBase(ctx, log, base, before, after); err != nil {
		return err
	}
	return storage.Retry(ctx, func() error { return archive.PutBase(ctx, id, base) })
}

// dataBytes estimates the size of the server's tablespaces.
func (s *Service) dataBytes(ctx context.Context) (uint64, error) {
	res, err := s.cfg.DB.Query(ctx, s.cfg.Server.Binary().Flavor.TablespacesQuery())
	if err != nil {
		return 0, fmt.Errorf("read the size of the tablespaces: %w", err)
	}
	size, _ := strconv.ParseUint(res.Text(0, 0), 10, 64) // only an estimate
	return size, nil
}

// locateBase records where in the log a copy lies that was taken between two positions. It waits
// until a restore from the copy is possible.
func locateBase(ctx context.Context, log backup.Log, base *backupv1.Base, before, after gtid.Position) error {
	if _, err := awaitArchived(ctx, log, after, 0); err != nil {
		return err
	}
	chains, err := log.Chains(ctx)
	if err != nil {
		return err
	}
	if len(chains) == 0 {
		return backup.ErrNotArchived
	}
	tail := chains[len(chains)-1].Tail()
	first, err := log.Locate(ctx, tail, before)
	if err != nil {
		return fmt.Errorf("find position %s, at which the copy began, in the archive: %w", before, err)
	}
	last, err := log.Locate(ctx, tail, after)
	if err != nil {
		return fmt.Errorf("find position %s, at which the copy ended, in the archive: %w", after, err)
	}
	ready := time.UnixMicro(last.Segment.GetTransactions()[max(last.Index-1, 0)].GetTime())
	base.FirstSeq = &first.Ref.Seq
	base.End = last.Location()
	base.ReadyAt = timestamppb.New(ready)
	_, err = awaitArchived(ctx, log, gtid.Position{}, ready.Add(backup.ReadyMargin).UnixMicro())
	return err
}

// awaitArchived waits until the log has a segment, reaches a time in Unix microseconds, and has a
// position unless that is unknown.
func awaitArchived(ctx context.Context, log backup.Log, position gtid.Position, t int64) (backup.SegmentRef, error) {
	var seen backup.SegmentRef
	changed, began := time.Now(), time.Now()
	err := retry.Poll(ctx, archivePollInterval, func() (bool, error) {
		head, ok, err := log.Head(ctx)
		switch {
		case time.Since(changed) > archiveTimeout && err != nil:
			return false, err
		case time.Since(changed) > archiveTimeout:
			return false, errors.New("the primary is not archiving its binlog; see \"pelorus doctor\"")
		case err != nil || !ok || head == seen:
			return false, nil
		}
		seen = head
		changed = time.Now()
		if head.Time < t || !position.Known() {
			return head.Time >= t, nil
		}
		s, err := log.Read(ctx, head)
		if err != nil {
			return false, err
		}
		archived, err := backup.ParsePosition(s.GetFlavor(), s.GetTo())
		if err == nil && !backup.Covers(archived, position) && head.Time > began.Add(archiveTimeout).UnixMicro() {
			err = fmt.Errorf("the server is at %s and has errant transactions that the archive lacks", position)
		}
		return backup.Covers(archived, position), err
	})
	return seen, err
}

// upload writes a physical copy of the server as a stream below dir. On MySQL it notes in base what
// it has done about the tables that a clone lacks.
func (s *Service) upload(
	ctx context.Context, j *job, repo *storage.Repository, dir string, base *backupv1.Base,
) (*backupv1.Stream, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	w, err := repo.ResumeWriter(ctx, dir)
	if err != nil {
		return nil, err
	}
	mariaDB := s.cfg.Server.Binary().Flavor.IsMariaDB()
	counted := &countingWriter{to: limitRate(ctx, w, j.bandwidth, w.Reused)}
	recorded := base.GetRecorded()
	go s.watchProgress(ctx, cancel, func() (uint64, int64) {
		staged, modified := clone.Measure(s.stagingDir())
		done := counted.bytes.Load()
		if !mariaDB && !recorded { // each byte is copied twice
			done = (done + staged) / 2
		}
		j.bytes.Store(max(j.bytes.Load(), done))
		return done, modified
	})
	to := fileWriter{counted, w}
	if mariaDB {
		err = s.sendMariaDB(ctx, to)
	} else {
		err = s.sendMySQL(ctx, to, base)
	}
	if err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	stream, storageErr := w.Close()
	if storageErr != nil && ctx.Err() == nil { // the copy failed because of it
		return nil, storageErr
	}
	j.bytes.Store(counted.bytes.Load())
	return stream, errors.Join(err, storageErr)
}

// fileWriter writes a copy to a stream, and tells that where each file begins.
type fileWriter struct {
	io.Writer
	stream *storage.Writer
}

// StartFile implements clonestream.Recorder.
func (w fileWriter) StartFile(name string, size uint64) { w.stream.StartFile(name, size) }

// watchProgress cancels a copy whose measurements stop changing, or that is about to fill the disk.
func (s *Service) watchProgress(ctx context.Context, cancel context.CancelCauseFunc, measure func() (uint64, int64)) {
	var bytes uint64
	var modified int64
	// The reserve must outlast the server's writes between two polls. A disk that is already short
	// of it still needs backups, so a copy may use half of what is free there.
	reserve := uint64(lastFreeBytes)
	if free, total, err := s.diskSpace(); err == nil {
		reserve = max(reserve, min(throttle.DiskReserve(total), free/2))
	}
	for idle := time.Duration(0); retry.Sleep(ctx, time.Second) == nil; {
		b, m := measure()
		idle += time.Second
		if b != bytes || m != modified {
			bytes, modified, idle = b, m, 0
		}
		// Even without a local copy, MySQL keeps the redo log of a clone's last stage on its disk.
		free, _, err := s.diskSpace()
		usesDisk := !s.cfg.Server.Binary().Flavor.IsMariaDB()
		switch {
		case usesDisk && err == nil && free < reserve:
			cancel(fmt.Errorf("only %d bytes are free in %s, which the server needs; free some space there",
				free, s.cfg.Server.Dir()))
		case idle >= ackTimeout && s.cfg.WaitingForAck():
			cancel(errors.New("the backup lock waits behind a commit that no replica has acknowledged; " +
				"repair the shard's semi-sync replicas"))
		case idle >= clone.StallTimeout:
			cancel(fmt.Errorf("the copy made no progress for %s; look for DDL or locks in SHOW PROCESSLIST", idle))
		}
	}
}

func (s *Service) stagingDir() string { return filepath.Join(s.cfg.Server.Dir(), "backup-staging") }

// sendMariaDB writes the server's keys and the output of mariadb-backup.
func (s *Service) sendMariaDB(ctx context.Context, to fileWriter) error {
	if err := s.cfg.Server.SendKeys(to); err != nil {
		return err
	}
	return pipe(ctx, s.cfg.Donor.Send, func(from io.Reader) error { return copyXbstream(to, from, to.StartFile) })
}

// sendMySQL writes a tar file of the staging directory. The server's clone is in that directory,
// or precedes the tar file if base.Recorded is set.
func (s *Service) sendMySQL(ctx context.Context, to fileWriter, base *backupv1.Base) (err error) {
	fileTables, err := s.listFileTables(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.removeStaging(context.WithoutCancel(ctx))) }()
	// The server runs one clone at a time, and needs a moment to notice that one was interrupted.
	began := time.Now()
	if err := retry.Poll(ctx, time.Second, func() (bool, error) {
		err := s.cloneServer(ctx, to, base)
		if errno.Is(err, errno.TooManyClones) && time.Since(began) < cleanupTimeout {
			return false, nil
		}
		return true, err
	}); err != nil {
		return fmt.Errorf("clone the server: %w", err)
	}
	if err := s.copyFileTables(ctx, fileTables, base); err != nil {
		return err
	}
	// A local clone is encrypted with the server's master key. A recording needs none, because the
	// server has sent the key of each tablespace.
	if !base.GetRecorded() {
		if err := s.cfg.Server.SendKeys(to); err != nil {
			return err
		}
	}
	return writeTar(to, os.DirFS(s.stagingDir()))
}

// cloneServer creates the staging directory, and clones the server into that or to the stream.
func (s *Service) cloneServer(ctx context.Context, to fileWriter, base *backupv1.Base) error {
	if !base.GetRecorded() {
		return s.cfg.DB.Exec(ctx, "CLONE LOCAL DATA DIRECTORY = "+value.String(s.stagingDir()))
	}
	// The server would wait five minutes for a killed agent. Before 8.0.24 it lacks the variable.
	_ = s.cfg.DB.Exec(ctx, "SET GLOBAL clone_donor_timeout_after_network_failure = 0")
	before, err := s.dataBytes(ctx)
	if err != nil {
		return err
	}
	changed, err := clonestream.Record(ctx, s.cfg.Dial, to)
	if err != nil {
		return err
	}
	after, err := s.dataBytes(ctx)
	if err != nil {
		return err
	}
	// During a long upload most pages may change, but only those that extend a file take more
	// space.
	growth := after - min(before, after)
	base.RewrittenBytes = new(changed - min(growth, changed))
	return os.Mkdir(s.stagingDir(), 0o750)
}

// writeTar writes the files without their times, which would differ in each attempt.
func writeTar(to fileWriter, dir fs.FS) error {
	w := tar.NewWriter(to)
	if err := fs.WalkDir(dir, ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		if e.IsDir() {
			return w.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: name + "/", Mode: 0o750})
		}
		f, size, err := openWithSize(dir, name)
		if err != nil {
			return err
		}
		defer f.Close()
		to.StartFile(name, uint64(size))
		if err := w.WriteHeader(&tar.Header{Name: name, Size: size, Mode: 0o640}); err != nil {
			return err
		}
		if _, err := io.Copy(w, f); err != nil {
			return err
		}
		return w.Flush() // its padding must not shift the next file
	}); err != nil {
		return err
	}
	return w.Close()
}

// openWithSize opens a file for reading, and returns its size in bytes. The caller must close it.
func openWithSize(dir fs.FS, name string) (fs.File, int64, error) {
	f, err := dir.Open(name)
	if err != nil {
		return nil, 0, err
	}
	info, err := f.Stat()
	if err != nil {
		return nil, 0, errors.Join(err, f.Close())
	}
	return f, info.Size(), nil
}

// diskSpace returns the free and the total bytes of the server's disk.
func (s *Service) diskSpace() (free, total uint64, _ error) {
	var disk unix.Statfs_t
	if err := unix.Statfs(s.cfg.Server.Dir(), &disk); err != nil {
		return 0, 0, fmt.Errorf("check free disk space: %w", err)
	}
	return disk.Bavail * uint64(disk.Bsize), disk.Blocks * uint64(disk.Bsize), nil
}

// spaceFor returns the free bytes that a copy of size bytes needs.
func spaceFor(size uint64) uint64 { return size + size/10 + minFreeBytes }

// hasRoomForClone reports whether a local clone of size bytes is known to leave so much space that
// no other work pauses.
func (s *Service) hasRoomForClone(size uint64) bool {
	free, total, err := s.diskSpace()
	return err == nil && throttle.HasRoom(free, total, spaceFor(size))
}

// checkDiskSpace fails if the server's disk cannot hold size more bytes.
func (s *Service) checkDiskSpace(size uint64) error {
	free, _, err := s.diskSpace()
	if err != nil {
		return err
	}
	if need := spaceFor(size); free < need {
		return errcode.New(errcode.BackupRefused, fmt.Sprintf(
			"a temporary copy of the data needs %d bytes in %s, but only %d are free", need, s.cfg.Server.Dir(), free))
	}
	return nil
}

// removeStaging ends a CLONE LOCAL, which outlives its client, and deletes its files.
func (s *Service) removeStaging(ctx context.Context) error {
	if _, err := os.Stat(s.stagingDir()); err != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
	defer cancel()
	// A server that does not answer is not cloning, or fails once the files are gone.
	_ = retry.Poll(ctx, archivePollInterval, func() (bool, error) {
		res, err := s.cfg.DB.Query(ctx, "SELECT id FROM information_schema.processlist WHERE info LIKE 'CLONE LOCAL %'")
		if err != nil || len(res.Rows) == 0 {
			return true, err
		}
		return false, s.cfg.DB.Exec(ctx, "KILL QUERY "+res.Text(0, 0))
	})
	return os.RemoveAll(s.stagingDir())
}
