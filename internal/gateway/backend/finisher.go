package backend

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/base/traces"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/gather"
	"github.com/pelorusdb/pelorus/internal/gateway/overload"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// KeepsConns reports whether the session keeps its connections after the statement's queries.
func (r *Statement) KeepsConns() bool {
	// An operator that abandons its queries and starts over must stay in the enclosing snapshot.
	if r.view != nil && r.view.depth > 0 {
		return true
	}
	r.b.txMu.Lock()
	defer r.b.txMu.Unlock()
	return r.b.Tx.Active()
}

// Interrupted is Backend.Interrupted.
func (r *Statement) Interrupted() error { return r.b.Interrupted() }

// Catalog returns the table definitions of the statement's snapshot.
func (r *Statement) Catalog() *catalog.Catalog { return r.snap.Catalog }

// finisher implements exec.Finisher.
type finisher struct {
	r     *Statement
	shard *discovery.Shard
	conn  *pool.Conn
	owner *ShardSession // set if conn is the session's own connection
	proxy gather.Proxy  // set if conn lacks the privileges of the running code
	space *gather.Workspace
	quota *gather.Quota

	database pool.Database // of the temporary tables
}

// Finisher returns a connection for temporary tables. It is a held connection outside the
// transaction, unless the final query depends on one of the session's own connections.
func (r *Statement) Finisher(ctx context.Context, op *plan.Gather) (_ exec.Finisher, err error) {
	b, f := r.b, &finisher{r: r}
	waitCtx, end := b.waitContextWithin(ctx)
	defer end()
	// A session with connections does not wait for its turn, because running gathers may wait for
	// it.
	holdsConns := len(b.Tx.shardSessions) > 0 || r.view.holdsConns()
	work := b.holder.Statement
	if work == nil { // it is not subject to admission
		work = &overload.Statement{Flow: overload.Flow{User: b.User}, IsProtected: true}
	}
	f.quota, err = b.cfg.Gather.Admit(waitCtx, work, holdsConns)
	if errors.Is(err, gather.ErrShed) {
		err = f.shed(waitCtx, op, work)
	}
	if err != nil {
		return nil, b.orInterrupted(err)
	}
	if err := f.connect(waitCtx, op); err != nil {
		f.quota.Release()
		return nil, err
	}
	f.quota.SpareDisk = f.spareDisk
	f.space = gather.NewWorkspace(f.conn.Conn, f.conn.SettingsSQL(), f.owner != nil)
	// The tables are in the default database, which an input on the same connection can change.
	f.database = f.conn.Database()
	f.space.Enter, f.space.Proxy = f.enter, f.proxy
	if err := r.setClock(ctx, f.conn, false); err != nil { // key filters run before the final query
		return nil, f.Close(err)
	}
	return f, nil
}

// shed returns the error for a statement that was shed while it waited for its turn. It counts the
// statement on the server that would have finished it, where the operator will look for the cause.
func (f *finisher) shed(ctx context.Context, op *plan.Gather, work *overload.Statement) error {
	shards, _, err := f.r.shardsFor(op)
	if err != nil {
		return err
	}
	ep, err := f.r.endpoint(ctx, shards[0], false)
	if err != nil {
		return err
	}
	ep.Pool.NoteShed(work)
	return errcode.Wrap(errcode.Overloaded, gather.ErrShed, ep.Alias)
}

// spareDisk returns what the agent of the finisher's server has last reported.
func (f *finisher) spareDisk() (bytes uint64, known bool) {
	// The statement's own snapshot would not show the space that it and others have used since.
	shards := []*discovery.Shard{f.shard}
	if keyspace := f.r.b.cfg.Targets.Current().Keyspaces[f.shard.Keyspace.Name]; keyspace != nil {
		shards = slices.Concat(keyspace.Shards, shards)
	}
	for _, sh := range shards {
		for _, ep := range append([]*discovery.Endpoint{sh.Primary}, sh.Replicas...) {
			if ep != nil && ep.Pool == f.conn.Pool() && ep.SpareBytes != nil {
				return *ep.SpareBytes, true
			}
		}
	}
	return 0, false
}

func (f *finisher) enter(ctx context.Context) error { return f.conn.Select(ctx, f.database) }

func (f *finisher) connect(ctx context.Context, op *plan.Gather) error {
	r, b := f.r, f.r.b
	shards, choice, err := r.shardsFor(op)
	if err != nil {
		return err
	}
	if sh := r.sessionShard(shards, choice); op.Session && sh != nil {
		if f.owner, err = b.Join(ctx, Target{sh, choice}, false); err != nil {
			return err
		}
		// The session may have joined the shard for another of its databases.
		f.shard = cmp.Or(sh.Database.On(f.owner.shard), f.owner.shard)
		if f.proxy, err = r.proxyOn(f.owner.Conn, f.shard); err != nil {
			return err
		}
		if err := b.BeginOn(b.ctx, f.owner); err != nil {
			return r.handleTxnError(f.owner, err, false)
		}
		b.noteLockWaits(f.owner, r.plan)
		f.owner.finishedGather = true
		f.conn = f.owner.Conn
		return nil
	}
	for _, sh := range shards { // the inputs may not need a shard that is down
		f.shard = sh
		f.conn, err = r.scratchConn(ctx, Target{sh, choice}, b.connectHeld)
		if err == nil || ctx.Err() != nil {
			break
		}
	}
	return err
}

// shardsFor returns the shards to try for the final query of op, and which others may replace them.
func (r *Statement) shardsFor(op *plan.Gather) ([]*discovery.Shard, plan.Choice, error) {
	if op.Pinned == nil {
		shards, err := r.finisherShards(op.Database)
		return shards, plan.HealthyShard, err
	}
	to, err := r.b.Find(r.snap, &plan.Fast{Database: op.Database, Kind: plan.Pinned, ID: op.Pinned}, nil, nil, nil)
	return []*discovery.Shard{to.Shard}, plan.NoChoice, err
}

// finisherShards returns the shards of a database in rotating order, with those last that are
// down.
func (r *Statement) finisherShards(database string) ([]*discovery.Shard, error) {
	db := r.snap.Databases[database]
	// The final query needs nothing from a particular database. The plan for information_schema may
	// have been made for a user who sees more of them.
	isUsable := db != nil && len(db.Shards) > 0
	if !isUsable || !r.usesDefiner() && !r.b.mayEnter(db) {
		to, err := r.b.anyShard(r.snap, "", plan.HealthyKeyspace)
		return []*discovery.Shard{to.Shard}, err
	}
	var up, down []*discovery.Shard
	// Rotating spreads the temporary tables over the servers.
	first := r.b.cfg.Gather.Pick(len(db.Shards))
	for i := range db.Shards {
		if sh := db.Shards[(first+i)%len(db.Shards)]; r.b.Route.Healthy(sh) {
			up = append(up, sh)
		} else {
			down = append(down, sh)
		}
	}
	const maxAttempts = 3
	return append(up, down...)[:min(len(db.Shards), maxAttempts)], nil
}

// sessionShard returns the shard on whose session connection the final query must run, or nil. The
// query may read the session's temporary tables, or call a function inside its transaction.
func (r *Statement) sessionShard(shards []*discovery.Shard, choice plan.Choice) *discovery.Shard {
	for _, p := range r.b.Tx.shardSessions {
		if choice == plan.NoChoice && !p.shard.Is(shards[0]) {
			continue
		}
		if sh := shards[0].Database.On(p.shard); sh != nil && p.tempTables {
			return sh
		}
	}
	// A read-only transaction could not create the tables.
	account := r.b.account.Load()
	readOnlyUser := account != nil && account.Grants.ReadOnly()
	// JDBC's setReadOnly sends SET SESSION TRANSACTION READ ONLY, which one transaction can
	// override.
	asksToWrite := r.b.Tx.begin.readWrite || r.b.Tx.next.access == readWrite
	readOnlySession := r.b.Settings != nil && r.b.Settings.ReadOnly && !asksToWrite
	mayNotWrite := r.b.Tx.begin.readOnly || readOnlyUser || readOnlySession
	callsFunction := r.plan != nil && r.plan.Uses&props.CallsStored != 0
	if callsFunction && r.b.Tx.Active() && !mayNotWrite {
		if choice == plan.NoChoice {
			return shards[0]
		}
		to, _ := r.b.anyShard(r.snap, shards[0].Database.Name, plan.HealthyShard) // the database has shards
		return to.Shard
	}
	return nil
}

// connector is Backend.connectScratch or Backend.connectHeld.
type connector func(
	context.Context, *discovery.Shard, *discovery.Endpoint, identify, pool.Class, *pool.Settings,
) (*pool.Conn, error)

// scratchConn returns a tracked connection outside the transaction to one of the target's servers.
func (r *Statement) scratchConn(ctx context.Context, to Target, connect connector) (*pool.Conn, error) {
	b, sh := r.b, to.Shard
	ep, err := r.endpoint(ctx, sh, false)
	if err != nil {
		return nil, b.orInterrupted(err)
	}
	tried := route.BufferState{Choice: to.Choice}
	for {
		c, err := connect(ctx, tried.Shard(sh), ep, r.identity, b.Class, b.Settings)
		if err == nil {
			b.track(c, true)
			return c, nil
		}
		if errors.Is(err, pool.ErrShed) {
			return nil, b.ConnectError(ep, err)
		}
		// There is no failover buffering here, because the caller can use another shard.
		next := b.Fallback(ctx, &tried, sh, ep)
		if next == nil {
			next = b.substitute(ctx, &tried, sh, err)
		}
		if next == nil {
			return nil, b.ConnectError(ep, err)
		}
		ep = next
	}
}

func (f *finisher) Workspace() *gather.Workspace { return f.space }
func (f *finisher) Quota() *gather.Quota         { return f.quota }

// StartSpan implements exec.Finisher.
func (f *finisher) StartSpan(operation string) traces.Span {
	return f.r.b.Visits.Span.Shard(operation, f.shard)
}

// DescribingStatement returns a Statement that only derives column types from the query in p.
func (b *Backend) DescribingStatement(snap *discovery.Snapshot, p *plan.Plan) *Statement {
	r := b.Statement(snap)
	r.described = p
	return r
}

func (f *finisher) Define(ctx context.Context, sql []byte) ([]gather.Column, error) {
	if err := f.enter(ctx); err != nil {
		return nil, err
	}
	// A column that is derived from a user variable gets the variable's type.
	if err := f.r.b.pushState(f.conn, f.r.described, f.sender()); err != nil {
		return nil, err
	}
	return f.space.Define(ctx, sql)
}

// sender returns what hides the values of user variables from the connection's user, or nil.
func (f *finisher) sender() client.Interceptor {
	if f.proxy == nil {
		return nil
	}
	return f.r.sealedSender(f.conn, &definerCall{identity: f.r.identity(f.shard.Keyspace.Name), mode: f.r.b.Mode})
}

func (f *finisher) Final(
	ctx context.Context, sql []byte, rename func(string) string, found *uint64,
) (exec.Rows, error) {
	r, b, c := f.r, f.r.b, f.conn
	// A kill between two queries has found no statement to stop.
	if err := b.Interrupted(); err != nil {
		return nil, err
	}
	sql, err := b.ForServer(f.shard, sql)
	if err != nil {
		return nil, err
	}
	if err := f.enter(ctx); err != nil {
		return nil, err
	}
	c.Dirty = c.Dirty || DirtiesConn(r.plan)
	if f.owner != nil { // scratchConn has tracked its connection already
		b.track(c, true)
	}
	q := exec.Query{SQL: sql}
	var call *definerCall
	if f.proxy != nil {
		if call, err = r.prepareCall(ctx, f.shard, q); err != nil {
			return nil, err
		}
	}
	rows, err := r.receive(ctx, c, q, r.send(ctx, c, f.shard, q, call))
	if err != nil {
		return nil, err
	}
	return &shardRows{response: rows, b: b, conn: c, done: func(err error) error {
		defer b.PullAfter(c, r.plan, err)
		if err != nil {
			return err
		}
		if rows.OK().Warnings > 0 {
			from := len(r.Warnings)
			r.Warnings = b.warningsOf(c, rows, r.Warnings)
			// The messages name temporary tables and columns that the client does not know.
			for i := from; i < len(r.Warnings); i++ {
				r.Warnings[i].Text = rename(r.Warnings[i].Text)
			}
		}
		if found != nil {
			*found, err = b.foundRows(c, rows)
		}
		return err
	}}, nil
}

func readFoundRows(ctx context.Context, c *client.Conn) (uint64, error) {
	_, rows, err := c.QueryAll(ctx, "SELECT FOUND_ROWS() LIMIT 1")
	if err != nil || len(rows) != 1 {
		return 0, cmp.Or(err, wire.ErrMalformed)
	}
	// The number arrives in the session's character_set_results.
	text, err := exact.Scalar(rows[0][0])
	if err != nil {
		return 0, err
	}
	return strconv.ParseUint(string(text), 10, 64)
}

func (f *finisher) Close(err error) error {
	b, c := f.r.b, f.conn
	defer f.quota.Release()
	// Closing the workspace uses the connection, so this must be read first.
	lost := c.Broken() || f.space.Lost()
	clean := f.space.Close(b.ctx)
	b.track(c, false)
	switch {
	// Tables that remain would hide real ones, or leak to the connection's next user.
	case f.owner != nil && !clean:
		return f.r.handleTxnError(f.owner, fmt.Errorf("drop temporary tables: %v", cmp.Or(err, wire.ErrMalformed)),
			false)
	// With autocommit off, the temporary tables may have begun a transaction.
	case f.owner != nil:
		b.noteFailure(f.owner, nil)
		if err != nil && !isConnBroken(err) { // loading may have begun a transaction
			err = f.r.handleTxnError(f.owner, err, false)
		}
	case clean:
		c.Release()
	default:
		c.Discard()
	}
	if err == nil {
		return nil
	}
	if lost && pool.StallCause(err) == nil && !DirtiesConn(f.r.plan) { // nothing has changed, so a retry is safe
		err = errcode.Wrap(errcode.ServerUnreachable, err, c.Pool().Addr())
	}
	return b.orInterrupted(err)
}

// ColumnTypes returns the exact types of a query's columns. See gather.Describe.
func (r *Statement) ColumnTypes(ctx context.Context, ref exec.ShardRef, query []byte) ([]gather.Column, error) {
	b := r.b
	to, err := r.target(ref)
	if err == nil {
		query, err = r.b.ForServer(to.Shard, query)
	}
	if err != nil {
		return nil, err
	}
	// No other connection can open the tables.
	if p := b.Tx.find(to.Shard); p != nil && (p.tempTables || p.tableLocks) {
		if err := b.selectDatabase(b.WaitContext(), p, to.Shard.Database); err != nil {
			return nil, err
		}
		proxy, err := r.proxyOn(p.Conn, to.Shard)
		if err != nil {
			return nil, err
		}
		columns, err := gather.Describe(ctx, p.Conn.Conn, proxy, query)
		if err != nil {
			return nil, r.handleTxnError(p, err, false)
		}
		b.noteFailure(p, nil) // with autocommit off, a transaction may have begun
		return columns, nil
	}
	// A replica target may see an older schema than the catalog has.
	key := fmt.Appendf(nil, "%d %q %q %v %s", r.snap.Catalog.Version(), ref.Database, b.Route.Scope.Type,
		b.Settings, query)
	return b.cfg.Gather.Types(key, func() ([]gather.Column, error) {
		c, err := r.scratchConn(b.WaitContext(), to, b.connectScratch)
		if err != nil {
			return nil, err
		}
		defer b.release(c)
		c.Dirty = true // describing changes the connection's settings
		columns, err := gather.DescribeUnlocked(ctx, c.Conn, c.SettingsSQL(), query)
		if err != nil && (isConnBroken(err) || route.IsUnreachable(err)) {
			c.Discard()
			err = errcode.Wrap(errcode.ServerUnreachable, err, c.Pool().Addr())
		}
		return columns, err
	})
}
