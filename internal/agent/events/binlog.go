package events

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	binlog "github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

const (
	// maxScanBytes and scanTimeout limit a search of the binlog.
	maxScanBytes = 4 << 30
	scanTimeout  = 10 * time.Minute
	// maxFiles bounds the list of binlog files, whose newest come last.
	maxFiles = 1 << 20
	// maxStatements limits the statements that are kept of one file. The newest are kept.
	maxStatements = 100_000
)

// searchBinlog traces each event through the server's binlog, newest file first.
func (m *Manager) searchBinlog(ctx context.Context, events []*event) ([]*trace, error) {
	ctx, cancel := context.WithTimeout(ctx, scanTimeout)
	defer cancel()
	var traces []*trace
	err := m.cfg.DB.Session(ctx, func(c *dba.Conn) error {
		names, err := newNameReader(ctx, c)
		if err != nil {
			return err
		}
		for _, e := range events {
			spelled, err := names.spell(ctx, e.name)
			if err != nil {
				return err
			}
			traces = append(traces, &trace{name: spelled, altered: e.altered})
		}
		return m.advance(ctx, c, names, traces)
	})
	if err != nil {
		return nil, fmt.Errorf("search the binlog for the status of events: %w", err)
	}
	return traces, nil
}

// advance moves the traces back until all are done, or the search has reached a limit.
func (m *Manager) advance(ctx context.Context, c *dba.Conn, names nameReader, traces []*trace) error {
	files, err := c.Query(ctx, "SHOW BINARY LOGS", maxFiles)
	if err != nil {
		return err
	}
	open := func(t *trace) bool { return !t.done }
	var scanned int64
	for i := len(files.Rows) - 1; i >= 0 && scanned < maxScanBytes && slices.ContainsFunc(traces, open); i-- {
		size, err := strconv.ParseInt(files.Text(i, 1), 10, 64)
		if err != nil {
			return fmt.Errorf("parse the size of %s: %w", files.Text(i, 0), err)
		}
		scanned += size
		statements, err := m.readStatements(ctx, names, files.Text(i, 0))
		// The file has just been purged, or is from before the server had GTIDs.
		if errors.Is(err, dump.ErrPurged) || errors.Is(err, dump.ErrDiverged) {
			return nil
		} else if err != nil {
			return err
		}
		for _, s := range slices.Backward(statements) {
			for _, t := range traces {
				t.undo(s)
			}
		}
		if len(statements) >= maxStatements { // one that is missing may override those of older files
			return nil
		}
	}
	return nil
}

// readStatements returns the statements in a binlog file that affect events, oldest first. It uses
// the replication protocol, which also works for adopted servers and encrypted binlogs. Unlike SHOW
// BINLOG EVENTS, that gives each statement's time, sql_mode and character set.
func (m *Manager) readStatements(ctx context.Context, names nameReader, file string) (out []statement, _ error) {
	const firstOffset = 4
	err := m.cfg.DB.Session(ctx, func(c *dba.Conn) error {
		isMariaDB := c.Client().IsMariaDB()
		end, err := dump.End(ctx, c.Client())
		if err != nil {
			return err
		}
		stream, err := dump.Open(ctx, c.Client(), dump.Config{
			StartAt: binlog.Coordinates{File: file, Offset: firstOffset}, ServerID: m.cfg.ReaderID(), KeepPartial: true,
		})
		if err != nil {
			return err
		}
		defer stream.Close()
		for {
			e, err := stream.Next()
			if err != nil {
				return err
			}
			if query, ok := e.Body.(*binlog.Query); ok {
				charset := cmp.Or(names.charsets[strconv.Itoa(int(query.Client))], "utf8mb4")
				mode := tailer.Statement{Session: *query, MariaDB: isMariaDB}.Mode()
				mode.Space = parse.SpaceOf(charset)
				if x := parseHeader(query.Text, mode); x != nil {
					s, err := statementOf(x, func(n parse.TableName) (spelling, error) {
						return names.read(ctx, n, charset, string(query.Database))
					})
					if err != nil {
						return err
					}
					s.time = fmt.Sprint(e.Time)
					out = append(out[max(0, len(out)+1-maxStatements):], s)
				}
			}
			if at := stream.Coordinates(); at.File != file || !at.Before(end) {
				return nil
			}
		}
	})
	return out, err
}
