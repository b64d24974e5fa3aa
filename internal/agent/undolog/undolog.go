// Package undolog finds transactions in a primary's binlog, and reads their row images for
// "pelorus undo". It keeps no index and does nothing between requests: the modification times of
// the small binlog files lead to a transaction. See docs/design/undo.md.
package undolog

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/cascades"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const (
	// maxReaders limits the requests that read the binlog at once. Others wait.
	maxReaders = 2
	// readAheadBytes is also about the size of a message with images.
	readAheadBytes = 2 << 20
)

// Config configures a Service.
type Config struct {
	// Shard is "keyspace/shard".
	Shard string
	// Dial opens an administrative session on the local server.
	Dial func(ctx context.Context) (*client.Conn, error)
	// DialPrimary opens a session on the primary of a "keyspace/shard", with its stream account.
	DialPrimary func(ctx context.Context, shard, password string) (*client.Conn, error)
	// ReaderID returns a new server ID for a binlog reader.
	ReaderID func() uint32
	// Describe returns the current definition of a table, or nil if it does not exist.
	Describe func(ctx context.Context, database, table string) (*move.Table, error)
	// VSchemas returns the present vschemas, which have the remote foreign keys.
	VSchemas func(ctx context.Context) (*vschema.Cluster, error)
	// Cascades supplies the rows that the binlog omits.
	Cascades *cascades.Service
}

// Service implements AgentUndoService.
type Service struct {
	cfg     Config
	readers chan struct{}
}

// New creates a Service.
func New(cfg Config) *Service { return &Service{cfg: cfg, readers: make(chan struct{}, maxReaders)} }

// connect opens the connection of a request, which release closes. If queues is true, the request
// first waits until it is one of at most maxReaders.
func (s *Service) connect(ctx context.Context, queues bool) (conn *client.Conn, release func(), err error) {
	leave := func() {}
	if queues {
		select {
		case s.readers <- struct{}{}:
			leave = func() { <-s.readers }
		case <-ctx.Done():
			return nil, nil, ctx.Err()
		}
	}
	if conn, err = s.cfg.Dial(ctx); err != nil {
		leave()
		return nil, nil, err
	}
	return conn, func() {
		conn.Close()
		leave()
	}, nil
}

// isUserTable reports whether clients write a table in one of the databases.
func isUserTable(t *event.Table, databases map[string]string) bool {
	isInternal := strings.HasPrefix(t.Name, reserved.HelperTablePrefix) || reserved.IsIndexTable(t.Name)
	return databases[t.Database] != "" && !isInternal
}

// file is a binlog file with the period in which the server wrote it.
type file struct {
	path        string
	end         event.Coordinates
	first, last time.Time
}

// listFiles returns the server's binlog files, oldest first. first is zero for the oldest.
func listFiles(ctx context.Context, conn *client.Conn) ([]file, error) {
	_, base, err := conn.QueryAll(ctx, "SELECT @@log_bin_basename")
	if err != nil {
		return nil, err
	}
	_, rows, err := conn.QueryAll(ctx, "SHOW BINARY LOGS")
	if err != nil {
		return nil, err
	}
	var files []file
	for i, row := range rows {
		f := file{path: filepath.Join(filepath.Dir(base[0][0].String()), row[0].String())}
		f.end.File = row[0].String()
		if f.end.Offset, err = strconv.ParseUint(row[1].String(), 10, 64); err != nil {
			return nil, fmt.Errorf("parse the size of binlog %s: %w", f.end.File, err)
		}
		info, err := os.Stat(f.path)
		if isOpen := i == len(rows)-1; errors.Is(err, os.ErrNotExist) && !isOpen { // just purged
			continue
		}
		if err != nil {
			return nil, connect.NewError(connect.CodeFailedPrecondition,
				fmt.Errorf("the agent must be able to read its server's binlog files: %w", err))
		}
		f.last = info.ModTime()
		if len(files) > 0 {
			f.first = files[len(files)-1].last
		}
		files = append(files, f)
	}
	return files, nil
}

// start returns the GTID position before the file's first transaction, and when it was created.
func (f file) start(mariaDB bool) (gtid.Position, time.Time, error) {
	opened, err := os.Open(f.path)
	if err != nil {
		return gtid.Position{}, time.Time{}, err
	}
	defer opened.Close()
	head, err := binlog.ReadHead(opened)
	if err != nil {
		return gtid.Position{}, time.Time{}, fmt.Errorf("read %s: %w", f.path, err)
	}
	header := make([]byte, event.HeaderSize)
	if _, err := opened.ReadAt(header, int64(len(binlog.Magic))); err != nil {
		return gtid.Position{}, time.Time{}, err
	}
	created := time.Unix(int64(event.ParseHeader(header).Time), 0)
	if !mariaDB {
		return gtid.FromSet(head.Before), created, nil
	}
	tracker := tailer.NewTracker(gtid.FromDomains(nil))
	for _, last := range head.State { // the newest of each domain comes last
		tracker.Add(tailer.ID{Triple: last})
	}
	position, err := tracker.Position()
	return position, created, err
}

// errEnough ends a scan early.
var errEnough = errors.New("the scan has what it needs")

// scan passes the transactions from cfg.From to end to visit, which may return errEnough. A large
// transaction that has rolled back some of its rows makes it call restart and begin again.
func scan[T any](
	ctx context.Context, s *Service, cfg tailer.Config[T], end event.Coordinates,
	visit func(*tailer.Txn[T]) error, restart func() error,
) error {
	cfg.Dial = s.cfg.Dial
	cfg.ReadAhead = readAheadBytes
	for {
		cfg.ServerID = s.cfg.ReaderID()
		tl, err := tailer.Open(ctx, cfg)
		if err != nil {
			return err
		}
		tl.StopAt(&end)
		err = tl.CatchUpTo(ctx, end, func(ctx context.Context) error {
			txns, err := tl.Next(ctx)
			for i := 0; i < len(txns) && err == nil; i++ {
				err = visit(&txns[i])
			}
			return err
		})
		tl.Close()
		rollback, again := errors.AsType[*tailer.RollbackError](err)
		if errors.Is(err, errEnough) {
			return nil
		}
		if !again {
			return err
		}
		cfg.RolledBack = slices.Concat(cfg.RolledBack, rollback.Ranges)
		if err := restart(); err != nil {
			return err
		}
	}
}
