package rewind

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/errant"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// fixture is a MySQL primary without replicas.
type fixture struct {
	t      *testing.T
	server *servers.Server
	db     *dba.DB
	log    bytes.Buffer
	// keep is gtid_executed at the last call to arm.
	keep    gtid.Set
	saveErr error
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{t: t, server: servers.StartWith(t, servers.MySQL, servers.Options{Durable: true, Extra: []string{
		"plugin-load-add = semisync_source.so", "loose-rpl-semi-sync-source-timeout = 3600000", "init-file = /dev/null",
	}})}
	f.db = f.connect()
	f.exec("CREATE DATABASE d", "CREATE TABLE d.t (id SERIAL)", "CREATE TABLE d.m (id INT) ENGINE = MyISAM")
	return f
}

func (f *fixture) connect() *dba.DB {
	db := dba.Open(dba.Config{Network: "unix", Addr: f.server.Socket, User: "root"})
	f.t.Cleanup(db.Close)
	return db
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) exec(statements ...string) {
	f.t.Helper()
	f.must(f.connect().Exec(f.t.Context(), statements...))
}

func (f *fixture) value(query string) string {
	f.t.Helper()
	res, err := f.db.Query(f.t.Context(), query)
	f.must(err)
	return res.Text(0, 0)
}

func (f *fixture) executed() gtid.Set {
	set, err := gtid.ParseSet(f.value("SELECT @@gtid_executed"))
	f.must(err)
	return set
}

// agent returns a new Rewinder, as if the agent had restarted.
func (f *fixture) agent() *Rewinder {
	tool, err := f.server.Binary().Tool("mysqlbinlog")
	f.must(err)
	return New(Config{
		Server: f.server.Server, DB: f.db, Metrics: prometheus.NewRegistry(),
		Log: slog.New(slog.NewTextHandler(&f.log, nil)),
		Save: func(ctx context.Context, found errant.Found, _ uint64) error {
			_, err := errant.Open(f.server.Dir()).Save(ctx, errant.Binlogs{Tool: tool}, found, errant.Cause{})
			return errors.Join(err, f.saveErr)
		},
	})
}

func (f *fixture) arm() {
	f.log.Reset()
	f.must(f.agent().Disarm())
	f.must(f.agent().Arm(f.t.Context(), 1))
	f.keep = f.executed()
}

// block runs a transaction until it is in the binlog and waits for an ACK.
func (f *fixture) block(statements ...string) {
	f.exec("SET GLOBAL rpl_semi_sync_source_enabled = ON")
	_, before := f.binlog()
	db, ctx := f.connect(), f.t.Context()
	go func() { _ = db.Exec(ctx, statements...) }() // the crash ends it
	f.wait(func() bool { _, now := f.binlog(); return len(now) > len(before) })
}

func (f *fixture) wait(cond func() bool) {
	ctx, cancel := context.WithTimeout(f.t.Context(), time.Minute)
	defer cancel()
	f.must(retry.Poll(ctx, 10*time.Millisecond, func() (bool, error) { return cond(), nil }))
}

func (f *fixture) binlog() (path string, content []byte) {
	path, _, err := f.agent().lastBinlog()
	f.must(err)
	content, err = os.ReadFile(path)
	f.must(err)
	return path, content
}

func (f *fixture) appendTo(path, text string) {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	f.must(err)
	_, err = file.WriteString(text)
	f.must(errors.Join(err, file.Close()))
}

func (f *fixture) start() {
	f.must(f.agent().Disarm())
	_, err := f.server.Start(f.t.Context(), mysqld.StartOptions{})
	f.must(err)
	f.db.Reset()
}

const insert = "INSERT INTO d.t VALUES ()"

// TestUnsafeTailIsKept checks that Trim leaves the binlog unchanged and reports the reason.
func TestUnsafeTailIsKept(t *testing.T) {
	f := newFixture(t)
	run := func(statements ...string) func() { return func() { f.exec(statements...) } }
	for _, tt := range []struct {
		name  string
		write func()
		want  result
	}{
		{"DDL", run("CREATE TABLE d.a (id INT)"), unsupported},
		{"CREATE with SELECT", run("CREATE TABLE d.b SELECT 1 AS id"), unsupported},
		{"MyISAM", run("INSERT INTO d.m VALUES (1)"), unsupported},
		{"XA", run("XA START 'x'", insert, "XA END 'x'", "XA COMMIT 'x' ONE PHASE"), unsupported},
		{"statement format", run("SET binlog_format = STATEMENT", "DELETE FROM d.t"), unsupported},
		{"rotation", run(insert, "FLUSH BINARY LOGS"), committed},
		{"two commits of one session", run(insert, insert), committed},
		{"followed by a surviving transaction", func() {
			f.exec(insert)
			lost := f.executed().Subtract(f.keep)
			f.exec(insert)
			f.keep = f.executed().Subtract(lost)
		}, committed},
		{"cannot be saved", func() { f.exec(insert); f.saveErr = errors.New("disk full") }, failed},
		{"started by hand", func() { f.exec(insert); f.appendTo(f.server.ErrorLog(), "[MY-010116]\n") }, unproven},
		{"not crash-safe", func() { f.exec("SET GLOBAL sync_binlog = 0"); f.arm(); f.exec(insert) }, unsupported},
		{"encrypted", func() {
			path, content := f.binlog()
			content[0] = 0xfd
			f.must(os.WriteFile(path, content, 0o600))
		}, unreadable},
	} {
		f.arm()
		path, _ := f.binlog()
		tt.write()
		before, err := os.ReadFile(path)
		f.must(errors.Join(err, f.agent().Trim(t.Context(), 2, f.keep)))
		after, err := os.ReadFile(path)
		if err != nil || !bytes.Equal(before, after) || !strings.Contains(f.log.String(), "result="+string(tt.want)) {
			t.Fatalf("%s: want an unchanged binlog and the result %s: %v\n%s", tt.name, tt.want, err, &f.log)
		}
	}
}

// TestCrashRecovery checks that a trimmed transaction is either rolled back or errant. The agent
// restarts between all steps.
func TestCrashRecovery(t *testing.T) {
	testenv.Require(t, testenv.Full)
	f := newFixture(t)
	for _, tt := range []struct {
		name             string
		write, afterTrim func()
		rows, errant     uint64
		want             string
	}{
		{name: "waiting commits, a torn event and a second crash", want: "server_rewound", write: func() {
			f.block("BEGIN", insert, "SAVEPOINT s", insert, "COMMIT")
			f.block("SET binlog_transaction_compression = ON", insert+strings.Repeat(", ()", 500))
			f.block(insert)
			f.must(f.server.Kill())
			path, content := f.binlog()
			f.must(os.Truncate(path, int64(len(content)-5)))
		}, afterTrim: func() { f.start(); f.must(f.server.Kill()) }},
		{name: "committed just before the crash", rows: 1, errant: 1, want: "result=committed", write: func() {
			f.exec(insert)
			f.block(insert) // flushes the redo log
		}},
		{name: "released after its client was killed", rows: 1, errant: 1, want: "result=committed", write: func() {
			f.block(insert)
			f.exec("KILL "+f.value("SELECT id FROM information_schema.processlist WHERE info LIKE 'INSERT%'"),
				"SET GLOBAL rpl_semi_sync_source_enabled = OFF")
			f.wait(func() bool { return !f.executed().Equal(f.keep) })
			f.exec("FLUSH LOCAL ENGINE LOGS")
		}},
		{
			name: "recovery reports an error", errant: 1, want: "result=unproven", write: func() { f.block(insert) },
			afterTrim: func() { f.appendTo(f.server.ErrorLog(), "[ERROR] [MY-011980]\n") },
		},
	} {
		f.exec("SET GLOBAL read_only = OFF", "SET GLOBAL offline_mode = OFF", "DELETE FROM d.t")
		f.arm()
		uuid := f.value("SELECT @@server_uuid")
		tt.write()
		f.must(f.server.Kill())
		for range 2 {
			f.must(f.agent().Trim(t.Context(), 2, f.keep))
		}
		if tt.afterTrim != nil {
			tt.afterTrim()
		}
		f.start()
		err := f.agent().Verify(t.Context())
		if errors.Is(err, ErrRestart) {
			f.start()
			err = f.agent().Verify(t.Context())
		}
		f.must(err)
		rows, extra := f.value("SELECT COUNT(*) FROM d.t"), f.executed().Subtract(f.keep)
		sameUUID := f.value("SELECT @@server_uuid") == uuid
		if rows != fmt.Sprint(tt.rows) || extra.Count() != tt.errant || sameUUID != (tt.errant > 0) ||
			strings.Count(f.log.String(), "binlog_trimmed") != 1 || !strings.Contains(f.log.String(), tt.want) {
			t.Fatalf("%s: %s rows, errant GTIDs %q, same UUID %v\n%s", tt.name, rows, extra, sameUUID, &f.log)
		}
	}
	if log, err := f.agent().errorLog(0); err != nil ||
		!startInterrupted(log[:bytes.LastIndex(log, []byte("InnoDB initialization has ended"))]) {
		t.Errorf("an unfinished start was not recognized: %v\n%s", err, log)
	}
}

func FuzzFindTail(f *testing.F) {
	encode := func(kind event.Type, body string) string {
		return string(event.Header{Type: kind, Size: uint32(event.HeaderSize + len(body))}.Append(nil)) + body
	}
	// Version 4, an empty server version and time, the header size, and no checksums.
	format := "\x04" + strings.Repeat("\x00", 55) + "\x13" + strings.Repeat("\x00", 25)
	seed := []byte(binlog.Magic + encode(event.TypeFormat, format) +
		encode(event.TypeGTID, strings.Repeat("\x01", 25)) +
		encode(event.TypeQuery, strings.Repeat("\x00", 14)+"BEGIN") + encode(event.TypeXID, "12345678"))
	if got, err := findTail(bytes.NewReader(seed), int64(len(seed)), gtid.Set{}); err != nil || got.gtids.Empty() {
		f.Fatalf("the seed has the tail %+v, %v", got, err)
	}
	f.Add(seed)
	f.Fuzz(func(t *testing.T, file []byte) {
		got, err := findTail(bytes.NewReader(file), int64(len(file)), gtid.Set{})
		if err != nil || got.gtids.Empty() {
			return
		}
		rest, err := findTail(bytes.NewReader(file), got.start, gtid.Set{})
		if err != nil || !rest.gtids.Empty() || got.end <= got.start || got.end > int64(len(file)) {
			t.Errorf("trimming %+v leaves %+v, %v", got, rest, err)
		}
	})
}
