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
	// Grants has entries for the keyspace's first database only. In returns those of any other.
	Grants grant.Set
	// SeesRoutines lets the account do what a global SELECT allows apart from reading tables: read
	// routines of other definers, and on MariaDB create views over JSON_TABLE.
	SeesRoutines bool
	// Guarded lists the lookup tables and the tables of remote foreign keys on which the user's
	// statements need more than its grants. The gateway reaches them through
	// redo.StatementProcedure.
	Guarded Tables

	// extended has the user's grants in the whole cluster, and what the links add.
	extended grant.Set
	writes   bool // the user may write rows somewhere
	// further identifies the privileges in the other databases, whichever of them exist. It is
	// empty if they follow from Grants.
	further string
}

// Tables is a set of tables of one keyspace that can be compared with ==. Each is enclosed in zero
// bytes. Those of the first database have no qualifier.
type Tables string

func tableEntry(keyspace, database, table string) string {
	if database != keyspace {
		table = database + "." + table
	}
	return "\x00" + table + "\x00"
}

// Has reports whether the set contains a table.
func (t Tables) Has(keyspace, database, table string) bool {
	return t != "" && strings.Contains(string(t), tableEntry(keyspace, database, table))
}

// ForUser returns a user's account in a keyspace. It has the user's grants, and those that the
// gateway needs to run the user's statements. It cannot read any table that the user may not read.
//
// The result does not depend on which databases exist, so creating one changes no password.
// grantsID, from the user's record, stands for the grants outside the first databases instead.
func ForUser(user grant.Name, grants grant.Set, grantsID uint64, keyspace string, links Links) Account {
	a := Account{
		Name: AccountName(user, keyspace), SeesRoutines: grants.Global().Has(grant.Select),
		writes: union(grants)&(DML&^grant.Select) != 0, extended: links.withoutLookups().extend(grants),
	}
	needed := links.extend(grants)
	a.Grants = a.In(keyspace)
	if grantsID != 0 {
		a.further = fmt.Sprintf(";id=%x,%t", grantsID, a.writes)
	}

	// A vschema or a routing rule changes these additions without changing the user's record.
	linked := []string{keyspace}
	for _, o := range needed.Objects() {
		isFurther := needed[o] != grants[o] && o.Database != keyspace
		if isFurther && links.keyspaceOf(o.Database) == keyspace {
			a.further += fmt.Sprintf(";%x.%s=%s", o.Database, keyOf(o), a.extended[o])
			linked = append(linked, o.Database)
		}
	}
	slices.Sort(linked)
	for _, database := range slices.Compact(linked) {
		wanted, given := needed.Within(database), a.extended.Within(database)
		for _, o := range wanted.Objects() {
			if !given.OnObject(o).Has(wanted[o]) {
				a.Guarded += Tables(tableEntry(keyspace, database, o.Table))
			}
		}
	}
	return a
}

// Sees reports whether the account has a privilege in a database of its keyspace.
func (a Account) Sees(database string) bool { return a.extended.Sees(database) }

// MayUseFurther reports whether the account's grants name or match anything but first databases.
func (a Account) MayUseFurther(isKeyspace func(name string) bool) bool {
	for o, p := range a.extended {
		if p&grant.DatabaseLevel != 0 && !isKeyspace(o.Database) {
			return true
		}
	}
	return false
}

// In returns the account's grants in a database of its keyspace. They contain no pattern: on a
// server, it would also match system schemas and databases that Pelorus does not manage.
func (a Account) In(database string) grant.Set {
	if !a.Sees(database) {
		return nil
	}
	within := a.extended.Within(database)
	here := union(within)
	whole := grant.Object{Database: database}
	if here&(grant.Select|grant.Insert) != 0 {
		within = within.With(whole, grant.CreateTemporaryTables)
		if !within[whole].Has(grant.Select) {
			// With SELECT, a user could rename any table to this name, and then read it.
			within = within.With(grant.Object{Database: database, Table: DescribeTable}, grant.References)
		}
	}
	// A server may lack the column or routine, and so the grant. Without any privilege there, the
	// account could not make the database its default.
	if slices.ContainsFunc(within.Objects(), grant.Object.IsNarrow) && within[whole] == 0 {
		within = within.With(grant.Object{Database: database, Table: DescribeTable}, grant.References)
	}
	// A write across shards reads all joined tables FOR UPDATE, for which MySQL wants more than
	// SELECT.
	if here.Has(grant.Select) && a.writes {
		within = within.With(whole, grant.LockTables)
	}
	return within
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
		fmt.Fprintf(h, ";%s=%s", keyOf(o), strings.Join(slices.Sorted(slices.Values(a.Grants[o].Names())), ","))
	}
	// A gateway must also wait until the procedure's definer has its grants on a new lookup table.
	fmt.Fprint(h, a.Guarded)
	fmt.Fprint(h, a.further)
	return fmt.Sprintf("%x", h.Sum(nil))
}

// keyOf returns text that identifies an object within its database.
func keyOf(o grant.Object) string {
	if o.IsNarrow() {
		return fmt.Sprintf("%x/%x/%s", o.Table, o.Column, o.Routine)
	}
	return fmt.Sprintf("%x", o.Table)
}
