package users

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	maxHosts     = 32   // accounts per user
	maxGrants    = 1000 // objects per account
	maxTableName = 64   // characters
)

// Edit holds the accounts of some users while they are changed. After an error it must be
// discarded.
type Edit struct {
	// Accounts has an entry, possibly empty, for each user that may be changed.
	Accounts map[string][]Account
	// Notes are the errors that IF EXISTS and similar clauses suppressed.
	Notes []error

	renamedFrom map[string]string
}

// Find returns an account for modification, or nil. The pointer is valid until the next Apply.
func (e *Edit) Find(name grant.Name) *Account {
	accounts := e.Accounts[name.User]
	if i := slices.IndexFunc(accounts, func(a Account) bool { return a.Name == name }); i >= 0 {
		return &accounts[i]
	}
	return nil
}

// Authorize returns an error unless an account of the edit may run a statement that changes
// accounts, in a session with the given active roles.
//
// Unlike in MySQL, CREATE USER gives no control over a user with privileges that the actor lacks.
// The actor could otherwise obtain them by setting that user's password.
func (e *Edit) Authorize(account *Account, active RoleSet, st *grant.Statement) error {
	actor := new(*account)
	actor.Active = active
	actor.Grants = account.grantsWith(account.rolesIn(active))
	switch st.Verb {
	case grant.VerbGrant, grant.VerbRevoke:
		for _, column := range st.Columns.Objects() {
			if err := actor.checkGrantor(column, st.Columns[column]); err != nil {
				return err
			}
		}
		return actor.checkGrantor(st.Object, st.Privileges)
	case grant.VerbGrantRole, grant.VerbRevokeRole:
		return e.authorizeRoles(actor, st.Roles)
	}
	t := st.Targets[0]
	onlySelf := len(st.Targets) == 1 && t.Name == actor.Name
	if onlySelf && st.Verb == grant.VerbDefaultRole { // it can activate those roles anyway
		return nil
	}
	// Options and the plugin are restrictions that an administrator has set.
	altersPassword := st.Verb == grant.VerbAlter && t.Credential != nil && t.Credential.Plugin == ""
	changesPassword := st.Verb == grant.VerbSetPassword || altersPassword || t.DiscardOld
	onlyPassword := changesPassword && st.Options == (grant.Options{})
	if onlySelf && onlyPassword {
		// With a second password, an intruder could keep an account without its owner noticing.
		changesOld := t.DiscardOld || t.Credential.Retain
		if changesOld && actor.Grants.Global()&(grant.CreateUser|grant.PasswordAdmin) == 0 {
			return errcode.New(errcode.PrivilegeNeeded, "CREATE USER or APPLICATION_PASSWORD_ADMIN")
		}
		return nil
	}
	if !actor.Grants.Global().Has(grant.CreateUser) {
		if st.Verb == grant.VerbSetPassword {
			return errcode.New(errcode.DatabaseDenied, actor.Name.User, "mysql")
		}
		return errcode.New(errcode.PrivilegeNeeded, "CREATE USER")
	}
	controlled := *st
	controlled.Admin = grant.Name{} // it only gets a role that has no privileges yet
	for _, user := range controlled.Users() {
		for _, a := range e.Accounts[user] {
			if !a.IsCoveredBy(actor.Grants) {
				return errcode.New(errcode.PrivilegeNeeded, "privileges of "+a.Name.String()+" and the CREATE USER")
			}
		}
	}
	return nil
}

// checkGrantor returns an error unless a may grant and revoke privileges on an object.
func (a *Account) checkGrantor(o grant.Object, p grant.Privilege) error {
	switch missing := (p | grant.GrantOption) &^ a.Grants.OnObject(o); {
	case missing == 0:
		return nil
	case o.Routine != "":
		return errcode.New(errcode.RoutineDenied, missing, a.Name, o.Database+"."+o.Table)
	case o.Column != "" && !missing.Has(grant.GrantOption):
		return errcode.New(errcode.ColumnDenied, missing, a.Name, o.Column, o.Table)
	case o.Table != "":
		return errcode.New(errcode.TableDenied, missing, a.Name, o.Table)
	case o.Database != "":
		return errcode.New(errcode.DatabaseDenied, a.Name.User, o.Database)
	default:
		return errcode.New(errcode.AccountDenied, a.Name, "it lacks "+missing.String()+" on *.*")
	}
}

// Apply runs a statement that changes accounts. It does not check the actor's privileges.
func (e *Edit) Apply(st *grant.Statement) error {
	for _, t := range st.Targets {
		var err error
		switch a := e.Find(t.Name); {
		case st.Verb == grant.VerbCreate:
			err = e.create(st, t)
		case st.Verb == grant.VerbCreateRole:
			err = e.createRole(st, t.Name)
		case a == nil:
			err = e.missing(st, t.Name)
		case st.Verb == grant.VerbDropRole && !a.IsRole:
			err = errcode.New(errcode.AccountOperation, st.Verb, t.Name, "it is a user; use DROP USER")
		case st.Verb == grant.VerbDrop, st.Verb == grant.VerbDropRole:
			e.remove(t.Name)
		case st.Verb == grant.VerbGrant:
			err = a.grant(st)
		case st.Verb == grant.VerbRevoke:
			err = e.tolerate(st.Lenient, a.revoke(st))
		case st.Verb == grant.VerbRevokeAll:
			a.Grants = nil
			if st.RevokesRoles {
				a.Roles = nil
			}
		case st.Verb == grant.VerbGrantRole:
			err = e.grantRoles(a, st.Roles, st.AdminOption)
		case st.Verb == grant.VerbRevokeRole:
			err = e.revokeRoles(a, st)
		case a.IsRole:
			err = errcode.New(errcode.AccountOperation, st.Verb, t.Name, "it is a role")
		case st.Verb == grant.VerbDefaultRole:
			err = a.setDefaultRoles(st)
		case st.Verb == grant.VerbRename:
			err = e.rename(*a, t.NewName)
		default:
			err = a.alter(t, st.Options)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// tolerate turns err into a note if lenient is set.
func (e *Edit) tolerate(lenient bool, err error) error {
	if lenient && err != nil {
		e.Notes = append(e.Notes, err)
		return nil
	}
	return err
}

func (e *Edit) missing(st *grant.Statement, name grant.Name) error {
	switch st.Verb {
	case grant.VerbGrant:
		return errcode.New(errcode.GrantToUnknown, name)
	case grant.VerbSetPassword, grant.VerbGrantRole:
		return errcode.New(errcode.NoSuchAccount, name)
	case grant.VerbRevoke, grant.VerbRevokeAll, grant.VerbRevokeRole:
		return e.tolerate(st.IgnoreUnknown, errcode.New(errcode.NoSuchGrant, name))
	}
	return e.tolerate(st.Lenient, errcode.New(errcode.AccountOperation, st.Verb, name, "the account does not exist"))
}

func (e *Edit) create(st *grant.Statement, t grant.Target) error {
	if st.OrReplace {
		e.remove(t.Name)
	}
	a := Account{Name: t.Name}
	if err := a.alter(t, st.Options); err != nil {
		return err
	}
	if err := e.grantRoles(&a, st.Roles, false); err != nil {
		return err
	}
	for i := range a.Roles {
		a.Roles[i].IsDefault = true
	}
	err := e.add(st.Verb, a)
	return e.tolerate(st.Lenient && errcode.Has(err, errcode.AccountOperation), err)
}

func (e *Edit) rename(a Account, to grant.Name) error {
	from := a.Name
	a.Name = to
	if err := e.add(grant.VerbRename, a); err != nil {
		return err
	}
	e.remove(from)
	if e.renamedFrom == nil {
		e.renamedFrom = map[string]string{}
	}
	e.renamedFrom[to.User] = from.User
	return nil
}

func (e *Edit) add(verb grant.Verb, a Account) error {
	switch {
	case e.Find(a.Name) != nil:
		return errcode.New(errcode.AccountOperation, verb, a.Name, "the account exists")
	case !grant.ValidHost(a.Name.Host):
		return errcode.New(errcode.BadAccountValue, fmt.Sprintf("host %.64q is not an IP address, a network, "+
			"a host name, or a pattern of addresses or names", a.Name.Host))
	case len(e.Accounts[a.Name.User]) >= maxHosts:
		return errcode.New(errcode.BadAccountValue, fmt.Sprintf("a user can have at most %d hosts", maxHosts))
	}
	a.ID = rand.Uint64()
	e.Accounts[a.Name.User] = append(e.Accounts[a.Name.User], a)
	return nil
}

func (e *Edit) remove(name grant.Name) {
	e.Accounts[name.User] = slices.DeleteFunc(e.Accounts[name.User], func(a Account) bool { return a.Name == name })
}

func (a *Account) alter(t grant.Target, o grant.Options) error {
	if o.Require != nil {
		a.Require = *o.Require
	}
	if o.Locked != nil {
		a.Locked = *o.Locked
	}
	if o.MaxConnections != nil {
		a.MaxConnections = *o.MaxConnections
	}
	if t.DiscardOld {
		a.Password = withoutOld(a.Password)
	}
	if t.Credential != nil {
		return a.changePassword(t.Credential)
	}
	return nil
}

func (a *Account) grant(st *grant.Statement) error {
	for o, p := range st.Granted() {
		if err := checkObject(o); err != nil {
			return err
		}
		a.Grants = a.Grants.With(o, p)
	}
	return checkObject(st.Object) // Granted omits it for USAGE
}

func (a *Account) revoke(st *grant.Statement) error {
	o, p := st.Object, st.Privileges
	var columns []grant.Object
	for held := range a.Grants {
		if held.Column != "" && held.WithColumn("") == o {
			columns = append(columns, held)
		}
	}
	lacksColumn := slices.ContainsFunc(st.Columns.Objects(), func(c grant.Object) bool { return a.Grants[c] == 0 })
	switch {
	case a.Grants[o] == 0 && o.Routine != "":
		return errcode.New(errcode.NoSuchRoutineGrant, a.Name, o.Table)
	case lacksColumn, a.Grants[o] == 0 && o.Table != "" && len(columns) == 0:
		return errcode.New(errcode.NoSuchTableGrant, a.Name, o.Table)
	case a.Grants[o] == 0 && o.Database != "" && o.Table == "":
		return errcode.New(errcode.NoSuchGrant, a.Name)
	}
	// An administrator has PasswordAdmin through CREATE USER, even after it was revoked.
	if p.Has(grant.CreateUser) && a.Grants[o].Has(grant.GlobalLevel) {
		p |= grant.PasswordAdmin
	}
	a.Grants = a.Grants.Without(o, p)
	// As on a server, a privilege that is revoked on a table is revoked on its columns too.
	for _, c := range columns {
		a.Grants = a.Grants.Without(c, p|st.Columns[c])
	}
	return nil
}

// checkObject rejects system schemas and the names that a server would reject in a GRANT.
func checkObject(o grant.Object) error {
	if o == (grant.Object{}) {
		return nil
	}
	err := topo.ValidateDatabaseName(o.Database)
	invalid := func(r rune) bool { return r >= utf8.RuneError || unicode.IsControl(r) }
	badEnds := strings.HasSuffix(o.Table, " ") || strings.HasPrefix(o.Table, "#")
	if utf8.RuneCountInString(o.Table) > maxTableName || strings.ContainsFunc(o.Table, invalid) || badEnds {
		err = errors.Join(err, fmt.Errorf("%.80q is not a valid table name", o.Table))
	}
	// Not every server escapes a backtick in the columns of SHOW GRANTS, which agents read.
	isBadColumn := strings.ContainsFunc(o.Column, invalid) || strings.Contains(o.Column, "`")
	if isBadColumn || utf8.RuneCountInString(o.Column) > maxTableName {
		err = errors.Join(err, fmt.Errorf("%.80q cannot be the name of a column in a grant", o.Column))
	}
	if err != nil {
		return errcode.Wrap(errcode.BadAccountValue, err)
	}
	return nil
}
