package shadow

import (
	"context"
	"crypto/sha256"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/deferred"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// KeptName returns the name that Keep gives to the shadow table. unique tells apart the workflows
// that have had the same name.
func (c Change) KeptName(unique string) string {
	return fmt.Sprintf("%s%.6x_%.30s", reserved.KeptTablePrefix, sha256.Sum256([]byte(c.GetId()+unique)), c.GetTable())
}

// Keep ends the streams, and renames the table with the new definition so that neither Remove nor
// the agent drops it. It skips an empty or missing table, and can be repeated. The caller must hold
// the lock.
func (c *Cutover) Keep(ctx context.Context, unique string) error {
	if err := c.detach(ctx); err != nil {
		return err
	}
	table := c.helper(newSide)
	_, rows, err := c.Conn.QueryAll(ctx, "SELECT 1 FROM "+c.qualified(table)+move.NoView+" LIMIT 1")
	if errno.IsMissingTable(err) {
		return nil
	}
	if err != nil || len(rows) == 0 {
		return err
	}
	alter := c.tag() + "ALTER TABLE " + c.qualified(table)
	// A partial copy may violate its deferred keys, and their placeholders would only mislead.
	definition, err := showCreate(ctx, c.Conn, c.Change, table)
	if err != nil {
		return err
	}
	if drop := deferred.FinalClauses("", definition); drop != "" {
		if err := c.execLocking(ctx, alter+" "+drop, false, table); err != nil {
			return err
		}
	}
	// On MySQL, the shadow table of the next migration needs the names of the CHECK constraints.
	if !c.Conn.IsMariaDB() {
		checks, _, err := loadConstraints(ctx, c.Conn, c.Change, table)
		if err != nil {
			return err
		}
		for _, k := range checks {
			if err := c.execLocking(ctx, alter+" DROP CHECK "+value.Ident(k.name), false, table); err != nil {
				return err
			}
		}
	}
	return c.execLocking(ctx, alter+" RENAME TO "+c.qualified(c.KeptName(unique)), false, table)
}
