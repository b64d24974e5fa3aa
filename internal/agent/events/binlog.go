package events

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

const (
	// maxScanFiles and scanTimeout limit a search of the binlog.
	maxScanFiles = 4
	scanTimeout  = 10 * time.Minute
	// pageEvents is the number of binlog events per query. MariaDB blocks commits during the query.
	pageEvents = 500
	// maxStatements limits the statements that are kept of one file. The newest are kept.
	maxStatements = 100_000
)

// traceBinlog advances the traces through the server's binlog, newest file first. It reads over
// SQL, which also works for adopted servers and encrypted binlogs.
func traceBinlog(ctx context.Context, db *dba.DB, traces []*trace) error {
	ctx, cancel := context.WithTimeout(ctx, scanTimeout)
	defer cancel()
	files, err := db.Query(ctx, "SHOW BINARY LOGS")
	if err != nil {
		return err
	}
	open := func(t *trace) bool { return !t.done }
	for i := len(files.Rows) - 1; i >= max(0, len(files.Rows)-maxScanFiles) && slices.ContainsFunc(traces, open); i-- {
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
