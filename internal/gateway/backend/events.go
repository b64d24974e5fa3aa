package backend

import (
	"context"
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
)

// EventHasDynamicSQL reports whether a scheduled event has dynamic SQL on any shard. It asks the
// primaries, because the catalog has no events. A missing event has none.
func (b *Backend) EventHasDynamicSQL(ctx context.Context, database, name string) (bool, error) {
	const sqlModeColumn, definitionColumn = 1, 3
	var found atomic.Bool
	err := b.onEachPrimary(ctx, database, gatewayIdentity, func(c *pool.Conn) error {
		err := c.EachRow(ctx, "SHOW CREATE EVENT "+value.Ident(name), func(f []string) {
			if privilege.DefinitionHasDynamicSQL(f[definitionColumn], f[sqlModeColumn], c.ServerVersion()) {
				found.Store(true)
			}
		})
		if errno.Is(err, errno.NoSuchEvent) {
			return nil
		}
		return err
	})
	return found.Load(), err
}
