package backend

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"sync"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/planfence"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
)

const maxShownDefinitions = 10_000

// shownDefinition identifies an output of SHOW CREATE TABLE and a set of triggers. It is zero if
// the server has refused the statement, as it does for a view or a missing table.
type shownDefinition struct {
	database, table string
	digest          [sha256.Size]byte
}

// shownDefinitions remembers the entry of the catalog that corresponds to an output, because a read
// of information_schema costs many times as much. The zero value is ready for concurrent use.
type shownDefinitions struct {
	mu     sync.Mutex
	tables map[shownDefinition]*catalog.Table
}

func (s *shownDefinitions) matches(shown shownDefinition, def *catalog.Table) bool {
	s.mu.Lock()
	known := s.tables[shown]
	s.mu.Unlock()
	return known == def || known != nil && known.SameDefinition(def)
}

func (s *shownDefinitions) add(shown shownDefinition, def *catalog.Table) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.tables == nil || len(s.tables) >= maxShownDefinitions {
		s.tables = map[shownDefinition]*catalog.Table{}
	}
	s.tables[shown] = def
}

// CheckDefinition implements dml.Session. It usually costs two queries.
func (r *Statement) CheckDefinition(ctx context.Context, ref exec.ShardRef, def *catalog.Table, mayRestart bool) error {
	b := r.b
	sh, err := r.shard(ref)
	if err != nil {
		return err
	}
	shown, err := r.showDefinition(ctx, sh, def.Name)
	if err != nil || b.cfg.shown.matches(shown, def) {
		return err
	}
	err = b.Fence.Fence.Reread(ctx, sh.Database.Name, def)
	if errors.Is(err, planfence.ErrStale) && !mayRestart {
		return wire.Errorf(errno.TableDefinitionChanged,
			"the definition of table %s changed while the statement ran; run the statement again", def.Name)
	}
	if err != nil || shown == (shownDefinition{}) {
		return err
	}
	// If the transaction has no lock on the table, DDL may have come between the two reads.
	again, err := r.showDefinition(ctx, sh, def.Name)
	if again == shown {
		b.cfg.shown.add(shown, def)
	}
	return err
}

// showDefinition asks the primary of a shard. Neither query waits behind DDL that is waiting for
// the session's transaction.
func (r *Statement) showDefinition(
	ctx context.Context, sh *discovery.Shard, table string,
) (none shownDefinition, _ error) {
	// The user may have privileges on only some columns.
	created, err := r.querySchema(ctx, sh, SharedIdentity, "SHOW CREATE TABLE "+value.Ident(table))
	if err != nil || len(created) < 2 {
		return none, err
	}
	text := created[1]
	if def, invalid := ddl.ParseDefinition(text); invalid == nil {
		text = def.WithoutCounter()
	}
	// A trigger can observe the order of the rows. Only the gateway's own account sees all of them.
	triggers, err := r.querySchema(ctx, sh, gatewayIdentity, triggerSummarySQL(sh.Database.DBName, table))
	if err != nil || triggers == nil {
		return none, err
	}
	return shownDefinition{sh.Database.Name, table, sha256.Sum256(fmt.Append(nil, text, triggers))}, nil
}

// triggerSummarySQL returns a query whose one row changes when a table's triggers do. The time
// alone could miss a replacement, because it has only hundredths of a second.
func triggerSummarySQL(dbName, table string) string {
	return "SELECT COUNT(*), MAX(CREATED), SUM(CRC32(ACTION_STATEMENT)) FROM information_schema.TRIGGERS " +
		"WHERE EVENT_OBJECT_SCHEMA = " + value.String(dbName) + " AND EVENT_OBJECT_TABLE = " + value.String(table) +
		" LIMIT 1"
}

// querySchema returns the first row of a query, or nil if the server refuses it.
func (r *Statement) querySchema(ctx context.Context, sh *discovery.Shard, as identify, sql string) ([]string, error) {
	b := r.b
	waitCtx, end := b.waitContextWithin(ctx)
	defer end()
	// After DISABLE KEYS, a server shows a locked table to no other connection.
	if p := b.Tx.find(sh); p != nil && p.tableLocks {
		if err := b.selectDatabase(waitCtx, p, sh.Database); err != nil {
			return nil, err
		}
		row, err := firstRowUnlessRefused(ctx, p.Conn, sql)
		if err != nil {
			return nil, r.handleTxnError(p, err, false)
		}
		return row, nil
	}
	ep, err := b.Route.Primary(waitCtx, sh)
	if err != nil {
		return nil, b.orInterrupted(err)
	}
	c, err := b.connectScratch(waitCtx, sh, ep, as, b.Class, journalSettings)
	if err != nil {
		return nil, b.ConnectError(ep, err)
	}
	b.track(c, true)
	defer b.release(c)
	row, err := firstRowUnlessRefused(ctx, c, sql)
	if err != nil {
		c.Discard()
		return nil, b.orInterrupted(errcode.Wrap(errcode.ServerUnreachable, err, ep.Addr))
	}
	return row, nil
}

// firstRowUnlessRefused fails only if the connection is lost.
func firstRowUnlessRefused(ctx context.Context, c *pool.Conn, sql string) (row []string, _ error) {
	_, rows, err := c.QueryAll(ctx, sql)
	if err != nil && (isConnBroken(err) || route.IsUnreachable(err)) {
		return nil, err
	}
	if err == nil && len(rows) > 0 {
		for _, field := range rows[0] {
			row = append(row, field.String())
		}
	}
	return row, nil
}
