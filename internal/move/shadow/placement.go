package shadow

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/blockers"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
)

// This file has what differs for a change of placement. Its shadow table has the table's own
// definition, and a movement fills it from all shards. The record stays in generation 0, so no
// stream of this package runs.

// Moves reports whether the change gives the table another placement.
func (c Change) Moves() bool { return c.GetMove() != nil }

// MoveObstacles returns why the table's triggers cannot follow it into a shadow table.
func MoveObstacles(ctx context.Context, conn *client.Conn, admin blockers.Query, c Change) ([]string, error) {
	return triggerObstacles(ctx, conn, admin, c)
}

// CreateCopy creates an empty shadow table with the table's definition, replacing any earlier
// helper tables. It returns errcode.NotOnline if the swap would be impossible.
func (c *Cutover) CreateCopy(ctx context.Context) error {
	if err := c.checkMove(ctx); err != nil {
		return err
	}
	_, _, err := createHelper(ctx, c.Conn, c.Change, c.Target())
	return err
}

// StructureDigest is like Digest for all Tables. It leaves out the constraints, which the move of a
// related table can convert at any time.
func StructureDigest(ctx context.Context, conn *client.Conn, c Change) (digest string, _ error) {
	for _, table := range c.Tables() {
		text, err := showCreate(ctx, conn, c, table)
		if err != nil {
			return "", err
		}
		digest += structureDigest(text)
	}
	return digest, nil
}

func structureDigest(definition string) string {
	return tabledef.Digest(tabledef.StripConstraints(tabledef.StripCounter(definition)))
}

// checkMove is check for a change of placement. It also gives c a record of its own, with the
// table's present foreign keys and parents.
func (c *Cutover) checkMove(ctx context.Context) error {
	all, err := checkTable(ctx, c.Conn, c.Admin, c.Change)
	if err != nil {
		return err
	}
	keys, err := loadForeignKeys(ctx, c.Conn, c.Change, c.GetTable())
	if err != nil {
		return err
	}
	for _, k := range keys {
		if k.isMoving() {
			return ErrParentIsMoving
		}
		// The streams repeat the deletes that cascade from another table of the group.
		isInGroup := slices.ContainsFunc(c.together, k.refersTo) && !k.refersTo(c.GetTable())
		isFollowed := isInGroup && k.OnDelete == catalog.Cascade && !catalog.ChangesChildren(k.OnUpdate)
		if k.Cascades() && !isFollowed {
			return c.obstacle("foreign key " + k.Name + " may have changed rows that the copy has not seen")
		}
	}
	c.SchemaChange = proto.CloneOf(c.SchemaChange)
	c.OldForeignKeys = clausesOf(keys)
	c.NewForeignKeys = c.OldForeignKeys
	c.Parents = c.withoutGroup(ancestors(all, c.GetTable(), keys))
	return nil
}

// HasRows reports whether any of the Tables has a row on this server.
func HasRows(ctx context.Context, conn *client.Conn, c Change) (bool, error) {
	for _, member := range c.Members() {
		if found, err := HasMoreRows(ctx, conn, member, 0); found || err != nil {
			return found, err
		}
	}
	return false, nil
}

// HasMoreRows reports whether the table has more than n rows on this server.
func HasMoreRows(ctx context.Context, conn *client.Conn, c Change, n int) (bool, error) {
	_, rows, err := conn.QueryAll(ctx,
		fmt.Sprintf("SELECT 1 FROM %s LIMIT 1 OFFSET %d", c.qualified(c.GetTable())+move.NoView, n))
	return len(rows) > 0, err
}

// RenamedChecks returns the CHECK constraints of the table for which clients see other names after
// a swap.
func RenamedChecks(ctx context.Context, conn *client.Conn, c Change) (names []string, _ error) {
	if conn.IsMariaDB() {
		return nil, nil
	}
	checks, _, err := loadConstraints(ctx, conn, c, c.GetTable())
	for _, k := range checks {
		if ddl.ClientCheckName(c.checkName(k.name, c.GetTable())) != ddl.ClientCheckName(k.name) {
			names = append(names, k.name)
		}
	}
	return names, err
}

// RestoreChecksSQL returns the statement that gives a swapped table the names that RenamedChecks
// has returned, or "" if it has them. The server copies the table to run it.
func RestoreChecksSQL(ctx context.Context, conn *client.Conn, c Change, names []string) (string, error) {
	checks, _, err := loadConstraints(ctx, conn, c, c.GetTable())
	var clauses []string
	for _, k := range checks {
		for _, name := range names {
			if k.name == c.checkName(name, c.GetTable()) {
				clauses = append(clauses, "DROP CHECK "+value.Ident(k.name),
					"ADD CONSTRAINT "+value.Ident(name)+" "+k.body)
			}
		}
	}
	if len(clauses) == 0 {
		return "", err
	}
	// Change feeds have not reported the other names, and so must omit this.
	return marker.ChangeComment + marker.KeysChangeID + " */ ALTER TABLE " + c.qualified(c.GetTable()) + " " +
		strings.Join(clauses, ", "), nil
}

// SwapMoved is Swap for a session that need not have blocked the table itself. It does nothing if
// the tables have been swapped.
func (c *Cutover) SwapMoved(ctx context.Context) error {
	pending, err := applier.TableExists(ctx, c.Conn, c.GetDatabase(), c.Target())
	if err != nil || !pending {
		return err
	}
	d, err := c.loadDependents(ctx)
	if err != nil {
		return err
	}
	if d == nil {
		// Without durable replication, a failover can lose the write block.
		return errors.New("the table has not stayed blocked since the decision, so its copy may lack rows")
	}
	c.Children = childTables(d.Children)
	c.reported = c.GetSql()
	return c.Swap(ctx, false)
}

// IsBlockedForMove reports whether a change of placement has blocked the table. Only the topology
// can then tell whether the block may be removed.
func (c *Cutover) IsBlockedForMove(ctx context.Context) (bool, error) {
	d, err := c.loadDependents(ctx)
	return d != nil && d.Moves, err
}
