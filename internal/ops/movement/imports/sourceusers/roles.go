package sourceusers

import (
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// membership is a role that a planned account or role has.
type membership struct {
	edge
	// grants has what the role and its own roles allow in the imported databases.
	grants grant.Set
}

// addRoles plans the roles that have privileges in the databases. all has every account and role.
func (p *Plan) addRoles(all []*grantee, databases []string, mariaDB bool) {
	namesakes := map[string]int{}
	for _, g := range all {
		namesakes[g.name.User]++
	}
	isVisited := map[*grantee]bool{}
	var visit func(*grantee)
	visit = func(g *grantee) {
		if isVisited[g] {
			return
		}
		isVisited[g] = true
		for _, e := range g.roles {
			visit(e.role)
		}
		// One record has all accounts of a name, so a role must not take the name of a user.
		hasOwnName := namesakes[g.name.User] == 1 && topo.ValidateUserName(g.name.User) == nil
		isBuiltIn := isServiceAccount(g.name.User) || mariaDB && g.name.User == "PUBLIC"
		isEligible := g.isRole && !g.isDamaged && hasOwnName
		if !isEligible || isBuiltIn || len(grantsOn(databases, g.withRoles()...)) == 0 {
			return
		}
		creation := &grant.Statement{Verb: grant.VerbCreateRole, Targets: []grant.Target{{Name: g.clusterName()}}}
		if err := p.create(g, databases, creation); err != nil {
			p.Notes = append(p.Notes, fmt.Sprintf("role %s is not imported: %v", g.name, err))
			return
		}
		p.roles = append(p.roles, g.name.User)
	}
	for _, g := range all {
		visit(g)
	}
}

// withRoleNames returns a user's name, and those of the planned roles that its accounts have.
func (p *Plan) withRoleNames(user string) []string {
	names := []string{user}
	for _, a := range p.accounts[user] {
		for _, m := range p.memberships[a.Name] {
			if slices.Contains(p.roles, m.role.name.User) {
				names = append(names, m.role.name.User)
			}
		}
	}
	return names
}

// grantRoles gives a planned account of an edit its roles. imported has the IDs of the roles that
// the cluster has exactly as planned. The account gets the privileges of any other role as its own,
// because a role of that name in the cluster could allow more. notes describes those roles.
func (p *Plan) grantRoles(e *users.Edit, name grant.Name, imported map[string]uint64) (notes []string, _ error) {
	targets := []grant.Target{{Name: name}}
	var defaults []grant.Name
	for _, m := range p.memberships[name] {
		role := e.Find(m.role.clusterName())
		id, isImported := imported[m.role.name.User]
		if !isImported || role == nil || role.ID != id {
			a := e.Find(name)
			a.Grants = grant.Union(a.Grants, m.grants)
			notes = append(notes, fmt.Sprintf("%s gets the privileges of role %s as its own, "+
				"because that role is not imported", name, m.role.name))
			continue
		}
		err := e.Apply(&grant.Statement{
			Verb: grant.VerbGrantRole, Targets: targets, Roles: []grant.Name{role.Name}, AdminOption: m.admin,
		})
		if err != nil {
			return nil, err
		}
		if m.isDefault && !e.Find(name).IsRole {
			defaults = append(defaults, role.Name)
		}
	}
	if len(defaults) == 0 {
		return notes, nil
	}
	return notes, e.Apply(&grant.Statement{Verb: grant.VerbDefaultRole, Targets: targets, Roles: defaults})
}
