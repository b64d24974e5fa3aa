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
	// narrow has its privileges on columns and routines, which the cluster cannot express.
	narrow []narrowGrant
	roles  []*grantee
}

type narrowGrant struct {
	// object is where a grant of the privileges would cover this one.
	object     grant.Object
	privileges grant.Privilege
	what       string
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
		g, o := owner(r), grant.Object{Database: r["db"], Table: r["table_name"]}
		g.grants[o] |= privilegesNamed(strings.Split(r["table_priv"], ","))
		onColumns := privilegesNamed(strings.Split(r["column_priv"], ","))
		g.narrow = append(g.narrow, narrowGrant{o, onColumns, "columns of " + o.String()})
	}
	for _, r := range t.routines {
		g := owner(r)
		onRoutine := privilegesNamed(strings.Split(r["proc_priv"], ",")) &^ grant.GrantOption
		what := strings.ToLower(r["routine_type"]) + " " + r["db"] + "." + r["routine_name"]
		g.narrow = append(g.narrow, narrowGrant{grant.Object{Database: r["db"]}, onRoutine, what})
	}

	addRole := func(to *grantee, role grant.Name) {
		if to != nil && all[role] != nil {
			to.roles = append(to.roles, all[role])
		}
	}
	for _, r := range t.roles {
		if t.mariaDB {
			addRole(owner(r), grant.Name{User: r["role"]})
		} else {
			addRole(all[nameOf(r["to_user"], r["to_host"])], nameOf(r["from_user"], r["from_host"]))
		}
	}
	for _, role := range everyonesRoles(t) {
		for _, g := range all {
			addRole(g, role)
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

// withRoles returns g and all roles that it can activate. The cluster has no roles, so a user gets
// their privileges for good.
func (g *grantee) withRoles() []*grantee {
	list := []*grantee{g}
	for i := 0; i < len(list); i++ {
		for _, role := range list[i].roles {
			if !slices.Contains(list, role) && !role.isDamaged {
				list = append(list, role)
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

// grantsOn returns the grants that g gets in the cluster, and describes those that it loses.
func (g *grantee) grantsOn(databases []string) (grants grant.Set, lost []string) {
	grants = grant.Set{}
	holders := g.withRoles()
	for _, holder := range holders {
		for _, database := range databases {
			grants[grant.Object{Database: database}] |= holder.onDatabase(database)
		}
		for o, p := range holder.grants {
			if o.Table != "" && slices.Contains(databases, o.Database) {
				grants[o] |= p & (grant.TableLevel | grant.GrantOption)
			}
		}
	}
	// GRANT OPTION alone allows nothing.
	maps.DeleteFunc(grants, func(_ grant.Object, p grant.Privilege) bool { return p&grant.DatabaseLevel == 0 })
	for _, holder := range holders {
		for _, n := range holder.narrow {
			missing := n.privileges &^ grants.OnObject(n.object)
			if missing != 0 && slices.Contains(databases, n.object.Database) {
				lost = append(lost, missing.String()+" on "+n.what)
			}
		}
	}
	slices.Sort(lost)
	return grants, slices.Compact(lost)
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
	p := &Plan{accounts: map[string][]users.Account{}}
	note := func(format string, args ...any) { p.Notes = append(p.Notes, fmt.Sprintf(format, args...)) }
	// Apply compares the accounts of a user in this order.
	byName := func(a, b *grantee) int {
		return cmp.Or(cmp.Compare(a.name.User, b.name.User), cmp.Compare(a.name.Host, b.name.Host))
	}
	for _, g := range slices.SortedFunc(maps.Values(decode(t)), byName) {
		if g.isRole || isServiceAccount(g.name.User) {
			continue
		}
		grants, lost := g.grantsOn(databases)
		if len(grants) == 0 && len(lost) == 0 {
			continue
		}
		if t.self == g.row["user"]+"@"+g.row["host"] {
			note("account %s is not imported: it is the import's own", g.name)
			continue
		}
		if err := p.add(g, grants); err != nil {
			note("account %s is not imported: %v", g.name, err)
			continue
		}
		for _, what := range lost {
			note("account %s loses %s: the cluster has privileges only on databases and tables", g.name, what)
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
func (p *Plan) add(g *grantee, grants grant.Set) error {
	name := grant.Name{User: g.name.User, Host: cmp.Or(g.name.Host, grant.AnyHost)}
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
	statements := []*grant.Statement{{
		Verb: grant.VerbCreate, Targets: []grant.Target{{Name: name, Credential: credential}},
		Options: grant.Options{
			Require: &require, Locked: new(isLocked || allowsNoConnection || g.hasExpired()),
			MaxConnections: new(uint32(max(limit, 0))),
		},
	}}
	for o, privileges := range grants {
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
