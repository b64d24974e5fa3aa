package pool

import (
	"context"
	"errors"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// ErrDefaultMode means that a server's default sql_mode changes how it reads a statement. The
// gateway would find other names and values there, and so choose the wrong shards.
var ErrDefaultMode = errors.New("its default sql_mode has " + parse.SyntaxModes + "; remove that, " +
	"and have the applications set it for their sessions")

// checkMode fails with ErrDefaultMode. It must precede the settings of a new connection.
func (c *Conn) checkMode(ctx context.Context) error {
	var sqlMode string
	const query = "SELECT CAST(@@SESSION.sql_mode AS BINARY) LIMIT 1"
	if err := c.EachRow(ctx, query, func(row []string) { sqlMode = row[0] }); err != nil {
		return fmt.Errorf("read sql_mode on %s: %w", c.pool.Addr(), err)
	}
	if parse.ChangesSyntax(sqlMode) {
		return ErrDefaultMode
	}
	return nil
}
