package backfill

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/chunk"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/retry"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// chunkRows is the number of rows locked at a time, which takes some tens of milliseconds. The
	// backfill then pauses for pauseRatio of that time.
	chunkRows, pauseRatio = 500, 0.5
	// unseekableChunkRows is the number of rows read at a time if that takes a scan of the table.
	unseekableChunkRows = 10 * chunkRows
	// checkpointInterval is how often the checkpoint is saved.
	checkpointInterval = 5 * time.Second
	// maxRejections is the attempt from which a schema or data error ends the backfill.
	maxRejections = 3
	// maxPasses limits the number of scans of one shard.
	maxPasses = 10
	// factCheckpoint, followed by a shard name, is the key of that shard's checkpoint.
	factCheckpoint = "at "
	// FactRows is the key of the number of rows scanned.
	FactRows = "rows"
)

// sessionSQL keeps lock waits short and avoids gap locks.
var sessionSQL = []string{
	"SET SESSION innodb_lock_wait_timeout = 1, sql_mode = 'STRICT_ALL_TABLES,ALLOW_INVALID_DATES'",
	"SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
}

// checkpoint is the progress of the backfill on one shard.
type checkpoint struct {
	After move.Key `json:"after,omitempty"`
	Done  bool     `json:"done,omitempty"`
	// KeyDigest is the move.Table.KeyDigest for which After is valid.
	KeyDigest uint64 `json:"key_digest,omitempty"`
	// Passes counts the completed scans that were not final.
	Passes int `json:"passes,omitempty"`
}

// advance returns the checkpoint after a chunk that ends at next.
//
// A primary key update can move a row into the range that was already scanned, so the backfill ends
// only after a pass that adds nothing. The first pass is never final. An earlier backfill or the
// gateways may have written all lookup rows except the one for the row that this pass missed.
func (d checkpoint) advance(next move.Key, added bool) checkpoint {
	switch {
	case next != nil:
		return checkpoint{After: next, Passes: d.Passes}
	case added || d.Passes == 0:
		return checkpoint{Passes: d.Passes + 1}
	}
	return checkpoint{Done: true}
}

// errPrimaryChanged indicates that a shard was reparented or stopped serving after the session was
// opened.
var errPrimaryChanged = errors.New("the shard has a new primary or is no longer serving")

// server is a session on a shard's primary.
type server struct {
	*client.Conn
	primary *movement.Primary
}

// filler backfills the lookup rows for one shard of the owner table.
type filler struct {
	*lookupSpec
	job        *job
	work       *run.Work
	ownerTable *move.Table
	sizer      *chunk.Sizer
	placement  *move.Placement
	projection *move.Projection
	conn       *server
	// lookupShards holds a session on each shard of the lookup table, in the keyspace's shard
	// order.
	lookupKey    vindex.Vindex // of the lookup table; nil if it is unsharded
	lookupShards []*server
	database     string
	rows         int64
	// added is true if the current pass has inserted rows.
	added bool
	saved time.Time
}

// fill scans the owner table until every row has its lookup row. It resumes after a reparent.
func (j *job) fill(ctx context.Context, w *run.Work) error {
	for {
		err := j.fillAll(ctx, w)
		if (applier.IsRejection(err) || errors.Is(err, tabledef.ErrNoTable)) && w.Attempt() >= maxRejections {
			return run.Refused("%v", err)
		}
		if !errors.Is(err, errPrimaryChanged) {
			return err
		}
		if err := retry.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// fillAll scans the owner table shard by shard, starting at the saved checkpoints.
func (j *job) fillAll(ctx context.Context, w *run.Work) error {
	s, err := j.resolveVindex(ctx)
	if err != nil {
		return err
	}
	list, err := j.ServingPrimaries(ctx, j.spec.GetKeyspace())
	if err != nil {
		return err
	}
	rows, _ := w.Facts().Number(FactRows)
	for _, p := range list {
		if w.Dry() {
			w.Note(p.Path(), "add the lookup rows of "+s.owner.Name)
			continue
		}
		f := &filler{lookupSpec: s, job: j, work: w, rows: rows, saved: time.Now()}
		err := f.run(ctx, p)
		rows = f.rows
		if err != nil {
			return fmt.Errorf("%s: %w", p.Path(), err)
		}
	}
	return nil
}

func (f *filler) dial(ctx context.Context, p *movement.Primary) (*server, error) {
	conn, err := movement.Dial(ctx, p.Tablet, f.job.Login)
	if err != nil {
		return nil, err
	}
	for _, sql := range sessionSQL {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return nil, errors.Join(err, conn.Close())
		}
	}
	return &server{conn, p}, nil
}

// checkPrimary returns errPrimaryChanged unless s is still the primary of a serving shard. Another
// server accepts writes only after the topology names it, so until then the rows locked on s cannot
// change.
func (f *filler) checkPrimary(ctx context.Context, s *server) error {
	keyspace := s.primary.Shard.GetKeyspace()
	name := s.primary.Shard.GetName()
	current, _, err := f.job.Topo.Shard(ctx, keyspace, name)
	replaced := err == nil && (!current.GetServing() || current.GetTerm() != s.primary.Shard.GetTerm())
	if replaced || errors.Is(err, topo.ErrNotFound) {
		return fmt.Errorf("%s: %w", s.primary.Path(), errPrimaryChanged)
	}
	return err
}

// run backfills from one shard.
func (f *filler) run(ctx context.Context, p *movement.Primary) (err error) {
	var cp checkpoint
	if text, ok := f.work.Facts().Text(factCheckpoint + p.Shard.GetName()); ok {
		// After a password rotation the shard is scanned again, which adds no lookup row twice.
		if data, opened := f.work.OpenCheckpoint([]byte(text)); opened {
			if err := json.Unmarshal(data, &cp); err != nil {
				return run.Permanent(fmt.Errorf("parse checkpoint: %w", err))
			}
		}
	}
	if cp.Done {
		return nil
	}
	defer func() {
		for _, c := range append(f.lookupShards, f.conn) {
			if c != nil {
				_ = c.Close() // uncommitted work is redone on resume
			}
		}
	}()
	if err := f.open(ctx, p); err != nil {
		return err
	}
	f.added = cp.After != nil // an earlier attempt may have added rows in this pass
	// The saved key has no meaning in another key order, so the pass starts again.
	if cp.KeyDigest != f.ownerTable.KeyDigest() {
		cp.After = nil
	}
	for !cp.Done {
		if cp.Passes == maxPasses {
			return run.Refused("%d passes over table %s each found rows without lookup rows: either primary keys are "+
				"updated constantly, or a gateway that cannot reach etcd is writing without the vindex; stop those "+
				"writes and restart the backfill", maxPasses, f.owner)
		}
		start := time.Now()
		next, err := f.fillChunk(ctx, cp)
		if err != nil {
			return err
		}
		cp = cp.advance(next, f.added)
		if next == nil {
			f.added = false
		}
		if err := f.saveCheckpoint(ctx, p.Shard.GetName(), cp); err != nil {
			return err
		}
		if err := retry.Sleep(ctx, time.Duration(pauseRatio*float64(time.Since(start)))); err != nil {
			return err
		}
	}
	return nil
}

// open connects to the owner and lookup shards and loads the definition of the owner table.
func (f *filler) open(ctx context.Context, p *movement.Primary) (err error) {
	if f.conn, err = f.dial(ctx, p); err != nil {
		return err
	}
	// If this host disappears, the server must release the row locks.
	if _, err := f.conn.Exec(ctx, "SET SESSION wait_timeout = 10"); err != nil {
		return err
	}
	database, err := f.job.Database(ctx, f.owner.Database.Name)
	if err != nil {
		return err
	}
	if f.ownerTable, err = tabledef.LoadOne(ctx, f.conn.Conn, database, f.owner.Name); err != nil {
		return err
	}
	if !f.ownerTable.HasKey() {
		return run.Refused("cannot scan table %s: it needs a primary key", f.owner)
	}
	primaryVindex := f.owner.Primary()
	if f.placement, err = f.ownerTable.Placement(primaryVindex.Vindex, primaryVindex.Columns); err != nil {
		return run.Permanent(err)
	}
	if f.projection, err = f.ownerTable.Project(slices.Concat(primaryVindex.Columns, f.from)); err != nil {
		return run.Permanent(err)
	}
	holder := f.table.Database
	if f.database, err = f.job.Database(ctx, holder.Name); err != nil {
		return err
	}
	for _, s := range holder.Shards {
		shardPrimary, err := movement.FindPrimary(ctx, f.job.Topo, holder.Keyspace, s.Name)
		if err != nil {
			return err
		}
		to, err := f.dial(ctx, shardPrimary)
		if err != nil {
			return err
		}
		f.lookupShards = append(f.lookupShards, to)
	}
	return f.bindLookupKey(ctx)
}

// bindLookupKey binds the lookup table's own vindex to its column type, as a gateway does.
func (f *filler) bindLookupKey(ctx context.Context) error {
	primary := f.table.Primary()
	if primary == nil || len(f.lookupShards) == 0 {
		return nil
	}
	shard, err := tabledef.Reader(ctx, f.lookupShards[0].Conn, f.database).Shard("")
	if err != nil {
		return err
	}
	c := catalog.New(0, catalog.Merge(f.table.Database.Name, shard))
	f.lookupKey = shardkey.New(c, f.table, primary, shardkey.Session{}).Writer()
	return nil
}

func (f *filler) saveCheckpoint(ctx context.Context, shard string, cp checkpoint) error {
	cp.KeyDigest = f.ownerTable.KeyDigest()
	text, err := json.Marshal(cp)
	if err != nil {
		return err
	}
	text = f.work.SealCheckpoint(text)
	if err := errors.Join(f.work.Set(factCheckpoint+shard, workflow.Text(string(text))),
		f.work.Set(FactRows, workflow.Number(f.rows))); err != nil {
		return err
	}
	if !cp.Done && time.Since(f.saved) < checkpointInterval {
		return nil
	}
	f.saved = time.Now()
	return f.work.Save(ctx)
}

// entry is a lookup row as SQL: a tuple of its from values, a tuple of all its values, and a
// condition that matches it.
type entry struct{ from, all, where string }

// entry returns the lookup row for an owner row and the index of its lookup shard. The index is -1
// if the row needs no lookup row.
func (f *filler) entry(row [][]byte) (e entry, shard int, err error) {
	id, ok, err := f.placement.KeyspaceID(row, make([]byte, 0, 64))
	if err != nil || !ok {
		return e, -1, errors.Join(err, fmt.Errorf("a row of %s belongs to no shard", f.owner))
	}
	t := f.lookupVindex.Table()
	values := f.projection.Values(row)[len(f.owner.Primary().Columns):]
	var from []string
	for i, v := range values {
		if v.Kind == vindex.Null {
			return e, -1, nil
		}
		if values[i], err = t.FromValue(v); err != nil {
			return e, -1, err
		}
		from = append(from, literal(values[i]))
	}
	to, err := t.EncodeID(slices.Clone(id))
	if err != nil {
		return e, -1, err
	}
	if shard, err = f.lookupShard(values[0]); err != nil {
		return e, -1, err
	}
	e.from = "(" + strings.Join(from, ", ") + ")"
	all := append(from, literal(to))
	_, conditions := f.lookupTable()
	for i := range conditions {
		conditions[i] += " = " + all[i]
	}
	e.all = "(" + strings.Join(all, ", ") + ")"
	e.where = strings.Join(conditions, " AND ")
	return e, shard, nil
}

// lookupShard returns the index of the lookup table's shard that owns v.
func (f *filler) lookupShard(v vindex.Value) (int, error) {
	if id := f.table.KeyspaceID(); id != nil && f.table.Database.Sharded {
		if at := vschema.Locate(f.table.Database.Shards, id); at >= 0 {
			return at, nil
		}
		return 0, fmt.Errorf("no shard serves the lookup table %s", f.table)
	}
	primaryVindex := f.table.Primary()
	if !f.table.Database.Sharded || primaryVindex == nil {
		return 0, nil
	}
	functional, ok := f.lookupKey.(vindex.Functional)
	if !ok {
		return 0, fmt.Errorf("lookup table %s must not be sharded by another lookup vindex", f.table)
	}
	d, err := functional.Map(v, nil)
	if err != nil {
		return 0, err
	}
	if at := vschema.Locate(f.table.Database.Shards, d.ID); d.Kind == vindex.DestID && at >= 0 {
		return at, nil
	}
	return 0, fmt.Errorf("a value of %s belongs to no shard of the lookup table %s", f.owner, f.table)
}

func literal(v vindex.Value) string {
	switch v.Kind {
	case vindex.Int, vindex.Uint, vindex.Decimal, vindex.Float:
		return string(v.Raw)
	case vindex.Binary:
		return string(value.AppendBytes(nil, v.Raw))
	}
	return value.String(string(v.Raw))
}

// add inserts the missing lookup rows in one transaction.
func (f *filler) add(ctx context.Context, to *server, list []entry) (err error) {
	if len(list) == 0 {
		return nil
	}
	// If this host disappears, the server must release the locks. The timeout is reset afterward,
	// because the session can be idle for longer between chunks.
	for _, sql := range []string{"SET SESSION wait_timeout = 10", "BEGIN"} {
		if _, err := to.Exec(ctx, sql); err != nil {
			return err
		}
	}
	defer func() {
		for _, sql := range []string{"ROLLBACK", "SET SESSION wait_timeout = DEFAULT"} {
			// After a COMMIT there is nothing to roll back.
			_, cleanupErr := to.Exec(ctx, sql)
			err = errors.Join(err, cleanupErr)
		}
	}()
	n, err := f.insert(ctx, to, list)
	// From here on, a transaction that deletes an owner row waits for the new lookup row and
	// deletes it too. Until now only the locks on the owner rows prevented a delete, so check that
	// they are still held.
	if _, pingErr := f.conn.Exec(ctx, "DO 0"); pingErr != nil {
		return fmt.Errorf("lost the locks on the rows of %s: %w", f.owner, pingErr)
	}
	for _, s := range []*server{f.conn, to} { // after a reparent, an insert error is meaningless too
		if err := f.checkPrimary(ctx, s); err != nil {
			return err
		}
	}
	if err != nil {
		return err
	}
	_, err = to.Exec(ctx, "COMMIT")
	f.added = f.added || n > 0
	return err
}

// insert inserts the missing lookup rows and returns how many are new. It verifies that all of them
// exist afterward, because a unique vindex allows only one row per value.
func (f *filler) insert(ctx context.Context, to *server, list []entry) (added uint64, err error) {
	table, columns := f.lookupTable()
	// The update changes nothing. Unlike INSERT IGNORE, it tolerates only duplicates.
	ok, err := to.Exec(ctx, "INSERT INTO "+table+" ("+strings.Join(columns, ", ")+") VALUES "+tuples(list)+
		" ON DUPLICATE KEY UPDATE "+columns[0]+" = "+columns[0])
	if err != nil {
		return 0, err
	}
	if ok.Affected == uint64(len(list)) {
		return ok.Affected, nil
	}
	// A duplicate is either the same entry or another row's entry for the same unique value.
	if n, err := f.count(ctx, to, list...); err != nil || n == len(list) {
		return ok.Affected, err
	}
	for _, e := range list { // entries that are equal under the collation share one row
		if n, err := f.count(ctx, to, e); err != nil || n == 0 {
			return 0, cmp.Or(err, f.duplicateError(e.from))
		}
	}
	return ok.Affected, nil
}

// count returns how many of the given lookup rows exist. list must not be empty.
func (f *filler) count(ctx context.Context, on *server, list ...entry) (int, error) {
	table, columns := f.lookupTable()
	conditions := make([]string, len(list)) // MariaDB skips character set conversion in (a, b) IN (...)
	for i, e := range list {
		conditions[i] = e.where
	}
	_, rows, err := on.QueryAll(ctx,
		"SELECT COUNT(DISTINCT "+strings.Join(columns, ", ")+") FROM "+table+" WHERE "+strings.Join(conditions, " OR "))
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(rows[0][0].String())
}

// lookupTable returns the quoted name and columns of the lookup table.
func (f *filler) lookupTable() (table string, columns []string) {
	t := f.lookupVindex.Table()
	for _, c := range append(slices.Clone(t.FromColumns), t.ToColumn) {
		columns = append(columns, value.Ident(c))
	}
	return value.Ident(f.database) + "." + value.Ident(t.Name), columns
}

func tuples(list []entry) string {
	all := make([]string, len(list))
	for i, e := range list {
		all[i] = e.all
	}
	return strings.Join(all, ", ")
}

func (f *filler) duplicateError(values string) error {
	return run.Refused("the lookup table of vindex %s already has another row for %s = %s: either two rows of %s have "+
		"this value, or the lookup row is stale and the lookup table must be emptied before the backfill",
		f.lookupVindex.Name(), strings.Join(f.from, ", "), values, f.owner)
}
