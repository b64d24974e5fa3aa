package tally

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// serverLog reads the general query log and the binlog of one server.
type serverLog struct {
	name     string
	conn     *client.Conn
	flavor   *flavor.Flavor
	serverID string
	restore  string // the statement that restores the log settings

	// The ends of the logs when the measurement started.
	entries      string
	file, offset string
}

func openLog(ctx context.Context, s Server) (_ *serverLog, err error) {
	l := &serverLog{name: s.Name}
	if l.conn, err = client.Dial(ctx, s.Login); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			_ = l.conn.Close() // the first error is the one to report
		}
	}()
	if l.flavor, _, err = flavor.Detect(l.conn.ServerVersion()); err != nil {
		return nil, err
	}
	row, err := l.queryRow(ctx, "SELECT @@server_id, @@log_output, @@general_log")
	if err != nil {
		return nil, err
	}
	l.serverID = row[0].String()
	l.restore = "SET GLOBAL general_log = " + row[2].String() + ", GLOBAL log_output = " + value.String(row[1].String())
	// Only the table names the account of each statement. Emptying it must not reach the binlog.
	return l, l.conn.ExecAll(ctx, l.flavor.NoBinlog(), "SET GLOBAL general_log = OFF, GLOBAL log_output = 'TABLE'")
}

func (l *serverLog) close(ctx context.Context) error {
	// A MySQL replica refuses this. The remaining entries only cost time, because start skips them.
	_, _ = l.conn.Exec(ctx, "TRUNCATE TABLE mysql.general_log")
	_, err := l.conn.Exec(ctx, l.restore)
	return errors.Join(err, l.conn.Close())
}

func (l *serverLog) queryRow(ctx context.Context, sql string) ([]client.Value, error) {
	_, rows, err := l.conn.QueryAll(ctx, sql)
	if err == nil && len(rows) != 1 {
		err = fmt.Errorf("%d rows instead of one", len(rows))
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", sql, err)
	}
	return rows[0], nil
}

func (l *serverLog) start(ctx context.Context) error {
	count, err := l.queryRow(ctx, "SELECT COUNT(*) FROM mysql.general_log")
	if err != nil {
		return err
	}
	status, err := l.queryRow(ctx, l.flavor.BinlogStatusQuery())
	if err != nil {
		return err
	}
	l.entries = count[0].String()
	l.file, l.offset = status[0].String(), status[1].String()
	_, err = l.conn.Exec(ctx, "SET GLOBAL general_log = ON")
	return err
}

func (l *serverLog) stop(ctx context.Context) (w Work, err error) {
	if _, err := l.conn.Exec(ctx, "SET GLOBAL general_log = OFF"); err != nil {
		return w, err
	}
	// The CSV engine returns the rows in the order in which they were appended.
	_, rows, err := l.conn.QueryAll(ctx, "SELECT thread_id, user_host, command_type, argument FROM mysql.general_log "+
		"LIMIT "+l.entries+", 18446744073709551615")
	if err != nil {
		return w, err
	}
	entries := make([]entry, len(rows))
	for i, row := range rows {
		id, err := strconv.ParseUint(row[0].String(), 10, 64)
		if err != nil {
			return w, err
		}
		entries[i] = entry{connection: id, userHost: row[1].String(), command: row[2].String(), text: row[3].String()}
	}
	w = gatewayWork(entries, l.flavor.IsMariaDB())
	w.Server = l.name
	w.Commits, err = l.commits(ctx)
	return w, err
}

// commits returns the server's own transactions since start.
func (l *serverLog) commits(ctx context.Context) (commits []Commit, _ error) {
	_, files, err := l.conn.QueryAll(ctx, "SHOW BINARY LOGS")
	if err != nil {
		return nil, err
	}
	first := slices.IndexFunc(files, func(row []client.Value) bool { return row[0].String() == l.file })
	if first < 0 {
		return nil, fmt.Errorf("the binlog file %s was purged during the measurement", l.file)
	}
	var changesMore bool // the last transaction does more than delete commit decisions
	for i, file := range files[first:] {
		sql := "SHOW BINLOG EVENTS IN " + value.String(file[0].String())
		if i == 0 {
			sql += " FROM " + l.offset
		}
		_, events, err := l.conn.QueryAll(ctx, sql)
		if err != nil {
			return nil, err
		}
		for _, event := range events {
			kind, origin, info := event[2].String(), event[3].String(), event[5].String()
			if origin != l.serverID {
				continue
			}
			if kind == "Gtid" || kind == "Anonymous_Gtid" {
				commits = append(commits, Commit{})
				changesMore = false
			}
			if len(commits) == 0 {
				continue
			}
			last := &commits[len(commits)-1]
			switch {
			case kind == "Table_map": // the description is "table_id: 18 (shop.orders)"
				_, table, _ := strings.Cut(strings.TrimSuffix(info, ")"), "(")
				if !slices.Contains(last.Tables, table) {
					last.Tables = append(last.Tables, table)
				}
				changesMore = changesMore || table != flavor.Sidecar+".decision"
				switch table {
				case flavor.Sidecar + ".heartbeat", flavor.Sidecar + ".cascaded", flavor.Sidecar + ".cascading_key":
					last.Kind = Background
				}
			// MariaDB appends _v1 to these names.
			case strings.HasPrefix(kind, "Write_rows"), strings.HasPrefix(kind, "Update_rows"):
				changesMore = true
			case kind == "Xid" && !changesMore:
				last.Kind = Background
			}
		}
	}
	return commits, nil
}
