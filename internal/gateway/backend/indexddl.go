package backend

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/schema/indexddl"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
)

var indexDDLSettings = &pool.Settings{
	SQL: fmt.Sprintf("SET NAMES utf8mb4, lock_wait_timeout = %.0f", indexddl.LockTimeout.Seconds()),
	Key: "index DDL",
}

// RunIndexSteps implements indexddl.Servers.Run. It uses the gateway's account, so the user needs
// no privilege on index tables. None of the steps would evaluate a view.
func (b *Backend) RunIndexSteps(ctx context.Context, database string, steps []globalindex.Step) error {
	return b.onEachPrimary(ctx, database, gatewayIdentity, func(c *pool.Conn) error {
		query := func(sql string) (string, error) {
			_, rows, err := c.QueryAll(ctx, sql)
			if len(rows) == 0 {
				return "", err
			}
			return rows[0][0].String(), err
		}
		for _, step := range steps {
			sql, err := step.SQLFor(query)
			if err != nil {
				return err
			}
			if _, err := c.Exec(ctx, sql); step.Check(err) != nil {
				return err
			}
		}
		return nil
	})
}

// HasRows implements indexddl.Servers.HasRows.
func (b *Backend) HasRows(ctx context.Context, database string, check globalindex.Check) (bool, error) {
	as := gatewayIdentity
	if check.OpensTable {
		if b.Tx.locked { // the query would wait for the session itself
			return false, errcode.New(errcode.Unsupported, "checking the rows of a table under LOCK TABLES",
				"run UNLOCK TABLES first")
		}
		as = SharedIdentity
	}
	var found atomic.Bool
	err := b.onEachPrimary(ctx, database, as, func(c *pool.Conn) error {
		_, rows, err := c.QueryAll(ctx, check.SQL)
		if len(rows) > 0 {
			found.Store(true)
		}
		return err
	})
	return found.Load(), err
}

// onEachPrimary calls use with a connection to the primary of each serving shard, outside the
// session's transaction and table locks. A failure does not cancel the other shards.
func (b *Backend) onEachPrimary(ctx context.Context, database string, as identify, use func(*pool.Conn) error) error {
	db := b.cfg.Targets.Current().Databases[database]
	if db == nil || len(db.Shards) == 0 {
		return errcode.New(errcode.KeyspaceIncomplete, database, "any key")
	}
	return fanout.Earliest(exec.MaxParallel, db.Shards, func(_ int, sh *discovery.Shard) error {
		return b.onPrimary(ctx, sh, as, use)
	})
}

func (b *Backend) onPrimary(ctx context.Context, sh *discovery.Shard, as identify, use func(*pool.Conn) error) error {
	ep, err := b.Route.Primary(ctx, sh)
	if err != nil {
		return err
	}
	c, _, err := b.getBufferedWith(ctx, sh, ep, pool.Held, as, indexDDLSettings, true)
	if err != nil {
		return err
	}
	if err := use(c); err != nil {
		c.Discard() // the statement may have been interrupted
		return err
	}
	c.Release()
	return nil
}
