package sourceusers

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// grantee is an account or a role on the source.
type grantee struct {
	name       grant.Name
	row        row // in mysql.user
	attributes attributes
	// isDamaged is true if the attributes, which may restrict the account, cannot be decoded.
	isDamaged bool
	isRole    bool

	grants grant.Set
	// packages has its grants on MariaDB's packages, which the cluster cannot express.
	packages []row
	roles    []edge
}

// edge is a role that an account or another role has on the source.
type edge struct {
	role             *grantee
	admin, isDefault bool
	// isImplicit is set for a role that every account has without a grant.
	isImplicit bool
}

// attributes is the JSON document of an account: User_attributes in MySQL, and Priv in MariaDB.
type attributes struct {
	// MySQL has these.
	Restrictions []struct {
		Database   string
		Privileges []string
	}
	Factors        []json.RawMessage `json:"multi_factor_authentication"`
	SecondPassword string            `json:"additional_password"`

	// MariaDB has these.
	Locked          bool   `json:"account_locked"`
	PasswordChanged *int64 `json:"password_last_changed"` // 0 if it has expired
	Alternatives    []struct {
		Plugin string
		Hash   string `json:"authentication_string"`
	} `json:"auth_or"`
}

// importable has the privileges that an imported user can get. None of them acts outside a
// database.
const importable = grant.DatabaseLevel | grant.GrantOption

// privilegeNamed returns the privilege with a name in a grant table, such as Create_tmp_table or
// Show view, or 0 if it is not importable.
func privilegeNamed(name string) grant.Privilege {
	switch name = strings.ToUpper(strings.ReplaceAll(name, "_", " ")); name {
	case "CREATE TMP TABLE":
		return grant.CreateTemporaryTables
	case "GRANT":
		return grant.GrantOption
	}
	return grant.Named(name) & importable
}

// flags returns the privileges in a row of mysql.user or mysql.db.
func flags(r row) (p grant.Privilege) {
	for column, value := range r {
		if name, ok := strings.CutSuffix(column, "_priv"); ok && value == "Y" {
			p |= privilegeNamed(name)
		}
	}
	return p
}

func privilegesNamed(names []string) (p grant.Privilege) {
	for _, name := range names {
		p |= privilegeNamed(name)
	}
	return p
}

// decode returns the accounts and roles by name, with their own grants.
func decode(t *grantTables) map[grant.Name]*grantee {
	all := map[grant.Name]*grantee{}
	nameOf := func(user, host string) grant.Name { return grant.Name{User: user, Host: strings.ToLower(host)} }
	owner := func(r row) *grantee {
		// A row can outlive its account.
		return cmp.Or(all[nameOf(r["user"], r["host"])], &grantee{grants: grant.Set{}})
	}
	setAttributes := func(g *grantee, text string) {
		g.isDamaged = text != "" && json.Unmarshal([]byte(text), &g.attributes) != nil
	}
	for _, r := range t.users {
		g := &grantee{
			name: nameOf(r["user"], r["host"]), row: r, isRole: r["is_role"] == "Y", grants: grant.Set{{}: flags(r)},
		}
		setAttributes(g, r["user_attributes"])
		// This is what MySQL's CREATE ROLE leaves.
		g.isRole = g.isRole || r["account_locked"] == "Y" && r["authentication_string"] == ""
		all[g.name] = g
	}
	for _, r := range t.attributes {
		setAttributes(owner(r), r["priv"])
	}
	for _, r := range t.databases {
		o := grant.OnDatabase(r["db"])
		switch hasWildcard := strings.Contains(strings.ReplaceAll(r["db"], `\_`, ""), "_"); {
		case t.variables["partial_revokes"] == "ON": // it turns wildcards off
			o = grant.Object{Database: r["db"]}
		case hasWildcard: // unlike a gateway, a server takes _ for one even without %
			o = grant.Object{Database: r["db"], Pattern: true}
		}
		owner(r).grants[o] |= flags(r)
	}
	for _, r := range t.tables {
		o := grant.Object{Database: r["db"], Table: r["table_name"]}
		owner(r).grants[o] |= privilegesNamed(strings.Split(r["table_priv"], ","))
	}
	for _, r := range t.columns {
		o := grant.Object{Database: r["db"], Table: r["table_name"]}.WithColumn(r["column_name"])
		if o.Column != "" { // it would otherwise be the whole table
			owner(r).grants[o] |= privilegesNamed(strings.Split(r["column_priv"], ","))
		}
	}
	for _, r := range t.routines {
		g, kind := owner(r), r["routine_type"]
		if kind != grant.Procedure && kind != grant.Function {
			g.packages = append(g.packages, r)
			continue
		}
		o := grant.OnRoutine(kind, r["db"], r["routine_name"])
		g.grants[o] |= privilegesNamed(strings.Split(r["proc_priv"], ","))
	}

	isDefault := map[[2]grant.Name]bool{} // by account and role
	for _, r := range t.defaultRoles {
		isDefault[[2]grant.Name{owner(r).name, nameOf(r["default_role_user"], r["default_role_host"])}] = true
	}
	for _, g := range all {
		isDefault[[2]grant.Name{g.name, {User: g.row["default_role"]}}] = t.mariaDB
	}
	activatesAll := t.variables["activate_all_roles_on_login"] == "ON"
	for _, r := range t.roles {
		to, role := all[nameOf(r["to_user"], r["to_host"])], all[nameOf(r["from_user"], r["from_host"])]
		if t.mariaDB {
			to, role = owner(r), all[grant.Name{User: r["role"]}]
		}
		if to != nil && role != nil {
			to.roles = append(to.roles, edge{
				role: role, admin: cmp.Or(r["with_admin_option"], r["admin_option"]) == "Y",
				isDefault: activatesAll || isDefault[[2]grant.Name{to.name, role.name}],
			})
		}
	}
	for _, name := range everyonesRoles(t) {
		for _, g := range all {
			if all[name] != nil && !g.isRole {
				g.roles = append(g.roles, edge{role: all[name], isImplicit: true})
			}
		}
	}
	return all
}

// everyonesRoles returns the roles that every account has without a grant.
func everyonesRoles(t *grantTables) (roles []grant.Name) {
	if t.mariaDB {
		return []grant.Name{{User: "PUBLIC"}}
	}
	// The variable is a list of accounts, as in this statement. A server ignores an invalid one.
	list, err := grant.Parse([]byte("DROP USER "+t.variables["mandatory_roles"]), parse.Mode{}, grant.Name{}, "")
	if err != nil {
		return nil
	}
	for _, target := range list.Targets {
		roles = append(roles, target.Name)
	}
	return roles
}

// withRoles returns g and all roles that it can activate.
func (g *grantee) withRoles() []*grantee {
	list := []*grantee{g}
	for i := 0; i < len(list); i++ {
		for _, e := range list[i].roles {
			if !slices.Contains(list, e.role) && !e.role.isDamaged {
				list = append(list, e.role)
			}
		}
	}
	return list
}

// onDatabase returns the privileges that g itself has on a whole database.
func (g *grantee) onDatabase(database string) grant.Privilege {
	global := g.grants.Global()
	for _, restriction := range g.attributes.Restrictions {
		if strings.EqualFold(restriction.Database, database) {
			global &^= privilegesNamed(restriction.Privileges)
		}
	}
	return global | g.grants.Without(grant.Object{}, importable).On(database, "")
}

// grantsOn returns what some accounts or roles themselves have in the databases.
func grantsOn(databases []string, holders ...*grantee) grant.Set {
	grants := grant.Set{}
	hasColumns := map[grant.Object]bool{}
	for _, holder := range holders {
		for _, database := range databases {
			grants[grant.Object{Database: database}] |= holder.onDatabase(database)
		}
		for o, p := range holder.grants {
			if o.Table != "" && slices.Contains(databases, o.Database) {
				grants[o] |= p & o.Grantable()
				hasColumns[o.WithColumn("")] = hasColumns[o.WithColumn("")] || o.Column != ""
			}
		}
	}
	// GRANT OPTION alone allows nothing.
	maps.DeleteFunc(grants, func(o grant.Object, p grant.Privilege) bool {
		return p == 0 || p == grant.GrantOption && !hasColumns[o]
	})
	return grants
}

// lostPackages returns the packages in the databases on which g or its roles have single grants.
func (g *grantee) lostPackages(databases []string) (names []string) {
	for _, holder := range g.withRoles() {
		for _, r := range holder.packages {
			if slices.Contains(databases, r["db"]) {
				names = append(names, r["db"]+"."+r["routine_name"])
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// isServiceAccount reports whether a user belongs to the server, to a hosting service or to
// Pelorus.
func isServiceAccount(user string) bool {
	prefixes := []string{"mysql.", "mariadb.", "cloudsql", "pelorus_", users.OwnerPrefix, external.ForwardingPrefix}
	for _, prefix := range prefixes {
		if strings.HasPrefix(user, prefix) {
			return true
		}
	}
	return slices.Contains([]string{
		"rdsadmin", "rdsrepladmin", "rdsproxyadmin", "rdswriteforwarduser", "azure_superuser", "debian-sys-maint",
	}, user)
}

// newPlan decides which accounts the cluster gets.
func newPlan(t *grantTables, databases []string) *Plan {
	p := &Plan{accounts: map[string][]users.Account{}, memberships: map[grant.Name][]membership{}}
	note := func(format string, args ...any) { p.Notes = append(p.Notes, fmt.Sprintf(format, args...)) }
	// Apply compares the accounts of a user in this order.
	byName := func(a, b *grantee) int {
		return cmp.Or(cmp.Compare(a.name.User, b.name.User), cmp.Compare(a.name.Host, b.name.Host))
	}
	all := slices.SortedFunc(maps.Values(decode(t)), byName)
	p.addRoles(all, databases, t.mariaDB)
	for _, g := range all {
		if g.isRole || isServiceAccount(g.name.User) {
			continue
		}
		lost := g.lostPackages(databases)
		if len(grantsOn(databases, g.withRoles()...)) == 0 && len(lost) == 0 {
			continue
		}
		if t.self == g.row["user"]+"@"+g.row["host"] {
			note("account %s is not imported: it is the import's own", g.name)
			continue
		}
		if err := p.add(g, databases); err != nil {
			note("account %s is not imported: %v", g.name, err)
			continue
		}
		for _, what := range lost {
			note("account %s loses its privileges on package %s: grant EXECUTE on the database instead", g.name, what)
		}
		if g.hasExpired() {
			note("account %s is locked, because its password has expired", g.name)
		}
		if g.attributes.SecondPassword != "" {
			note("account %s keeps only its primary password", g.name)
		}
	}
	return p
}

func (g *grantee) hasExpired() bool {
	changed := g.attributes.PasswordChanged
	return g.row["password_expired"] == "Y" || changed != nil && *changed == 0
}

// add adds an account by the rules of CREATE USER and GRANT, or returns why it cannot be imported.
func (p *Plan) add(g *grantee, databases []string) error {
	name := g.clusterName()
	require, isEnforced := map[string]string{"": "", "ANY": "SSL", "X509": "X509"}[g.row["ssl_type"]]
	switch {
	case name.User == "":
		return errors.New("it is anonymous")
	case g.isDamaged:
		return errors.New("its attributes cannot be decoded")
	case !isEnforced:
		return errors.New("gateways cannot enforce REQUIRE SUBJECT, ISSUER or CIPHER")
	case len(g.attributes.Factors) > 0:
		return errors.New("gateways have no multifactor authentication")
	}
	if err := topo.ValidateUserName(name.User); err != nil {
		return err
	}
	credential, err := g.credential()
	if err != nil {
		return err
	}
	limit, _ := strconv.ParseInt(g.row["max_user_connections"], 10, 32) // 0 means no limit
	isLocked := g.row["account_locked"] == "Y" || g.attributes.Locked
	allowsNoConnection := limit < 0 // only MariaDB has this
	return p.create(g, databases, &grant.Statement{
		Verb: grant.VerbCreate, Targets: []grant.Target{{Name: name, Credential: credential}},
		Options: grant.Options{
			Require: &require, Locked: new(isLocked || allowsNoConnection || g.hasExpired()),
			MaxConnections: new(uint32(max(limit, 0))),
		},
	})
}

func (g *grantee) clusterName() grant.Name {
	return grant.Name{User: g.name.User, Host: cmp.Or(g.name.Host, grant.AnyHost)}
}

// create adds the account or role that a statement creates, with the grants and the roles of g.
func (p *Plan) create(g *grantee, databases []string, creation *grant.Statement) error {
	name := g.clusterName()
	holders := []*grantee{g}
	var memberships []membership
	for _, e := range g.roles {
		grants := grantsOn(databases, e.role.withRoles()...)
		switch {
		case e.role.isDamaged, len(grants) == 0:
		case e.isImplicit:
			holders = append(holders, e.role.withRoles()...)
		default:
			memberships = append(memberships, membership{e, grants})
		}
	}
	statements := []*grant.Statement{creation}
	for o, privileges := range grantsOn(databases, holders...) {
		statements = append(statements, &grant.Statement{
			Verb: grant.VerbGrant, Targets: []grant.Target{{Name: name}}, Object: o, Privileges: privileges,
		})
	}
	edit := &users.Edit{Accounts: map[string][]users.Account{name.User: slices.Clone(p.accounts[name.User])}}
	for _, statement := range statements {
		if err := edit.Apply(statement); err != nil {
			return err
		}
	}
	p.accounts[name.User] = edit.Accounts[name.User]
	p.memberships[name] = memberships
	return nil
}

// credential returns the first of the account's password hashes that gateways can verify.
func (g *grantee) credential() (*grant.Credential, error) {
	plugin := cmp.Or(g.row["plugin"], wire.PluginNative)
	candidates := []grant.Credential{{Plugin: plugin, Secret: g.row["authentication_string"], Hashed: true}}
	for _, other := range g.attributes.Alternatives {
		candidates = append(candidates, grant.Credential{Plugin: other.Plugin, Secret: other.Hash, Hashed: true})
	}
	verifiable := []string{wire.PluginNative, wire.PluginSHA2, "ed25519"}
	for _, c := range candidates {
		if c.Secret != "" && slices.Contains(verifiable, c.Plugin) {
			return &c, nil
		}
	}
	if !slices.Contains(verifiable, plugin) {
		return nil, fmt.Errorf("gateways do not have the authentication plugin %s", plugin)
	}
	// Its host would not protect it: localhost is now a gateway's machine, on another network.
	return nil, errors.New("it has no password")
}
