package shadow

import (
	"cmp"
	"context"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file lets a stream tell a REPLACE from an UPDATE.
//
// A REPLACE creates a new row, which must not get the original values of the row that had its key.
// But where it can, a server overwrites the old row in place. It then logs an update, or nothing if
// the values are equal. It never takes that shortcut in a table with a DELETE trigger. So a table
// gets an empty one, the replace trigger, while the other table has original values.

// replaceTrigger returns the name of the replace trigger of one definition of the table.
func (c Change) replaceTrigger(side string) string {
	return move.ReplaceTriggerPrefix + c.GetId() + "_" + side
}

// addReplaceTrigger gives the target its replace trigger, if the table that serves now will have
// original values after the swap. RENAME TABLE takes the trigger along, so no write can miss it.
func (c *Cutover) addReplaceTrigger(ctx context.Context) error {
	// A move keeps every value, and a plain statement cannot be reverted.
	if c.Moves() || c.GetPlain() {
		return nil
	}
	serving, err := loadTable(ctx, c.Conn, c.GetDatabase(), c.GetTable())
	if err != nil {
		return err
	}
	target, err := loadTable(ctx, c.Conn, c.GetDatabase(), c.Target())
	if err != nil {
		return err
	}
	next := Change{proto.CloneOf(c.SchemaChange)}
	next.Generation = new(c.GetGeneration() + 1)
	// If this fails, the next stream fails in the same way, and so refuses the revert.
	if back, err := newPlan(next, target, serving); err != nil || !back.keep {
		return nil
	}
	_, receiving := c.sides()
	create := "CREATE TRIGGER " + c.qualified(c.replaceTrigger(receiving)) + " AFTER DELETE ON " +
		c.qualified(c.Target()) + " FOR EACH ROW BEGIN END"
	return c.withTable(ctx, c.Target(), c.Force, func() error { return c.execTriggerDDL(ctx, []string{create}) })
}

// dropReplaceTriggers drops those of both definitions. It kills no session, because the triggers do
// no harm while they stay.
func (c *Cutover) dropReplaceTriggers(ctx context.Context) error {
	_, rows, err := c.Conn.QueryAll(ctx, "SELECT event_object_table, trigger_name FROM information_schema.triggers "+
		"WHERE trigger_schema = "+value.String(c.GetDatabase())+" AND trigger_name IN ("+
		value.String(c.replaceTrigger(oldSide))+", "+value.String(c.replaceTrigger(newSide))+")")
	if err != nil {
		return err
	}
	for _, r := range rows {
		drop := "DROP TRIGGER IF EXISTS " + c.qualified(r[1].String())
		if err := c.execLocking(ctx, drop, false, r[0].String()); err != nil {
			return err
		}
	}
	return nil
}

// changesReplaceTrigger reports whether a logged statement drops or redefines the replace trigger
// of the serving table. A cutover creates it before the stream's first position.
func (c Change) changesReplaceTrigger(q tailer.Statement) bool {
	x := parse.ParseHeader([]byte(q.Text), q.Mode())
	if x == nil || x.Object != "TRIGGER" {
		return false
	}
	serving, _ := c.sides()
	return strings.EqualFold(x.Name.Name.Name, c.replaceTrigger(serving)) &&
		strings.EqualFold(cmp.Or(x.Name.Schema.Name, q.Database), c.GetDatabase())
}
