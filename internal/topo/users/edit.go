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

// Authorize returns an error unless actor may run a statement that changes accounts.
//
// Unlike in MySQL, CREATE USER gives no control over a user with privileges that the actor lacks.
// The actor could otherwise obtain them by setting that user's password.
func (e *Edit) Authorize(actor *Account, st *grant.Statement) error {
	o := st.Object
	if st.Verb == grant.VerbGrant || st.Verb == grant.VerbRevoke {
		missing := (st.Privileges | grant.GrantOption) &^ actor.Grants.OnObject(o)
		switch {
		case missing == 0:
			return nil
		case o.Table != "":
			return errcode.New(errcode.TableDenied, missing, actor.Name, o.Table)
		case o.Database != "":
			return errcode.New(errcode.DatabaseDenied, actor.Name.User, o.Database)
		}
		return errcode.New(errcode.AccountDenied, actor.Name, "it lacks "+missing.String()+" on *.*")
	}
	t := st.Targets[0]
	onlySelf := len(st.Targets) == 1 && t.Name == actor.Name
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
	for _, user := range st.Users() {
		for _, a := range e.Accounts[user] {
			if !actor.Grants.Covers(a.Grants) {
				return errcode.New(errcode.PrivilegeNeeded, "privileges of "+a.Name.String()+" and the CREATE USER")
			}
		}
	}
	return nil
}

// Apply runs a statement that changes accounts. It does not check the actor's privileges.
func (e *Edit) Apply(st *grant.Statement) error {
	for _, t := range st.Targets {
		var err error
		switch a := e.Find(t.Name); {
		case st.Verb == grant.VerbCreate:
			err = e.create(st, t)
		case a == nil:
			err = e.missing(st, t.Name)
		case st.Verb == grant.VerbDrop:
			e.remove(t.Name)
		case st.Verb == grant.VerbRename:
			err = e.rename(*a, t.NewName)
		case st.Verb == grant.VerbGrant:
			a.Grants, err = a.Grants.With(st.Object, st.Privileges), checkObject(st.Object)
		case st.Verb == grant.VerbRevoke:
			err = e.tolerate(st.Lenient, a.revoke(st.Object, st.Privileges))
		case st.Verb == grant.VerbRevokeAll:
			a.Grants = nil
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
	case grant.VerbSetPassword:
		return errcode.New(errcode.NoSuchAccount, name)
	case grant.VerbRevoke, grant.VerbRevokeAll:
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
		return errcode.New(errcode.BadAccountValue, fmt.Sprintf("host %.64q is not localhost, an IP address, a "+
			"network or an address pattern; the gateway does not resolve host names", a.Name.Host))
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

func (a *Account) revoke(o grant.Object, p grant.Privilege) error {
	switch {
	case a.Grants[o] == 0 && o.Table != "":
		return errcode.New(errcode.NoSuchTableGrant, a.Name, o.Table)
	case a.Grants[o] == 0 && o.Database != "":
		return errcode.New(errcode.NoSuchGrant, a.Name)
	}
	// An administrator has PasswordAdmin through CREATE USER, even after it was revoked.
	if p.Has(grant.CreateUser) && a.Grants[o].Has(grant.GlobalLevel) {
		p |= grant.PasswordAdmin
	}
	a.Grants = a.Grants.Without(o, p)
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
	if err != nil {
		return errcode.Wrap(errcode.BadAccountValue, err)
	}
	return nil
}
