// Package userstest builds user records for tests.
package userstest

import (
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// Record returns the record of 'name'@'%'. A password that is not empty is stored unsalted.
func Record(name, password string, grants grant.Set) *topov1.User {
	account := users.Account{Name: grant.Name{User: name, Host: grant.AnyHost}, Grants: grants}
	if password != "" {
		hashes := wire.NewAccount(password)
		account.Password = &topov1.Password{NativeHash: hashes.NativeHash, Sha2Hash: hashes.SHA2Hash}
	}
	rec := new(topov1.User)
	users.Encode(rec, []users.Account{account})
	return rec
}

// Root returns the record of an administrator named root, without a password.
func Root() *topov1.User { return Record("root", "", grant.Administrator()) }
