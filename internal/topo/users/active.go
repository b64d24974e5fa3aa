package users

import (
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// This file derives what a session may do from its account and its active roles. See
// docs/design/users.md.

// maxRoleSets limits the choices of SET ROLE for one account, and so its accounts on each server.
const maxRoleSets = 16

// Defining has the privileges that can make an account the definer of a view or of stored code.
// Such an object runs with its definer's default roles, so a separate account lacks them.
const Defining = grant.CreateView | grant.CreateRoutine | grant.Trigger | grant.Event

// RoleSet identifies a combination of roles. It has a marker byte and the sorted IDs of the roles,
// so that it can be compared with ==.
type RoleSet string

// DefaultRoles stands for the account's default roles, whichever they are at the time.
const DefaultRoles RoleSet = ""

func newRoleSet(ids []uint64) RoleSet {
	set := []byte{1}
	for _, id := range slices.Compact(slices.Sorted(slices.Values(ids))) {
		set = binary.BigEndian.AppendUint64(set, id)
	}
	return RoleSet(set)
}

func (set RoleSet) ids() (ids []uint64) {
	for at := 1; at < len(set); at += 8 {
		ids = append(ids, binary.BigEndian.Uint64([]byte(set[at:at+8])))
	}
	return ids
}

// Own returns the grants that the account has without any role.
func (a *Account) Own() grant.Set {
	if a.own != nil {
		return a.own
	}
	return a.Grants
}

// rolesIn returns those roles of a set that the account still has.
func (a *Account) rolesIn(set RoleSet) []Membership {
	ids := set.ids()
	return slices.DeleteFunc(slices.Clone(a.Roles), func(m Membership) bool {
		if set == DefaultRoles {
			return !m.IsDefault
		}
		return !slices.Contains(ids, m.id)
	})
}

func (a *Account) roleNames(set RoleSet) (names []grant.Name) {
	for _, m := range a.rolesIn(set) {
		names = append(names, m.Role)
	}
	return names
}

// grantsWith returns the account's own grants together with those of some roles.
func (a *Account) grantsWith(roles []Membership) grant.Set {
	sets := []grant.Set{a.Own()}
	for _, m := range roles {
		sets = append(sets, m.Grants)
	}
	return grant.Union(sets...)
}

// Activated returns a copy of an account from an Edit, with its default roles active.
func (a Account) Activated() Account {
	if len(a.Roles)+len(a.roleSets) == 0 {
		return a
	}
	a.own = grant.Union(a.Own()) // not nil
	a.Grants = a.grantsWith(a.rolesIn(DefaultRoles))
	a.withRoles = nil
	var chosen []*Account
	for _, set := range a.roleSets {
		with := a
		with.Active = set
		with.Grants = a.grantsWith(a.rolesIn(set))
		if with.isSeparate = !maps.Equal(with.Grants, a.Grants); with.isSeparate {
			withholdDefining(with.Grants)
		}
		chosen = append(chosen, &with)
	}
	a.withRoles = chosen
	return a
}

// withholdDefining removes Defining from the grants.
func withholdDefining(grants grant.Set) {
	for o, p := range grants {
		rest := p &^ Defining
		switch isOnDatabase := o.Database != "" && o.Table == ""; {
		case rest == p:
		case isOnDatabase && rest&^grant.KeyspaceLevel == 0:
			// The entry must go on hiding a pattern, which KeyspaceLevel does not. Alone, this
			// privilege allows nothing.
			grants[o] = rest | grant.GrantOption
		case rest != 0:
			grants[o] = rest
		default:
			delete(grants, o)
		}
	}
}

// WithRoles returns the account with a set of roles active. It returns nil if the record lacks the
// set; see Edit.AddRoleSet. a must come from Accounts. WithRoles does not allocate.
func (a *Account) WithRoles(set RoleSet) *Account {
	if set == DefaultRoles {
		return a
	}
	for _, with := range a.withRoles {
		if with.Active == set {
			return with
		}
	}
	return nil
}

// IsSeparate reports whether the active roles need another server account than the default roles.
func (a *Account) IsSeparate() bool { return a.isSeparate }

// OnServers returns a, and each result of WithRoles that has a server account of its own.
func (a *Account) OnServers() []*Account {
	list := []*Account{a}
	for _, with := range a.withRoles {
		if with.isSeparate {
			list = append(list, with)
		}
	}
	return list
}

// ServerName returns the name from which package privilege derives that of the server account.
func (a *Account) ServerName() grant.Name {
	if !a.isSeparate {
		return a.Name
	}
	// No valid host has a space.
	return grant.Name{User: a.Name.User, Host: fmt.Sprintf("%s roles %x", a.Name.Host, string(a.Active))}
}

// ServerID is like ID, but differs between the results of OnServers.
func (a *Account) ServerID() uint64 {
	if !a.isSeparate {
		return a.ID
	}
	h := fnv.New64a()
	fmt.Fprint(h, a.ID, a.Active)
	return h.Sum64()
}

// SharesServerAccount reports whether the statements of a and other run under one server account.
func (a *Account) SharesServerAccount(other *Account) bool {
	sameRoles := a.isSeparate == other.isSeparate && (!a.isSeparate || a.Active == other.Active)
	return a.Name == other.Name && sameRoles
}

// Choose returns the roles that SET ROLE, SET DEFAULT ROLE or SHOW GRANTS ... USING selects. It
// fails with errcode.RoleNotGranted.
func (a *Account) Choose(st *grant.Statement) (RoleSet, error) {
	if st.DefaultRoles {
		return DefaultRoles, nil
	}
	for _, role := range st.Roles {
		if a.membership(role) == nil && !st.AllRoles {
			return DefaultRoles, errcode.New(errcode.RoleNotGranted, role, a.Name)
		}
	}
	var ids []uint64
	for _, m := range a.Roles {
		if isListed := slices.Contains(st.Roles, m.Role); isListed != st.AllRoles {
			ids = append(ids, m.id)
		}
	}
	return newRoleSet(ids), nil
}

// CurrentRole returns the value of CURRENT_ROLE(), or "" for NULL.
func (a *Account) CurrentRole(mariaDB bool) string {
	names := a.roleNames(a.Active)
	switch {
	case mariaDB:
		var list []string
		for _, name := range names {
			list = append(list, name.User)
		}
		return strings.Join(list, ",")
	case len(names) == 0:
		return "NONE"
	}
	return grant.ListSQL(names)
}

// GrantStatements returns the rows of SHOW GRANTS. If using is not nil, they include the grants of
// those roles.
func (a *Account) GrantStatements(using *RoleSet, mariaDB bool) []string {
	grants := a.Own()
	if using != nil {
		grants = a.grantsWith(a.rolesIn(*using))
	}
	// MariaDB's roles have no host.
	nameOf := func(name grant.Name) string {
		if mariaDB && name.Host == grant.AnyHost {
			return value.Ident(name.User)
		}
		return name.SQL()
	}
	rows := grants.Statements(a.Name)
	for _, m := range a.Roles {
		row := "GRANT " + nameOf(m.Role) + " TO " + a.Name.SQL()
		if m.Admin {
			row += " WITH ADMIN OPTION"
		}
		rows = append(rows, row)
	}
	var defaults []string
	for _, name := range a.roleNames(DefaultRoles) {
		defaults = append(defaults, nameOf(name))
	}
	if mariaDB && len(defaults) > 0 {
		rows = append(rows, "SET DEFAULT ROLE "+strings.Join(defaults, ",")+" FOR "+a.Name.SQL())
	}
	return rows
}

// IsCoveredBy reports whether grants allow everything that the account can do with any roles.
func (a *Account) IsCoveredBy(grants grant.Set) bool {
	exceeds := func(m Membership) bool { return !grants.Covers(m.Grants) }
	return grants.Covers(a.Own()) && !slices.ContainsFunc(a.Roles, exceeds)
}
