package users

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	maxUsersPerUpdate = 90 // fits in one topology transaction
	maxAttempts       = 20
)

// Update reads the named users, lets change edit their accounts, and writes the result in one
// transaction. It starts again if any of these users was changed meanwhile. The edit also has the
// roles of these users, and the transaction passes a change of a role on to its members.
func Update(ctx context.Context, t *topo.Topo, names []string, change func(*Edit) error) (*Edit, error) {
	if names = slices.Compact(slices.Sorted(slices.Values(names))); len(names) > maxUsersPerUpdate {
		return nil, errcode.New(errcode.StatementLimit, "users in one statement", maxUsersPerUpdate)
	}
	for _, name := range names {
		if err := topo.ValidateUserName(name); err != nil {
			return nil, errcode.Wrap(errcode.BadAccountValue, err)
		}
		if !utf8.ValidString(name) {
			return nil, errcode.New(errcode.BadAccountValue, fmt.Sprintf("user name %q is not UTF-8", name))
		}
	}
	backoff := retry.Backoff{Min: 2 * time.Millisecond, Max: 200 * time.Millisecond}
	for attempt := 1; ; attempt++ {
		e, err := updateOnce(ctx, t, names, change)
		if !errors.Is(err, topo.ErrConflict) || attempt == maxAttempts ||
			retry.Sleep(ctx, backoff.Delay(attempt)) != nil {
			return e, err
		}
	}
}

func updateOnce(ctx context.Context, t *topo.Topo, names []string, change func(*Edit) error) (*Edit, error) {
	e := &Edit{Accounts: map[string][]Account{}}
	records, revisions := map[string]*topov1.User{}, map[string]int64{}
	stored := map[string][]Account{}
	load := func(name string) error {
		if _, isLoaded := records[name]; isLoaded {
			return nil
		}
		rec, rev, err := t.User(ctx, name)
		if err != nil && !errors.Is(err, topo.ErrNotFound) {
			return err
		}
		records[name], revisions[name] = rec, rev
		stored[name] = decode(rec)
		e.Accounts[name] = decode(rec)
		return nil
	}
	for _, name := range names {
		if err := load(name); err != nil {
			return nil, err
		}
	}
	if err := e.loadRoles(load); err != nil {
		return nil, err
	}
	if err := change(e); err != nil {
		return nil, err
	}
	if err := e.settleRoles(stored, load); err != nil {
		return nil, err
	}
	if err := e.renewGrantsIDs(ctx, t, stored); err != nil {
		return nil, err
	}
	var txn topo.Change
	for _, name := range slices.Sorted(maps.Keys(records)) {
		rec, err := e.record(name, records)
		if err != nil {
			return nil, err
		}
		c, err := topo.UserChange(name, rec, revisions[name])
		if err != nil {
			return nil, errcode.Wrap(errcode.BadAccountValue, err)
		}
		txn.If = append(txn.If, c.If...)
		if rec != records[name] {
			txn.Do = append(txn.Do, c.Do...)
		}
	}
	if err := topo.CheckTxn(txn.If, txn.Do); err != nil {
		return nil, errcode.Wrap(errcode.BadAccountValue, fmt.Errorf("the statement changes too many users at once; "+
			"name fewer, or revoke the role from some of its members first: %w", err))
	}
	if len(txn.Do) > 0 {
		if _, err := t.Txn(ctx, txn.If, txn.Do); err != nil {
			return nil, fmt.Errorf("write users: %w", err)
		}
	}
	return e, nil
}

// renewGrantsIDs gives a new GrantsID to each account whose privileges may have changed in a
// database other than the first of a keyspace. old has the accounts before the edit.
func (e *Edit) renewGrantsIDs(ctx context.Context, t *topo.Topo, old map[string][]Account) error {
	// The members of a role mostly have the same changes, and each answer takes reads of etcd.
	answers := map[string]bool{}
	for name, accounts := range e.Accounts {
		stored := old[name]
		for i := range accounts {
			a := &accounts[i]
			var before Account
			if at := slices.IndexFunc(stored, func(s Account) bool { return s.ID == a.ID }); at >= 0 {
				before = stored[at]
			}
			changed := a.changedSince(&before)
			question := fmt.Sprintf("%#v", changed)
			renews, isKnown := answers[question]
			if !isKnown {
				var err error
				if renews, err = concernsFurtherDatabases(ctx, t, changed); err != nil {
					return err
				}
				answers[question] = renews
			}
			if renews {
				a.GrantsID = max(rand.Uint64(), 1)
			}
		}
	}
	return nil
}

// changedSince is changedObjects for all server accounts of a.
func (a *Account) changedSince(before *Account) (changed []grant.Object) {
	for _, set := range slices.Concat([]RoleSet{DefaultRoles}, before.roleSets, a.roleSets) {
		had, has := before.grantsWith(before.rolesIn(set)), a.grantsWith(a.rolesIn(set))
		changed = append(changed, changedObjects(had, has)...)
	}
	return changed
}

// changedObjects returns the objects on which two sets differ in a privilege that servers enforce.
func changedObjects(before, after grant.Set) (changed []grant.Object) {
	for _, o := range slices.Concat(before.Objects(), after.Objects()) {
		// An entry without such privileges still hides a pattern.
		hidesPattern := o.Database != "" && (before[o] == 0) != (after[o] == 0)
		if (before[o]^after[o])&grant.DatabaseLevel != 0 || hidesPattern {
			changed = append(changed, o)
		}
	}
	return changed
}

// concernsFurtherDatabases reports whether grants on the objects can apply to a database that is
// not the first of a keyspace.
func concernsFurtherDatabases(ctx context.Context, t *topo.Topo, objects []grant.Object) (bool, error) {
	if len(objects) == 0 {
		return false, nil
	}
	keyspaces, err := t.Keyspaces(ctx)
	if err != nil {
		return false, err
	}
	// A name counts even if no database has it yet. An agent that learns of a new database before
	// it learns of the grant must keep the user waiting.
	isFurther := func(o grant.Object) bool { return o.Database != "" && !slices.Contains(keyspaces, o.Database) }
	if slices.ContainsFunc(objects, isFurther) {
		return true, nil
	}
	if !slices.Contains(objects, grant.Object{}) {
		return false, nil
	}
	counts, err := t.CountDatabases(ctx)
	return slices.ContainsFunc(slices.Collect(maps.Values(counts)), func(n int) bool { return n > 1 }), err
}

// record returns a user's new record: nil if it has no accounts, and the old one if it is
// unchanged.
func (e *Edit) record(name string, old map[string]*topov1.User) (*topov1.User, error) {
	accounts := e.Accounts[name]
	if len(accounts) == 0 {
		return nil, nil
	}
	if slices.ContainsFunc(accounts, func(a Account) bool { return len(a.Grants) > maxGrants }) {
		return nil, errcode.New(errcode.BadAccountValue,
			fmt.Sprintf("an account can have at most %d grants", maxGrants))
	}
	rec := proto.CloneOf(cmp.Or(old[name], old[e.renamedFrom[name]], new(topov1.User)))
	Encode(rec, accounts)
	if old[name] != nil {
		before := proto.CloneOf(old[name])
		Encode(before, decode(before))
		if proto.Equal(before, rec) {
			return old[name], nil
		}
	}
	return rec, nil
}
