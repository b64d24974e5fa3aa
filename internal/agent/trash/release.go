package trash

import (
	"cmp"
	"context"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

const (
	// passInterval is the time between two looks at the records in memory, which cost no statement.
	passInterval = time.Second
	// retryInterval is the pause after a failure.
	retryInterval = 10 * time.Second
	// minAge protects the tables of a statement that may still fail and need them back.
	minAge = 2 * time.Minute
	// The agent releases tables early to keep reservedBytes free, or one part in reservedShare of a
	// small disk. That is more than package binlogs keeps free, so the trash gives way first.
	reservedBytes = 4 << 30
	reservedShare = 10
	// Deleting a large file stalls the disk, on each replica too. The agent drops tablesPerPass
	// tables at most, and then pauses for a second for each bytesPerSecond that they had.
	tablesPerPass  = 20
	bytesPerSecond = 256 << 20
)

// Bytes returns the size of the shard's kept tables. It is 0 unless the tablet is the primary.
func (s *Service) Bytes() (total uint64) {
	for _, r := range s.recentSummaries() {
		total += bytesOf(r)
	}
	return total
}

func (s *Service) recentSummaries() []*tabletv1.TrashRecord {
	if summaries := s.summaries.Load(); summaries != nil {
		return *summaries
	}
	return nil
}

// DiscardTrash implements the API.
func (s *Service) DiscardTrash(
	ctx context.Context, req *connect.Request[tabletv1.DiscardTrashRequest],
) (*connect.Response[tabletv1.DiscardTrashResponse], error) {
	m := req.Msg
	return connect.NewResponse(new(tabletv1.DiscardTrashResponse)),
		s.discard(ctx, m.GetId(), m.GetDatabase(), m.GetOnlyRestored())
}

func (s *Service) discard(ctx context.Context, id, database string, onlyRestored bool) error {
	return s.change(ctx, database, func(ctx context.Context, c server) error {
		r, err := c.load(ctx, id, database)
		if err != nil || r == nil {
			return err
		}
		r.Tables = slices.DeleteFunc(r.Tables, func(t *tabletv1.KeptTable) bool { return t.GetDestination().GetDone() })
		hasMore := slices.ContainsFunc(r.Tables, func(t *tabletv1.KeptTable) bool { return t.Problem == nil })
		r.Discarded = new(r.GetDiscarded() || !onlyRestored || !hasMore)
		return c.save(ctx, r)
	})
}

// Run releases the space of kept tables while the tablet is the primary, until ctx is done.
func (s *Service) Run(ctx context.Context) {
	var records []*tabletv1.TrashRecord
	// readIn is the term in which records was read. Only this agent changes them during its term.
	var readIn uint64
	var pausedUntil time.Time
	// A test suite adds entries much faster than one for each passInterval.
	var hasBacklog bool
	for hasBacklog && ctx.Err() == nil || retry.Tick(ctx, passInterval) == nil {
		hasBacklog = false
		term := s.cfg.Term()
		if term == 0 {
			readIn = 0
			s.summaries.Store(nil)
			continue
		}
		// The records may have their times from another primary, or from before a restart.
		if term != readIn {
			s.cfg.ClockSteps.Doubt()
		}
		if s.hasChanged.Swap(false) || term != readIn {
			var err error
			if records, err = s.reload(ctx, term != readIn); err != nil {
				s.cfg.Log.Warn("trash_not_read", "error", err)
				readIn = 0
				_ = retry.Sleep(ctx, retryInterval) // the loop notices the end of ctx
				continue
			}
			readIn = term
		}

		isShort := isShortOfSpace(s.cfg.Status().GetServer())
		r, reason := nextToRelease(records, s.cfg.ClockSteps.Now, isShort)
		if r == nil || time.Now().Before(pausedUntil) && !isShort {
			continue
		}
		released, err := s.release(ctx, r, reason)
		pausedUntil = time.Now().Add(time.Duration(released/bytesPerSecond) * time.Second)
		hasBacklog = err == nil && len(records) > maxRecords
		if err != nil {
			s.cfg.Log.Warn("trash_not_released", "id", r.GetId(), "error", err)
		}
		// The status needs a moment to show the space that has become free.
		if err != nil || reason == diskShort {
			_ = retry.Sleep(ctx, retryInterval)
		}
	}
}

// reload returns the summaries of all records. In a new term, it also finishes the restores that
// have been interrupted, whose tables may lack their triggers and foreign keys.
func (s *Service) reload(ctx context.Context, isNewTerm bool) (records []*tabletv1.TrashRecord, _ error) {
	reading, cancel := context.WithTimeout(ctx, workTimeout)
	defer cancel()
	if err := s.session(reading, func(c server) (err error) {
		records, err = c.read(reading, "summary", "TRUE")
		return err
	}); err != nil {
		return nil, err
	}
	for _, summary := range records {
		if !isNewTerm || summary.GetDiscarded() || !slices.ContainsFunc(summary.GetTables(), isUnfinished) {
			continue
		}
		database := summary.GetDatabase().GetName()
		if err := s.change(ctx, database, func(ctx context.Context, c server) error {
			r, err := c.load(ctx, summary.GetId(), database)
			if err != nil || r == nil {
				return err
			}
			_, err = c.restoreTables(ctx, r) // attach has logged the warnings
			return err
		}); err != nil {
			s.cfg.Log.Warn("restore_not_finished", "id", summary.GetId(), "error", err,
				"hint", "see pelorus workflow list")
		}
	}
	s.summaries.Store(&records)
	return records, nil
}

// isShortOfSpace is false if the free space is unknown, as it is for an adopted server.
func isShortOfSpace(server *tabletv1.ServerStatus) bool {
	if server == nil || server.DiskFreeBytes == nil || server.DiskTotalBytes == nil {
		return false
	}
	return server.GetDiskFreeBytes() < min(reservedBytes, server.GetDiskTotalBytes()/reservedShare)
}

// adjustExpiry postpones the expiry of a new record by as much as this host's clock is ahead of the
// control node's, which has set the record's times.
func adjustExpiry(r *tabletv1.TrashRecord, now time.Time) {
	// A smaller difference may be the duration of the request.
	const minLead = time.Minute
	if lead := now.Sub(r.GetTime().AsTime()); r.Time != nil && lead > minLead {
		r.Expires = timestamppb.New(r.GetExpires().AsTime().Add(lead))
	}
}

// The reasons for a release.
const (
	discarded = "discarded"
	expired   = "expired"
	diskShort = "the disk runs short"
	tooMany   = "the shard has too many entries"
)

// nextToRelease returns the record whose tables must be dropped now, or nil. timeFor returns the
// time by which to judge whether a period is over.
func nextToRelease(
	records []*tabletv1.TrashRecord, timeFor func(period time.Duration) time.Time, isShort bool,
) (_ *tabletv1.TrashRecord, reason string) {
	now := timeFor(minAge)
	var due *tabletv1.TrashRecord
	for _, r := range records {
		if r.GetDiscarded() {
			return r, discarded
		}
		expires := r.GetExpires().AsTime()
		period := expires.Sub(r.GetTime().AsTime())
		if isReleasable(r, now) && !timeFor(period).Before(expires) {
			due = cmp.Or(due, r)
		}
	}
	if due != nil {
		return due, expired
	}
	if isShort {
		if r := victim(records, bytesOf, now); r != nil {
			return r, diskShort
		}
	}
	if len(records) > maxRecords {
		if r := victim(records, countOf, now); r != nil {
			return r, tooMany
		}
	}
	return nil, ""
}

// release drops some tables of a record, and the record after the last. It returns their size.
func (s *Service) release(ctx context.Context, r *tabletv1.TrashRecord, reason string) (bytes uint64, _ error) {
	ctx, cancel := context.WithTimeout(ctx, workTimeout)
	defer cancel()
	defer s.hasChanged.Store(true)
	if reason != discarded {
		log := s.cfg.Log.Warn
		if reason == expired {
			log = s.cfg.Log.Info
		}
		log("trash_released", "id", r.GetId(), "database", r.GetDatabase().GetName(), "user", r.GetUser(),
			"reason", reason)
		// No restore may find a part of the tables.
		if err := s.discard(ctx, r.GetId(), r.GetDatabase().GetName(), false); err != nil {
			return 0, err
		}
	}
	sizes := map[string]uint64{}
	for _, t := range r.GetTables() {
		sizes[t.GetName()] = t.GetBytes()
	}
	err := s.session(ctx, func(c server) error {
		var names []string
		err := c.EachRow(ctx, "SHOW TABLES FROM "+value.Ident(holdingDatabase(r)),
			func(row []string) { names = append(names, row[0]) })
		if err != nil && !errno.Is(err, errno.NoSuchDatabase) {
			return err
		}
		for i, name := range names {
			if i == tablesPerPass || bytes >= bytesPerSecond {
				return nil
			}
			if err := c.write(ctx, "DROP TABLE IF EXISTS "+table{holdingDatabase(r), name}.sql()); err != nil {
				return err
			}
			bytes += sizes[name]
		}
		return c.remove(ctx, r)
	})
	return bytes, err
}

// remove drops the databases of a record, and then deletes it.
func (c server) remove(ctx context.Context, r *tabletv1.TrashRecord) error {
	for _, name := range []string{trialDatabase(r), spareDatabase(r), holdingDatabase(r)} {
		// An account without privileges on the name cannot have created the database.
		err := c.write(ctx, unseen+"DROP DATABASE IF EXISTS "+value.Ident(name))
		if err != nil && !errno.Is(err, errno.DatabaseAccessDenied) {
			return err
		}
	}
	return c.write(ctx, "DELETE FROM "+recordTable+" WHERE "+keyOf(r.GetId(), r.GetDatabase().GetName()))
}
