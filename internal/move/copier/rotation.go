package copier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
)

// rotation is a ddl.Rotation in the binlog. Unlike other DDL, it concerns only the rows of its own
// source, so a stream applies it without waiting for the other sources. It implements error for the
// same reason as ddlEvent.
type rotation struct {
	ddlEvent
	ddl.Rotation
}

// isApplied reports whether a table with the given partitions already has the result of a layout
// statement. A statement that keeps all names is safe to repeat.
func (r *rotation) isApplied(have []string) bool {
	added, removed := without(r.Created, r.Named), without(r.Named, r.Created)
	return len(added)+len(removed) > 0 && len(without(added, have)) == 0 && len(common(removed, have)) == 0
}

// without returns the names in list that are not in others.
func without(list, others []string) []string {
	return slices.DeleteFunc(slices.Clone(list), func(name string) bool { return slices.Contains(others, name) })
}

// common returns the names in list that are also in others.
func common(list, others []string) []string { return without(list, without(list, others)) }

// rotate applies a rotation to the targets that are positioned before it. Every step is safe to
// repeat, and the position advances last.
func (c *copier) rotate(ctx context.Context, r *rotation) error {
	before, err := c.tracker.Position()
	if err != nil {
		return err
	}
	c.tracker.Add(r.id)
	after, err := c.tracker.Position()
	if err != nil {
		return err
	}
	// The targets may be of the other flavor, and only the time zone affects partition bounds.
	session := r.query.Session
	r.query.Session = event.Query{
		TimeZone: session.TimeZone, SQLMode: session.SQLMode & tailer.QuotingModes, HasMode: true,
	}
	var work errgroup.Group // a failure does not cancel the other targets
	for i := range c.Targets {
		if !r.id.In(c.startPositions[i]) {
			work.Go(func() error { return c.rotateTarget(ctx, r, i, before.String(), after.String()) })
		}
	}
	if err := work.Wait(); err != nil {
		return fmt.Errorf("%.200s: %w", r.text, err)
	}
	return nil
}

// removalNote tells a merged binlog that all targets will run a rotation that removes rows. Without
// it, the log would stop its replicas if one target took a second longer than another.
func (c *copier) removalNote(r *rotation, id string) ddlnote.Note {
	switch {
	case c.HasConsumers == nil, r.Kind == ddl.Layout:
		return ddlnote.Note{}
	case c.Tables[r.table].OnlyOn != nil:
		return ddlnote.Note{Scope: ddlnote.Alone, ID: id}
	}
	return ddlnote.Note{Scope: ddlnote.ScopeOf(len(c.Targets)), ID: id}
}

// errOtherPartitions indicates that the partitions of a target do not match the statement.
var errOtherPartitions = &DDLError{error: fmt.Errorf("%w: the target has different partitions", ErrAltered)}

// rotateTarget applies a rotation to one target and advances the stream past it.
func (c *copier) rotateTarget(ctx context.Context, r *rotation, at int, before, after string) error {
	t, table, progress := c.Targets[at], c.targetTables[r.table], c.progress
	progress.DDLState = c.ddlStates[at]
	if !c.Tables[r.table].isOn(at) { // see alterTarget
		return c.saveProgress(ctx, at, after, progress)
	}
	conn, err := t.Dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	have, err := partitionsOf(ctx, conn, table)
	if err != nil {
		return err
	}
	// The triggers of a staging table must see each deleted row.
	byRow := c.isShared(r.table, at) || c.Tables[r.table].TargetName != ""
	named := common(r.Named, have)
	lacksPartition := len(named) < len(r.Named) && !r.IfExists
	deletesByRow := byRow && r.Kind != ddl.Layout
	// A plain DROP PARTITION may find its partition gone, because an earlier attempt dropped it.
	if lacksPartition && (deletesByRow || r.Kind == ddl.Truncation) {
		return errOtherPartitions
	}
	if deletesByRow && !table.HasKey() {
		return &DDLError{error: fmt.Errorf("%w: the table has no key", ErrAltered)}
	}
	// See checkNoOwnRows: this source may have added rows to a partition that it had dropped.
	if emptied := common(progress.Emptied[table.ID()], have); len(emptied) > 0 && len(named) > 0 {
		if err := c.checkNoOwnRows(ctx, conn, r.table, at, emptied); err != nil {
			return err
		}
	}
	wholeTable := len(r.Named) == 0
	if deletesByRow && (wholeTable || len(named) > 0) {
		if err := c.deleteOwnRows(ctx, conn, r.table, at, named, before, progress); err != nil {
			return err
		}
	}
	// Under the lock, no other stream changes the partitions or its record of the emptied ones.
	if _, rows, err := conn.QueryAll(ctx, move.LockStreamsSQL(t.Stream)); err != nil || rows[0][0].String() != "1" {
		return fmt.Errorf("wait for other streams: %w", cmp.Or(err, errors.New("the server did not grant the lock")))
	}
	if have, err = partitionsOf(ctx, conn, table); err != nil { // another stream may have changed them
		return err
	}
	statement, emptied := r.ddlEvent, common(progress.Emptied[table.ID()], have)
	switch {
	case r.Kind == ddl.Layout && len(common(r.Created, emptied)) > 0:
		return errOtherPartitions // the name was reused before the other sources dropped the partition
	// An earlier attempt or another stream has changed the layout, or deleteOwnRows has done the
	// work.
	case r.Kind == ddl.Layout && r.isApplied(have), r.Kind == ddl.Truncation && byRow:
		statement.text = ""
	case r.Kind == ddl.Removal:
		// A partition is shared by all sources, so the last one that empties it drops it.
		droppable, err := c.emptiedByOthers(ctx, conn, r.table, at, named)
		if err != nil {
			return err
		}
		emptied, statement.text = slices.Concat(without(emptied, named), without(named, droppable)), ""
		if len(droppable) > 0 {
			statement.text = "ALTER TABLE " + table.String() + " DROP PARTITION " + move.IdentList(droppable)
		}
		// A row that has arrived since the sources emptied the partition would be lost with it.
		if len(droppable) > 0 && byRow {
			if err := lockEmptyPartitions(ctx, conn, t.Stream, c.Epoch, table, droppable); err != nil {
				return err
			}
			// Each target may drop the partition for another source, so the note can have no ID.
			noted := notedConn{conn, c.removalNote(r, "")}
			if err := tabledef.Exec(ctx, c.Owner, noted, statement.text); err != nil {
				return err
			}
			statement.text = ""
		}
	}
	if statement.text != "" {
		statement.note = c.removalNote(r, digest(t.Stream+" "+after))
		if err := c.execDDL(ctx, conn, t.Stream, &statement); err != nil {
			return err
		}
	}
	progress.Emptied = maps.Collect(maps.All(progress.Emptied))
	delete(progress.Emptied, table.ID())
	if len(emptied) > 0 {
		progress.Emptied[table.ID()] = emptied
	}
	return c.saveProgress(ctx, at, after, progress)
}

// partitionsOf returns the names of a table's partitions and subpartitions, in lower case.
func partitionsOf(ctx context.Context, conn *client.Conn, t *move.Table) (names []string, err error) {
	_, rows, err := conn.QueryAll(ctx, "SELECT partition_name, subpartition_name FROM information_schema.partitions "+
		"WHERE table_schema = "+value.String(t.Database)+" AND table_name = "+value.String(t.Name))
	for _, name := range slices.Concat(rows...) {
		if !name.IsNull() {
			names = append(names, strings.ToLower(name.String()))
		}
	}
	return names, err
}

// deleteOwnRows deletes the rows of this source from the given partitions of a target, or from the
// whole table if there are none. The stream stays at the given position and progress.
func (c *copier) deleteOwnRows(
	ctx context.Context, conn *client.Conn, table, target int, partitions []string, position string, p Progress,
) error {
	progress, err := p.encode()
	if err != nil {
		return err
	}
	if c.OnWait != nil {
		c.OnWait("the targets to delete the removed rows of table " + c.Tables[table].ID())
	}
	for after := move.Key(nil); ; {
		rows, next, err := c.ownRows(ctx, conn, table, target, partitions, after)
		if err != nil {
			return err
		}
		batch := c.targetTables[table].NewBatch()
		for _, row := range rows {
			batch.AddChange(row, move.Row{})
		}
		if err := c.writers[target].Write(ctx, []*move.Batch{batch}, position, progress); err != nil || next == nil {
			return err
		}
		after = next
	}
}

// After a source has dropped a RANGE partition, it stores new rows of that range in the next one. A
// target that still has the partition stores them there. The following two checks find such rows,
// which a rotation would otherwise keep or lose wrongly.

// checkNoOwnRows returns errOtherPartitions if the given partitions of a target hold rows of this
// source.
func (c *copier) checkNoOwnRows(ctx context.Context, conn *client.Conn, table, target int, partitions []string) error {
	for after := move.Key(nil); ; {
		rows, next, err := c.ownRows(ctx, conn, table, target, partitions, after)
		if len(rows) > 0 {
			return errOtherPartitions
		}
		after = next
		if err != nil || next == nil {
			return err
		}
	}
}

// lockEmptyPartitions locks a table until the session ends, if the stream still has the given
// epoch. It returns errOtherPartitions unless the given partitions are empty.
func lockEmptyPartitions(
	ctx context.Context, conn *client.Conn, stream string, epoch uint64, t *move.Table, partitions []string,
) error {
	if _, rows, err := conn.QueryAll(ctx, move.CheckStreamOwnerSQL(stream, epoch)); err != nil || len(rows) != 1 {
		return cmp.Or(err, applier.ErrSuperseded)
	}
	if err := conn.ExecAll(ctx, "LOCK TABLES "+t.String()+" WRITE"); err != nil {
		return err
	}
	_, rows, err := conn.QueryAll(ctx,
		"SELECT 1 FROM "+t.String()+" PARTITION ("+move.IdentList(partitions)+")"+move.NoView+" LIMIT 1")
	if len(rows) > 0 {
		return errOtherPartitions
	}
	return err
}

// emptiedByOthers returns those partitions that all other sources of a target have already dropped.
func (c *copier) emptiedByOthers(
	ctx context.Context, conn *client.Conn, table, target int, partitions []string,
) ([]string, error) {
	if !c.isShared(table, target) {
		return partitions, nil
	}
	for _, id := range c.Targets[target].OtherStreams {
		other, err := ReadProgress(ctx, conn, id)
		if err != nil {
			return nil, err
		}
		partitions = common(partitions, other.Emptied[c.targetTables[table].ID()])
	}
	return partitions, nil
}
