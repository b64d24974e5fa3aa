// Package privilege translates the grants of gateway users into server accounts. Agents create the
// accounts and gateways log in to them, so both must reach the same result, in every release. See
// docs/design/privileges.md.
package privilege

import (
	"crypto/sha256"
	"encoding/base32"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// DML holds the privileges on rows.
const DML = grant.Select | grant.Insert | grant.Update | grant.Delete

// DescribeTable is the temporary table from which the gateway reads the column types of a query.
// MySQL's SHOW COLUMNS omits the columns of a temporary table unless a grant covers its name.
const DescribeTable = "_pelorus_describe"

// Account is an account on the servers of one keyspace.
type Account struct {
	Name string
	// Grants has entries for that keyspace only.
	Grants grant.Set
	// SeesRoutines lets the account read routines of other definers.
	SeesRoutines bool
	// Guarded lists the lookup tables on which the user's statements need more than Grants. The
	// gateway reaches them through redo.StatementProcedure.
	Guarded Tables
}

// Tables is a set of table names that can be compared with ==. Each name is enclosed in zero bytes.
type Tables string

// Has reports whether the set contains a table.
func (t Tables) Has(table string) bool {
	return t != "" && strings.Contains(string(t), "\x00"+table+"\x00")
}

// ForUser returns a user's account in a keyspace. It has the user's grants, and those that the
// gateway needs to run the user's statements. guard says whether upgrade.GuardedLookups is active.
// The account then cannot read any table that the user may not read.
func ForUser(user grant.Name, grants grant.Set, keyspace string, links Links, guard bool) Account {
	within := links.extend(grants).Within(keyspace)
	var guarded Tables
	describe := grant.Select
	if guard {
		needed := within
		within = links.withoutLookups().extend(grants).Within(keyspace)
		for _, o := range needed.Objects() {
			if !within.On(keyspace, o.Table).Has(needed[o]) {
				guarded += Tables("\x00" + o.Table + "\x00")
			}
		}
		// With SELECT, a user who may rename tables could give any of them this name and read it.
		describe = grant.References
	}
	here := union(within)
	whole := grant.Object{Database: keyspace}
	if here&(grant.Select|grant.Insert) != 0 {
		within = within.With(whole, grant.CreateTemporaryTables)
		if !within[whole].Has(grant.Select) {
			within = within.With(grant.Object{Database: keyspace, Table: DescribeTable}, describe)
		}
	}
	// A write across shards reads all joined tables FOR UPDATE, for which MySQL wants more than
	// SELECT.
	if here.Has(grant.Select) && union(grants)&(DML&^grant.Select) != 0 {
		within = within.With(whole, grant.LockTables)
	}
	return Account{
		Name: AccountName(user, keyspace), Grants: within, SeesRoutines: grants.Global().Has(grant.Select),
		Guarded: guarded,
	}
}

func union(grants grant.Set) (all grant.Privilege) {
	for _, p := range grants {
		all |= p
	}
	return all
}

// AccountName returns the name of a user's account in a keyspace, which has at most 32 characters.
// The start of the user's name helps to read a process list.
func AccountName(user grant.Name, keyspace string) string {
	readable := strings.Map(func(r rune) rune {
		letter := r >= 'a' && r <= 'z'
		digit := r >= '0' && r <= '9'
		if letter || digit {
			return r
		}
		return -1
	}, user.User)
	sum := sha256.Sum256([]byte(keyspace + "\x00" + user.Host + "\x00" + user.User))
	return flavor.UserAccountPrefix + readable[:min(len(readable), 9)] + "_" +
		strings.ToLower(base32.StdEncoding.EncodeToString(sum[:10]))
}

// Version returns text that changes with the account's privileges. The password depends on it.
func (a Account) Version() string {
	h := sha256.New()
	fmt.Fprint(h, a.SeesRoutines)
	for _, o := range a.Grants.Objects() {
		fmt.Fprintf(h, ";%x=%s", o.Table, strings.Join(slices.Sorted(slices.Values(a.Grants[o].Names())), ","))
	}
	// A gateway must also wait until the procedure's definer has its grants on a new lookup table.
	fmt.Fprint(h, a.Guarded)
	return fmt.Sprintf("%x", h.Sum(nil))
}
