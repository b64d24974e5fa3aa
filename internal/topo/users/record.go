// Package users interprets and changes the user records of the topology. Gateways and control nodes
// share it, so SQL statements and the control API follow the same rules. docs/design/users.md
// describes the record format.
package users

import (
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// Account is the decoded form of one 'user'@'host'.
type Account struct {
	Name grant.Name
	// ID distinguishes the account from an earlier one with the same name.
	ID uint64
	// Password is nil if the account has none. It must not be modified.
	Password *topov1.Password
	// Grants includes those of the active roles. In an Edit, no role is active.
	Grants grant.Set
	// GrantsID is part of the version of the user's server accounts; see privilege.ForUser.
	GrantsID uint64
	// Require is empty, "SSL" or "X509". No connection satisfies any other value.
	Require string
	Locked  bool
	// MaxConnections limits the connections on each gateway; 0 means the gateway's default.
	MaxConnections uint32
	// The read/write splitting policy, as in topov1.Account. Nil means the default.
	ReadSplitting        *string
	ReadAtomicity        *string
	MaxReplicaLagSeconds *uint32

	IsRole bool
	// Roles are those that are granted directly to the account, in the order of their names.
	Roles []Membership
	// Active identifies the active roles. It is DefaultRoles unless the account comes from
	// WithRoles.
	Active RoleSet

	members  []string  // see topov1.Account
	roleSets []RoleSet // the choices of SET ROLE so far
	// own has the grants without those of roles. It is nil if no role is active.
	own grant.Set
	// withRoles has the account with each of roleSets active.
	withRoles []*Account
	// isSeparate is set if the active roles give other grants than the default roles.
	isSeparate bool
}

// Accounts decodes a user record, and activates the default roles. A nil record has no accounts.
// Privileges that this release does not know grant nothing.
func Accounts(rec *topov1.User) []Account {
	accounts := decode(rec)
	for i, a := range accounts {
		accounts[i] = a.Activated()
	}
	return accounts
}

// decode returns the accounts of a record for an Edit.
func decode(rec *topov1.User) []Account {
	var accounts []Account
	for _, a := range rec.GetAccounts() {
		accounts = append(accounts, Account{
			Name: grant.Name{User: rec.GetName(), Host: a.GetHost()}, ID: a.GetId(),
			Password: a.GetPassword(), Grants: decodeGrants(a.GetGrants()), GrantsID: a.GetGrantsId(),
			Require: a.GetRequire(), Locked: a.GetLocked(), MaxConnections: a.GetMaxConnections(),
			ReadSplitting: a.ReadSplitting, MaxReplicaLagSeconds: a.MaxReplicaLagSeconds,
			ReadAtomicity: a.ReadAtomicity,
			IsRole:        a.GetIsRole(), Roles: decodeRoles(a.GetRoles()), members: a.GetMembers(),
			roleSets: decodeRoleSets(a.GetRoleSets()),
		})
	}
	return accounts
}

func decodeGrants(stored []*topov1.Grant) grant.Set {
	grants := grant.Set{}
	for _, g := range stored {
		o := grant.Object{
			Database: g.GetKeyspace(), Table: g.GetTable(), Pattern: g.GetPattern(), Column: g.GetColumn(),
			Routine: g.GetRoutine(),
		}
		if !isWellFormed(o) {
			continue
		}
		for _, name := range g.GetPrivileges() {
			if p := grant.Named(name) & o.Grantable(); p != 0 {
				grants[o] |= p
			}
		}
	}
	// CREATE USER allows all that this privilege does, so administrators always have it.
	if grants.Global().Has(grant.GlobalLevel &^ grant.PasswordAdmin) {
		grants[grant.Object{}] |= grant.PasswordAdmin
	}
	return grants
}

// isWellFormed reports whether a statement could have named o. Any gateway can write a record, and
// agents put the kind of a routine into SQL.
func isWellFormed(o grant.Object) bool {
	switch {
	case o.Table == "":
		return !o.IsNarrow()
	case o.Routine == grant.Procedure, o.Routine == grant.Function:
		return o.Database != "" && o.Column == ""
	}
	return o.Database != "" && o.Routine == ""
}

func encodeGrants(grants grant.Set) (stored []*topov1.Grant) {
	for _, o := range grants.Objects() {
		g := &topov1.Grant{Keyspace: &o.Database, Table: &o.Table, Privileges: grants[o].Names()}
		if o.Pattern {
			g.Pattern = new(true)
		}
		if o.Column != "" {
			g.Column = &o.Column
		}
		if o.Routine != "" {
			g.Routine = &o.Routine
		}
		stored = append(stored, g)
	}
	return stored
}

func decodeRoles(stored []*topov1.Membership) (roles []Membership) {
	for _, m := range stored {
		roles = append(roles, Membership{
			Role: grant.Name{User: m.GetName(), Host: m.GetHost()}, id: m.GetId(), Admin: m.GetAdmin(),
			IsDefault: m.GetIsDefault(), Grants: decodeGrants(m.GetGrants()),
		})
	}
	return roles
}

func encodeRoles(roles []Membership) (stored []*topov1.Membership) {
	for _, m := range roles {
		stored = append(stored, &topov1.Membership{
			Name: &m.Role.User, Host: &m.Role.Host, Id: &m.id, Admin: &m.Admin, IsDefault: &m.IsDefault,
			Grants: encodeGrants(m.Grants),
		})
	}
	return stored
}

func decodeRoleSets(stored []*topov1.RoleSet) (sets []RoleSet) {
	// Each set can take an account on every server, so a forged record must not have more.
	for _, set := range stored[:min(len(stored), maxRoleSets)] {
		sets = append(sets, newRoleSet(set.GetIds()))
	}
	return sets
}

// BasicGrants returns the grants of a user that is described by a keyspace list and a read-only
// flag. Such a user is an administrator only if it is named root and has neither restriction.
func BasicGrants(user string, keyspaces []string, readOnly bool) grant.Set {
	if user == "root" && len(keyspaces) == 0 && !readOnly {
		return grant.Administrator()
	}
	return grant.ForDatabases(keyspaces, readOnly)
}

// Encode stores one or more accounts of the same user in rec and keeps its unrelated fields.
func Encode(rec *topov1.User, accounts []Account) {
	rec.Name = new(accounts[0].Name.User)
	rec.Accounts = nil
	for _, a := range accounts {
		out := &topov1.Account{
			Host: &a.Name.Host, Id: &a.ID, Password: a.Password, Require: &a.Require, Locked: &a.Locked,
			MaxConnections: &a.MaxConnections,
			ReadSplitting:  a.ReadSplitting, MaxReplicaLagSeconds: a.MaxReplicaLagSeconds,
			ReadAtomicity: a.ReadAtomicity,
			Grants:        encodeGrants(a.Own()), Roles: encodeRoles(a.Roles), Members: a.members,
		}
		if a.IsRole {
			out.IsRole = new(true)
		}
		if a.GrantsID != 0 {
			out.GrantsId = &a.GrantsID
		}
		for _, set := range a.roleSets {
			out.RoleSets = append(out.RoleSets, &topov1.RoleSet{Ids: set.ids()})
		}
		rec.Accounts = append(rec.Accounts, out)
	}
}

// Unsalted reports whether the account's password is stored as unsalted hashes.
func (a *Account) Unsalted() bool {
	p := a.Password
	return len(p.GetNativeHash())+len(p.GetSha2Hash())+len(p.GetEd25519Key()) > 0
}
