// Package history runs read-modify-write transactions and reads on a few registers across shards,
// records what the clients saw, and checks the record for isolation anomalies.
//
// A register is a row with a version. A transaction locks and reads registers, and stores each
// version plus one. It also inserts a receipt, which shows afterward whether a
// transaction with an unknown outcome has committed.
package history

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

const (
	writers = 4
	// opTimeout only guards against hangs.
	opTimeout = 3 * time.Minute
	// pause follows each read and each failure.
	pause = 20 * time.Millisecond
)

// Tables returns the column lists of the workload's tables, which must be sharded by id.
func Tables() map[string]string {
	return map[string]string{
		"register": "id int PRIMARY KEY, version int NOT NULL",
		"receipt":  "id int NOT NULL, txn varchar(40) NOT NULL, PRIMARY KEY (txn, id)",
		"request":  "id int NOT NULL, txn varchar(40) NOT NULL, version int NOT NULL, PRIMARY KEY (txn, id)",
	}
}

// Recorder is a running workload. It is safe for concurrent use.
type Recorder struct {
	gateways []*sql.DB
	options  Options
	done     sync.WaitGroup
	active   sync.RWMutex // read-locked during each operation

	mu     sync.Mutex
	writes []Write
	reads  []Read
}

// TriggerName is the name of the trigger of Options.Trigger.
const TriggerName = "requested"

// Options configures a workload.
type Options struct {
	// Interval is how long each client waits after an operation.
	Interval time.Duration
	// Trigger lets a trigger store some of the versions.
	Trigger bool
}

// Start resets the tables and starts the clients. They run until the test ends.
func Start(t testing.TB, gateways ...*sql.DB) *Recorder { return StartWith(t, Options{}, gateways...) }

// StartWith is Start with options.
func StartWith(t testing.TB, options Options, gateways ...*sql.DB) *Recorder {
	t.Helper()
	statements := []string{"DELETE FROM receipt", "DELETE FROM register"}
	if options.Trigger {
		statements = append(statements, "CREATE TRIGGER "+TriggerName+` AFTER INSERT ON request FOR EACH ROW
			IF NEW.version > 0 THEN
				INSERT INTO register VALUES (NEW.id, 0) ON DUPLICATE KEY UPDATE version = NEW.version;
			END IF`)
	}
	for k := range Keys {
		statements = append(statements, fmt.Sprintf("INSERT INTO register VALUES (%d, 0)", k))
	}
	for _, statement := range statements {
		if _, err := gateways[0].ExecContext(t.Context(), statement); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	r := &Recorder{gateways: gateways, options: options}
	t.Cleanup(func() { cancel(); r.done.Wait() })
	for i := range writers {
		rng := testenv.Rand(t, "writer", i)
		r.client(ctx, func(ctx context.Context, n int) error {
			if err := r.write(ctx, gateways[i%len(gateways)], fmt.Sprint(i, "-", n), rng); err != nil {
				return err
			}
			return r.read(ctx, gateways[(i+1)%len(gateways)], []Method{Scan, Separate}[n%2], nil)
		})
	}
	openings := [][]string{
		{"START TRANSACTION WITH CONSISTENT SNAPSHOT"}, {"SET read_atomicity = 'transaction'", "BEGIN"},
	}
	for _, db := range gateways {
		r.client(ctx, func(ctx context.Context, n int) error {
			return errors.Join(r.read(ctx, db, Snapshot, openings[n%len(openings)]), retry.Sleep(ctx, pause))
		})
	}
	return r
}

// client repeats op until ctx is done. That does not interrupt op.
func (r *Recorder) client(ctx context.Context, op func(context.Context, int) error) {
	r.done.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			r.active.RLock()
			limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), opTimeout)
			err := op(limited, n)
			cancel()
			r.active.RUnlock()
			if err != nil {
				_ = retry.Sleep(ctx, pause) // the loop checks ctx
			}
			_ = retry.Sleep(ctx, r.options.Interval)
		}
	})
}

// write updates one or two registers. A few transactions lock them in an order that can deadlock.
func (r *Recorder) write(ctx context.Context, db *sql.DB, id string, rng *rand.Rand) error {
	keys := rng.Perm(Keys)[:min(2, 1+rng.IntN(4))]
	if rng.IntN(50) > 0 {
		slices.Sort(keys)
	}
	levels := []sql.IsolationLevel{sql.LevelDefault, sql.LevelReadCommitted, sql.LevelSerializable}
	level := levels[rng.IntN(len(levels))]
	tx, err := db.BeginTx(ctx, &sql.TxOptions{Isolation: level})
	if err != nil {
		return err
	}
	defer tx.Rollback() //nolint:errcheck // it fails after Commit
	w := Write{ID: id}
	for _, k := range keys {
		err := tx.QueryRowContext(ctx, fmt.Sprintf("SELECT version + 1 FROM register WHERE id = %d FOR UPDATE", k)).
			Scan(&w.Stored[k])
		if err != nil {
			return err
		}
		if r.options.Trigger && rng.IntN(3) == 0 {
			err = request(ctx, tx, fmt.Sprint(id, "-", k), k, w.Stored[k])
		} else {
			err = store(ctx, tx, k, w.Stored[k], rng)
		}
		if err != nil {
			return err
		}
	}
	// The trigger skips this register, so that others change it beside the commit. Under
	// SERIALIZABLE, their DELETE could leave a replay to an operator; see docs/design/replay.md.
	if r.options.Trigger && level != sql.LevelSerializable && rng.IntN(2) == 0 {
		if err := request(ctx, tx, id, rng.IntN(Keys), 0); err != nil {
			return err
		}
	}
	if _, err := tx.ExecContext(ctx, fmt.Sprintf("INSERT INTO receipt VALUES (%d, '%s')", keys[0], id)); err != nil {
		return err
	}
	if err = tx.Commit(); err == nil {
		w.Acknowledged, w.Committed = time.Now(), true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.writes = append(r.writes, w)
	return err
}

// request fires the trigger for a register. name must be unique.
func request(ctx context.Context, tx *sql.Tx, name string, id, version int) error {
	_, err := tx.ExecContext(ctx, fmt.Sprintf("INSERT INTO request VALUES (%d, '%s', %d)", id, name, version))
	return err
}

// store gives a locked register its next version. It chooses among statements that a redo record
// holds as they are, and others that the gateway must rewrite.
func store(ctx context.Context, tx *sql.Tx, id, version int, rng *rand.Rand) error {
	const update = "UPDATE register SET version = :version WHERE id = :id"
	forms := [][]string{
		{update},
		{"UPDATE register SET version = version + 1 WHERE id = :id AND version < :version"},
		{"UPDATE register SET version = :version + FLOOR(RAND()) WHERE id = :id"},
		{"INSERT INTO register VALUES (:id, 0), (:id, 1) ON DUPLICATE KEY UPDATE version = version + VALUES(version)"},
		{"REPLACE INTO register VALUES (:id, :version)"},
		{"REPLACE INTO register SELECT id, version + 1 FROM register WHERE id = :id"},
		{"DELETE FROM register WHERE id = :id", "INSERT IGNORE INTO register VALUES (:id, :version), (:id, 0)"},
		{update, "SAVEPOINT s", "DELETE FROM register WHERE id = :id", "ROLLBACK TO s"},
	}
	values := strings.NewReplacer(":id", strconv.Itoa(id), ":version", strconv.Itoa(version))
	for _, statement := range forms[rng.IntN(len(forms))] {
		if _, err := tx.ExecContext(ctx, values.Replace(statement)); err != nil {
			return err
		}
	}
	return nil
}

// read reads all registers. opening has the statements that begin a Snapshot.
func (r *Recorder) read(ctx context.Context, db *sql.DB, method Method, opening []string) (err error) {
	c, err := db.Conn(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	read := Read{Began: time.Now(), Method: method}
	queries := []string{"SELECT id, version FROM register"}
	if read.Method == Snapshot {
		defer c.ExecContext(ctx, "SET read_atomicity = DEFAULT") //nolint:errcheck // as below
		for _, statement := range opening {
			if _, err := c.ExecContext(ctx, statement); err != nil {
				return err
			}
		}
		defer c.ExecContext(ctx, "ROLLBACK") //nolint:errcheck // the driver then discards the connection
	}
	if read.Method != Scan {
		queries = make([]string, Keys)
		for k := range Keys {
			queries[k] = fmt.Sprint("SELECT id, version FROM register WHERE id = ", k)
		}
	}
	for _, query := range queries {
		var k, version int
		if err := scan(ctx, c, query, func() { read.Seen[k] = version }, &k, &version); err != nil {
			return err
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.reads = append(r.reads, read)
	return nil
}

func scan(ctx context.Context, c *sql.Conn, query string, each func(), dest ...any) error {
	rows, err := c.QueryContext(ctx, query)
	if err != nil {
		return err
	}
	defer rows.Close()
	for rows.Next() {
		if err := rows.Scan(dest...); err != nil {
			return err
		}
		each()
	}
	return rows.Err()
}

// Counts returns the numbers of acknowledged writes and of completed snapshots.
func (r *Recorder) Counts() (writes, snapshots int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, w := range r.writes {
		if !w.Acknowledged.IsZero() {
			writes++
		}
	}
	for _, read := range r.reads {
		if read.Method == Snapshot {
			snapshots++
		}
	}
	return writes, snapshots
}

// Check pauses the clients and returns the violations so far.
func (r *Recorder) Check(ctx context.Context) (map[Anomaly][]string, error) {
	defer r.Pause()()
	return r.CheckPaused(ctx)
}

// Pause waits for the operations in progress and blocks new ones until resume is called.
func (r *Recorder) Pause() (resume func()) {
	r.active.Lock()
	return r.active.Unlock
}

// CheckPaused is like Check for clients that are already paused.
func (r *Recorder) CheckPaused(ctx context.Context) (map[Anomaly][]string, error) {
	c, err := r.gateways[0].Conn(ctx)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	stored, id := map[string]bool{}, ""
	if err := scan(ctx, c, "SELECT txn FROM receipt", func() { stored[id] = true }, &id); err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range r.writes {
		r.writes[i].Committed = r.writes[i].Committed || stored[r.writes[i].ID]
	}
	return Check(r.writes, r.reads), nil
}
