// Package trash keeps the tables that DROP and TRUNCATE remove, on the server of a primary. It
// copies or moves them into holding databases, brings them back, and drops them when they expire or
// the disk runs short. All of its state is on the server and replicates. See docs/design/trash.md.
package trash

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"log/slog"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/hostpause"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

const (
	// workTimeout limits the work of one call, which goes on after its caller has left.
	workTimeout = 10 * time.Minute
	// lockStripes is the number of databases on which the agent can work at once.
	lockStripes = 8

	// sessionSQL makes a session independent of the server's defaults. A statement that waits for a
	// metadata lock blocks all other users of its table, so the wait is short. Without the checks,
	// adding a foreign key reads no rows. The sql_mode and the time zone let a copy store every
	// value unchanged. Under NO_ENGINE_SUBSTITUTION, a MariaDB server that enforces InnoDB refuses
	// CREATE TABLE ... LIKE for any partitioned table.
	sessionSQL = "SET NAMES utf8mb4, autocommit = 1, foreign_key_checks = 0, time_zone = '+00:00', " +
		"sql_mode = 'NO_ENGINE_SUBSTITUTION,NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES', " +
		"/*M! sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES', */ " +
		"lock_wait_timeout = 3, sql_quote_show_create = 1, sql_select_limit = 18446744073709551615, " +
		"sql_big_selects = 1 /*!80003 , information_schema_stats_expiry = 0 */ " +
		"/*!80400 , restrict_fk_on_non_standard_key = OFF */"
	recordTable = flavor.Sidecar + "." + trash.RecordTable
	// createRecordsSQL runs on first use and through the binlog, so that every replica has the
	// table before it gets a row. summary is record without its definitions.
	createRecordsSQL = "CREATE TABLE IF NOT EXISTS " + recordTable + " (id varbinary(32) NOT NULL, " +
		"db varbinary(256) NOT NULL, summary longblob NOT NULL, record longblob NOT NULL, PRIMARY KEY (id, db)) " +
		"ENGINE=InnoDB"

	// unseen starts the statements that readers of the binlog must ignore. Together with the user's
	// statement, which follows them, they have the effect of that statement alone.
	unseen = marker.RelatedComment + "trash */ "
)

// Config configures a Service.
type Config struct {
	// Admin returns a new pool for an account that can name any definer.
	Admin func() *dba.DB
	// Term returns the shard's term while the tablet is its writable primary, and otherwise 0.
	Term func() uint64
	// Status returns the tablet's latest status, or nil.
	Status func() *tabletv1.FullStatus
	// ClockSteps has the jumps of the host's clock, which must not age an entry. It may be nil.
	ClockSteps *hostpause.Steps
	Log        *slog.Logger
}

// Service implements AgentTrashService. It is safe for concurrent use.
type Service struct {
	cfg Config
	// locks orders the work on one database.
	locks [lockStripes]chan struct{}
	// hasChanged tells Run to read the records again.
	hasChanged atomic.Bool
	// summaries has the records that Run has read last. It is nil unless the tablet is the primary.
	summaries atomic.Pointer[[]*tabletv1.TrashRecord]
}

// New returns a Service. It releases no space until Run is called.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg}
	for i := range s.locks {
		s.locks[i] = make(chan struct{}, 1)
	}
	return s
}

// server is a session on the primary.
type server struct {
	*dba.Conn
	pool *dba.DB
	log  *slog.Logger
	// isShort is true if the disk has no room for copies.
	isShort bool
}

func (s *Service) session(ctx context.Context, f func(server) error) error {
	if s.cfg.Term() == 0 {
		return connect.NewError(connect.CodeUnavailable, errors.New("the server is not a writable primary"))
	}
	pool := s.cfg.Admin()
	defer pool.Close()
	return pool.Session(ctx, func(c *dba.Conn) error {
		ddlnote.Hide(c.Client())
		if err := c.Exec(ctx, sessionSQL); err != nil {
			return err
		}
		return f(server{Conn: c, pool: pool, log: s.cfg.Log, isShort: isShortOfSpace(s.cfg.Status().GetServer())})
	})
}

// change runs f under the lock of a database. Once f has started, ctx no longer ends it: between
// two of its statements, a table can be without its triggers and foreign keys.
func (s *Service) change(ctx context.Context, database string, f func(context.Context, server) error) error {
	h := fnv.New32a()
	h.Write([]byte(database))
	lock := s.locks[h.Sum32()%lockStripes]
	select {
	case lock <- struct{}{}:
		defer func() { <-lock }()
	case <-ctx.Done():
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	defer s.hasChanged.Store(true)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), workTimeout)
	defer cancel()
	return s.session(ctx, func(c server) error { return f(ctx, c) })
}

// write runs statements that enter the binlog. On MariaDB, the account ignores read_only.
func (c server) write(ctx context.Context, statements ...string) error {
	for _, sql := range statements {
		isWritable, err := c.exists(ctx, "SELECT 1 FROM DUAL WHERE CONCAT(@@global.read_only) IN ('0', 'OFF')")
		if err != nil {
			return err
		}
		if !isWritable {
			return wire.Errorf(errno.OptionPrevents, "the server has become read-only")
		}
		if err := c.Exec(ctx, sql); err != nil {
			return err
		}
	}
	return nil
}

func (c server) exists(ctx context.Context, query string) (bool, error) {
	r, err := c.Query(ctx, query, 1)
	return err == nil && len(r.Rows) > 0, err
}

// isRefusal reports whether another attempt would fail in the same way.
func isRefusal(err error) bool {
	_, isCoded := errcode.Of(err)
	return isCoded || errno.Of(err) != 0 && !errno.IsTransient(err)
}

func keyOf(id, database string) string {
	return "id = " + value.String(id) + " AND db = " + value.String(database)
}

// read returns one column of the records that meet a condition.
func (c server) read(ctx context.Context, column, where string) (records []*tabletv1.TrashRecord, _ error) {
	var invalid error
	err := c.EachRow(ctx, "SELECT "+column+" FROM "+recordTable+" WHERE "+where, func(row []string) {
		record := new(tabletv1.TrashRecord)
		if err := proto.Unmarshal([]byte(row[0]), record); err != nil {
			invalid = fmt.Errorf("decode a row of %s: %w", recordTable, err)
		}
		records = append(records, record)
	})
	if errno.IsMissingTable(err) {
		return nil, nil
	}
	return records, errors.Join(err, invalid)
}

// load returns a record, or nil if there is none.
func (c server) load(ctx context.Context, id, database string) (*tabletv1.TrashRecord, error) {
	records, err := c.read(ctx, "record", keyOf(id, database))
	if err != nil || len(records) == 0 {
		return nil, err
	}
	return records[0], nil
}

func (c server) save(ctx context.Context, record *tabletv1.TrashRecord) error {
	summary, summaryErr := proto.Marshal(summaryOf(record))
	whole, err := proto.Marshal(record)
	if err := errors.Join(err, summaryErr); err != nil {
		return fmt.Errorf("encode the record of %s: %w", record.GetId(), err)
	}
	sql := fmt.Sprintf("REPLACE INTO %s (id, db, summary, record) VALUES (%s, %s, x'%x', x'%x')", recordTable,
		value.String(record.GetId()), value.String(record.GetDatabase().GetName()), summary, whole)
	err = c.write(ctx, sql)
	if errno.IsMissingTable(err) {
		return c.write(ctx, createRecordsSQL, sql)
	}
	return err
}

// summaryOf returns a record without the parts that grow with the definitions.
func summaryOf(record *tabletv1.TrashRecord) *tabletv1.TrashRecord {
	summary := proto.CloneOf(record)
	summary.Objects = nil
	summary.Vschema = nil
	for _, t := range summary.GetTables() {
		t.Definition = nil
		t.Dependents = nil
		if t.Destination != nil {
			t.Destination.Dependents = nil
		}
	}
	return summary
}

// ReadTrash implements the API.
func (s *Service) ReadTrash(
	ctx context.Context, req *connect.Request[tabletv1.ReadTrashRequest],
) (*connect.Response[tabletv1.ReadTrashResponse], error) {
	column, where := "summary", "TRUE"
	if id := req.Msg.GetId(); id != "" {
		column = "record"
		where = "id = " + value.String(id) + " OR id LIKE " + value.String(trash.CopyID(id, "%"))
	}
	resp := new(tabletv1.ReadTrashResponse)
	err := s.session(ctx, func(c server) error {
		records, err := c.read(ctx, column, where)
		for _, record := range records {
			if !record.GetDiscarded() {
				summary := summaryOf(record)
				summary.Vschema = record.Vschema
				resp.Records = append(resp.Records, summary)
			}
		}
		return err
	})
	return connect.NewResponse(resp), err
}
