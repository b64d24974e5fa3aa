package users

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

const (
	maxRoles   = 1000 // that are granted directly to one account
	maxMembers = 1000 // users and roles that have one role directly
)

// Membership is a role that is granted to an account.
type Membership struct {
	Role grant.Name
	// Admin is ADMIN OPTION.
	Admin     bool
	IsDefault bool
	// Grants has those of the role and of its own roles. Update keeps this copy current, so a
	// user's record alone says what the user may do.
	Grants grant.Set

	id uint64 // of the role's account
}

// membership returns the entry of a.Roles for a role, or nil.
func (a *Account) membership(role grant.Name) *Membership {
	if i := slices.IndexFunc(a.Roles, func(m Membership) bool { return m.Role == role }); i >= 0 {
		return &a.Roles[i]
	}
	return nil
}

// role returns the role with a name, or fails with errcode.UnknownRole.
func (e *Edit) role(name grant.Name) (*Account, error) {
	if a := e.Find(name); a != nil && a.IsRole {
		return a, nil
	}
	return nil, errcode.New(errcode.UnknownRole, name)
}

// reachable returns the memberships in roles, and those that these roles have, at any depth.
func (e *Edit) reachable(roles []Membership) []Membership {
	list := slices.Clone(roles)
	isVisited := map[grant.Name]bool{}
	for i := 0; i < len(list); i++ {
		if role := e.Find(list[i].Role); role != nil && !isVisited[role.Name] {
			isVisited[role.Name] = true
			list = append(list, role.Roles...)
		}
	}
	return list
}

// authorizeRoles returns an error unless the actor may grant and revoke the roles.
func (e *Edit) authorizeRoles(actor *Account, roles []grant.Name) error {
	// As on a server, the actor's own ADMIN OPTION counts even while that role is not active.
	held := slices.Concat(actor.Roles, e.reachable(actor.rolesIn(actor.Active)))
	for _, name := range roles {
		if slices.ContainsFunc(held, func(m Membership) bool { return m.Role == name && m.Admin }) {
			continue
		}
		if !actor.Grants.Global().Has(grant.CreateUser) {
			return errcode.New(errcode.PrivilegeNeeded, "ADMIN OPTION on "+name.String()+" or the CREATE USER")
		}
		if role := e.Find(name); role != nil && !role.IsCoveredBy(actor.Grants) {
			return errcode.New(errcode.PrivilegeNeeded, "privileges of "+name.String()+" and the CREATE USER")
		}
	}
	return nil
}

func (e *Edit) createRole(st *grant.Statement, name grant.Name) error {
	if old := e.Find(name); st.OrReplace && old != nil && old.IsRole {
		e.remove(name)
	}
	if err := e.add(st.Verb, Account{Name: name, IsRole: true, Locked: true}); err != nil {
		return e.tolerate(st.Lenient && errcode.Has(err, errcode.AccountOperation), err)
	}
	if st.Admin == (grant.Name{}) {
		return nil
	}
	admin := e.Find(st.Admin)
	if admin == nil {
		return errcode.New(errcode.NoSuchAccount, st.Admin)
	}
	return e.grantRoles(admin, []grant.Name{name}, true)
}

func (e *Edit) grantRoles(to *Account, roles []grant.Name, withAdmin bool) error {
	for _, name := range roles {
		role, err := e.role(name)
		if err != nil {
			return err
		}
		isGrantee := func(m Membership) bool { return m.Role == to.Name && m.id == to.ID }
		if name == to.Name || slices.ContainsFunc(e.reachable(role.Roles), isGrantee) {
			return errcode.New(errcode.AccountOperation, grant.VerbGrantRole, to.Name, "it would be its own role")
		}
		granted := Membership{Role: name, id: role.ID}
		// A membership with another ID is in a role that this statement has replaced.
		if old := to.membership(name); old != nil && old.id == role.ID {
			granted = *old
		}
		granted.Admin = granted.Admin || withAdmin
		to.Roles = append(to.rolesWithout(name), granted)
	}
	slices.SortFunc(to.Roles, func(a, b Membership) int {
		return cmp.Or(cmp.Compare(a.Role.User, b.Role.User), cmp.Compare(a.Role.Host, b.Role.Host))
	})
	if len(to.Roles) > maxRoles {
		return errcode.New(errcode.BadAccountValue, fmt.Sprintf("an account can have at most %d roles", maxRoles))
	}
	return nil
}

func (a *Account) rolesWithout(role grant.Name) []Membership {
	return slices.DeleteFunc(slices.Clone(a.Roles), func(m Membership) bool { return m.Role == role })
}

func (e *Edit) revokeRoles(from *Account, st *grant.Statement) error {
	for _, name := range st.Roles {
		_, err := e.role(name)
		// As in MySQL, it is no error if the account does not have the role.
		switch m := from.membership(name); {
		case err != nil:
			if err := e.tolerate(st.Lenient, err); err != nil {
				return err
			}
		case m != nil && st.AdminOption:
			m.Admin = false
		default:
			from.Roles = from.rolesWithout(name)
		}
	}
	return nil
}

func (a *Account) setDefaultRoles(st *grant.Statement) error {
	set, err := a.Choose(st)
	if err != nil {
		return err
	}
	for i, m := range a.Roles {
		a.Roles[i].IsDefault = slices.Contains(set.ids(), m.id)
	}
	return nil
}

// AddRoleSet records that a session of an account from an Edit chooses a set of roles. Agents then
// create a server account for it if it needs one, and WithRoles finds it.
func (a *Account) AddRoleSet(set RoleSet) error {
	if slices.Contains(a.roleSets, set) {
		return nil
	}
	// A session may still use a set with a revoked role, so such a set stays until its place is
	// needed.
	hasLostRole := func(old RoleSet) bool { return len(a.rolesIn(old)) < len(old.ids()) }
	if at := slices.IndexFunc(a.roleSets, hasLostRole); at >= 0 && len(a.roleSets) >= maxRoleSets {
		a.roleSets = slices.Delete(a.roleSets, at, at+1)
	}
	if len(a.roleSets) >= maxRoleSets {
		return errcode.New(errcode.Unsupported,
			fmt.Sprintf("SET ROLE with more than %d different combinations of roles for one account", maxRoleSets),
			"choose an earlier combination, or grant the roles to one role and choose that")
	}
	a.roleSets = append(a.roleSets, set)
	return nil
}

// loadRoles loads the roles of the edit's accounts, at any depth. load adds a user to e.Accounts,
// unless it is there.
func (e *Edit) loadRoles(load func(user string) error) error {
	for count := 0; count != len(e.Accounts); {
		count = len(e.Accounts)
		for _, a := range e.all() {
			for _, m := range a.Roles {
				if err := load(m.Role.User); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// all returns the accounts of the edit for modification.
func (e *Edit) all() (list []*Account) {
	for _, accounts := range e.Accounts {
		for i := range accounts {
			list = append(list, &accounts[i])
		}
	}
	return list
}

// settleRoles brings the copies of the roles' grants and the lists of their members up to date
// after a change. It loads the members of each role that has changed. stored has the accounts of
// the loaded users before the change, and load adds to it.
func (e *Edit) settleRoles(stored map[string][]Account, load func(user string) error) error {
	// Each round passes the changes on by one level. The graph has no cycles, unless it is forged.
	for range maxMembers {
		count := len(e.Accounts)
		hasChanged := e.copyRoleGrants()
		for _, user := range e.membersOfChangedRoles(stored) {
			if err := load(user); err != nil {
				return err
			}
		}
		if !hasChanged && count == len(e.Accounts) {
			return e.listMembers()
		}
	}
	return errcode.New(errcode.BadAccountValue, "the roles are nested too deeply")
}

// copyRoleGrants updates the memberships in loaded roles, and reports whether any has changed.
func (e *Edit) copyRoleGrants() (hasChanged bool) {
	for _, a := range e.all() {
		var kept []Membership
		for _, m := range a.Roles {
			if _, isLoaded := e.Accounts[m.Role.User]; isLoaded {
				role := e.Find(m.Role)
				if role == nil || role.ID != m.id { // it was dropped
					hasChanged = true
					continue
				}
				current := role.grantsWith(role.Roles)
				hasChanged = hasChanged || !maps.Equal(current, m.Grants)
				m.Grants = current
			}
			kept = append(kept, m)
		}
		a.Roles = kept
	}
	return hasChanged
}

// membersOfChangedRoles returns the members of the roles that were dropped or give other grants.
func (e *Edit) membersOfChangedRoles(stored map[string][]Account) (members []string) {
	for _, accounts := range stored {
		for _, old := range accounts {
			if len(old.members) == 0 {
				continue
			}
			role := e.Find(old.Name)
			isDropped := role == nil || role.ID != old.ID
			if isDropped || !maps.Equal(role.grantsWith(role.Roles), old.grantsWith(old.Roles)) {
				members = append(members, old.members...)
			}
		}
	}
	return members
}

// listMembers sets the members of the loaded roles. A user that is not loaded stays a member.
func (e *Edit) listMembers() error {
	loadedMembers := map[grant.Name][]string{}
	for _, a := range e.all() {
		for _, m := range a.Roles {
			loadedMembers[m.Role] = append(loadedMembers[m.Role], a.Name.User)
		}
	}
	for _, role := range e.all() {
		members := slices.DeleteFunc(slices.Clone(role.members), func(user string) bool {
			_, isLoaded := e.Accounts[user]
			return isLoaded
		})
		members = append(members, loadedMembers[role.Name]...)
		slices.Sort(members)
		if role.members = slices.Compact(members); len(role.members) > maxMembers {
			return errcode.New(errcode.BadAccountValue, fmt.Sprintf("a role can have at most %d members", maxMembers))
		}
	}
	return nil
}
