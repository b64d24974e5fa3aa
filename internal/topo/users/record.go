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
	Grants   grant.Set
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
}

// Accounts decodes a user record. A nil record has no accounts. Privileges that this release does
// not know grant nothing.
func Accounts(rec *topov1.User) []Account {
	var accounts []Account
	for _, a := range rec.GetAccounts() {
		grants := grant.Set{}
		for _, g := range a.GetGrants() {
			o := grant.Object{Database: g.GetKeyspace(), Table: g.GetTable(), Pattern: g.GetPattern()}
			for _, name := range g.GetPrivileges() {
				if p := grant.Named(name) & o.Grantable(); p != 0 && (o.Database != "" || o.Table == "") {
					grants[o] |= p
				}
			}
		}
		// CREATE USER allows all that this privilege does, so administrators always have it.
		if grants.Global().Has(grant.GlobalLevel &^ grant.PasswordAdmin) {
			grants[grant.Object{}] |= grant.PasswordAdmin
		}
		accounts = append(accounts, Account{
			Name: grant.Name{User: rec.GetName(), Host: a.GetHost()}, ID: a.GetId(),
			Password: a.GetPassword(), Grants: grants, GrantsID: a.GetGrantsId(),
			Require: a.GetRequire(), Locked: a.GetLocked(), MaxConnections: a.GetMaxConnections(),
			ReadSplitting: a.ReadSplitting, MaxReplicaLagSeconds: a.MaxReplicaLagSeconds,
			ReadAtomicity: a.ReadAtomicity,
		})
	}
	return accounts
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
		}
		if a.GrantsID != 0 {
			out.GrantsId = &a.GrantsID
		}
		for _, o := range a.Grants.Objects() {
			g := &topov1.Grant{Keyspace: &o.Database, Table: &o.Table, Privileges: a.Grants[o].Names()}
			if o.Pattern {
				g.Pattern = new(true)
			}
			out.Grants = append(out.Grants, g)
		}
		rec.Accounts = append(rec.Accounts, out)
	}
}

// Unsalted reports whether the account's password is stored as unsalted hashes.
func (a *Account) Unsalted() bool {
	p := a.Password
	return len(p.GetNativeHash())+len(p.GetSha2Hash())+len(p.GetEd25519Key()) > 0
}
