package users

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// Views and stored code run as their definer, and a tenant can replace whatever they call. An
// object that belongs to no user therefore gets the owner of its database as definer: a locked user
// with privileges on that database only. See docs/design/privileges.md.

// OwnerPrefix starts the name of every owner.
const OwnerPrefix = "owner:"

// plainDatabase matches the names that fit after OwnerPrefix. An owner's name appears in DEFINER
// clauses for servers outside the cluster, and MySQL allows 32 characters.
var plainDatabase = regexp.MustCompile(`^[a-z0-9_-]{1,26}$`)

// Owner returns the name of a database's owner. Different databases have different owners.
func Owner(database string) grant.Name {
	if !plainDatabase.MatchString(database) {
		database = fmt.Sprintf("#%.12x", sha256.Sum256([]byte(database)))
	}
	return grant.Name{User: OwnerPrefix + database, Host: grant.AnyHost}
}

// IsOwner reports whether a name has the form of Owner.
func IsOwner(name grant.Name) bool { return strings.HasPrefix(name.User, OwnerPrefix) }

// OwnerDefiner returns the server account of a database's owner, as USER@HOST.
func OwnerDefiner(keyspace, database string) string {
	return privilege.AccountName(Owner(database), keyspace) + "@%"
}

// EnsureOwner returns the owner of a database, and creates it if necessary. Owners are created on
// demand because each takes an account on every server, and most databases need none. An existing
// owner keeps any grants that an administrator has changed.
func EnsureOwner(ctx context.Context, t *topo.Topo, database string) (*Account, error) {
	name := Owner(database)
	edit, err := Update(ctx, t, []string{name.User}, func(e *Edit) error {
		if e.Find(name) != nil {
			return nil
		}
		return e.add(grant.VerbCreate, Account{
			Name: name, Locked: true, Grants: grant.Set{{Database: database}: grant.DatabaseLevel},
		})
	})
	if err != nil {
		return nil, fmt.Errorf("create user %s, the owner of database %s: %w", name, database, err)
	}
	return new(edit.Find(name).Activated()), nil
}

// All returns the accounts of all users.
func All(ctx context.Context, t *topo.Topo) (all []*Account, _ error) {
	records, err := t.Users(ctx)
	if err != nil {
		return nil, err
	}
	for _, record := range records {
		for _, account := range Accounts(record) {
			all = append(all, &account)
		}
	}
	return all, nil
}

// FindDefiner returns the one of the accounts that a DEFINER clause means, or nil. The clause may
// also name a user's server account in one of the keyspaces, as a dump does.
func FindDefiner(accounts []*Account, named grant.Name, keyspaces []string) *Account {
	var namesakes []*Account
	for _, account := range accounts {
		if account.Name.User == named.User {
			namesakes = append(namesakes, account)
		}
		hasServerAccount := func(keyspace string) bool {
			return privilege.AccountName(account.Name, keyspace) == named.User
		}
		if strings.HasPrefix(named.User, flavor.UserAccountPrefix) && slices.ContainsFunc(keyspaces, hasServerAccount) {
			return account
		}
	}
	for _, account := range namesakes {
		if strings.EqualFold(account.Name.Host, named.Host) {
			return account
		}
	}
	// Hosts change in a migration: app@localhost of a single server typically becomes app@'%'.
	if len(namesakes) == 1 {
		return namesakes[0]
	}
	return nil
}

// OwnerOfCopy returns the definer to replace, and its replacement, in the objects of a database
// that is restored under another name. They would otherwise have privileges on the original, or on
// a later database of its name. It creates the copy's owner if the original has one.
func OwnerOfCopy(ctx context.Context, t *topo.Topo, keyspace, original string, into *topo.Database) (
	map[string]string, error,
) {
	if original == into.Name {
		return nil, nil
	}
	_, _, err := t.User(ctx, Owner(original).User)
	if errors.Is(err, topo.ErrNotFound) {
		return nil, nil
	}
	if err == nil {
		_, err = EnsureOwner(ctx, t, into.Name)
	}
	return map[string]string{OwnerDefiner(keyspace, original): OwnerDefiner(into.Keyspace, into.Name)}, err
}
