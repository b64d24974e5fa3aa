package accounts

import (
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/internal/schema/eventqueue"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/schema/routineddl"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// Desired is the part of the topology that determines a server's accounts. It is immutable.
type Desired struct {
	// Databases maps keyspaces to their databases on the server. It omits unknown names.
	Databases map[string]string
	// Others lists the databases on the server that are not the first of their keyspace.
	Others []*topo.Database
	// NonServing is set if the shard does not serve. A stream into it may then still have to apply
	// the last changes of a database that has been dropped.
	NonServing bool
	// Users is nil while it is unknown. The users' accounts are then left alone. No account
	// loses grants either, because Databases may be incomplete.
	Users map[string]*topov1.User
	Links privilege.Links
	// VSchemas says where dynamic SQL is unsafe. It is nil while it is unknown.
	VSchemas *vschema.Cluster
	// LoggedKeyspace is the server's keyspace if that has a merged binlog, and otherwise empty.
	LoggedKeyspace string
}

// sameAccounts reports whether d and other, which may be nil, differ at most in Others,
// NonServing, VSchemas and LoggedKeyspace.
func (d *Desired) sameAccounts(other *Desired) bool {
	if other == nil || (d.Users == nil) != (other.Users == nil) {
		return false
	}
	return d.derivesLike(other) && maps.Equal(d.Users, other.Users)
}

// derivesLike reports whether a user's record gives the same accounts under d and other.
func (d *Desired) derivesLike(other *Desired) bool {
	return slices.Equal(d.Links, other.Links) && maps.Equal(d.Databases, other.Databases)
}

// dbName returns the name on the server of a database, or "" if the server does not have it.
func (d *Desired) dbName(database string) string {
	for _, other := range d.Others {
		if other.Name == database {
			return other.DBName
		}
	}
	return d.Databases[database]
}

// DatabaseNamed returns the name that clients use for a database on the server, or "".
func (d *Desired) DatabaseNamed(dbName string) string {
	for _, other := range d.Others {
		if other.DBName == dbName {
			return other.Name
		}
	}
	for keyspace, first := range d.Databases {
		if first == dbName {
			return keyspace
		}
	}
	return ""
}

// account is the desired state of one account.
type account struct {
	flavor.Account
	passwords []string
	grants    grants
	// in returns the grants in a database of Desired.Others, which grants lacks. It may be nil.
	in func(*topo.Database) grant.Set
	// internal accounts are named in the credentials file. They keep additional grants.
	internal bool
	// keepGrants suspends revocation.
	keepGrants bool
	// gateway accounts are locked on the primary of a non-serving shard.
	gateway bool
	// retired accounts belong to users that were dropped.
	retired bool
	// awaitsObjects is set if grants omits columns or routines that the server lacks.
	awaitsObjects bool
	// initial holds grants that are given once, when the account is created.
	initial []string
	// keyspace and userGrants are set for a user's account. userGrants come from the record.
	keyspace   string
	userGrants grant.Set
}

// grantsIn returns what the account needs in some databases of Desired.Others.
func (a *account) grantsIn(databases ...*topo.Database) grants {
	g := grants{}
	if a.in == nil {
		return g
	}
	for _, d := range databases {
		for o, p := range a.in(d) {
			g.onObject(d.DBName, o, p)
		}
	}
	return g
}

// everywhere returns a value for account.in that gives the same privileges on every database.
func everywhere(p grant.Privilege) func(*topo.Database) grant.Set {
	whole := grant.Set{{Database: "any"}: p} // only the table of an object counts
	return func(*topo.Database) grant.Set { return whole }
}

// databasePrivileges returns what the role of an internal account has on a whole database.
func databasePrivileges(fl *flavor.Flavor, a flavor.Account) (p grant.Privilege) {
	for _, name := range parseGrants(fl.Grants(a, "any"))["`any`.*"] {
		p |= grant.Named(name)
	}
	return p
}

func (a *account) sql() string { return value.String(a.User) + "@" + value.String(a.Host) }

func newAccount(fl *flavor.Flavor, login credentials.Login) *account {
	passwords := login.Accepted()
	return &account{
		Account: flavor.Account{User: login.User, Host: "%"}, grants: grants{},
		passwords: passwords[:min(len(passwords), fl.MaxPasswords())],
	}
}

// systemAccounts returns the accounts that do not depend on the users.
func systemAccounts(fl *flavor.Flavor, c credentials.Credentials, d *Desired, adopted bool) []*account {
	internal := func(login credentials.Login, role flavor.Role) *account {
		a := newAccount(fl, login)
		a.Role, a.internal = role, true
		if len(d.Databases) == 0 {
			a.initial = fl.Grants(a.Account, "")
		}
		for _, db := range d.Databases {
			a.initial = append(a.initial, fl.Grants(a.Account, db)...)
		}
		if p := databasePrivileges(fl, a.Account); p != 0 {
			a.in = everywhere(p)
		}
		return a
	}
	admin, app := internal(c.DBA, flavor.RoleDBA), internal(c.App, flavor.RoleApp)
	if !adopted && !fl.IsMariaDB() { // a later release may need more than the initial setup granted
		admin.grants = parseGrants(admin.initial)
	}
	app.grants = parseGrants(app.initial)
	app.grants.execute(flavor.KillProcedure)
	app.grants.execute(gatewayfence.ReadProcedure)
	app.grants.execute(gatewayfence.WriteProcedure)
	app.grants.execute(infoschema.SecondaryBodiesProcedure)
	app.grants.on(flavor.Sidecar, eventqueue.Table, grant.Select|grant.Update|grant.Delete)
	app.grants.on(flavor.Sidecar, eventqueue.OrphanTable, grant.Select|grant.Insert|grant.Delete)
	if table := fl.LockWaitsTable(); table != "" {
		app.grants.on("performance_schema", table, grant.Select)
	}

	owner := newAccount(fl, c.DBA.Derive(flavor.OwnerAccount, ""))
	recovery := newAccount(fl, c.DBA.Derive(flavor.RecoveryAccount, ""))
	sequence := newAccount(fl, c.App.Derive(flavor.SequenceAccount, ""))
	app.gateway, sequence.gateway = true, true
	// These accounts cover all tenants. With EXECUTE, a tenant's routine with SQL SECURITY INVOKER
	// would get their privileges.
	for a, p := range map[*account]grant.Privilege{
		owner:    grant.DatabaseLevel &^ grant.Execute,
		recovery: privilege.DML | grant.CreateTemporaryTables,
		sequence: privilege.DML, // it also writes the entries of global indexes
	} {
		a.in = everywhere(p)
		for _, db := range d.Databases {
			a.grants.on(db, "", p)
		}
	}
	owner.grants.execute(redo.CommitProcedure)
	recovery.grants.execute(redo.RecoveryProcedure)
	recovery.grants.add(fl.ReadOnlyBypass(), "*.*")

	commit := newAccount(fl, c.DBA.Derive(flavor.CommitAccount, ""))
	commit.grants.on(flavor.Sidecar, "meta", grant.Select)
	commit.grants.on(flavor.Sidecar, redo.Table, grant.Select|grant.Delete)
	commit.grants.on(flavor.Sidecar, redo.DecisionTable, grant.Select|grant.Insert|grant.Delete)
	commit.grants.on(flavor.Sidecar, redo.ReceiptTable, grant.Insert)
	commit.grants.on(flavor.Sidecar, redo.BatchTable, grant.Select|grant.Update)
	commit.grants.on(flavor.Sidecar, eventqueue.Table, grant.Select|grant.Insert|grant.Update)
	commit.grants.add("EVENT", "*.*") // eventqueue.Procedure reads the definitions
	commit.grants.execute(redo.CommitProcedure)
	commit.grants.execute(redo.ProofProcedure)
	commit.grants.execute(gatewayfence.ReadProcedure)
	commit.grants.on(flavor.Sidecar, "", grant.Execute) // redo.DispatchProcedure calls that of any user

	lookup := newAccount(fl, c.DBA.Derive(flavor.LookupAccount, ""))
	for o, p := range d.Links.LookupGrants() {
		if db := d.dbName(o.Database); db != "" {
			lookup.grants.on(db, o.Table, p)
		}
	}
	lookup.grants.execute(redo.StatementProcedure)
	lookup.grants.execute(redo.StatementProofProcedure)
	commit.grants.execute(redo.StatementProofProcedure)

	clusterPeer := newAccount(fl, clusterPeerOf(c))
	clusterPeer.grants.execute(redo.PeerQueryProcedure)
	clusterPeer.grants.execute(redo.PeerAbortProcedure)
	list := []*account{
		admin, app, internal(c.Repl, flavor.RoleRepl), internal(c.Stream, flavor.RoleStream),
		commit, owner, recovery, sequence, lookup, clusterPeer,
	}
	if c.Shard != "" {
		keyspacePeer := newAccount(fl, c.KeyspacePeer)
		keyspacePeer.grants.execute(autoinc.PeerProcedure)
		list = append(list, keyspacePeer)
	}
	if fl.IsMariaDB() {
		list = append(list, routineAccount(fl, c, d))
	}
	return list
}

// clusterPeerOf also accepts credentials that are not those of a shard, for a server that holds
// several.
func clusterPeerOf(c credentials.Credentials) credentials.Login {
	if c.Shard != "" {
		return c.ClusterPeer
	}
	return credentials.ClusterPeerOf(c.App)
}

// routineAccount returns the definer of routineddl.Procedure.
func routineAccount(fl *flavor.Flavor, c credentials.Credentials, d *Desired) *account {
	a := newAccount(fl, c.DBA.Derive(flavor.RoutineAccount, ""))
	// It must not have EXECUTE, because MariaDB calls some functions while it parses a routine.
	const privileges = routineddl.Withheld
	a.in = everywhere(privileges)
	for _, db := range d.Databases {
		a.grants.on(db, "", privileges)
	}
	a.grants.add("SET USER", "*.*") // the user's account becomes the definer
	a.grants.execute(routineddl.Procedure)
	a.grants.execute(redo.ProofProcedure)
	return a
}

// onServer returns the part of a user's grants in one database that its server account gets.
func onServer(fl *flavor.Flavor, wanted grant.Set) grant.Set {
	if !fl.IsMariaDB() {
		return wanted
	}
	given := make(grant.Set, len(wanted))
	for o, p := range wanted {
		if p != 0 && p&^routineddl.Withheld == 0 {
			// Without any privilege there, the account could not make the database its default.
			given[grant.Object{Database: o.Database, Table: privilege.DescribeTable}] |= grant.References
			continue
		}
		given[o] |= p &^ routineddl.Withheld
	}
	return given
}

// userAccounts returns the accounts that follow from a user's record.
func userAccounts(fl *flavor.Flavor, app credentials.Login, d *Desired, rec *topov1.User) (list []*account) {
	var holders []*users.Account
	for _, user := range users.Accounts(rec) {
		holders = append(holders, user.OnServers()...)
	}
	for _, user := range holders {
		for keyspace, db := range d.Databases {
			want := d.accountOf(*user, keyspace)
			a := newAccount(fl, app.Derive(want.Name, want.Version()))
			a.passwords, a.gateway = a.passwords[:1], true
			a.keyspace, a.userGrants = keyspace, user.Grants
			for o, p := range onServer(fl, want.Grants) {
				a.grants.onObject(db, o, p)
			}
			a.in = func(other *topo.Database) grant.Set {
				if other.Keyspace != keyspace {
					return nil
				}
				return onServer(fl, want.In(other.Name))
			}
			a.grants.execute(redo.CommitProcedure)
			a.grants.execute(gatewayfence.ReadProcedure)
			a.grants.execute(redo.DispatchProcedure)
			a.grants.execute(eventqueue.Procedure)
			// A server checks EXECUTE for the definer of a procedure too.
			a.grants.execute(redo.UserProcedure(a.User))
			a.grants.execute(redo.UnsealProcedure)
			if want.Guarded != "" {
				a.grants.execute(redo.StatementProcedure)
			}
			if fl.IsMariaDB() {
				a.grants.execute(routineddl.Procedure)
			}
			if want.SeesRoutines {
				a.grants.add(fl.RoutineReader())
				a.grants.add(fl.TableFunctionReader())
			}
			list = append(list, a)
		}
	}
	return list
}

// Login returns the login of a user's account, or false if the user is unknown. d may be nil.
func (d *Desired) Login(app credentials.Login, keyspace string, name grant.Name) (credentials.Login, bool) {
	if d == nil {
		return credentials.Login{}, false
	}
	for _, user := range users.Accounts(d.Users[name.User]) {
		if user.Name == name {
			a := d.accountOf(user, keyspace)
			return app.Derive(a.Name, a.Version()), true
		}
	}
	return credentials.Login{}, false
}

func (d *Desired) accountOf(user users.Account, keyspace string) privilege.Account {
	return privilege.ForUser(user.ServerName(), user.Grants, user.GrantsID, keyspace, d.Links)
}
