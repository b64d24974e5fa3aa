package shadow

import (
	"bytes"
	"cmp"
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
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file replaces the triggers of a table with their inert form, so that gateways can fire them,
// or with their original form again. See docs/design/placement.md.

// NewTriggers has all triggers of a table in their next form, in the order in which they fire.
// A workflow saves it as JSON, because a server has no definition between DROP and CREATE.
type NewTriggers struct {
	Table    string    `json:"table"`
	Triggers []trigger `json:"triggers"`
}

// SameCode reports whether two servers have the same triggers in a database, including their
// definers.
func (n NewTriggers) SameCode(other NewTriggers, database string) bool {
	return slices.EqualFunc(n.Triggers, other.Triggers, func(a, b trigger) bool {
		runAlike := a.SQLMode == b.SQLMode && a.Charset == b.Charset && a.Collation == b.Collation
		return runAlike && a.Name == b.Name && a.normalized(database) == b.normalized(database)
	})
}

// normalized ignores the spelling of the header, which a reshard can change on only some shards.
func (t trigger) normalized(database string) string {
	x := parse.ParseHeader(t.SQL, t.mode())
	isComplete := ddl.CreatesTrigger(x) && x.Stored != nil && len(x.Tables) == 1
	if !isComplete || x.Definer == nil || len(x.Opaque) > 0 {
		return string(t.SQL)
	}
	header, body := t.SQL[:x.Stored.Body.Start], t.SQL[x.Stored.Body.Start:]
	// For another flavor or version, an executable comment could be a whole other trigger.
	if !bytes.Equal(parse.WithoutCommentMarkers(header, t.mode()), header) {
		return string(t.SQL)
	}
	name := func(n parse.TableName) []string { return []string{cmp.Or(n.Schema.Name, database), n.Name.Name} }
	return fmt.Sprintf("%q", []any{
		x.Definer.User, x.Definer.Host, name(x.Name), name(x.Tables[0]), x.Stored.Timing, x.Stored.Events, body,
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
