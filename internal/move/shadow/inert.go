package shadow

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/move/blockers"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
)

// This file replaces the triggers of a table with their inert form, so that gateways can fire them,
// or with their original form again. See docs/design/placement.md.

// NewTriggers has all triggers of a table in their next form, in the order in which they fire.
// A workflow saves it as JSON, because a server has no definition between DROP and CREATE.
type NewTriggers struct {
	Table    string    `json:"table"`
	Triggers []trigger `json:"triggers"`
}

// SameCode reports whether two servers have the same triggers, including their definers.
func (n NewTriggers) SameCode(other NewTriggers) bool {
	return slices.EqualFunc(n.Triggers, other.Triggers, func(a, b trigger) bool {
		return bytes.Equal(a.SQL, b.SQL) && a.mode() == b.mode()
	})
}

// PlanTriggers reads the triggers of the changed table, and returns their inert or their original
// form. reasons says why they cannot be replaced.
func PlanTriggers(
	ctx context.Context, conn *client.Conn, admin blockers.Query, c Change, inert bool,
) (_ NewTriggers, reasons []string, err error) {
	out := NewTriggers{Table: c.GetTable()}
	if reasons, err = triggerObstacles(ctx, conn, admin, c); err != nil {
		return out, nil, err
	}
	out.Triggers, err = loadTriggers(ctx, conn, c)
	convert := ddl.WithOriginalBody
	if inert {
		convert = ddl.WithInertBody
	}
	for i, t := range out.Triggers {
		var isKnown bool
		if out.Triggers[i].SQL, isKnown = convert(t.SQL, t.mode()); !isKnown {
			reasons = append(reasons, "the definition of trigger "+t.Name+" cannot be parsed; create it again")
		}
	}
	return out, reasons, err
}

// ReplaceTriggers gives the changed table these triggers in place of those that it has. It can be
// repeated after any failure. c.Conn must be a session of DialAdmin, which is of no further use.
func (c *Cutover) ReplaceTriggers(ctx context.Context, next NewTriggers) error {
	if err := c.initSession(ctx); err != nil {
		return err
	}
	// The consumers of a merged binlog keep the original triggers.
	ddlnote.Hide(c.Conn)
	var drops, creates []string
	for _, t := range next.Triggers {
		drops = append(drops, "DROP TRIGGER IF EXISTS "+c.qualified(t.Name))
		creates = append(creates, t.settingsSQL(), string(t.SQL))
	}
	err := c.whileWritable(ctx, c.GetTable(), append(drops, creates...))
	if errno.IsMissingTable(err) { // the empty copy of an unsharded table can be missing
		return nil
	}
	if err != nil {
		return fmt.Errorf("replace the triggers of table %s: %w", c.GetTable(), err)
	}
	return nil
}

// MayHaveInertTriggers is false if no trigger of the changed table is inert.
func MayHaveInertTriggers(ctx context.Context, conn *client.Conn, c Change) (bool, error) {
	_, rows, err := conn.QueryAll(ctx, "SELECT 1 FROM information_schema.triggers WHERE "+c.triggersOf(c.GetTable())+
		" AND LOCATE("+value.String(catalog.InertPrefix)+", action_statement) > 0")
	return len(rows) > 0, err
}
