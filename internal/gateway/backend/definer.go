package backend

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// This file decides which statements of stored code need the privileges of its definer. On the
// session's connections they go through a procedure; see definercall.go. Any further connection
// logs in as the definer. See docs/design/privileges.md.

// ActAs makes the following queries run with the privileges of definer, on the session's own
// connections, until restore is called.
func (b *Backend) ActAs(definer *users.Account) (restore func()) {
	outer := b.definer
	b.definer = definer
	if caller := b.account.Load(); caller == nil || definer != nil && caller.SharesServerAccount(definer) {
		b.definer = nil
	}
	return func() { b.definer = outer }
}

// UseAccount makes the following statements run on other connections, which log in as account,
// until restore is called. The session must have no transaction. The connections that have its
// temporary tables or locks are set aside, so the statements must not need those.
func (b *Backend) UseAccount(account *users.Account) (restore func()) {
	own, definer := b.account.Swap(account), b.definer
	b.txMu.Lock()
	defer b.txMu.Unlock()
	kept := b.Tx.shardSessions
	b.definer, b.Tx.shardSessions, b.Tx.reserved = nil, nil, false
	return func() {
		// With autocommit off, a failed statement keeps its connection, on which the next one would
		// run.
		b.Rollback()
		b.txMu.Lock()
		defer b.txMu.Unlock()
		for len(b.Tx.shardSessions) > 0 { // the session's own user must never get these
			b.Drop(b.Tx.shardSessions[0])
		}
		b.Tx.shardSessions, b.Tx.reserved = kept, len(kept) > 0
		b.definer = definer
		b.account.Store(own)
	}
}

// ActsAsDefiner reports whether the running code runs as another user than its caller.
func (b *Backend) ActsAsDefiner() bool { return b.definer != nil }

// NeedsDefiner reports whether the queries of p would run with other privileges than the session's.
// WithConn cannot run those.
func (r *Statement) NeedsDefiner(p *plan.Plan) bool {
	b := r.b
	if b.definer == nil || p == nil || !r.canRunAsDefiner(p) {
		return false
	}
	// Once the code has read what the caller may not, any statement can have such values in it.
	return b.hasSecrets || b.mayExceedDefiner(p) || b.mayExceedCaller(p)
}

// mayExceedCaller reports whether p may need a privilege that the caller lacks.
func (b *Backend) mayExceedCaller(p *plan.Plan) bool {
	caller := b.account.Load().Grants
	// Only a server notices that an upsert or a subquery reads a column of the table being written.
	mayLackSelect := slices.ContainsFunc(p.Needs, func(n plan.Need) bool {
		lacked := b.definer.Grants.OnAnyColumn(n.Database, n.Table) &^ caller.On(n.Database, n.Table)
		return n.AnyOf&(grant.Update|grant.Delete) != 0 && lacked.Has(grant.Select)
	})
	return mayLackSelect || !meetsNeeds(caller, p) || !mayMoveRows(caller, p)
}

// mayMoveRows reports whether grants allow the INSERT and DELETE of each row that p may move to
// another shard.
func mayMoveRows(grants grant.Set, p *plan.Plan) bool {
	allowsMove := func(t *vschema.Table) bool {
		return grants.On(t.Database.Name, t.Name).Has(grant.Insert | grant.Delete)
	}
	switch op := p.Root.(type) {
	case *plan.Modify:
		isDenied := func(t *plan.ModifyTarget) bool { return t.Moves && !allowsMove(t.Table) }
		return !slices.ContainsFunc(op.Targets, isDenied)
	case *plan.Insert:
		mayChangeKey := op.Upsert != nil && (op.Upsert.Changes || len(op.Upsert.Copied) > 0)
		return !mayChangeKey || op.Table.Primary() == nil || allowsMove(op.Table)
	}
	return true
}

// usesDefiner is NeedsDefiner for the statement's own plan.
func (r *Statement) usesDefiner() bool { return r.NeedsDefiner(cmp.Or(r.authorized, r.described)) }

// canRunAsDefiner reports whether the procedure can run the queries of p.
func (r *Statement) canRunAsDefiner(p *plan.Plan) bool {
	usesRows := p.Class == plan.Read || p.Class == plan.Write || p.IsCall
	if !usesRows && !createsTemporary(p) {
		return false
	}
	// No agent installs procedures on the source of an import.
	isOnSource := slices.ContainsFunc(p.Databases, func(name string) bool {
		return r.snap.Databases[name] != nil && r.snap.Databases[name].OnSource()
	})
	// A procedure's response has no info string. With CLIENT_FOUND_ROWS, nothing else tells these
	// operators whether a row has changed.
	needsInfo := false
	switch op := p.Root.(type) {
	case *plan.Insert:
		// Without it, an upsert must send its rows one at a time, which is the last resort.
		needsInfo = op.Upsert != nil && !r.b.mayExceedCaller(p) && !r.b.MustHideText()
	case *plan.Modify:
		needsInfo = op.Ignore && !op.Delete
	}
	lacksCounts := needsInfo && r.b.Class&pool.FoundRows != 0
	return !isOnSource && !lacksCounts && !r.readsBinary()
}

func createsTemporary(p *plan.Plan) bool {
	return p.Class == plan.DDL && p.Uses&props.CreatesTempTable != 0
}

// meetsNeeds reports whether the servers let an account with these grants run p.
func meetsNeeds(grants grant.Set, p *plan.Plan) bool {
	// An operator reads the rows that it changes.
	_, readsTargets := p.Root.(*plan.Modify)
	return !slices.ContainsFunc(p.Needs, func(n plan.Need) bool {
		if n.AnyOf == 0 {
			return !grants.Sees(n.Database)
		}
		granted := grants.On(n.Database, n.Table)
		return granted&n.AnyOf == 0 || readsTargets && !granted.Has(grant.Select)
	})
}

// dependsOnAccount reports whether p can do more than its Needs say if its account has more
// privileges. A routine or a view may have SQL SECURITY INVOKER, and metadata follows the grants.
func (b *Backend) dependsOnAccount(p *plan.Plan) bool {
	runsCode := p.Uses&props.CallsStored != 0 || p.IsCall
	if runsCode || p.ReadsMetadata {
		return true
	}
	return slices.ContainsFunc(p.Needs, func(n plan.Need) bool {
		table := b.cfg.Targets.Current().Catalog.Table(n.Database, n.Table)
		return route.SystemSchema(n.Database) || table != nil && table.View != nil
	})
}

// mayExceedDefiner reports whether the caller's account could let p do what the definer may not.
func (b *Backend) mayExceedDefiner(p *plan.Plan) bool {
	// Only a server notices that an upsert or a subquery reads a column of the table being written.
	lendsSelect := slices.ContainsFunc(p.Needs, func(n plan.Need) bool {
		lent := b.account.Load().Grants.OnAnyColumn(n.Database, n.Table) &^ b.definer.Grants.On(n.Database, n.Table)
		return n.AnyOf&(grant.Update|grant.Delete) != 0 && lent.Has(grant.Select)
	})
	// Only a server checks which columns the definer may use.
	lendsColumns := slices.ContainsFunc(p.Needs, func(n plan.Need) bool {
		grants := b.definer.Grants
		lacksTable := n.ByColumn && grants.On(n.Database, n.Table)&n.AnyOf == 0
		hasColumns := grants.OnAnyColumn(n.Database, n.Table)&n.AnyOf != 0
		return lacksTable && (hasColumns || n.Alias.Table != "")
	})
	return lendsSelect || lendsColumns || b.dependsOnAccount(p)
}

// admitDefiner must be called before r.plan runs.
func (r *Statement) admitDefiner() error {
	b, p := r.b, r.plan
	if !r.usesDefiner() {
		return b.admitAsCaller(p)
	}
	// A connection of the definer would not be READ ONLY, as those of such a caller are.
	if p.CallsWriter && b.account.Load().Grants.ReadOnly() {
		return errcode.New(errcode.PrivilegeNeeded, "write")
	}
	// The definer's procedure runs queries of its own before the statement.
	if p.Effects != nil && p.Effects.NeedsFoundRows {
		return b.refuseForDefiner("a trigger, function or view that reads the previous FOUND_ROWS()")
	}
	// It also has its own default database.
	if p.Uses&(props.HidesDatabaseUse|props.UsesDatabaseCharset) != 0 {
		return b.refuseForDefiner("DATABASE() in a view or a default, or the character set of the default database")
	}
	if b.passesOnValues(p) {
		b.hasSecrets = true
		b.exceedsCaller = b.exceedsCaller || !b.account.Load().Grants.Covers(b.definer.Grants)
	}
	return nil
}

// passesOnValues reports whether later statements of the code can get values that p reads.
func (b *Backend) passesOnValues(p *plan.Plan) bool {
	switch {
	case p.Effects.Changes(): // as in SET pin = (@p := pin)
		return true
	// The caller's account may read any temporary table, but on one server it would find none that
	// the code drops again.
	case p.Class == plan.Write:
		return b.Tx.HasCreatedTemporary()
	case createsTemporary(p):
		reads := slices.ContainsFunc(p.Needs, func(n plan.Need) bool { return n.AnyOf.Has(grant.Select) })
		return reads || b.dependsOnAccount(p)
	}
	return true
}

// HasReadSecrets reports whether the command may have read values that the caller may not see.
func (b *Backend) HasReadSecrets() bool { return b.exceedsCaller }

// SetTextPublic tells whether the following statements are known to have none of those values.
func (b *Backend) SetTextPublic(isPublic bool) { b.isTextPublic = isPublic }

// MustHideText reports whether the running statement of stored code may contain such a value.
func (b *Backend) MustHideText() bool { return b.definer != nil && b.exceedsCaller && !b.isTextPublic }

// AdmitVisibleText must precede a statement of stored code that a server gets as plain text from
// the caller's account. The caller can read that text in the process list, and on MariaDB the
// messages that quote it.
func (b *Backend) AdmitVisibleText() error {
	if !b.MustHideText() {
		return nil
	}
	return b.refuseForDefiner("this kind of statement with a value that only the definer may have read")
}

// AdmitVisibleDDL is AdmitVisibleText for DDL. Migrations compute its text from their reads.
// Without a query, that text only describes objects which the caller may change too.
func (b *Backend) AdmitVisibleDDL(p *plan.Plan, hasQuery bool) error {
	r := &Statement{b: b, snap: b.Route.Snapshot()}
	if r.NeedsDefiner(p) || !hasQuery && meetsNeeds(b.account.Load().Grants, p) {
		return nil
	}
	return b.AdmitVisibleText()
}

// admitAsCaller refuses a plan, which may be nil, that would lend the caller's privileges to the
// definer's code, or show the definer's values. The server refuses what the caller may not do.
func (b *Backend) admitAsCaller(p *plan.Plan) error {
	if p == nil || p.Class != plan.DDL { // DDL has passed AdmitVisibleDDL
		if err := b.AdmitVisibleText(); err != nil {
			return err
		}
	}
	if b.definer == nil || p == nil {
		return nil
	}
	if b.listsLessForCaller(p.Listing) {
		return b.refuseForDefiner("a SHOW statement that lists objects which the caller may not see")
	}
	if !b.mayExceedDefiner(p) || b.definer.Grants.Covers(b.account.Load().Grants) {
		return nil
	}
	return b.refuseForDefiner("a routine, a view, metadata or a write-only table in this kind of statement")
}

// listsLessForCaller reports whether a server may leave out rows that it would show the definer.
// listing is a plan.Plan.Listing.
func (b *Backend) listsLessForCaller(listing *plan.Need) bool {
	if listing == nil {
		return false
	}
	caller, definer := b.account.Load().Grants, b.definer.Grants
	if listing.Database != "" {
		definer = definer.Within(listing.Database)
	}
	seesAll := caller.On(listing.Database, listing.Table)&listing.AnyOf != 0
	return !seesAll && !caller.Covers(definer)
}

// CheckDenial returns a refusal if a server has denied a statement of stored code, and may have
// done so only because of the way in which the gateway has run it, such as with the caller's
// account. A handler must not let the code go on without that statement. Otherwise CheckDenial
// returns err. p is nil for a statement without a plan.
func (b *Backend) CheckDenial(p *plan.Plan, err error) error {
	if b.definer == nil {
		return err
	}
	// The definer's procedure reads a table of its own, which the caller cannot lock.
	if b.Tx.locked && errno.Is(err, errno.TableNotLocked, errno.TableLockedForRead) {
		return b.refuseForDefiner("a statement with the definer's privileges under LOCK TABLES")
	}
	// rewrite.Qualify misses a stored function that has the name of a built-in one in some version.
	// The server then looks for it in the database of the definer's procedure.
	if denial, ok := errors.AsType[*wire.MySQLError](err); ok && denial.Errno == errno.RoutineAccessDenied {
		return &DeniedCallError{denial}
	}
	if !isServersDenial(err) || b.isDeniedToDefiner(p) {
		return err
	}
	return errcode.New(errcode.Unsupported,
		"this statement, which only the definer may run, in stored code that a gateway runs,",
		"grant the caller its privileges too")
}

// IsDeniedOnOneServer reports whether the denial of a statement is known not to come from the
// further privileges that its steps across shards need. p is nil for a statement without a plan.
func (b *Backend) IsDeniedOnOneServer(p *plan.Plan) bool {
	// The session checks the objects that a statement names before it plans that.
	if p == nil {
		return true
	}
	grants := b.account.Load().Grants
	if b.definer != nil {
		grants = b.definer.Grants
	}
	lacksOwnNeed := slices.ContainsFunc(p.Needs, func(n plan.Need) bool { return !n.IsOfSteps && lacks(grants, n) })
	hasFurtherNeed := slices.ContainsFunc(p.Needs, func(n plan.Need) bool { return n.IsOfSteps })
	// One server has then got the whole statement, and has denied it.
	isUndivided := p.Fast != nil && !hasFurtherNeed
	return lacksOwnNeed || isUndivided
}

// lacks reports whether grants do not meet a need on any column.
func lacks(grants grant.Set, n plan.Need) bool {
	granted := grants.OnAnyColumn(n.Database, n.Table) | grants.OnAnyColumn(n.Alias.Database, n.Alias.Table)
	return n.AnyOf != 0 && granted&n.AnyOf == 0
}

// isServersDenial reports whether a server has found that an account lacks a privilege.
func isServersDenial(err error) bool {
	_, isGateways := errcode.Of(err)
	return !isGateways && errno.Is(err, errno.DatabaseAccessDenied, errno.TableAccessDenied,
		errno.ColumnAccessDenied, errno.RoutineAccessDenied, errno.PrivilegeNeeded)
}

// isDeniedToDefiner reports whether the denial of p, which may be nil, is known to apply to the
// definer too.
func (b *Backend) isDeniedToDefiner(p *plan.Plan) bool {
	caller, definer := b.account.Load().Grants, b.definer.Grants
	if caller.Covers(definer) {
		return true
	}
	if p == nil {
		return false
	}
	_, hasOwnSteps := p.Root.(*plan.Interpret) // each of those was checked
	definerLacksNeed := slices.ContainsFunc(p.Needs, func(n plan.Need) bool { return lacks(definer, n) })
	// Whether a query runs as the caller also depends on the protocol; see readsBinary.
	mayBeCallersQuery := p.Class == plan.Read && !meetsNeeds(caller, p)
	r := &Statement{b: b, snap: b.Route.Snapshot()}
	hasRunAsDefiner := r.NeedsDefiner(p) && !mayBeCallersQuery
	return hasOwnSteps || definerLacksNeed || hasRunAsDefiner
}

func (b *Backend) refuseForDefiner(what string) error {
	return errcode.New(errcode.Unsupported, what+", in stored code of another user that a gateway runs,",
		"use a simpler statement there, or run the code as "+b.definer.Name.SQL())
}

// identity is Backend.identity for a connection that only this statement uses.
func (r *Statement) identity(keyspace string) *pool.Identity {
	if r.usesDefiner() {
		return r.b.definerIdentity(keyspace)
	}
	return r.b.identity(keyspace)
}

func (b *Backend) definerIdentity(keyspace string) *pool.Identity {
	return b.definerBinding(keyspace).identity
}

// definerBinding must be called only between ActAs and its restore function.
func (b *Backend) definerBinding(keyspace string) *binding {
	// A server accepts only the password of the newest grants.
	account := cmp.Or(b.newest(b.definer), b.definer)
	return b.cfg.bindings.get(account, keyspace, b.cfg.Targets.Current())
}

// awaitDefiner waits until the primary of sh has the definer's grants and procedure, which a login
// proves. Each version of the grants needs one login on each server.
func (r *Statement) awaitDefiner(ctx context.Context, sh *discovery.Shard) error {
	b, ep := r.b, sh.Primary
	if ep == nil || !b.Route.Scope.Primary() {
		return nil
	}
	bound := b.definerBinding(sh.Keyspace.Name)
	if _, isKnown := bound.acceptedBy.Load(ep.Addr); isKnown {
		return nil
	}
	c, err := b.connectScratch(ctx, sh, ep, r.identity, b.Class, nil)
	switch {
	case err == nil:
		c.Release()
		bound.acceptedBy.Store(ep.Addr, true)
	// The query handles a server that is down or busy.
	case errcode.Has(err, errcode.AccountNotReady):
		return err
	}
	return nil
}

// noteAccounts records which privileges a replay of w needs.
func (b *Backend) noteAccounts(p *ShardSession, w *WriteRecord) {
	pl := cmp.Or(w.Authorized, w.Plan)
	// A statement on a lookup table has only values, whatever its plan calls.
	needsProxy := !w.Lookup && b.dependsOnAccount(pl)
	p.needsProxy = p.needsProxy || needsProxy
	p.exceedsProxy = p.exceedsProxy || w.Guarded
	if w.AsDefiner {
		isRestricted := func(n plan.Need) bool { return b.isRestrictedIn(n.Database) }
		p.exceedsProxy = p.exceedsProxy || needsProxy || slices.ContainsFunc(pl.Needs, isRestricted)
		// The call could not clear LAST_INSERT_ID(), so a new value can look like the old one.
		if w.Plan.Inserts && readsInsertID(w.Plan) {
			p.markReplayUnsafe("an INSERT of a definer whose stored code uses LAST_INSERT_ID()")
		}
	}
	p.checkProxy()
}

// isRestrictedIn reports whether the caller lacks a privilege on some rows of a database.
func (b *Backend) isRestrictedIn(database string) bool {
	account := b.account.Load()
	return account != nil && !account.Grants.On(database, "").Has(privilege.DML)
}

// checkProxy marks p as unsafe for replay if no account could repeat all its writes. A replay that
// calls routines has only the privileges of the caller; see accounts.Proxy.
func (p *ShardSession) checkProxy() {
	if !p.needsProxy {
		return
	}
	exceeds := p.exceedsProxy
	for _, audit := range p.audits {
		exceeds = exceeds || p.showsAudits && audit.isRestricted
	}
	if exceeds {
		p.markReplayUnsafe("a routine or view together with a write beyond the user's own privileges")
	}
}

func readsInsertID(p *plan.Plan) bool { return p.Effects != nil && p.Effects.InsertID }

// MayEvadeTriggers reports whether a write to a table could commit without the writes of its
// triggers, by the choice of a client who may not drop those.
func (b *Backend) MayEvadeTriggers(database, table string) bool {
	// Without autocommit, the client can still waive atomicity between the write and its commit.
	mayWaive := b.waivesAtomicity() || !b.Tx.Autocommit
	commitsInTurn := b.Tx.Mode == txn.Multi || b.Tx.locked && mayWaive
	return commitsInTurn && !b.account.Load().Grants.On(database, table).Has(grant.Trigger)
}
