package events

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

const (
	// maxScanBytes and scanTimeout limit a search of the binlog.
	maxScanBytes = 4 << 30
	scanTimeout  = 10 * time.Minute
	// pageEvents is the number of binlog events per query. MariaDB blocks commits during the query.
	pageEvents = 500
	// maxFiles bounds the list of binlog files, whose newest come last.
	maxFiles = 1 << 20
	// maxStatements limits the statements that are kept of one file. The newest are kept.
	maxStatements = 100_000
)

// traceBinlog advances the traces through the server's binlog, newest file first. It reads over
// SQL, which also works for adopted servers and encrypted binlogs.
func traceBinlog(ctx context.Context, db *dba.DB, traces []*trace) error {
	ctx, cancel := context.WithTimeout(ctx, scanTimeout)
	defer cancel()
	var files *dba.Result
	err := db.Session(ctx, func(c *dba.Conn) (err error) {
		files, err = c.Query(ctx, "SHOW BINARY LOGS", maxFiles)
		return err
	})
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
		statements, err := readStatements(ctx, db, files.Text(i, 0))
		if err != nil {
			return err
		}
		for _, s := range slices.Backward(statements) {
			for _, t := range traces {
				t.undo(s)
			}
		}
	}
	return nil
}

// readStatements returns the event statements in a binlog file, oldest first.
func readStatements(ctx context.Context, db *dba.DB, file string) (out []statement, err error) {
	const posColumn, typeColumn, endColumn, infoColumn = 1, 2, 4, 5
	for from := "4"; ; {
		res, err := db.Query(ctx, fmt.Sprintf("SHOW BINLOG EVENTS IN %s FROM %s LIMIT %d",
			value.String(file), from, pageEvents))
		if err != nil {
			return nil, err
		}
		for i := range res.Rows {
			info := res.Text(i, infoColumn)
			if !strings.HasPrefix(res.Text(i, typeColumn), "Query") ||
				!strings.Contains(strings.ToUpper(info), "EVENT") {
				continue
			}
			if s, ok := parseStatement(info); ok {
				out = append(out[max(0, len(out)-maxStatements):], s)
			}
		}
		if len(res.Rows) < pageEvents {
			return out, nil
		}
		// MariaDB 11.4 and later report no end position within a transaction.
		if from = res.Text(len(res.Rows)-1, endColumn); from == "0" {
			from = res.Text(len(res.Rows)-1, posColumn)
		}
	}
}
