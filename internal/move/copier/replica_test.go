package copier_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// visitRows is the initial size of the table visit, which has no key and is copied first.
const visitRows = 100

// replicaFixture is a fixture whose source has a replica. Its fields after flavor describe one
// copy.
type replicaFixture struct {
	*fixture
	replica *servers.Server
	flavor  *flavor.Flavor
	// onSource and onReplica are sessions for the hooks, which run on the copier's goroutines.
	onSource, onReplica *client.Conn
	// beforeRead runs before the nth read on the replica, and checkFit is the nth call of
	// Replica.CheckFit. The second of those follows the snapshot of visit.
	beforeRead func(n int)
	checkFit   func(n int) error
	// dialed lists the copier's sessions on the replica. reasons is why it used the source.
	dialed  []*client.Conn
	reasons string
}

// TestCopyFromReplica copies the same tables once for each thing that can be wrong with a replica.
func TestCopyFromReplica(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, kind := range servers.Flavors() {
		t.Run(kind, func(t *testing.T) {
			base := newReplicaFixture(t, kind)
			for _, step := range []struct {
				name string
				run  func(*replicaFixture)
			}{
				{"healthy", testHealthyReplica},
				{"stopped applier", testStoppedApplier},
				{"unfit", testUnfitReplica},
				{"other definition", testOtherDefinition},
				{"lost snapshot", testLostSnapshot},
				{"DDL", testDDLOnReplica},
				{"crash", testReplicaCrash},
				{"write load", testReplicaUnderLoad},
				{"errant transaction", testErrantReplica}, // the replica does not recover from it
			} {
				if !t.Run(step.name, func(t *testing.T) { step.run(base.forStep(t)) }) {
					return
				}
			}
		})
	}
}

func newReplicaFixture(t *testing.T, kind string) *replicaFixture {
	b := &replicaFixture{fixture: newFixture(t, kind)}
	b.replica = servers.StartWith(t, kind, servers.Options{ServerID: 9, Durable: true})
	b.flavor = b.replica.Binary().Flavor
	const definition = "CREATE TABLE shop.visit (n INT, v INT)"
	b.run(b.from, definition, "INSERT INTO visit SELECT n, 0 FROM ("+numbers(visitRows)+") s")
	for _, s := range b.targets {
		b.run(b.dial(s), definition)
	}
	visit, err := tabledef.LoadOne(t.Context(), b.from, "shop", "visit")
	if err != nil {
		t.Fatal(err)
	}
	b.tables = append([]copier.Table{{Table: visit}}, b.tables...)
	source := flavor.Source{Host: "127.0.0.1", Port: b.source.Port, User: "root"}
	b.run(b.dial(b.replica), b.flavor.ChangeSource(source), b.flavor.StartReplication())
	return b
}

// forStep returns a fixture for a subtest, whose replica has caught up.
func (b *replicaFixture) forStep(t *testing.T) *replicaFixture {
	inner := *b.fixture
	inner.t = t
	step := &replicaFixture{
		fixture: &inner, replica: b.replica, flavor: b.flavor,
		beforeRead: func(int) {}, checkFit: func(int) error { return nil },
	}
	step.onSource = step.dial(b.source)
	step.onReplica = step.dial(b.replica)
	step.replicate()
	return step
}

// replicate runs statements on the source and waits until the replica has applied them.
func (b *replicaFixture) replicate(statements ...string) {
	err := b.onSource.ExecAll(b.t.Context(), statements...)
	position, positionErr := tailer.Position(b.t.Context(), b.onSource)
	result := b.queryString(b.onReplica, b.flavor.WaitPosition(position.String(), 3*time.Minute))
	if err := errors.Join(err, positionErr); err != nil || result != "[[0]]" {
		b.t.Errorf("replicate %q: the wait returned %s (%v)", statements, result, err)
	}
}

// changeReplica runs a statement on the replica alone, without a GTID.
func (b *replicaFixture) changeReplica(statement string) {
	if err := b.onReplica.ExecAll(b.t.Context(), "SET sql_log_bin = 0", statement, "SET sql_log_bin = 1"); err != nil {
		b.t.Errorf("%s: %v", statement, err)
	}
}

// startCopy empties the targets and runs the copy phase. The stream starts at the source's current
// position, so only the reads can supply earlier changes.
func (b *replicaFixture) startCopy() (copier.Progress, error) {
	for _, s := range b.targets {
		b.run(b.dial(s), "TRUNCATE shop.visit", "TRUNCATE shop.item", "TRUNCATE shop.word", move.DropStreamSQL("s"),
			move.CreateStreamSQL("s", 0, b.position().String(), ""))
	}
	var reads, checks int
	replica := copier.Replica{
		Name: "replica",
		Dial: func(ctx context.Context) (*client.Conn, error) {
			conn, err := dial(ctx, b.replica, move.SessionSQL())
			if err == nil {
				b.dialed = append(b.dialed, conn)
			}
			return conn, err
		},
		CheckFit: func(context.Context) error {
			checks++
			return b.checkFit(checks)
		},
	}
	b.configure = func(cfg *copier.Config) {
		cfg.Replicas = func(context.Context) ([]copier.Replica, []error) { return []copier.Replica{replica}, nil }
		cfg.OnRead = func(name string, unusable []error) {
			if name == "" {
				b.reasons += fmt.Sprint(unusable)
				return
			}
			reads++
			b.beforeRead(reads)
		}
	}
	return b.copy(1, func(p copier.Progress) bool { return p.Done })
}

// copyAll is startCopy for a copy that must succeed.
func (b *replicaFixture) copyAll() copier.Progress {
	p, err := b.startCopy()
	if !errors.Is(err, errStop) {
		b.t.Fatalf("after %+v: %v", p, err)
	}
	return p
}

// check applies the remaining changes and compares the targets with the source.
func (b *replicaFixture) check() {
	b.run(b.from, "INSERT INTO visit VALUES (0, 0)") // triggers a progress report
	if _, err := b.copy(2, reached(b.position())); !errors.Is(err, errStop) {
		b.t.Fatal(err)
	}
	for _, table := range b.tables {
		b.checkSameRows(table)
	}
}

// wantFallback checks that the source supplied the tables with a key, and why.
func (b *replicaFixture) wantFallback(p copier.Progress, reason string) {
	b.t.Helper()
	if p.ReplicaRows > 2*visitRows || !strings.Contains(b.reasons, reason) {
		b.t.Errorf("the replica supplied %d rows, and was given up because of %q; want %q",
			p.ReplicaRows, b.reasons, reason)
	}
}

// indexReads returns the number of rows that a server has read in index order.
func (b *replicaFixture) indexReads(conn *client.Conn) int {
	_, rows, err := conn.QueryAll(b.t.Context(), "SHOW GLOBAL STATUS LIKE 'Handler_read_next'")
	if err != nil {
		b.t.Fatal(err)
	}
	n, err := strconv.Atoi(rows[0][1].String())
	if err != nil {
		b.t.Fatal(err)
	}
	return n
}

// testHealthyReplica also inserts rows without a key on both sides of their snapshot. The stream
// must stand exactly between the two inserts while it copies the table.
func testHealthyReplica(b *replicaFixture) {
	b.beforeRead = func(n int) {
		if n == 1 {
			b.replicate("INSERT INTO shop.visit VALUES (1, 1)")
		}
	}
	b.checkFit = func(n int) error {
		if n == 2 {
			b.replicate("INSERT INTO shop.visit VALUES (2, 2)")
		}
		return nil
	}
	sourceBefore := b.indexReads(b.onSource)
	replicaBefore := b.indexReads(b.onReplica)
	p := b.copyAll()
	onSource := b.indexReads(b.onSource) - sourceBefore
	onReplica := b.indexReads(b.onReplica) - replicaBefore
	if want := uint64(2*initialRows + visitRows + 1); p.Rows != want || p.ReplicaRows != want {
		b.t.Errorf("copied %d rows, %d from the replica, want %d: %s", p.Rows, p.ReplicaRows, want, b.reasons)
	}
	if onSource > initialRows/2 || onReplica < initialRows {
		b.t.Errorf("the source has read %d rows and the replica %d", onSource, onReplica)
	}
	b.check()
}

func testStoppedApplier(b *replicaFixture) {
	b.run(b.onReplica, strings.Replace(b.flavor.StartApplier(), "START", "STOP", 1))
	b.run(b.from, "UPDATE item SET name = 'late' WHERE id < 100", "DELETE FROM visit WHERE n < 10")
	b.wantFallback(b.copyAll(), "behind the stream")
	b.check()
	b.run(b.onReplica, b.flavor.StartApplier())
}

// testUnfitReplica changes the replica's rows just before a read. Only the check after that read
// can keep them from the targets.
func testUnfitReplica(b *replicaFixture) {
	var unfit error
	b.beforeRead = func(n int) {
		if n == 2 {
			b.changeReplica("UPDATE shop.item SET name = CONCAT(name, '!')")
			unfit = errors.New("it has a filter")
		}
	}
	b.checkFit = func(int) error { return unfit }
	b.wantFallback(b.copyAll(), "it has a filter")
	b.check()
	b.changeReplica("UPDATE shop.item SET name = LEFT(name, CHAR_LENGTH(name) - 1)")
}

func testOtherDefinition(b *replicaFixture) {
	b.changeReplica("ALTER TABLE shop.word ADD extra INT")
	b.wantFallback(b.copyAll(), "table word has other columns")
	b.check()
	b.changeReplica("ALTER TABLE shop.word DROP extra")
}

// testLostSnapshot ends the session that reads the table without a key, as the replica's agent
// would if the session blocked the applier.
func testLostSnapshot(b *replicaFixture) {
	b.checkFit = func(n int) error {
		if n == 2 {
			for _, conn := range b.dialed[1:] { // the first runs the checks
				_ = conn.Kill() // some are closed already
			}
		}
		return nil
	}
	b.copyAll()
	if !strings.Contains(b.reasons, "visit") {
		b.t.Errorf("the replica was given up because of %q", b.reasons)
	}
	b.check()
}

// testDDLOnReplica lets the replica pass an ALTER TABLE that the stream has not reached.
func testDDLOnReplica(b *replicaFixture) {
	b.beforeRead = func(n int) {
		if n == 3 {
			b.replicate("ALTER TABLE shop.item RENAME COLUMN name TO title")
		}
	}
	if _, err := b.startCopy(); !errors.Is(err, copier.ErrAltered) {
		b.t.Errorf("the copy ended with %v", err)
	}
	b.replicate("ALTER TABLE shop.item RENAME COLUMN title TO name")
}

func testReplicaCrash(b *replicaFixture) {
	b.beforeRead = func(n int) {
		if n != 2 {
			return
		}
		if err := b.replica.Kill(); err != nil {
			b.t.Error(err)
		}
	}
	b.wantFallback(b.copyAll(), "replica: ")
	b.check()
	if err := b.replica.Restart(b.t.Context()); err != nil {
		b.t.Fatal(err)
	}
	b.run(b.dial(b.replica), b.flavor.StartReplication())
}

// testReplicaUnderLoad keeps the replica behind the source, at times by enough to be given up.
func testReplicaUnderLoad(b *replicaFixture) {
	ctx, stop := context.WithCancel(b.t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	b.write(ctx, &wg)
	wg.Go(func() {
		for retry.Sleep(ctx, time.Millisecond) == nil {
			b.queryString(b.onSource, "UPDATE shop.visit SET v = v + 1 WHERE n = 50")
		}
	})
	p := b.copyAll()
	stop()
	wg.Wait()
	b.t.Logf("%d of %d rows came from the replica %s", p.ReplicaRows, p.Rows, b.reasons)
	b.check()
}

// testErrantReplica writes on the replica just before a read, as a promoted replica would.
func testErrantReplica(b *replicaFixture) {
	b.beforeRead = func(n int) {
		if n == 2 {
			b.queryString(b.onReplica, "UPDATE shop.item SET name = 'errant'")
		}
	}
	b.wantFallback(b.copyAll(), "the primary has not committed")
	b.check()
}
