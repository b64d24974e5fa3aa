// Package users interprets and changes the user records of the topology. Gateways and control nodes
// share it, so SQL statements and the control API follow the same rules. docs/design/users.md
// describes the record format.
package users

import (
	"bytes"
	"crypto/sha1"
	"crypto/sha256"
	"maps"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// Account is the decoded form of one 'user'@'host'.
type Account struct {
	Name grant.Name
	// ID distinguishes the account from an earlier one with the same name.
	ID uint64
	// Password is nil if the account has none. It must not be modified.
	Password *topov1.Password
	Grants   grant.Set
	// Require is empty, "SSL" or "X509". No connection satisfies any other value.
	Require string
	Locked  bool
	// MaxConnections limits the connections on each gateway; 0 means the gateway's default.
	MaxConnections uint32
	// The read/write splitting policy, as in topov1.User. Nil means the default.
	ReadSplitting        *string
	MaxReplicaLagSeconds *uint32
}

// Accounts decodes a user record of any release. A nil record has no accounts. Privileges that this
// release does not know grant nothing.
func Accounts(rec *topov1.User) []Account {
	if rec == nil {
		return nil
	}
	user := topo.UserName(rec)
	if len(rec.GetAccounts()) == 0 {
		a := Account{
			Name: grant.Name{User: user, Host: grant.AnyHost}, ID: rec.GetAccountId(),
			Grants:        BasicGrants(user, rec.GetKeyspaces(), rec.GetReadOnly()),
			ReadSplitting: rec.ReadSplitting, MaxReplicaLagSeconds: rec.MaxReplicaLagSeconds,
		}
		if len(rec.GetNativeHash())+len(rec.GetSha2Hash())+len(rec.GetEd25519Key()) > 0 {
			a.Password = &topov1.Password{
				NativeHash: rec.NativeHash, Sha2Hash: rec.Sha2Hash, Ed25519Key: rec.Ed25519Key,
			}
		}
		return []Account{a}
	}
	var accounts []Account
	for _, a := range rec.GetAccounts() {
		grants := grant.Set{}
		for _, g := range a.GetGrants() {
			o := grant.Object{Keyspace: g.GetKeyspace(), Table: g.GetTable()}
			for _, name := range g.GetPrivileges() {
				if p := grant.Named(name) & (o.All() | grant.GrantOption); p != 0 &&
					(o.Keyspace != "" || o.Table == "") {
					grants[o] |= p
				}
			}
		}
		accounts = append(accounts, Account{
			Name: grant.Name{User: user, Host: a.GetHost()}, ID: a.GetId(), Password: a.GetPassword(), Grants: grants,
			Require: a.GetRequire(), Locked: a.GetLocked(), MaxConnections: a.GetMaxConnections(),
			ReadSplitting: a.ReadSplitting, MaxReplicaLagSeconds: a.MaxReplicaLagSeconds,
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
	return grant.ForKeyspaces(keyspaces, readOnly)
}

// Encode stores one or more accounts of the same user in rec and keeps its unrelated fields.
//
// Release 0.2.0 reads only the basic fields. They admit the user only if they can express all its
// restrictions.
func Encode(rec *topov1.User, accounts []Account) {
	first := accounts[0]
	keyspaces, _ := first.Grants.Keyspaces()
	readOnly := first.Grants.ReadOnly()
	basic := BasicGrants(first.Name.User, keyspaces, readOnly)
	rec.Name, rec.Accounts, rec.AccountId, rec.ReadOnly = &first.Name.User, nil, &first.ID, &readOnly
	rec.ReadSplitting, rec.MaxReplicaLagSeconds = first.ReadSplitting, first.MaxReplicaLagSeconds
	if len(accounts) == 1 && first.Name.Host == grant.AnyHost && first.Require == "" && !first.Locked &&
		first.MaxConnections == 0 && (first.Password == nil || first.Unsalted()) && first.Grants.Covers(basic) {
		p := first.Password
		rec.NativeHash, rec.Sha2Hash, rec.Ed25519Key = p.GetNativeHash(), p.GetSha2Hash(), p.GetEd25519Key()
		rec.Keyspaces = keyspaces
		if maps.Equal(first.Grants, basic) {
			return
		}
	} else { // hashes without a known password, and a name that no keyspace can have
		rec.NativeHash, rec.Sha2Hash = bytes.Repeat([]byte{'!'}, sha1.Size), bytes.Repeat([]byte{'!'}, sha256.Size)
		rec.Ed25519Key, rec.Keyspaces, rec.ReadOnly = nil, []string{"-"}, new(true)
	}
	rec.Name, rec.AccountId = new(first.Name.User+topo.ExtendedUserSuffix), nil
	for _, a := range accounts {
		out := &topov1.Account{
			Host: &a.Name.Host, Id: &a.ID, Password: a.Password, Require: &a.Require, Locked: &a.Locked,
			MaxConnections: &a.MaxConnections,
			ReadSplitting:  a.ReadSplitting, MaxReplicaLagSeconds: a.MaxReplicaLagSeconds,
		}
		for _, o := range a.Grants.Objects() {
			out.Grants = append(out.Grants,
				&topov1.Grant{Keyspace: &o.Keyspace, Table: &o.Table, Privileges: a.Grants[o].Names()})
		}
		rec.Accounts = append(rec.Accounts, out)
	}
}

// Unsalted reports whether the account's password is stored as unsalted hashes.
func (a *Account) Unsalted() bool {
	p := a.Password
	return len(p.GetNativeHash())+len(p.GetSha2Hash())+len(p.GetEd25519Key()) > 0
}
