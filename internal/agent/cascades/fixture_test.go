package cascades

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/agent/bootstrap"
	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/changes/undo/rowimage"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/cdc"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fixture is a server, with a Service while start is in effect.
type fixture struct {
	server *servers.Server
	admin  *client.Conn
	*Service
	inactive, diskShort atomic.Bool
	readerIDs           atomic.Uint32
	stop                func()
}

// forEachFlavor runs f on servers whose binlogs lack cascades.
func forEachFlavor(t *testing.T, flavors []string, f func(*testing.T, *fixture)) {
	for _, flavor := range flavors {
		t.Run(flavor, func(t *testing.T) {
			f(t, newFixture(t, flavor, "loose-innodb_native_foreign_keys = ON"))
		})
	}
}

func newFixture(t *testing.T, flavor string, options ...string) *fixture {
	f := &fixture{server: servers.StartWith(t, flavor, servers.Options{Extra: options}), stop: func() {}}
	f.admin = f.connect(t)
	if !f.admin.IsMariaDB() {
		f.exec(t, "SET GLOBAL super_read_only = OFF", "SET GLOBAL offline_mode = OFF")
	}
	f.exec(t, "SET GLOBAL read_only = OFF", "CREATE USER writer")
	f.exec(t, bootstrap.PlanSidecar(bootstrap.SidecarTables(), bootstrap.SidecarSchema{}, 1)...)
	f.exec(t, "GRANT SELECT, INSERT, DELETE ON _pelorus.* TO writer")
	t.Cleanup(func() { f.stop() })
	return f
}

func (f *fixture) dial(user string) func(context.Context, []string) (*client.Conn, error) {
	return func(ctx context.Context, initial []string) (*client.Conn, error) {
		return client.Dial(ctx, client.Config{Network: "unix", Addr: f.server.Socket, User: user, InitSQL: initial})
	}
}

func (f *fixture) connect(t *testing.T, initial ...string) *client.Conn {
	t.Helper()
	conn, err := f.dial("root")(t.Context(), append([]string{rowimage.SessionSQL}, initial...))
	check(t, err)
	t.Cleanup(func() { conn.Close() })
	return conn
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (f *fixture) exec(t *testing.T, statements ...string) {
	t.Helper()
	for _, sql := range statements {
		if _, err := f.admin.Exec(t.Context(), sql); err != nil {
			t.Fatalf("%.200s: %v", sql, err)
		}
	}
}

func (f *fixture) number(t *testing.T, query string) uint64 {
	t.Helper()
	n, _, err := queryNumber(t.Context(), f.admin, query)
	check(t, err)
	return n
}

// launch replaces the Service, as a restart of the agent does. adjust may be nil.
func (f *fixture) launch(t *testing.T, adjust func(*limits)) {
	f.stop()
	var statements atomic.Uint64
	f.Service = New(Config{
		DialReader: f.dial("root"), DialWriter: f.dial("writer"), Dir: t.TempDir(),
		ReaderID: func() uint32 { return 1000 + f.readerIDs.Add(1) },
		Log:      slog.New(slog.NewTextHandler(t.Output(), nil)),
		AdminExec: func(ctx context.Context, statement string) error {
			conn, err := f.dial("root")(ctx, []string{statement})
			if err == nil {
				conn.Close()
			}
			return err
		},
		Server: func() Server {
			return Server{
				Active: !f.inactive.Load(), DiskShort: f.diskShort.Load(),
				Counters: &shardschema.Counters{Alters: statements.Add(1)},
			}
		},
	})
	if adjust != nil {
		adjust(&f.limits)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { f.Run(ctx) })
	f.stop = func() {
		cancel()
		wg.Wait()
	}
	t.Cleanup(f.stop) // before the log's test ends
}

// start launches a Service and waits until it records.
func (f *fixture) start(t *testing.T, adjust func(*limits)) {
	t.Helper()
	f.launch(t, adjust)
	f.awaitRecording(t)
}

// awaitRecording waits until the recorder has passed all DDL so far.
func (f *fixture) awaitRecording(t *testing.T) {
	t.Helper()
	now := time.Now()
	await(t, "the recorder", func() bool {
		check(t, f.settle(t.Context()))
		p := f.update(nil)
		return p.exact && p.settled.After(now)
	})
}

func await(t *testing.T, what string, done func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if retry.Poll(ctx, 20*time.Millisecond, func() (bool, error) { return done(), nil }) != nil {
		t.Fatalf("timed out waiting for %s", what)
	}
}

func (f *fixture) position(t *testing.T) gtid.Position {
	t.Helper()
	position, err := tailer.Position(t.Context(), f.admin)
	check(t, err)
	return position
}

// logged is a transaction as the binlog has it.
type logged struct {
	id       tailer.ID
	triggers Triggers
	images   []*undov1.Images
}

// transactions returns the transactions on application tables since a position.
func (f *fixture) transactions(t *testing.T, from gtid.Position) (out []logged) {
	t.Helper()
	conn := f.connect(t, move.SessionSQL()...)
	defer conn.Close()
	tables := map[tableName]*move.Table{}
	decode := func(txn logged, rows *event.Rows) (_ logged, size int, err error) {
		name := tableName{rows.Table.Database, rows.Table.Name}
		if name.database == "_pelorus" {
			return txn, 0, nil
		}
		if tables[name] == nil {
			if tables[name], err = tabledef.LoadOne(t.Context(), conn, name.database, name.table); err != nil {
				return txn, 0, err
			}
		}
		txn.triggers.Add(rows)
		columns, positions, err := cdc.LoggedColumns(rows.Table, tables[name])
		images := &undov1.Images{Database: &name.database, Table: &name.table, Columns: columns}
		for err == nil && rows.Next() {
			pair := &undov1.ImagePair{}
			if pair.Before, err = rowimage.FromEvent(rows.Before(), columns, positions); err == nil {
				pair.After, err = rowimage.FromEvent(rows.After(), columns, positions)
			}
			images.Rows = append(images.Rows, pair)
		}
		txn.images = append(txn.images, images)
		return txn, 1, err
	}
	tail, err := tailer.Open(t.Context(), tailer.Config[logged]{
		Dial: f.dialReader, From: from, ServerID: 999, Decode: decode, ReadAhead: 1 << 30,
	})
	check(t, err)
	defer tail.Close()
	check(t, tail.CatchUp(t.Context(), func(ctx context.Context) error {
		batch, err := tail.Next(ctx)
		for _, txn := range batch {
			txn.Rows.id = txn.ID
			if len(txn.Rows.images) > 0 {
				out = append(out, txn.Rows)
			}
		}
		return err
	}))
	return out
}

// commit runs statements as one transaction.
func (f *fixture) commit(t *testing.T, statements ...string) logged {
	t.Helper()
	from := f.position(t)
	f.exec(t, slices.Concat([]string{"BEGIN"}, statements, []string{"COMMIT"})...)
	return f.transactions(t, from)[0]
}

func (f *fixture) read(t *testing.T, txn logged) (images []*undov1.Images, unrecorded []string) {
	t.Helper()
	unrecorded, err := f.Read(t.Context(), txn.id, txn.triggers, Elsewhere{}, func(more *undov1.Images) error {
		images = append(images, more)
		return nil
	})
	check(t, err)
	return images, unrecorded
}

// difference holds by how many each row, with its table, has increased.
type difference map[string]int

func (d difference) add(table string, values []rowimage.Value, n int) {
	if len(values) == 0 {
		return
	}
	row := table
	for _, v := range values {
		if v.Text == nil {
			row += " NULL"
		} else {
			row += " " + strconv.Quote(string(v.Text))
		}
	}
	d[row] += n
	if d[row] == 0 {
		delete(d, row)
	}
}

func (d difference) String() string {
	var lines []string
	for _, row := range slices.Sorted(maps.Keys(d)) {
		lines = append(lines, fmt.Sprintf("%+d %s", d[row], row))
	}
	return strings.Join(lines, "\n")
}

// netDifference combines logged and derived images as an undo does.
func netDifference(t *testing.T, all []*undov1.Images) difference {
	t.Helper()
	type rowKey struct{ table, key string }
	out := difference{}
	net := map[rowKey][2][]rowimage.Value{}
	described := map[string][]*changev1.Column{}
	for _, images := range all {
		table := images.GetTable()
		sameColumn := func(a, b *changev1.Column) bool { return proto.Equal(a, b) }
		if described[table] != nil && !slices.EqualFunc(described[table], images.Columns, sameColumn) {
			t.Fatalf("table %s is described as\n%v\nand as\n%v", table, described[table], images.Columns)
		}
		described[table] = images.Columns
		for _, pair := range images.Rows {
			// The third image serves only to name the row.
			for side, image := range [][]byte{pair.Before, pair.After, pair.Key} {
				values, err := rowimage.Decode(nil, image)
				check(t, err)
				key := rowKey{table: table}
				for i, v := range values {
					if images.Columns[i].GetKey() {
						key.key += strconv.Quote(string(v.Text))
					}
				}
				if key.key == "" {
					out.add(table, values, 2*side-1)
					continue
				}
				row, isKnown := net[key]
				isFirstOfPair := side != 1 || len(pair.Before) == 0
				if images.GetNet() && isFirstOfPair {
					row = [2][]rowimage.Value{}
					isKnown = false
				}
				if side == 0 && !isKnown {
					row[0] = values
				}
				row[1] = nil
				if side == 1 {
					row[1] = values
				}
				net[key] = row
			}
		}
	}
	for key, row := range net {
		out.add(key.table, row[0], -1)
		out.add(key.table, row[1], 1)
	}
	return out
}

// contents returns the rows that a session sees in some tables.
func contents(ctx context.Context, conn *client.Conn, tables []*move.Table) (difference, error) {
	out := difference{}
	for _, table := range tables {
		columns := cdc.DefinedColumns(table)
		var selected []string
		for _, c := range columns {
			selected = append(selected, rowimage.Selected(c))
		}
		_, rows, err := conn.QueryAll(ctx, "SELECT "+strings.Join(selected, ", ")+" FROM "+table.String())
		if err != nil {
			return nil, err
		}
		for _, row := range rows {
			var values []rowimage.Value
			for i, text := range row {
				values = append(values, rowimage.FromText(columns[i], text))
			}
			out.add(table.Name, values, 1)
		}
	}
	return out, nil
}

func (d difference) minus(other difference) difference {
	out := maps.Clone(d)
	for row, n := range other {
		out[row] -= n
		if out[row] == 0 {
			delete(out, row)
		}
	}
	return out
}

// expectExact runs a transaction in a database, and compares its images with what it has changed.
func (f *fixture) expectExact(t *testing.T, database string, statements ...string) (txn logged, rows int) {
	t.Helper()
	tables, err := tabledef.Load(t.Context(), f.admin, database, nil)
	check(t, err)
	before, err := contents(t.Context(), f.admin, tables)
	check(t, err)
	txn = f.commit(t, statements...)
	after, err := contents(t.Context(), f.admin, tables)
	check(t, err)
	return txn, f.expectDifference(t, txn, after.minus(before), statements)
}

// expectDifference returns the number of derived pairs.
func (f *fixture) expectDifference(t *testing.T, txn logged, want difference, statements []string) (rows int) {
	t.Helper()
	derived, unrecorded := f.read(t, txn)
	if len(unrecorded) > 0 {
		t.Fatalf("%q is unrecorded in %v", statements, unrecorded)
	}
	if got := netDifference(t, slices.Concat(txn.images, derived)); !maps.Equal(got, want) {
		t.Fatalf("%q changed\n%v\nbut its images differ from that by\n%v", statements, want, got.minus(want))
	}
	for _, images := range derived {
		rows += len(images.Rows)
	}
	return rows
}

func (f *fixture) expectUnrecorded(t *testing.T, txn logged, want ...string) {
	t.Helper()
	if images, unrecorded := f.read(t, txn); len(images) > 0 || !slices.Equal(unrecorded, want) {
		t.Fatalf("got images %v and unrecorded tables %v, want only the tables %v", images, unrecorded, want)
	}
}
