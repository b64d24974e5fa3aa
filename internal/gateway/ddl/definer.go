package ddl

import (
	"cmp"
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/meta"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// Servers do not know the names of users, and let no user's account name another definer. The
// gateway therefore replaces the definer with CURRENT_USER, and sends the statement as the user who
// is meant. See docs/design/privileges.md.

// ResolveDefiner returns the text of q with CURRENT_USER as its definer, or nil if q names none.
// If the definer is another user, BecomeDefiner switches to it.
func (r *Runner) ResolveDefiner(q Statement) ([]byte, error) {
	if _, ok := q.Tree.(*parse.DDLStmt); !ok {
		return nil, nil
	}
	d, ok := privilege.FindDefiner(q.SQL, r.back.Mode)
	if !ok {
		return nil, nil
	}
	own, named := r.meta.User.Account(), grant.Name{User: d.User, Host: cmp.Or(d.Host, "%")}
	// Such a user could also set the definer's password, and log in with it.
	isAdministrator := r.meta.Grants().Global().Has(grant.CreateUser)
	// Any other user must not learn from the outcome which accounts exist.
	candidates := []*users.Account{own}
	if isAdministrator {
		candidates = r.cfg.Accounts.All()
	}
	definer := meta.FindDefiner(candidates, named, q.Snapshot)
	// A dump that was taken through a gateway can name owners and server accounts, and any user may
	// load one.
	isOfPelorus := privilege.IsInternalAccount(d.User) || users.IsOwner(named)
	isSender := d.User == own.Name.User
	if definer != nil {
		isSender = definer.Name == own.Name
	}

	// The source of an import has its own accounts, and decides whether the clause may name one.
	if !isSender && r.changedOnSource(q) != nil {
		return nil, nil
	}
	// As the administrator's, the object would open all databases to a user who can replace a
	// routine that it calls. With the owner that a dump names, a copy would open the original.
	belongsToNoUser := definer == nil || users.IsOwner(definer.Name)
	if !isSender && belongsToNoUser && isAdministrator {
		owner, err := r.ownerFor(q)
		if err != nil {
			return nil, err
		}
		if definer == nil || definer.Name != owner.Name {
			r.addConditions("Warning", errcode.New(errcode.DefinerReplaced, named.SQL(), owner.Name.SQL()))
		}
		definer = owner
	}

	switch {
	case isSender:
	case definer == nil && isOfPelorus:
		r.addConditions("Warning", errcode.New(errcode.DefinerReplaced, named.SQL(), own.Name.SQL()))
	case definer == nil:
		return nil, errcode.New(errcode.DefinerRefused, named.SQL(), "that needs the CREATE USER privilege")
	// Inactive roles count too. The code could grant them to the sender with the definer's ADMIN
	// OPTION.
	case !own.Grants.Covers(definer.Grants), !definer.IsCoveredBy(own.Grants):
		return nil, errcode.New(errcode.DefinerRefused, definer.Name.SQL(), "it has privileges that you lack")
	default:
		r.stmt.definer = definer
	}
	return d.Replace(q.SQL, "CURRENT_USER"), nil
}

// ownerFor returns the owner of the database in which q creates its object.
func (r *Runner) ownerFor(q Statement) (*users.Account, error) {
	changed := databases.ChangedBy(sqlddl.Of(q.Tree), r.back.Route.Scope.Database)
	if len(changed) == 0 || changed[0] == "" {
		return nil, errcode.New(errcode.NoDatabase)
	}
	database := changed[0]
	name := users.Owner(database)
	// The sender must not create an owner that it may not name.
	if !r.meta.Grants().On(database, "").Has(grant.DatabaseLevel) {
		return nil, errcode.New(errcode.DefinerRefused, name.SQL(), "it has privileges that you lack")
	}
	if q.Snapshot.Databases[database] == nil {
		return nil, errcode.New(errcode.NoSuchDatabase, database)
	}
	find := func() *users.Account { return users.FindDefiner(r.cfg.Accounts.All(), name, nil) }
	if owner := find(); owner != nil {
		return owner, nil
	}
	ctx, cancel := context.WithTimeout(r.back.WaitContext(), ownerTimeout)
	defer cancel()
	if _, err := users.EnsureOwner(ctx, r.meta.Topo, database); err != nil {
		return nil, err
	}
	if err := r.cfg.Accounts.Await(ctx, r.meta.Topo, name.User); err != nil {
		return nil, err
	}
	if owner := find(); owner != nil {
		return owner, nil
	}
	return nil, errcode.New(errcode.DefinerRefused, name.SQL(), "it has just been dropped")
}

// ownerTimeout limits the creation of a database's owner in the topology.
const ownerTimeout = 10 * time.Second

// BecomeDefiner makes the rest of the attempt use the server accounts of the definer that
// ResolveDefiner has found, if that is another user, or those that q.RunsAsDefiner asks for. The
// session must have no transaction. See LeaveDefiner.
func (r *Runner) BecomeDefiner(q Statement) error {
	if q.RunsAsDefiner {
		r.stmt.restoreAccount = r.back.UseAccount(r.meta.User.Account())
		return nil
	}
	definer := r.stmt.definer
	if definer == nil {
		return nil
	}
	// The statement would run on such a connection, which belongs to the session's own account.
	if r.back.Tx.MayHaveTemporaryTables() {
		return errcode.New(errcode.DefinerRefused, definer.Name.SQL(),
			"the session has table locks, named locks or temporary tables")
	}
	// The server would refuse the statement too, but its message would name a server account.
	for _, n := range q.Plan.Needs {
		if n.AnyOf != 0 && definer.Grants.On(n.Database, n.Table)&n.AnyOf == 0 {
			return errcode.New(errcode.DefinerRefused, definer.Name.SQL(),
				"it needs "+n.AnyOf.String()+" in database "+n.Database+" to create the object")
		}
	}
	r.stmt.restoreAccount = r.back.UseAccount(definer)
	return nil
}

// LeaveDefiner undoes BecomeDefiner at the end of an attempt.
func (r *Runner) LeaveDefiner() {
	if r.stmt.restoreAccount != nil {
		r.stmt.restoreAccount()
		r.stmt.restoreAccount = nil
	}
}
