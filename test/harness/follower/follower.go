// Package follower runs an ordinary server that replicates from a gateway's merged binlog, and
// compares it with the keyspace. No agent manages the server, and it enforces all keys.
package follower

import (
	"bytes"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	_ "github.com/go-sql-driver/mysql" // registers the driver

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// Timeout limits the waits for a follower. It only guards against hangs.
const Timeout = 3 * time.Minute

// ErrStopped is wrapped if replication has stopped with an error, so that waiting is useless.
var ErrStopped = errors.New("the replica has stopped")

// lastServerID keeps the followers of one process apart. A source ends a dump when another client
// has the same ID.
var lastServerID atomic.Uint32

// Follower is a running server.
type Follower struct {
	*servers.Server
	// DB has root's connections, without a default database.
	DB *sql.DB
	t  testing.TB
}

// Start starts an empty server of a flavor. binary replaces the flavor's default unless it is "".
// options are further lines for its option file.
func Start(t testing.TB, flavor, binary string, options ...string) *Follower {
	t.Helper()
	const firstServerID = 7000
	s := servers.StartWith(t, flavor, servers.Options{
		Binary: binary, ServerID: firstServerID + lastServerID.Add(1), Extra: options,
	})
	db, err := sql.Open("mysql", "root@tcp("+s.Addr+")/")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	return &Follower{Server: s, DB: db, t: t}
}

// For returns a copy of f bound to a subtest, so that failures end the subtest instead of its
// parent.
func (f *Follower) For(t testing.TB) *Follower { return &Follower{Server: f.Server, DB: f.DB, t: t} }

// Exec runs statements on the server. An error fails the test.
func (f *Follower) Exec(statements ...string) {
	f.t.Helper()
	for _, statement := range statements {
		if _, err := f.DB.ExecContext(f.t.Context(), statement); err != nil {
			f.t.Fatalf("%.200s on the replica: %v", statement, err)
		}
	}
}

// Source is a gateway, and an account with REPLICATION SLAVE.
type Source struct {
	Addr, User, Password string
	// File and Offset are where to start. Without File, the follower continues at its GTID
	// position.
	File   string
	Offset uint64
}

// Follow starts to replicate from a source, in place of any earlier one.
func (f *Follower) Follow(s Source) {
	f.t.Helper()
	host, port, err := net.SplitHostPort(s.Addr)
	if err != nil {
		f.t.Fatal(err)
	}
	options := fmt.Sprintf("SOURCE_HOST = '%s', SOURCE_PORT = %s, SOURCE_USER = %s, SOURCE_PASSWORD = %s, "+
		"SOURCE_CONNECT_RETRY = 1", host, port, value.String(s.User), value.String(s.Password))
	if s.File != "" {
		options += fmt.Sprintf(", SOURCE_LOG_FILE = '%s', SOURCE_LOG_POS = %d", s.File, s.Offset)
	}
	change := "CHANGE REPLICATION SOURCE TO " + options + ", GET_SOURCE_PUBLIC_KEY = 1, SOURCE_RETRY_COUNT = 86400"
	change += ", SOURCE_AUTO_POSITION = " + map[bool]string{true: "1", false: "0"}[s.File == ""]
	if f.Flavor == servers.MariaDB {
		change = "CHANGE MASTER TO " + strings.ReplaceAll(options, "SOURCE_", "MASTER_")
		change += ", MASTER_USE_GTID = " + map[bool]string{true: "slave_pos", false: "no"}[s.File == ""]
	}
	f.Exec("STOP REPLICA", change, "START REPLICA")
}

// Tool returns the path of a program of the server's flavor: "dump", "binlog", or "" for the
// client.
func (f *Follower) Tool(name string) string {
	if f.Flavor == servers.MariaDB {
		return strings.TrimSuffix("mariadb-"+name, "-")
	}
	return filepath.Join(filepath.Dir(f.Binary().Path), "mysql"+name)
}

// LoadDump copies databases from a gateway with the flavor's own tools, together with their
// position. Follow then continues there. The account needs the privileges for a dump.
func (f *Follower) LoadDump(ctx context.Context, from Source, databases ...string) error {
	host, port, err := net.SplitHostPort(from.Addr)
	if err != nil {
		return err
	}
	args := []string{"--no-defaults", "-h", host, "-P", port, "-u", from.User, "--password=" + from.Password,
		"--single-transaction", "--routines", "--events"}
	if f.Flavor == servers.MariaDB {
		args = append(args, "--master-data", "--gtid")
	} else {
		args = append(args, "--source-data=2", "--get-server-public-key")
	}
	var dumped, messages bytes.Buffer
	dump := exec.CommandContext(ctx, f.Tool("dump"), slices.Concat(args, []string{"--databases"}, databases)...)
	dump.Stdout = &dumped
	dump.Stderr = &messages
	if err := dump.Run(); err != nil {
		return fmt.Errorf("dump %v: %w: %s", databases, err, &messages)
	}
	load := exec.CommandContext(ctx, f.Tool(""), "--no-defaults", "-uroot", "--socket="+f.Socket)
	load.Stdin = &dumped
	if f.Flavor == servers.MariaDB {
		// The server's own GTIDs for the load would be ahead of the source's in their domain.
		load.Args = append(load.Args, "--init-command=SET sql_log_bin = 0")
	}
	if out, err := load.CombinedOutput(); err != nil {
		return fmt.Errorf("load the dump of %v: %w: %s", databases, err, out)
	}
	return nil
}

// Status returns the columns of SHOW REPLICA STATUS, by the names that MySQL 8.4 gives them.
func (f *Follower) Status(ctx context.Context) (map[string]string, error) {
	names, rows, err := query(ctx, f.DB, "SHOW REPLICA STATUS")
	if err != nil || len(rows) == 0 {
		return nil, errors.Join(errors.New("read the replica's status"), err)
	}
	modern := strings.NewReplacer("Slave", "Replica", "Master", "Source")
	status := map[string]string{}
	for i, name := range names {
		status[modern.Replace(name)] = rows[0][i]
	}
	return status, nil
}

// Check returns an error that wraps ErrStopped if either replication thread has given up.
func (f *Follower) Check(ctx context.Context) error {
	status, err := f.Status(ctx)
	if err != nil {
		return err
	}
	if status["Replica_SQL_Running"] == "No" {
		// MySQL's coordinator only points to its workers.
		_, workers, _ := query(ctx, f.DB, "SELECT last_error_message FROM "+
			"performance_schema.replication_applier_status_by_worker WHERE last_error_number <> 0")
		return fmt.Errorf("%w: %s %s", ErrStopped, status["Last_SQL_Error"], workers)
	}
	if status["Replica_IO_Running"] == "No" {
		return fmt.Errorf("%w: %s", ErrStopped, status["Last_IO_Error"])
	}
	return nil
}

// SkipTransaction lets a replica go on after the transaction at which it has stopped.
func (f *Follower) SkipTransaction(ctx context.Context) error {
	statements := []string{"STOP REPLICA", "SET GLOBAL sql_slave_skip_counter = 1", "START REPLICA"}
	if f.Flavor == servers.MySQL {
		var failed string
		err := f.DB.QueryRowContext(ctx, "SELECT applying_transaction FROM "+
			"performance_schema.replication_applier_status_by_worker WHERE last_error_number <> 0").Scan(&failed)
		if err != nil {
			return fmt.Errorf("find the transaction that has failed: %w", err)
		}
		statements = []string{
			"STOP REPLICA", "SET gtid_next = " + value.String(failed), "BEGIN", "COMMIT", "SET gtid_next = AUTOMATIC",
			"START REPLICA",
		}
	}
	conn, err := f.DB.Conn(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	for _, statement := range statements {
		if _, err := conn.ExecContext(ctx, statement); err != nil {
			return fmt.Errorf("%s on the replica: %w", statement, err)
		}
	}
	return nil
}

// Compare returns nil if the databases have the same tables, columns and rows on the server as
// through the gateway.
func (f *Follower) Compare(ctx context.Context, gateway *sql.DB, databases ...string) error {
	for _, database := range databases {
		list := "SHOW FULL TABLES FROM " + value.Ident(database)
		_, tables, err := query(ctx, gateway, list)
		if err != nil {
			return fmt.Errorf("%s through the gateway: %w", list, err)
		}
		queries := []string{list}
		for _, table := range tables {
			if table[1] != "VIEW" {
				queries = append(queries, "SELECT * FROM "+value.Ident(database)+"."+value.Ident(table[0]))
			}
		}
		for _, q := range queries {
			if err := f.CompareQuery(ctx, gateway, q); err != nil {
				return err
			}
		}
	}
	return nil
}

// CompareQuery is like Compare for the result of one query, whose order does not matter.
func (f *Follower) CompareQuery(ctx context.Context, gateway *sql.DB, q string) error {
	want, err := sortedLines(ctx, gateway, q)
	if err != nil {
		return fmt.Errorf("%s through the gateway: %w", q, err)
	}
	got, err := sortedLines(ctx, f.DB, q)
	if err != nil {
		return fmt.Errorf("%s on the replica: %w", q, err)
	}
	if slices.Equal(got, want) {
		return nil
	}
	same := 0
	for same < min(len(got), len(want)) && got[same] == want[same] {
		same++
	}
	const shown = 3
	return fmt.Errorf("%s: the replica has %d lines and the gateway %d; from the first difference on, "+
		"%.300q and %.300q",
		q, len(got), len(want), got[same:min(same+shown, len(got))], want[same:min(same+shown, len(want))])
}

// AwaitEqual waits until Compare succeeds. The test fails at once if replication stops.
func (f *Follower) AwaitEqual(gateway *sql.DB, databases ...string) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), Timeout)
	defer cancel()
	var last error
	for {
		if err := f.Check(ctx); errors.Is(err, ErrStopped) {
			f.t.Fatal(err)
		}
		err := f.Compare(ctx, gateway, databases...)
		if err == nil {
			return
		}
		if ctx.Err() == nil {
			last = err
		}
		if retry.Sleep(ctx, 200*time.Millisecond) != nil {
			status, _ := f.Status(f.t.Context()) // it only explains the failure
			f.t.Fatalf("the replica did not catch up: %v\nreceiver: %s %s", last, status["Replica_IO_State"],
				status["Last_IO_Error"])
		}
	}
}

// Change is a changed row, with the values by column. Before is nil for an insert, and After for a
// delete. NULL is the text NULL.
type Change struct {
	Database, Table string
	Before, After   map[string]string
}

// Transaction is what the server has applied in one commit.
type Transaction struct {
	Changes    []Change
	Statements []string
}

// Journal reads the server's own binlog, and so shows each commit that it has applied.
type Journal struct{ tailer *tailer.Tailer[[]Change] }

// OpenJournal starts a Journal at the present. It is closed when the test ends.
func (f *Follower) OpenJournal() *Journal {
	f.t.Helper()
	dial := func(ctx context.Context) (*client.Conn, error) {
		return client.Dial(ctx, client.Config{Network: "unix", Addr: f.Socket, User: "root"})
	}
	conn, err := dial(f.t.Context())
	if err != nil {
		f.t.Fatal(err)
	}
	defer conn.Close()
	from, err := tailer.Position(f.t.Context(), conn)
	if err != nil {
		f.t.Fatal(err)
	}
	tl, err := tailer.Open(f.t.Context(), tailer.Config[[]Change]{
		Dial: dial, From: from, ServerID: lastServerID.Add(1), Heartbeat: 100 * time.Millisecond, Decode: decode,
	})
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(tl.Close)
	return &Journal{tl}
}

// Read returns the commits since the last call.
func (j *Journal) Read(ctx context.Context) (list []Transaction, _ error) {
	var next Transaction
	err := j.tailer.CatchUp(ctx, func(ctx context.Context) error {
		txns, err := j.tailer.Next(ctx)
		for _, txn := range txns {
			next.Changes = append(next.Changes, txn.Rows...)
			for _, s := range txn.Statements {
				next.Statements = append(next.Statements, s.Text)
			}
			if !txn.More {
				list = append(list, next)
				next = Transaction{}
			}
		}
		return err
	})
	return list, err
}

func decode(changes []Change, rows *event.Rows) (_ []Change, size int, err error) {
	// Long values are cut, so that a test of large transactions needs little memory.
	const maxValueBytes = 200
	image := func(r *event.Row) map[string]string {
		if r == nil {
			return nil
		}
		values := map[string]string{}
		for i, column := range r.Table().Columns {
			text, textErr := r.AppendText(nil, i)
			err = errors.Join(err, textErr)
			values[column.Name] = string(text[:min(len(text), maxValueBytes)])
			if r.IsNull(i) {
				values[column.Name] = "NULL"
			}
			size += len(values[column.Name]) + 1
		}
		return values
	}
	for rows.Next() {
		changes = append(changes, Change{
			rows.Table.Database, rows.Table.Name, image(rows.Before()), image(rows.After()),
		})
	}
	return changes, size, errors.Join(err, rows.Err())
}

// sortedLines returns the names of a result's columns, and then its sorted rows.
func sortedLines(ctx context.Context, db *sql.DB, q string) ([]string, error) {
	names, rows, err := query(ctx, db, q)
	var lines []string
	for _, row := range rows {
		lines = append(lines, strings.Join(row, "\t"))
	}
	slices.Sort(lines)
	return slices.Insert(lines, 0, strings.Join(names, "\t")), err
}

func query(ctx context.Context, db *sql.DB, q string) (names []string, all [][]string, _ error) {
	rows, err := db.QueryContext(ctx, q)
	if err != nil {
		return nil, nil, err
	}
	defer rows.Close()
	if names, err = rows.Columns(); err != nil {
		return nil, nil, err
	}
	cells := make([]sql.NullString, len(names))
	targets := make([]any, len(names))
	for i := range cells {
		targets[i] = &cells[i]
	}
	for rows.Next() {
		if err := rows.Scan(targets...); err != nil {
			return nil, nil, err
		}
		row := make([]string, len(cells))
		for i, cell := range cells {
			row[i] = "NULL"
			if cell.Valid {
				row[i] = cell.String
			}
		}
		all = append(all, row)
	}
	return names, all, rows.Err()
}
