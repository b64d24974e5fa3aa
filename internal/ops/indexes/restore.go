package indexes

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file completes the indexes of a restored keyspace. Its shards were cut at slightly different
// moments, so a row of the last seconds may lack its entry, and an entry may be released although
// the cut precedes the deletion of its row. The binlogs name both. See docs/design/backups.md.

const (
	// Readers of a binlog need distinct server IDs.
	firstReaderID, readerIDCount = 4_200_000_000, 90_000_000
	// readerHeartbeat is how soon an idle server tells a reader that it has sent everything.
	readerHeartbeat = 100 * time.Millisecond
	// parallelRepairs limits the logs that are read at once. Each holds several segments in memory.
	parallelRepairs = 4
)

// Restored is the result of RepairRestored.
type Restored struct {
	// Complete has the index tables that lack no entry, by the name of their database on the
	// servers. The caller must drop all others.
	Complete map[string][]string
	// Unproven maps the names of the other readable indexes to the reasons.
	Unproven map[string]error
}

// RepairRestored adds the missing entries to the readable indexes of a restored keyspace. cuts has
// all its shards by name. They must not serve yet, and must have finished their cross-shard
// transactions. It can be repeated. After an error, no index is known to be complete.
func (d Deps) RepairRestored(
	ctx context.Context, keyspace string, archive backup.Archive, cuts map[string]*backupv1.Cut,
) (Restored, error) {
	names := slices.Sorted(maps.Keys(cuts))
	indexes, err := d.restoredIndexes(ctx, keyspace, names)
	defer func() {
		for _, x := range indexes {
			x.servers.close()
		}
	}()
	if err != nil || len(indexes) == 0 {
		return Restored{}, err
	}
	for _, name := range names {
		if cuts[name].IndexRepairSeq == nil {
			return Restored{}, fmt.Errorf("shard %s had a new primary or a gap in its archive shortly before the "+
				"restore point", name)
		}
	}
	var mu sync.Mutex
	out := Restored{Complete: map[string][]string{}, Unproven: map[string]error{}}
	// Spread databases of one keyspace have the same shards, in the same order.
	if err := fanout.UntilError(ctx, parallelRepairs, indexes[0].servers.shards,
		func(ctx context.Context, shard int, info vschema.ShardInfo) error {
			r := newShardRepair(indexes, shard)
			err := r.run(ctx, archive, cuts[info.Name])
			mu.Lock()
			defer mu.Unlock()
			for _, x := range r.all {
				if x.doubt != nil {
					out.Unproven[x.String()] = x.doubt
				}
			}
			return err
		}); err != nil {
		return Restored{}, err
	}
	for _, x := range indexes {
		if out.Unproven[x.String()] == nil {
			out.Complete[x.servers.dbName] = append(out.Complete[x.servers.dbName], x.table)
		}
	}
	return out, nil
}

// restoredIndex is a wanted index that is readable on all shards. Each cut thus follows its fill,
// and precedes whatever would have made gateways stop claiming.
type restoredIndex struct {
	target
	servers *servers
}

func (d Deps) restoredIndexes(ctx context.Context, keyspace string, names []string) (out []restoredIndex, _ error) {
	inputs, err := d.Topo.VSchemaInputs(ctx)
	if err != nil {
		return nil, err
	}
	for name, in := range inputs {
		if in.Keyspace == keyspace {
			in.Shards = names
			inputs[name] = in
		}
	}
	vschemas, _ := vschema.NewCluster(inputs, "", 0) // an invalid table wants no index
	for _, db := range vschemas.Databases() {
		if db.Keyspace != keyspace || len(db.Shards) < 2 {
			continue
		}
		s, err := d.surveyUnder(ctx, vschemas, db.Name, names)
		if err != nil {
			return out, err
		}
		found, err := shards.Primaries(ctx, d.Topo, db.Name, names)
		if err != nil {
			return out, err
		}
		var primaries []*shards.Primary
		for i := range found {
			primaries = append(primaries, &found[i])
		}
		servers, err := d.serversOn(ctx, db, primaries)
		if err != nil {
			return out, err
		}
		for _, x := range s.Wanted {
			if t := x.Readable(); t != nil {
				out = append(out, restoredIndex{target{x, t.Name}, servers})
			}
		}
	}
	return out, nil
}

// shardRepair follows the end of one shard's binlog.
type shardRepair struct {
	all []*indexRepair
	// byName has each index under the lowercase names of its table and its index table.
	byName map[string][]*indexRepair
}

// indexRepair is the state of one index in a shardRepair.
type indexRepair struct {
	restoredIndex
	scan scan
	// key and items are set together with scan.table.
	key   move.ColumnSet
	items []string
	// written has the keys of rows, and released the entries, that are yet to be claimed.
	written  []move.Key
	released []globalindex.Entry
	// hasRows is true once a row was written that the index's fill may not have seen.
	hasRows bool
	// doubt is the reason why such a row may not be found, or nil.
	doubt error
}

func newShardRepair(indexes []restoredIndex, shard int) *shardRepair {
	r := &shardRepair{byName: map[string][]*indexRepair{}}
	for _, index := range indexes {
		x := &indexRepair{restoredIndex: index}
		x.scan = scan{servers: index.servers, shard: shard, targets: []target{index.target}}
		r.all = append(r.all, x)
		for _, name := range []string{strings.ToLower(x.Def.Name), x.table} {
			r.byName[name] = append(r.byName[name], x)
		}
	}
	return r
}

func (r *shardRepair) run(ctx context.Context, archive backup.Archive, cut *backupv1.Cut) error {
	first := &r.all[0].scan
	dial := func() (*client.Conn, error) { return first.dial(ctx, first.shard) }
	conn, err := dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	for _, x := range r.all {
		x.scan.conn = conn // its queries name the database
		x.scan.visit = func(t target, rows []row) error { return x.servers.claim(ctx, t.table, entriesOf(rows)) }
	}
	end, err := dump.End(ctx, conn)
	if err != nil {
		return err
	}
	visit := func(e *event.Event) error { return r.add(ctx, e) }
	if err := archive.EventsForIndexRepair(ctx, cut, visit); err != nil {
		return fmt.Errorf("read the archived binlog: %w", err)
	}
	// The rows of the transactions that the restore has finished are only in the new binlog.
	reader, err := dial()
	if err != nil {
		return err
	}
	if err := eventsSince(ctx, reader, cut, end, visit); err != nil {
		return fmt.Errorf("read the binlog of the restored primary: %w", err)
	}
	for _, x := range r.all {
		if err := x.flush(ctx); err != nil {
			return err
		}
	}
	return nil
}

// eventsSince visits the events that a restored server has logged up to end. It closes conn.
func eventsSince(
	ctx context.Context, conn *client.Conn, cut *backupv1.Cut, end event.Coordinates, visit func(*event.Event) error,
) error {
	from, err := backup.ParsePosition(cut.GetFlavor(), cut.GetPosition())
	if err != nil {
		return errors.Join(err, conn.Close())
	}
	stream, err := dump.Open(ctx, conn, dump.Config{
		From: from, ServerID: firstReaderID + rand.Uint32N(readerIDCount), Heartbeat: readerHeartbeat,
	})
	if err != nil {
		return err
	}
	defer stream.Close()
	for {
		e, err := stream.Next()
		if err != nil {
			return err
		}
		// All events of a compressed transaction have the coordinates of its end, so it takes the
		// next transaction or a heartbeat to show that there are no more.
		switch e.Body.(type) {
		case *event.Heartbeat, *event.GTID, *event.MariaDBGTID:
			if !stream.Coordinates().Before(end) {
				return nil
			}
		}
		if err := visit(e); err != nil {
			return err
		}
	}
}

func (r *shardRepair) add(ctx context.Context, e *event.Event) error {
	switch b := e.Body.(type) {
	case *event.Unknown:
		if !b.Skip {
			return errors.New("an event of an unknown type may have changed rows")
		}
	case *event.Query:
		r.addStatement(string(b.Text))
	case *event.Rows:
		return r.addRows(ctx, b)
	}
	return nil
}

// addStatement notes the DDL after which a logged row may have another key or be in another table.
// It disregards databases, which can only cause a needless build.
func (r *shardRepair) addStatement(text string) {
	names := backup.DefinedTables(text)
	// The names of a statement in another character set cannot be compared.
	if slices.ContainsFunc(names, func(name string) bool { return !utf8.ValidString(name) }) {
		names = slices.Collect(maps.Keys(r.byName))
	}
	for _, name := range names {
		for _, x := range r.byName[strings.ToLower(name)] {
			// Only Pelorus changes index tables, and it may add a comment to its statements.
			isStep := func(s globalindex.Step) bool { return strings.Contains(text, s.SQL) }
			switch {
			case name != x.table:
				if x.hasRows {
					x.doubt = errors.New("its table was altered shortly before the restore point")
				}
			case isStep(globalindex.CreateStep(x.table, x.Identity)): // the fill has seen all earlier rows
				x.hasRows, x.doubt, x.written = false, nil, nil
			case !isStep(globalindex.ReadableStep(x.table)):
				x.doubt = errors.New("its table or a column was renamed shortly before the restore point")
			}
		}
	}
}

func (r *shardRepair) addRows(ctx context.Context, rows *event.Rows) error {
	var owners, entries []*indexRepair
	for _, x := range r.byName[strings.ToLower(rows.Table.Name)] {
		switch {
		case rows.Change == event.Delete || x.doubt != nil:
		case !strings.EqualFold(x.servers.dbName, rows.Table.Database):
		case rows.Table.Name != x.table:
			x.hasRows = true
			if x.doubt = x.prepare(ctx, rows.Table); x.doubt == nil {
				owners = append(owners, x)
			}
		case rows.Change == event.Update:
			entries = append(entries, x)
		}
	}
	concerned := slices.Concat(owners, entries)
	if len(concerned) == 0 {
		return nil
	}
	for rows.Next() {
		for _, x := range owners {
			key, err := x.key.FromEvent(rows.After())
			if err != nil {
				return err
			}
			x.written = append(x.written, key)
		}
		// The update is a release or a claim. Repeating the latter does no harm.
		for _, x := range entries {
			e, row := globalindex.Entry{}, event.NamedRow{Row: rows.After()}
			e.Hash, e.Digest = []byte(row.Text("hash")), []byte(row.Text("digest"))
			e.KeyspaceID = []byte(row.Text("keyspace_id"))
			if row.Err != nil {
				return row.Err
			}
			x.released = append(x.released, e)
		}
	}
	for _, x := range concerned {
		if len(x.written)+len(x.released) >= globalindex.MaxBatch {
			if err := x.flush(ctx); err != nil {
				return err
			}
		}
	}
	return rows.Err()
}

// prepare fails unless the rows of a logged table can be looked up in the index's table.
func (x *indexRepair) prepare(ctx context.Context, logged *event.Table) (err error) {
	s := &x.scan
	if x.items == nil {
		if s.table, err = tabledef.LoadOne(ctx, s.conn, s.dbName, x.Def.Name); err != nil {
			return err
		}
		if !s.table.Copyable() {
			return errors.New("its table has no key by which to find the rows of the binlog")
		}
		if x.key, err = s.table.ColumnSet(s.table.KeyColumns()...); err != nil {
			return err
		}
		if x.items, err = s.selectItems(); err != nil {
			return err
		}
	}
	return s.table.Define(logged)
}

// flush claims the released entries, and those of the written rows that still exist.
func (x *indexRepair) flush(ctx context.Context) error {
	written, released := x.written, x.released
	x.written, x.released = nil, nil
	if x.doubt != nil {
		return nil
	}
	for keys := range slices.Chunk(written, globalindex.MaxBatch) {
		query := x.scan.table.ScanSQL(move.Range{}, x.items) + " WHERE " + x.key.In(keys...)
		if _, err := x.scan.readChunk(ctx, query); err != nil {
			return fmt.Errorf("claim the entries of %s: %w", x.Index, err)
		}
	}
	return x.servers.claim(ctx, x.table, released)
}
