// Package loader copies tables that no longer change into new tables on live shards, for a restore
// from a backup or from the trash. It is simpler than a stream of package copier: one scan reads a
// table, and the caller answers any failure by starting again with other tables.
package loader

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/throttle"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const (
	// batchBytes is the size of the rows that are read before they are written, for all shards
	// together. It bounds the memory of a copy, apart from one longer row.
	batchBytes = 2 << 20
	// statementBytes is the approximate size of an INSERT. Servers run longer ones more slowly.
	statementBytes = 128 << 10
	// parallelTargets limits the shards that are written at once.
	parallelTargets = 16
	// holdInterval is how often a copy that is held looks whether it may continue.
	holdInterval = 200 * time.Millisecond
	// writeTimeout ends a copy whose target has stopped responding.
	writeTimeout = 10 * time.Minute
)

// PatientSessionSQL keeps the reading session open while the copy is throttled. The values are the
// servers' maximums, in seconds.
const PatientSessionSQL = "SET SESSION wait_timeout = 31536000, net_write_timeout = 31536000"

// target is a live shard that receives rows.
type target struct {
	// getsCopies is true while the first target gets the same rows. A merged binlog needs them
	// once.
	getsCopies bool
	name       string
	keys       vindex.KeyRange
	// conn is opened on first use.
	conn *client.Conn
	// rows holds the tuples of the current batch.
	rows []string
	// own counts the statements that the copy has sent on conn.
	own uint64
}

// Config configures a Loader.
type Config struct {
	// Keyspace and Shards name the targets.
	Keyspace string
	Shards   []string
	// Primary returns how to reach the primary of a target.
	Primary func(ctx context.Context, keyspace, shard string) (client.Config, error)
	// Hold is polled before each batch, which waits until it returns false.
	Hold func(ctx context.Context) bool
	// Rows and Bytes count what the Loader has read, and Copies the rows that it has committed.
	Rows, Bytes, Copies *atomic.Uint64
}

// Loader writes to a set of shards. It is not safe for concurrent use.
type Loader struct {
	cfg     Config
	targets []*target

	load throttle.Throttler
	// sampledAt is the time of the last sample, and counted the other statements that each target
	// had run by then.
	sampledAt time.Time
	counted   map[*target]uint64
}

// New returns a Loader, which connects on first use. It fails if the name of a shard is invalid.
func New(cfg Config) (*Loader, error) {
	l := &Loader{cfg: cfg, counted: map[*target]uint64{}}
	for _, name := range cfg.Shards {
		keys, err := vindex.ParseShardName(name)
		if err != nil {
			return nil, err
		}
		l.targets = append(l.targets, &target{name: name, keys: keys})
	}
	return l, nil
}

// Close closes the connections to the targets.
func (l *Loader) Close() {
	for _, t := range l.targets {
		if t.conn != nil {
			_ = t.conn.Close() // its rows are committed, or the copy has failed
		}
	}
}

// Route says which of the shards get the rows of a table, in a database with the given vschema and
// home.
func Route(doc *vschema.Document, table string, home []byte, shards []string) *tabletv1.LoadedTable {
	out := &tabletv1.LoadedTable{Name: &table}
	switch doc.Placement(table) {
	case vschema.Sharded:
		primary := doc.Tables[table].ColumnVindexes[0]
		def := doc.Vindexes[primary.Name]
		out.VindexType = &def.Type
		out.VindexParams = def.Params
		out.VindexColumns = primary.Columns
		if primary.Column != "" {
			out.VindexColumns = []string{primary.Column}
		}
	case vschema.Unsharded:
		id := doc.KeyspaceID(table, home)
		at := slices.IndexFunc(shards, func(shard string) bool {
			keys, err := vindex.ParseShardName(shard)
			return err == nil && keys.Contains(id)
		})
		out.Shard = new("") // which Copy refuses
		if at >= 0 {
			out.Shard = &shards[at]
		}
	}
	return out
}

// Copy copies all rows of from, which it reads on conn, to the shards that spec selects. conn must
// be initialized with move.SessionSQL and PatientSessionSQL, and is unusable after an error.
func (l *Loader) Copy(
	ctx context.Context, conn *client.Conn, from, to *move.Table, spec *tabletv1.LoadedTable,
) (err error) {
	var placement *move.Placement
	receivers := l.targets
	switch {
	case spec.VindexType != nil:
		v, err := vindex.New(spec.GetVindexType(), spec.GetVindexType(), spec.GetVindexParams(), vindex.Options{})
		if err != nil {
			return err
		}
		if placement, err = from.Placement(v, spec.GetVindexColumns()); err != nil {
			return err
		}
	case spec.Shard != nil:
		at := slices.IndexFunc(l.targets, func(t *target) bool { return t.name == spec.GetShard() })
		if at < 0 {
			return fmt.Errorf("shard %s is not a target", spec.GetShard())
		}
		receivers = l.targets[at : at+1]
	}

	for i, t := range l.targets {
		t.getsCopies = placement == nil && len(receivers) > 1 && i > 0
	}

	rows, err := conn.Query(ctx, from.SelectAllSQL(placement))
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			_ = conn.Kill() // Close would read the rest of the table
			_ = rows.Close()
		}
	}()
	encoder := from.NewRowEncoder()
	scratch := make([]byte, 64)
	buffered := 0
	for rows.Next() {
		values := rows.Values()
		if placement != nil {
			id, hasID, err := placement.KeyspaceIDFromText(values, scratch)
			if err != nil {
				return err
			}
			at := slices.IndexFunc(l.targets, func(t *target) bool { return t.keys.Contains(id) })
			if !hasID || at < 0 {
				return errors.New("the vindex maps one of its rows to no shard")
			}
			receivers = l.targets[at : at+1]
		}
		tuple := encoder.Encode(values[:len(from.WritableColumns())]).Text()
		for _, t := range receivers {
			t.rows = append(t.rows, tuple)
		}
		l.cfg.Rows.Add(1)
		l.cfg.Bytes.Add(uint64(len(rows.Raw())))
		buffered += len(tuple)
		if buffered < batchBytes {
			continue
		}
		buffered = 0
		if err := l.flush(ctx, to); err != nil {
			return err
		}
		if err := l.yield(ctx); err != nil {
			return err
		}
	}
	if err := rows.Close(); err != nil {
		return err
	}
	return l.flush(ctx, to)
}

// flush writes the current batch, in one transaction on each shard. It first waits while the
// control node holds the copy.
func (l *Loader) flush(ctx context.Context, to *move.Table) error {
	err := retry.Poll(ctx, holdInterval, func() (bool, error) { return !l.cfg.Hold(ctx), nil })
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	return fanout.UntilError(ctx, parallelTargets, l.targets, func(ctx context.Context, _ int, t *target) error {
		if len(t.rows) == 0 {
			return nil
		}
		if err := l.write(ctx, t, to); err != nil {
			return fmt.Errorf("write to shard %s/%s: %w", l.cfg.Keyspace, t.name, err)
		}
		return nil
	})
}

func (l *Loader) write(ctx context.Context, t *target, to *move.Table) error {
	// Between two batches, the server may have closed an idle connection or lost its role.
	if t.conn != nil && t.exec(ctx, "START TRANSACTION") != nil {
		_ = t.conn.Close()
		t.conn = nil
	}
	if t.conn == nil {
		cfg, err := l.cfg.Primary(ctx, l.cfg.Keyspace, t.name)
		if err != nil {
			return err
		}
		// The short wait_timeout releases the locks of an open batch if this host disappears.
		cfg.InitSQL = append(applier.SessionSQL(), "SET SESSION wait_timeout = 60", "START TRANSACTION")
		if t.conn, err = client.DialReserved(ctx, cfg); err != nil {
			return err
		}
	}
	if err := t.exec(ctx, move.HoldTablesSQL(to.String())); err != nil {
		return err
	}
	if err := t.checkWritable(ctx); err != nil {
		return err
	}
	if t.getsCopies {
		for _, statement := range move.HideWithoutStreamSQL() {
			if err := t.exec(ctx, statement); err != nil {
				return err
			}
		}
	}
	// REPLACE would hide that two of the old shards had the same key, and lose one of the rows.
	for statement := range move.Inserts(to.InsertPrefix("INSERT"), t.rows, statementBytes) {
		if err := t.exec(ctx, statement); err != nil {
			return err
		}
	}
	if err := t.exec(ctx, "COMMIT"); err != nil {
		return err
	}
	l.cfg.Copies.Add(uint64(len(t.rows)))
	t.rows = nil
	return nil
}

// checkWritable fails on a fenced server. On MariaDB, an administrator ignores read_only.
func (t *target) checkWritable(ctx context.Context) error {
	t.own++
	_, rows, err := t.conn.QueryAll(ctx, "SELECT 1 FROM DUAL WHERE CONCAT(@@global.read_only) IN ('0', 'OFF')")
	if err == nil && len(rows) == 0 {
		return errors.New("the primary has become read-only")
	}
	return err
}

func (t *target) exec(ctx context.Context, statement string) error {
	t.own++
	_, err := t.conn.Exec(ctx, statement)
	return err
}

// yield pauses for as long as the other workload of the targets needs to keep its throughput.
func (l *Loader) yield(ctx context.Context) error {
	isFirst := l.sampledAt.IsZero()
	elapsed, statements := l.sample(ctx)
	if isFirst {
		return nil
	}
	pause := l.load.RecordWork(elapsed, statements)
	if pause == 0 {
		return nil
	}
	if err := retry.Sleep(ctx, pause); err != nil {
		return err
	}
	l.load.RecordPause(l.sample(ctx))
	return nil
}

// sample returns the time since the previous sample, and how many statements of others the targets
// have run in it. It measures at most parallelTargets shards, and skips one that does not answer.
func (l *Loader) sample(ctx context.Context) (elapsed time.Duration, statements uint64) {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	measured := 0
	for _, t := range l.targets {
		if t.conn == nil || measured == parallelTargets {
			continue
		}
		measured++
		t.own++
		_, rows, err := t.conn.QueryAll(ctx, "SHOW GLOBAL STATUS LIKE 'Questions'")
		if err != nil || len(rows) != 1 {
			continue
		}
		all, _ := strconv.ParseUint(rows[0][1].String(), 10, 64)
		others := all - min(all, t.own)
		if before, known := l.counted[t]; known {
			statements += others - min(others, before)
		}
		l.counted[t] = others
	}
	elapsed = time.Since(l.sampledAt)
	l.sampledAt = time.Now()
	return elapsed, statements
}
