package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/accounts"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

const (
	// accountsInterval is the time between checks of the server's accounts. accountsRetry replaces
	// it until the server is set up.
	accountsInterval, accountsRetry = time.Second, 50 * time.Millisecond
	// accountsRest replaces it once the server has run no account statement for a whole audit.
	accountsRest = 30 * time.Second
	// accountsTimeout bounds one pass, including its wait for other operations on the server.
	accountsTimeout = 30 * time.Second
	// accountsFailures is the number of failed passes in a row from which the status reports them.
	accountsFailures = 3
)

// accountState is what the agent knows about its server's accounts.
type accountState struct {
	password             *accounts.LastPassword
	desired              atomic.Pointer[accounts.Desired]
	problem, fingerprint atomic.Pointer[string]
	// blockedCode is the last result of accounts.Manager.BlockedCode.
	blockedCode atomic.Pointer[string]
	// granted is the last result of accounts.Manager.GrantedOperations.
	granted atomic.Pointer[[]uint64]
	// announcements leads from blockBeforeCreation to accountsLoop.
	announcements chan announcement
}

// announcement names a procedure that may run dynamic SQL as its caller, and is about to be
// created. accountsLoop closes isBlocked once only the accounts that may run it can call it.
type announcement struct {
	statement    context.Context
	dbName, name string
	isBlocked    chan struct{}
}

// rootDB logs in as root, who has the DBA password on a managed MySQL server. It is nil for other
// servers. Use only dedicated sessions, because the pool is never closed.
func (a *Agent) rootDB() *dba.DB {
	if a.srv == nil || a.srv.Binary().Flavor.IsMariaDB() {
		return nil
	}
	cfg := a.db.As("root", "")
	cfg.Passwords = a.accounts.password.Candidates
	return dba.Open(cfg)
}

// newAccountManager returns a manager that calls lock before it writes.
func (a *Agent) newAccountManager(lock func(context.Context) (func(), error)) *accounts.Manager {
	return accounts.New(accounts.Config{
		DB: a.db, Root: a.rootDB(), Credentials: a.creds, Adopted: a.srv == nil, Log: a.log,
		Applied: a.accounts.password.Save, IsPrimary: a.isWritablePrimary,
		Exclusive: func(ctx context.Context, f func(bool) error) error {
			end, err := lock(ctx)
			if err != nil {
				return err
			}
			defer end()
			locked, known := a.accountLock.Locked()
			if !known {
				// A replay with stored code relies on locked accounts; see admitDefiners.
				locked = a.redo.Replaying()
			}
			return f(locked)
		},
	})
}

// setUpAccounts creates the accounts that a promotion needs. The caller must hold op. A failure
// does not keep the server from its role; accountsLoop retries and reports it.
func (a *Agent) setUpAccounts(ctx context.Context, fl *flavor.Flavor, database string) {
	m := a.newAccountManager(func(context.Context) (func(), error) { return func() {}, nil })
	if _, err := m.Sync(ctx, fl,
		&accounts.Desired{Databases: a.firstDatabases(database)}); err != nil {
		a.log.Warn("accounts_failing", "error", err)
	}
}

// firstDatabases returns accounts.Desired.Databases for a result of Agent.database.
func (a *Agent) firstDatabases(database string) map[string]string {
	if database == "" {
		return nil
	}
	return map[string]string{a.cfg.Keyspace: database}
}

// accountInputs holds the values whose change may make a server's accounts differ from the desired
// ones. repl and pid change when the server or its data is replaced.
type accountInputs struct {
	desired     *accounts.Desired
	repl        *repl.Repl
	credentials credentials.Credentials
	changes     uint64
	pid         uint32
}

// accountsLoop reconciles the accounts after each change of the users, databases, vschemas or
// routing rules and every accountsInterval until they have settled. It runs until ctx is done.
func (a *Agent) accountsLoop(ctx context.Context, views <-chan map[string]*topo.Database) {
	globals, vschemas := a.topo.WatchGlobal(ctx), a.topo.WatchVSchemas(ctx)
	var global *topo.GlobalView
	var documents map[string]vschema.Input
	var databases map[string]*topo.Database
	var linker privilege.Linker
	var links *privilege.Links // nil after a change of their sources
	var previous accountInputs
	var previousDDL shardschema.Counters
	var d *accounts.Desired
	var announced []announcement
	m := a.newAccountManager(a.lockOperation)
	settler := retry.Settler[accountInputs]{Rest: accountsRest}
	for wait, failures := accountsRetry, 0; ctx.Err() == nil; {
		select {
		case <-ctx.Done():
		case global = <-globals:
			d = nil
			links = nil
		case documents = <-vschemas:
			d = nil
			links = nil
		case databases = <-views:
			d = nil
		case next := <-a.accounts.announcements:
			m.Expect(next.statement, next.dbName, next.name)
			announced = slices.DeleteFunc(announced, func(x announcement) bool { return x.statement.Err() != nil })
			announced = append(announced, next)
			settler.Disturb()
		case <-time.After(wait):
		}
		rp, err := a.currentRepl()
		wait = accountsRetry
		if err != nil {
			continue
		}
		view, keyspace := a.shardView() // the keyspace may name the database
		database := a.database()
		nonServing := view != nil && isNonServing(view.Shard)
		isCurrent := d != nil && d.Users != nil && d.Databases[a.cfg.Keyspace] == database
		logged := ""
		if keyspace.GetBinlog() != nil {
			logged = a.cfg.Keyspace
		}
		if !isCurrent || d.NonServing != nonServing || d.LoggedKeyspace != logged {
			d = &accounts.Desired{Databases: a.firstDatabases(database), NonServing: nonServing}
			d.LoggedKeyspace = logged
			hasKeyspace := keyspace != nil && len(databases) > 0
			if global != nil && documents != nil && hasKeyspace {
				if links == nil {
					links = new(linker.Links(documents, global.RoutingRules))
				}
				d.Users = global.Users
				d.Links = *links
				d.VSchemas = linker.Cluster()
				d.Others = furtherDatabases(databases, a.cfg.Shard)
				a.accounts.desired.Store(d)
			}
		}
		last, _ := a.hub.Last()
		blocked := last.GetReplication().GetLastSqlErrno() != 0
		settler.Settle = m.AuditCycle()
		inputs := accountInputs{d, rp, a.creds.Current(), a.reader.Changes(), last.GetServer().GetPid()}
		isOtherServer := inputs.repl != previous.repl || inputs.pid != previous.pid
		if isOtherServer && len(d.Others) > 0 {
			m.Reexamine()
			a.accounts.fingerprint.Store(nil) // a restore waits for it before it uses the accounts
		}
		previous = inputs
		// The target of a move gets its tables after its accounts. A small move reaches its cutover
		// within accountsRest, and users with grants on columns would then be denied.
		if counters := a.reader.DDLCounters(); counters != nil && *counters != previousDDL {
			previousDDL = *counters
			if m.ReexamineIncomplete() {
				settler.Disturb()
			}
		}
		if !settler.Due(inputs, time.Now()) && !blocked {
			wait = retry.UntilTick(accountsInterval)
			continue
		}
		pass, cancel := context.WithTimeout(ctx, accountsTimeout)
		more, err := m.Sync(pass, rp.Flavor(), d)
		a.accounts.granted.Store(new(m.GrantedOperations()))
		a.accounts.blockedCode.Store(m.BlockedCode())
		if err == nil && d.Users != nil && blocked {
			err = m.Unblock(pass)
		}
		cancel()
		if more || err != nil {
			settler.Disturb()
		}
		wait = retry.UntilTick(accountsInterval)
		if more {
			wait = 0
		} else if err == nil && d.Users != nil {
			a.accounts.fingerprint.Store(new(m.Fingerprint()))
			for _, x := range announced {
				close(x.isBlocked)
			}
			announced = nil
		}
		failures = a.recordAccountsResult(err, failures)
	}
}

// furtherDatabases returns the databases other than the first that a shard's servers keep.
func furtherDatabases(databases map[string]*topo.Database, shard string) (list []*topo.Database) {
	for _, d := range databases {
		if !d.IsPermanent() && d.IsKeptOn(shard) {
			list = append(list, d)
		}
	}
	return list
}

// recordAccountsResult returns the new number of failures in a row. Other status fields report a
// server that does not respond or is at its connection limit.
func (a *Agent) recordAccountsResult(err error, failures int) int {
	last, _ := a.hub.Last()
	unresponsive := !last.GetServer().GetResponding() || errors.Is(err, context.DeadlineExceeded)
	if err == nil || unresponsive || errno.Is(err, errno.TooManyConnections) {
		a.accounts.problem.Store(nil)
		return 0
	}
	failures++
	if failures >= accountsFailures {
		if a.accounts.problem.Swap(new(strings.ToValidUTF8(fmt.Sprintf("%.500s", err), "?"))) == nil {
			a.log.Warn("accounts_failing", "error", err)
		}
	}
	return failures
}

func (a *Agent) reportAccounts(s *tabletv1.FullStatus) {
	s.AccountsError = cmp.Or(a.accounts.problem.Load(), new(""))
	s.CredentialsFingerprint = cmp.Or(a.accounts.fingerprint.Load(), new(""))
	s.BlockedCode = a.accounts.blockedCode.Load()
}

// accountWait limits the wait for accountsLoop to create the account of a new user.
const accountWait = 30 * time.Second

// executor returns the account for an ExecuteSql request.
func (a *Agent) executor(ctx context.Context, req *tabletv1.ExecuteSqlRequest) (*dba.DB, error) {
	switch {
	case req.Account != nil:
		db := a.dbAs(a.creds.App.Derive(req.GetAccount(), req.GetAccountVersion()))
		return db, awaitLogin(ctx, func() *dba.DB { return db })
	case req.GetAsOwner():
		return a.dbAs(a.creds.DBA.Derive(flavor.OwnerAccount, "")), nil
	}
	return a.db, nil
}

// blockBeforeCreation returns when sql can run without letting an account call dynamic SQL that it
// must not run. The agent's regular search would find such a procedure only seconds later, when a
// running event may have called it. statement must last until sql has ended, and not much longer.
// dbName is the default database, and mode may be approximate.
func (a *Agent) blockBeforeCreation(statement context.Context, dbName string, sql []byte, mode parse.Mode) error {
	if header := parse.ParseHeader(sql, mode); header == nil || header.Object != "PROCEDURE" {
		return nil
	}
	tree, _ := parse.Parse(sql, mode) // the server reports a syntax error
	x := ddl.Of(tree)
	if !privilege.LendsDynamicSQL(x, parse.Lexemes(sql, mode)) {
		return nil
	}
	next := announcement{statement, cmp.Or(x.Name.Schema.Name, dbName), x.Name.Name.Name, make(chan struct{})}
	ctx, cancel := context.WithTimeout(statement, accountWait)
	defer cancel()
	for queue := a.accounts.announcements; ; {
		select {
		case queue <- next:
			queue = nil
		case <-next.isBlocked:
			return nil
		case <-ctx.Done():
			return fmt.Errorf("update the server's accounts for procedure %s; see `pelorus doctor`: %w",
				next.name, ctx.Err())
		}
	}
}

// awaitLogin waits until the server accepts the password of a user's account, which shows that the
// account has its grants. account returns nil while the user is unknown.
func awaitLogin(ctx context.Context, account func() *dba.DB) error {
	ctx, cancel := context.WithTimeout(ctx, accountWait)
	defer cancel()
	err := retry.Poll(ctx, accountsRetry, func() (bool, error) {
		db := account()
		if db == nil {
			return false, nil
		}
		// Any other failure, such as a locked account, is left to the caller's statement.
		err := db.Session(ctx, func(*dba.Conn) error { return nil })
		return !errno.IsLoginDenied(err), nil
	})
	if err != nil {
		return fmt.Errorf("wait for the server account of a user; see `pelorus doctor`: %w", err)
	}
	return nil
}

// awaitOwner waits until the server has the account of a database's owner. A server cannot create
// a view on another one whose definer it lacks.
func (a *Agent) awaitOwner(ctx context.Context, database string) error {
	return awaitLogin(ctx, func() *dba.DB {
		if login, ok := a.accounts.desired.Load().Login(a.creds.App, a.cfg.Keyspace, users.Owner(database)); ok {
			return a.dbAs(login)
		}
		return nil
	})
}

// dbAs logs in to another account. Use only dedicated sessions, because the pool is never closed.
func (a *Agent) dbAs(login credentials.Login) *dba.DB {
	cfg := a.db.As(login.User, "")
	cfg.Passwords = login.Accepted
	return dba.Open(cfg)
}

// ReassignDefiners gives the stored objects of foreign definers to the owners of their databases.
func (s *service) ReassignDefiners(
	ctx context.Context, req *connect.Request[tabletv1.ReassignDefinersRequest],
) (*connect.Response[tabletv1.ReassignDefinersResponse], error) {
	a, d := s.agent, s.agent.accounts.desired.Load()
	rp, err := a.currentRepl()
	if err != nil || d == nil {
		return nil, connect.NewError(connect.CodeUnavailable, errors.New("the agent is starting; retry"))
	}
	objects, err := accounts.ForeignDefiners(ctx, a.db, d, a.cfg.Keyspace, req.Msg.GetDatabase(), a.creds.Stream.User)
	if err != nil {
		return nil, executeError(err)
	}
	resp := &tabletv1.ReassignDefinersResponse{}
	for _, o := range objects {
		resp.Objects = append(resp.Objects, o.String())
		isNewDatabase := !slices.Contains(resp.Databases, o.Database)
		if isNewDatabase {
			resp.Databases = append(resp.Databases, o.Database)
		}
		if req.Msg.GetDryRun() {
			continue
		}
		if !a.isWritablePrimary() {
			return nil, connect.NewError(connect.CodeFailedPrecondition, errors.New(
				"definers can be reassigned only on a writable primary"))
		}
		if isNewDatabase {
			if err := a.awaitOwner(ctx, o.Database); err != nil {
				return nil, executeError(err)
			}
		}
		owner := users.OwnerDefiner(a.cfg.Keyspace, o.Database)
		err := accounts.Reassign(ctx, cmp.Or(a.rootDB(), a.db), rp.Flavor(), o, owner, a.log)
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return nil, executeError(err)
		}
	}
	return connect.NewResponse(resp), nil
}
