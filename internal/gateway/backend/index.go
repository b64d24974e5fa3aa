package backend

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/locations"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
)

// indexLockTimeout limits how long statements on an index table are repeated because of locks. Its
// rows are locked only briefly, but DDL or a backup can block the whole table.
const indexLockTimeout = 30 * time.Second

// Collations implements exec.Indexer.
func (r *Statement) Collations() *sync.Map { return &r.b.cfg.collations }

// Releases implements exec.Indexer.
func (r *Statement) Releases() *exec.Releases { return &r.b.cfg.releases }

// Locations implements exec.Indexer.
func (r *Statement) Locations() *locations.Cache { return r.b.cfg.Locations }

// QueryIndex implements exec.Indexer.
func (r *Statement) QueryIndex(ctx context.Context, ref exec.ShardRef, q exec.IndexQuery) ([][][]byte, error) {
	to, err := r.target(ref)
	if err != nil {
		return nil, err
	}
	waitCtx, end := r.b.waitContextWithin(ctx)
	defer end()
	span := r.b.Visits.Span.Shard("index", to.Shard)
	rows, err := r.b.queryIndexBuffered(ctx, waitCtx, to, q)
	span.End(err != nil)
	if q.Table != nil && globalindex.IsStale(err) {
		return nil, r.b.staleIndexError(waitCtx, ref.Database, q)
	}
	// This follows the query, which may have waited for that very failover.
	hasReadEntries := err == nil && q.Table != nil && q.Read != ""
	if hasReadEntries && r.b.mayLackEntries(to.Shard) {
		return nil, exec.ErrIndexUnusable
	}
	return rows, err
}

// mayLackEntries reports whether a failover in the keyspace of sh may have lost entries. They
// commit by themselves, so their rows on other shards can have survived.
func (b *Backend) mayLackEntries(sh *discovery.Shard) bool {
	current := b.cfg.Targets.CurrentKeyspace(sh)
	return sh.Keyspace.CommitsLost || current != nil && current.CommitsLost
}

// staleIndexError reloads the catalog after a shard has contradicted it about an index table, and
// returns the error that says how the statement continues.
func (b *Backend) staleIndexError(ctx context.Context, database string, q exec.IndexQuery) error {
	current := func() *catalog.IndexTable {
		tables := b.cfg.Targets.Current().Catalog.Database(database).IndexTables()
		at := slices.IndexFunc(tables, func(t *catalog.IndexTable) bool { return t.Name == q.Table.Name })
		if at < 0 {
			return nil
		}
		return tables[at]
	}
	// While a table is created or dropped, many statements meet a shard that lacks it. Once the
	// catalog shows that, another reload would tell them nothing.
	var reloadErr error
	if table := current(); table != nil && !table.Partial && table.State != catalog.Retired {
		reloadErr = b.cfg.ReloadCatalog(ctx, database)
	}
	switch {
	case b.Interrupted() != nil:
		return b.Interrupted()
	case len(q.Writes) == 0: // a read is right without any index
		return exec.ErrIndexUnusable
	case current() == nil:
		return exec.ErrIndexDropped
	case reloadErr != nil: // there may be a new index table that needs the entries
		return errcode.Wrap(errcode.SchemaUnavailable, errors.New(reloadErr.Error()), database)
	}
	return exec.ErrIndexUnusable
}

// queryIndexBuffered repeats q until a primary of the shard has run it. waitCtx bounds all waits
// but those for a response.
func (b *Backend) queryIndexBuffered(
	ctx, waitCtx context.Context, to Target, q exec.IndexQuery,
) ([][][]byte, error) {
	sh := to.Shard
	if q.NoWait && sh.Primary == nil {
		return nil, errcode.New(errcode.NoPrimary, sh.Keyspace.Name+"/"+sh.Name)
	}
	ep := sh.Primary
	if !q.NoWait {
		var err error
		if ep, err = b.Route.Primary(waitCtx, sh); err != nil {
			return nil, b.orInterrupted(err)
		}
	}
	// A statement with a transaction of its own is rolled back and buffered as a whole. If it
	// waited here, its locks and connections would spread the outage to the shards of its rows.
	statementRestarts := b.Tx.implicit > 0 && !b.Tx.reserved
	buffering := route.BufferState{Choice: to.Choice}
	var lockDeadline time.Time
	for pipelined := true; ; pipelined = false {
		var rows [][][]byte
		// A user could replace an index table with a view, so the gateway's own account, which can
		// reach the commit records, must not open it.
		c, err := b.connect(waitCtx, buffering.Shard(sh), ep, pool.Scratch, SharedIdentity, peekCommitted,
			len(q.Writes) > 0)
		if err == nil {
			rows, err = b.runIndexQuery(ctx, c, q, pipelined)
		}
		// A write that was killed during the wait for its semi-sync ACK can report success.
		if reason := b.Interrupted(); reason != nil || err == nil {
			return rows, reason
		}

		my, fromServer := errors.AsType[*wire.MySQLError](err)
		readOnly := fromServer && route.IsReadOnly(my)
		switch {
		case q.Table != nil && errno.Is(err, errno.Deadlock, errno.LockWaitTimeout):
			if lockDeadline.IsZero() {
				lockDeadline = time.Now().Add(indexLockTimeout)
			}
			// The client would take error 1213 to mean that its transaction was rolled back.
			if q.NoWait || time.Now().After(lockDeadline) {
				return nil, errcode.New(errcode.KeyWaitTimeout, sh.Database.Name+"."+q.Table.Name)
			}
			continue
		case errcode.Has(err, errcode.AccountNotReady) || !readOnly && !route.IsUnreachable(err):
			return nil, b.ConnectError(ep, err)
		case c != nil && !fromServer && pipelined:
			// The server may have closed an idle connection, or has refused a pipelined statement,
			// whose error is lost. The next attempt sends them one at a time.
			continue
		}
		// A query without a table may have been for any shard.
		if next := b.substitute(waitCtx, &buffering, sh, err); next != nil {
			ep = next
			continue
		}
		unreachable := errcode.Wrap(errcode.ServerUnreachable, err, ep.Alias+" ("+ep.Addr+")")
		if q.NoWait || statementRestarts {
			return nil, unreachable
		}
		next, ok := b.Route.Buffer(waitCtx, &buffering, sh, ep)
		if !ok {
			return nil, b.orInterrupted(buffering.ErrOr(unreachable))
		}
		ep = next
	}
}

// runIndexQuery runs the statements of q on c, and releases it.
func (b *Backend) runIndexQuery(
	ctx context.Context, c *pool.Conn, q exec.IndexQuery, pipelined bool,
) (rows [][][]byte, err error) {
	// In MariaDB, KILL QUERY does not stop a write that waits for its semi-sync ACK.
	c.KillHard.Store(len(q.Writes) > 0 && b.cfg.MariaDB)
	b.track(c, true)
	defer func() {
		if err != nil && isConnBroken(err) {
			c.Discard()
		}
		b.release(c)
	}()
	statements := q.Writes
	if q.Read != "" {
		statements = append(slices.Clip(statements), q.Read)
	}
	last := len(statements) - 1
	for _, sql := range statements[:last] {
		if pipelined {
			c.Prepend(sql)
		} else if _, err := c.Exec(ctx, sql); err != nil {
			return nil, err
		}
	}
	// Each query has its own LIMIT.
	_, rows, err = QueryAll(ctx, c, statements[last], math.MaxInt)
	return rows, err
}
