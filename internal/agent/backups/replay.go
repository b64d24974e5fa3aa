package backups

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"sort"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/agent/clone"
	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

const (
	// maxRelayBytes is the size after which a relay log file is closed and applied.
	maxRelayBytes = 128 << 20
	// applyPollInterval is how often a running applier is checked for errors. After maxIdlePolls
	// without work, it is not going to reach its position.
	applyPollInterval, maxIdlePolls = 500 * time.Millisecond, 30
	// busyAppliers counts the applier threads that are not waiting for the relay log.
	busyAppliers = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE USER = 'system user' AND " +
		"STATE NOT REGEXP 'has read all relay log|Waiting for (an event from Coordinator|work from SQL thread)'"
)

var errNotReached = errors.New("the applier has read all of it without reaching position")

// relayFile is a binlog file that the server's applier can run as a relay log.
type relayFile struct {
	// path is empty for the marker that says that the data has reached Base.FilesPosition.
	path string
	// end is the GTID position after it, and segments counts the segments up to there.
	end      gtid.Position
	segments int
}

// replay applies the recipe's log with the server's own replication applier, which runs in
// parallel and has no limit on the size of a statement. The next file is downloaded meanwhile.
// The server must reach exactly the expected position.
func (s *scratchServer) replay(ctx context.Context, r *recipe, report func(uint64)) error {
	base, err := s.initPosition(ctx)
	if err != nil {
		return fmt.Errorf("read the position of the backup: %w", err)
	}
	w := &relayWriter{dir: s.Dir(), recipe: r, log: r.archive.Log(r.shard), position: base, state: s.state}
	isIncomplete := len(r.start.Base.GetIncompleteTables()) > 0
	if r.start.Base != nil && r.start.Base.FilesPosition != nil {
		w.awaitsFiles = true
		if w.filesPosition, err = gtid.Parse(s.flavor.Kind(), r.start.Base.GetFilesPosition()); err != nil {
			return errcode.Wrap(errcode.BackupDamaged, err, r.archive.BaseDir(r.start.Backup, r.shard))
		}
	}
	if err := s.allowMissingRows(ctx, isIncomplete || w.awaitsFiles); err != nil {
		return err
	}
	files := make(chan relayFile)
	group, groupCtx := errgroup.WithContext(ctx)
	group.Go(func() error {
		defer close(files)
		return w.run(groupCtx, files)
	})
	group.Go(func() error {
		for f := range files {
			if f.path == "" {
				if err := s.installFiles(groupCtx); err != nil {
					return err
				}
				if err := s.allowMissingRows(groupCtx, isIncomplete); err != nil {
					return err
				}
				continue
			}
			err := s.apply(groupCtx, f)
			if _, stopped := s.Find(); err != nil && stopped != nil {
				err = fmt.Errorf("the server crashed; its error log ends with: %s", s.LogTail(800))
			}
			if errors.Is(err, errNotReached) {
				return errcode.Wrap(errcode.BackupDamaged, err, "log of "+backup.Path(r.shard))
			} else if err != nil {
				return fmt.Errorf("replay the binlog of %s: %w", backup.Path(r.shard), err)
			}
			report(backup.DiskBytes(r.start.Base) + uint64(f.segments)*segmentWeight)
		}
		return nil
	})
	if err := group.Wait(); err != nil {
		return err
	}
	reached, err := s.applied(ctx)
	if err != nil {
		return err
	}
	want := w.position
	if r.cut != nil {
		if want, err = gtid.Parse(s.flavor.Kind(), r.cut.GetPosition()); err != nil {
			return err
		}
	}
	if gtid.Compare(reached, want) != gtid.Equal {
		return fmt.Errorf("replay ended at position %q instead of %q", reached, want)
	}
	s.position = reached.String()
	s.state = w.state
	return nil
}

// initPosition returns the position of the unpacked data, and makes the applier start from it.
func (s *scratchServer) initPosition(ctx context.Context) (gtid.Position, error) {
	if err := s.db.Exec(ctx, s.flavor.ResetReplica()); err != nil {
		return gtid.Position{}, err
	}
	stored, err := s.applied(ctx)
	if err != nil || !s.flavor.IsMariaDB() {
		return stored, err
	}
	if s.position, err = clone.MaxPosition(s.position, stored.String()); err != nil {
		return stored, err
	}
	if s.state, err = clone.StateAt(s.state, s.position); err != nil {
		return stored, err
	}
	if err := s.db.Exec(ctx, s.flavor.StartFrom(s.position)...); err != nil {
		return stored, err
	}
	return s.applied(ctx)
}

func (s *scratchServer) applied(ctx context.Context) (gtid.Position, error) {
	query := "SELECT @@GLOBAL.gtid_executed"
	if s.flavor.IsMariaDB() {
		query = s.flavor.AppliedQuery()
	}
	res, err := s.db.Query(ctx, query)
	if err != nil {
		return gtid.Position{}, err
	}
	return gtid.Parse(s.flavor.Kind(), res.Text(0, 0))
}

// apply runs a relay log file and deletes it.
func (s *scratchServer) apply(ctx context.Context, f relayFile) error {
	if err := s.db.Exec(ctx, s.flavor.CreateRelayLog()...); err != nil {
		return err
	}
	// The server has listed the file in its index and closed it, so it can be replaced.
	if err := os.Rename(f.path, filepath.Join(s.DataDir(), flavor.FirstRelayLog)); err != nil {
		return err
	}
	if err := s.db.Exec(ctx, s.flavor.ApplyFirstRelayLog()...); err != nil {
		return err
	}
	for idle := 0; idle < maxIdlePolls; {
		res, err := s.db.Query(ctx, s.flavor.WaitPosition(f.end.String(), applyPollInterval))
		if err != nil {
			return err
		}
		if reached, err := s.flavor.ParseWaitResult(res.Text(0, 0)); err != nil {
			return err
		} else if reached {
			return s.db.Exec(ctx, s.flavor.StopReplication(), s.flavor.ResetReplica())
		}
		if res, err = s.db.Query(ctx, s.flavor.ReplicaStatusQuery()); err != nil {
			return err
		}
		if st := s.flavor.ParseReplicaStatus(res.Map(0)); st.Applier != nil && *st.Applier == "No" {
			// MariaDB cannot create a view on another view whose definer has no account.
			mayContinue, err := s.createDefiners(ctx, false)
			if err != nil {
				return err
			}
			if mayContinue {
				if err := s.db.Exec(ctx, s.flavor.StartApplier()); err != nil {
					return err
				}
				continue
			}
			at, _ := s.applied(ctx) // only for the message
			return rowdata.Errorf("the applier stopped after position %s: %s; restore to an earlier time or from a "+
				"later backup, and take a new backup", at, s.applierError(ctx, st))
		}
		if res, err = s.db.Query(ctx, busyAppliers); err != nil {
			return err
		}
		idle++
		if res.Text(0, 0) != "0" {
			idle = 0
		}
	}
	return fmt.Errorf("%w %s", errNotReached, f.end)
}

// applierError returns the reason why the applier has stopped. MySQL reports only a summary in the
// replica status.
func (s *scratchServer) applierError(ctx context.Context, st flavor.ReplicaStatus) rowdata.Text {
	cause := wire.MySQLError{Errno: errno.Unknown, Message: "the server gives no reason"}
	if st.LastSQLErrno != nil && *st.LastSQLErrno <= math.MaxUint16 {
		cause.Errno = uint16(*st.LastSQLErrno)
	}
	if res, err := s.db.Query(ctx, s.flavor.ApplierErrorsQuery()); err == nil {
		for i := range res.Rows {
			cause.Message = cmp.Or(res.Map(i)["Last_SQL_Error"], cause.Message)
		}
	}
	return rowdata.Message(&cause)
}

// relayWriter converts segments to relay log files. It omits the transactions that the backup has,
// and those after the cut.
type relayWriter struct {
	dir    string
	recipe *recipe
	log    backup.Log
	// position and state describe the data once everything written so far is applied.
	position gtid.Position
	state    string
	// awaitsFiles is true until the writer has sent the marker for filesPosition.
	awaitsFiles   bool
	filesPosition gtid.Position

	file *os.File
	out  *bufio.Writer
	// source is the binlog file of the events in file. Their sequence numbers, by which MySQL
	// applies in parallel, start again in each binlog file.
	source          string
	bytes, segments int
}

func (w *relayWriter) run(ctx context.Context, files chan<- relayFile) error {
	defer func() {
		if w.file != nil {
			w.file.Close()
		}
	}()
	if err := w.markFiles(ctx, files); err != nil {
		return err
	}
	if err := w.log.Each(ctx, w.recipe.start.Segments, func(ref backup.SegmentRef, s *backupv1.Segment) error {
		if s.GetFile() != w.source || w.bytes >= maxRelayBytes {
			if err := w.finish(ctx, files); err != nil {
				return err
			}
		}
		w.segments++
		txns := s.GetTransactions()
		if c := w.recipe.cut; c != nil && ref.Seq == c.GetEnd().GetSeq() {
			txns = txns[:min(len(txns), int(c.GetEnd().GetIndex()))]
		}
		if w.awaitsFiles {
			if err := w.add(ctx, ref, s, txns[:w.countBeforeFiles(s, len(txns))]); err != nil {
				return err
			}
			if err := w.markFiles(ctx, files); err != nil {
				return err
			}
		}
		return w.add(ctx, ref, s, txns) // it skips those that the data has by now
	}); err != nil {
		return err
	}
	if w.awaitsFiles {
		return errLogMissing(w.recipe.shard)
	}
	return w.finish(ctx, files)
}

// finish closes the open file, if there is one, and sends it.
func (w *relayWriter) finish(ctx context.Context, files chan<- relayFile) error {
	if w.file == nil {
		return nil
	}
	f := relayFile{path: w.file.Name(), end: w.position, segments: w.segments}
	err := errors.Join(w.out.Flush(), w.file.Close())
	w.file = nil
	if err != nil {
		return err
	}
	return send(ctx, files, f)
}

func send(ctx context.Context, files chan<- relayFile, f relayFile) error {
	select {
	case files <- f:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// markFiles sends the marker for filesPosition if the transactions so far have just reached it.
func (w *relayWriter) markFiles(ctx context.Context, files chan<- relayFile) error {
	if !w.awaitsFiles || !backup.Covers(w.position, w.filesPosition) {
		return nil
	}
	w.awaitsFiles = false
	if err := w.finish(ctx, files); err != nil {
		return err
	}
	return send(ctx, files, relayFile{})
}

// countBeforeFiles returns how many of a segment's transactions lead to filesPosition, but at most
// limit.
func (w *relayWriter) countBeforeFiles(s *backupv1.Segment, limit int) int {
	return sort.Search(limit, func(n int) bool {
		position, err := backup.PositionAt(s, n)
		return err == nil && backup.Covers(position, w.filesPosition) // add reports the error
	})
}

// add appends those of txns that the data lacks. txns is a prefix of the segment's transactions.
func (w *relayWriter) add(
	ctx context.Context, ref backup.SegmentRef, s *backupv1.Segment, txns []*backupv1.Transaction,
) error {
	from, err := backup.PositionAt(s, 0)
	if err != nil {
		return w.log.Damaged(ref, err)
	}
	if !backup.Covers(w.position, from) {
		return w.log.Damaged(ref, fmt.Errorf("it starts at position %q, but the data is at %q", from, w.position))
	}
	window := &windowWriter{}
	contained := gtid.Compare(w.position, from) != gtid.Equal // the backup may end inside this segment
	for i, t := range txns {
		if contained {
			one, err := backup.ParsePosition(s.GetFlavor(), t.GetGtid())
			if err != nil {
				return w.log.Damaged(ref, err)
			}
			if contained = backup.Covers(w.position, one); contained {
				window.skip += t.GetSize()
				continue
			}
		}
		window.keep += t.GetSize()
		if w.position.Flavor() == gtid.MariaDB && (i+1 == len(txns) || !sameOrigin(t, txns[i+1])) {
			if w.state, err = clone.StateAt(w.state, t.GetGtid()); err != nil {
				return w.log.Damaged(ref, err)
			}
		}
	}
	if window.keep == 0 {
		return nil
	}
	end, err := backup.PositionAt(s, len(txns))
	if err == nil {
		w.position, err = w.position.Union(end)
	}
	if err != nil {
		return w.log.Damaged(ref, err)
	}
	if err := w.open(s); err != nil {
		return err
	}
	w.bytes, window.to = w.bytes+int(window.keep), w.out
	if err := w.log.CopyEvents(ctx, window, ref, s); err != nil {
		return err
	}
	if window.keep > 0 {
		return w.log.Damaged(ref, errors.New("it has fewer events than its index lists"))
	}
	return nil
}

// sameOrigin reports whether two MariaDB transactions have the same domain and server.
func sameOrigin(a, b *backupv1.Transaction) bool {
	x, errX := gtid.ParseTriple(a.GetGtid())
	y, errY := gtid.ParseTriple(b.GetGtid())
	if errX != nil || errY != nil {
		return false
	}
	return x.Domain == y.Domain && x.Server == y.Server
}

// open starts a file for a segment's events unless one is open.
func (w *relayWriter) open(s *backupv1.Segment) (err error) {
	if w.file != nil {
		return nil
	}
	if w.file, err = os.CreateTemp(w.dir, "replay-"); err != nil {
		return err
	}
	w.out = bufio.NewWriterSize(w.file, copyBufferBytes)
	w.source = s.GetFile()
	w.bytes = 0
	_, err = w.out.WriteString(binlog.Magic + string(s.GetFormat()))
	return err
}

// windowWriter discards skip bytes, passes on the next keep bytes and discards the rest.
type windowWriter struct {
	to         io.Writer
	skip, keep uint64
}

func (w *windowWriter) Write(p []byte) (int, error) {
	skipped := min(w.skip, uint64(len(p)))
	kept := min(w.keep, uint64(len(p))-skipped)
	w.skip, w.keep = w.skip-skipped, w.keep-kept
	_, err := w.to.Write(p[skipped : skipped+kept])
	return len(p), err
}
