package shadow

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// dependents describes the triggers and foreign keys that RENAME TABLE leaves with the previous
// table. Block stores it as JSON in move.StreamTable, and Unblock moves the objects before it
// removes a write block. The row replicates, so any later primary can do that, even without etcd.
type dependents struct {
	// Table is the changed table. The swap renames it to Previous, and Next to Table.
	Table    string `json:"table"`
	Previous string `json:"previous"`
	Next     string `json:"next"`
	// Keys and Children are the table's own foreign keys and those that refer to it, as they must
	// be after the swap.
	Keys     []foreignKey `json:"keys,omitempty"`
	Children []childKey   `json:"children,omitempty"`
	Triggers []trigger    `json:"triggers,omitempty"`
	// Filled is true if Next has all rows, because they were copied during this write block.
	Filled bool `json:"filled,omitempty"`
	// Moves is Change.Moves.
	Moves bool `json:"moves,omitempty"`
	// SwapNote is set if the consumers of a merged binlog replace the table, and so lose its
	// triggers. It has no statements.
	SwapNote *ddlnote.Note `json:"swap_note,omitempty"`
}

// dependentsID returns the ID of the row in move.StreamTable that holds the dependents.
func (c Change) dependentsID() string { return c.streamPrefix() + "dependents" }

// relatedTag is like tag for a statement that leaves another table as it was.
func (c Change) relatedTag() string { return marker.RelatedComment + c.GetId() + " */ " }

// pinChildren prepares the children for a change of their keys. The statement also waits for the
// transactions that use a child, which would be killed if they delayed the swap.
func (c *Cutover) pinChildren(ctx context.Context) error {
	keys, err := loadChildKeys(ctx, c.Conn, c.Change)
	if err != nil {
		return err
	}
	if s, err := c.statement(c.Conn); err == nil && !c.Conn.IsMariaDB() { // swapNote reports an error
		c.avoidsInstant = damagesChildKey(s, keys)
	}
	c.Children = c.withoutGroup(childTables(keys))
	for _, child := range c.Children {
		clauses, err := pinIndexesClauses(ctx, c.Conn, c.Change, child)
		if err != nil {
			return err
		}
		if clauses == "" {
			err = c.withTable(ctx, child, c.Force, func() error { return nil })
		} else {
			err = c.execLocking(ctx,
				c.relatedTag()+"ALTER TABLE "+c.qualified(child)+" ALGORITHM = INPLACE, "+clauses, c.Force, child)
		}
		if isRejection(err) {
			return ddl.Refuse(fmt.Sprintf("its child %s cannot be altered in place: %v", child, err))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// findDependents reads what the next swap must move.
func (c *Cutover) findDependents(ctx context.Context) (_ *dependents, err error) {
	serving, _ := c.sides()
	d := &dependents{Table: c.GetTable(), Previous: c.helper(serving), Next: c.Target(), Moves: c.Moves()}
	if c.Stages() {
		d.SwapNote = new(c.blankSwapNote())
	}
	if _, d.Keys, err = c.foreignKeys(); err != nil {
		return nil, err
	}
	if d.Triggers, err = loadTriggers(ctx, c.Conn, c.Change); err != nil {
		return nil, err
	}
	if d.Children, err = loadChildKeys(ctx, c.Conn, c.Change); err != nil {
		return nil, err
	}
	for i := range d.Children {
		key := &d.Children[i].Key
		key.ParentColumns = c.receivingNames(key.ParentColumns)
	}
	return d, nil
}

func (c *Cutover) saveDependents(ctx context.Context, d *dependents) error {
	text, _ := json.Marshal(d) // cannot fail
	return c.Conn.ExecAll(ctx,
		move.CreateStreamSQL(c.dependentsID(), 0, "", string(text))+", progress = VALUES(progress)")
}

// loadDependents returns the saved dependents, or nil.
func (c *Cutover) loadDependents(ctx context.Context) (*dependents, error) {
	_, rows, err := c.Conn.QueryAll(ctx, move.ReadStreamSQL(c.dependentsID()))
	if err != nil || len(rows) == 0 {
		return nil, err
	}
	d := new(dependents)
	if err := json.Unmarshal([]byte(rows[0][2].String()), d); err != nil {
		return nil, fmt.Errorf("parse the saved triggers and foreign keys: %w", err)
	}
	return d, nil
}

// restoreDependents completes a swap, if there was one. Each statement is atomic, and a later call
// continues where this one has stopped. The table and its parents must still be blocked.
func (c *Cutover) restoreDependents(ctx context.Context) error {
	d, err := c.loadDependents(ctx)
	if err != nil || d == nil {
		return err
	}
	exists := map[string]bool{}
	for _, table := range []string{d.Table, d.Previous, d.Next} {
		if exists[table], err = applier.TableExists(ctx, c.Conn, c.GetDatabase(), table); err != nil {
			return err
		}
	}
	if swapped := exists[d.Previous] && !exists[d.Next]; swapped && exists[d.Table] {
		if err := c.moveChildKeys(ctx, d); err != nil {
			return fmt.Errorf("move the foreign keys that refer to table %s: %w", d.Table, err)
		}
		if err := c.moveTriggers(ctx, d); err != nil {
			return fmt.Errorf("move the triggers of table %s: %w", d.Table, err)
		}
		if err := c.logTriggers(ctx, d); err != nil {
			return fmt.Errorf("write the triggers of table %s into the merged binlog: %w", d.Table, err)
		}
		if err := c.moveOwnKeys(ctx, d); err != nil {
			return fmt.Errorf("move the foreign keys of table %s: %w", d.Table, err)
		}
	}
	// The row must not outlast the block, or a later swap would trust its Filled.
	return c.Conn.ExecAll(ctx, "DELETE FROM "+move.StreamTable+" WHERE id = "+value.String(c.dependentsID()))
}

// moveChildKeys makes the children refer to the table that serves. With foreign_key_checks = 0 that
// changes only metadata.
//
// One statement cannot drop a key and add another with the same name, so each key has a temporary
// name in between. A child thus never lacks its key, and needs no write block: both possible
// parents are blocked, and have the same rows.
func (c *Cutover) moveChildKeys(ctx context.Context, d *dependents) error {
	for _, child := range childTables(d.Children) {
		current, err := loadForeignKeys(ctx, c.Conn, c.Change, child)
		if errno.IsMissingTable(err) {
			continue
		}
		if err != nil {
			return err
		}
		// stale and added are for the first statement, which an earlier attempt may have run.
		var stale, added, temporary, final []foreignKey
		for i, k := range d.Children {
			if k.Table != child {
				continue
			}
			between := k.Key.named(reserved.HelperTablePrefix + c.GetId() + "_fk" + strconv.Itoa(i))
			_, isBetween := findKey(current, between.Name)
			if now, found := findKey(current, k.Key.Name); found && now.refersTo(d.Previous) {
				stale = append(stale, now)
				added = append(added, between)
				isBetween = true
			}
			if isBetween {
				temporary = append(temporary, between)
				final = append(final, k.Key)
			}
		}
		for _, clauses := range []string{alterKeysClauses(stale, added), alterKeysClauses(temporary, final)} {
			if clauses == "" {
				continue
			}
			sql := c.relatedTag() + "ALTER TABLE " + c.qualified(child) + " " + clauses
			if err := c.execLocking(ctx, sql, true, child, d.Table, d.Previous); err != nil {
				return err
			}
		}
	}
	return nil
}

// moveOwnKeys gives the table its foreign keys. The parents are blocked, so the rows need no check.
func (c *Cutover) moveOwnKeys(ctx context.Context, d *dependents) error {
	tables := slices.Concat([]string{d.Table, d.Previous}, c.GetParents(), c.together)
	// The names of foreign keys are unique in a database, so the old table must give them up first.
	stale, err := loadForeignKeys(ctx, c.Conn, c.Change, d.Previous)
	if err != nil {
		return err
	}
	if len(stale) > 0 {
		sql := c.tag() + "ALTER TABLE " + c.qualified(d.Previous) + " " + alterKeysClauses(stale, nil)
		if err := c.execLocking(ctx, sql, true, tables...); err != nil {
			return err
		}
	}
	// The table already has its keys if an earlier attempt has moved them.
	current, err := loadForeignKeys(ctx, c.Conn, c.Change, d.Table)
	if err != nil || len(current) > 0 {
		return err
	}
	// The statement runs even without any key to add. In the binlog it marks the end of the swap,
	// which a point-in-time restore must not divide.
	return c.execLocking(ctx, c.tag()+"ALTER TABLE "+c.qualified(d.Table)+" "+alterKeysClauses(nil, d.Keys), true,
		tables...)
}
