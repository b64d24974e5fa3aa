package shadow

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
)

// ErrParentIsMoving means that a foreign key has a temporary name or parent for a moment.
var ErrParentIsMoving = errors.New("a migration is cutting over a parent of the table")

// trialKeys are the foreign keys from and to the shadow table. They exist only while it is empty,
// so that the server checks the statement against them. Later, stale rows in the shadow table would
// block deletes in the parents.
type trialKeys struct {
	Change
	// own has the shadow table's copy of each key in original.
	own, original []foreignKey
	// incoming has a key from an empty table to the shadow table for each key in children.
	incoming []foreignKey
	children []childKey
}

// addTrialKeys creates the keys. original has those of the table itself.
func addTrialKeys(ctx context.Context, conn *client.Conn, c Change, original []foreignKey) (*trialKeys, error) {
	if slices.ContainsFunc(original, foreignKey.isMoving) {
		return nil, ErrParentIsMoving
	}
	children, err := loadChildKeys(ctx, conn, c)
	if err != nil {
		return nil, err
	}
	t := &trialKeys{Change: c, original: original, children: children}
	shadow, child := c.helper(newSide), c.helper(oldSide)
	for i, k := range original {
		// The server numbers a new key without a name after those that have this form.
		if number, generated := strings.CutPrefix(k.Name, c.GetTable()+"_ibfk_"); generated {
			k.Name = shadow + "_ibfk_" + number
		} else {
			k.Name = shadow + "_fk" + strconv.Itoa(i) + "_"
		}
		if k.refersTo(c.GetTable()) {
			k.ParentTable = shadow
		}
		t.own = append(t.own, k)
	}
	// A copy of the table stands in for all children, because it has columns of the right types.
	for i, k := range children {
		t.incoming = append(t.incoming, foreignKey{catalog.ForeignKey{
			Name: child + "_fk" + strconv.Itoa(i) + "_", Columns: k.Key.ParentColumns,
			ParentTable: shadow, ParentColumns: k.Key.ParentColumns,
		}})
	}
	if err := t.createChild(ctx, conn); err != nil {
		return nil, err
	}
	return t, t.add(ctx, conn, t.own, t.incoming)
}

// createChild creates the table that stands in for the children, without keys. It replaces an
// earlier one.
func (t *trialKeys) createChild(ctx context.Context, conn *client.Conn) error {
	if len(t.children) == 0 {
		return nil
	}
	child := t.qualified(t.helper(oldSide))
	err := conn.ExecAll(ctx, "DROP TABLE IF EXISTS "+child,
		t.tag()+"CREATE TABLE "+child+" LIKE "+t.qualified(t.GetTable()))
	if err != nil {
		return fmt.Errorf("create table %s: %w", t.helper(oldSide), err)
	}
	return nil
}

// add adds keys in the way in which the cutover will. If that fails here, it would fail there.
func (t *trialKeys) add(ctx context.Context, conn *client.Conn, own, incoming []foreignKey) error {
	err := alterKeys(ctx, conn, t.Change, t.helper(newSide), nil, own)
	if err == nil {
		err = alterKeys(ctx, conn, t.Change, t.helper(oldSide), nil, incoming)
	}
	if text, rejected := ServerMessage(t.rejection(err, t.realNames()...)); rejected {
		return ddl.Refuse("its foreign keys cannot be created again: " + text.String())
	}
	return err
}

// realNames returns pairs of a name that exists only in the trial and the name that it stands for.
func (t *trialKeys) realNames() (pairs []string) {
	for i, k := range t.own {
		pairs = append(pairs, k.Name, t.original[i].Name)
	}
	for i, k := range t.incoming {
		pairs = append(pairs, k.Name, t.children[i].Key.Name)
	}
	if len(t.children) > 0 {
		pairs = append(pairs, t.helper(oldSide), strings.Join(childTables(t.children), " or "))
	}
	return pairs
}

// remove drops the keys after the statement has run. It returns the keys of the new definition.
func (t *trialKeys) remove(ctx context.Context, conn *client.Conn) (keys []foreignKey, _ error) {
	shadow, child := t.helper(newSide), t.helper(oldSide)
	own, err := loadForeignKeys(ctx, conn, t.Change, shadow)
	if err != nil {
		return nil, err
	}
	var incoming []foreignKey
	if len(t.incoming) > 0 {
		if incoming, err = loadForeignKeys(ctx, conn, t.Change, child); err != nil {
			return nil, err
		}
	}
	// Without the checks, a server lets a statement break a key that it would refuse to add.
	if t.GetSkipForeignKeyChecks() && len(own)+len(incoming) > 0 {
		// The child is replaced, because MySQL cannot drop its keys after some renames.
		if err := errors.Join(pinIndexes(ctx, conn, t.Change, shadow), alterKeys(ctx, conn, t.Change, shadow, own, nil),
			t.createChild(ctx, conn)); err != nil {
			return nil, err
		}
		if err := t.add(ctx, conn, own, incoming); err != nil {
			return nil, err
		}
	}
	if len(t.incoming) > 0 {
		if _, err := conn.Exec(ctx, "DROP TABLE "+t.qualified(child)); err != nil {
			return nil, err
		}
	}
	for _, k := range own {
		if i := slices.IndexFunc(t.own, func(copied foreignKey) bool { return copied.Name == k.Name }); i >= 0 {
			k.Name = t.original[i].Name
		} else if number, generated := strings.CutPrefix(k.Name, shadow+"_ibfk_"); generated {
			k.Name = t.GetTable() + "_ibfk_" + number
		}
		if k.refersTo(shadow) {
			k.ParentTable = t.GetTable()
		}
		keys = append(keys, k)
	}
	return keys, alterKeys(ctx, conn, t.Change, shadow, own, nil)
}
