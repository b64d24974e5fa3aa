package accounts

import (
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/privilege"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// Desired is the part of the topology that determines a server's accounts. It is immutable.
type Desired struct {
	// Databases maps keyspaces to their databases on the server.
	Databases map[string]string
	// Others lists the databases on the server that are not the first of their keyspace.
	Others []*topo.Database
	// Users is nil while it is unknown. The users' accounts are then left alone. No account
	// loses grants either, because Databases may be a guess.
	Users map[string]*topov1.User
	Links privilege.Links
	// GuardLookups says whether upgrade.GuardedLookups is active.
	GuardLookups bool
}

// dbNames returns the names of all databases on the server.
func (d *Desired) dbNames() []string {
	names := slices.Collect(maps.Values(d.Databases))
	for _, other := range d.Others {
		names = append(names, other.DBName)
	}
	return names
}

// account is the desired state of one account.
type account struct {
	flavor.Account
	passwords []string
	grants    grants
	// internal accounts are named in the credentials file. They keep additional grants.
	internal bool
	// keepGrants suspends revocation.
	keepGrants bool
	// gateway accounts are locked on the primary of a non-serving shard.
	gateway bool
	// retired accounts belong to users that were dropped.
	retired bool
	// initial holds grants that are given once, when the account is created.
	initial []string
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
		for _, db := range d.dbNames() {
			a.initial = append(a.initial, fl.Grants(a.Account, db)...)
		}
		return a
	}
	admin, app := internal(c.DBA, flavor.RoleDBA), internal(c.App, flavor.RoleApp)
	if !adopted && !fl.IsMariaDB() { // a later release may need more than the initial setup granted
		admin.grants = parseGrants(admin.initial)
	}
	app.grants = parseGrants(app.initial)
	app.grants.execute(flavor.KillProcedure)
	app.grants.execute(gatewayfence.WriteProcedure)
	if table := fl.LockWaitsTable(); table != "" {
		app.grants.on("performance_schema", table, grant.Select)
	}

	owner := newAccount(fl, c.DBA.Derive(flavor.OwnerAccount, ""))
	recovery := newAccount(fl, c.DBA.Derive(flavor.RecoveryAccount, ""))
	sequence := newAccount(fl, c.App.Derive(flavor.SequenceAccount, ""))
	app.gateway, sequence.gateway = true, true
	for _, db := range d.dbNames() {
		owner.grants.on(db, "", grant.DatabaseLevel)
		recovery.grants.on(db, "", privilege.DML|grant.Execute|grant.CreateTemporaryTables)
		sequence.grants.on(db, "", privilege.DML) // it also writes the entries of global indexes
	}
	owner.grants.execute(redo.CommitProcedure)
	recovery.grants.execute(redo.RecoveryProcedure)
	recovery.grants.add(fl.ReadOnlyBypass(), "*.*")

	commit := newAccount(fl, c.DBA.Derive(flavor.CommitAccount, ""))
	commit.grants.on(flavor.Sidecar, "meta", grant.Select)
	commit.grants.on(flavor.Sidecar, redo.Table, grant.Select|grant.Delete)
	commit.grants.on(flavor.Sidecar, "decision", grant.Insert)
	commit.grants.execute(redo.CommitProcedure)
	commit.grants.execute(redo.ProofProcedure)
	commit.grants.execute(gatewayfence.ReadProcedure)
	list := []*account{
		admin, app, internal(c.Repl, flavor.RoleRepl), internal(c.Stream, flavor.RoleStream),
		commit, owner, recovery, sequence,
	}
	if !d.GuardLookups {
		return list
	}

	lookup := newAccount(fl, c.DBA.Derive(flavor.LookupAccount, ""))
	for keyspace, db := range d.Databases {
		for o, p := range d.Links.LookupGrants(keyspace) {
			lookup.grants.on(db, o.Table, p)
		}
	}
	lookup.grants.execute(redo.StatementProcedure)
	lookup.grants.execute(redo.StatementProofProcedure)
	commit.grants.execute(redo.StatementProofProcedure)
	return append(list, lookup)
}

// userAccounts returns the accounts of all users by name.
func userAccounts(fl *flavor.Flavor, app credentials.Login, d *Desired) map[string]*account {
	out := map[string]*account{}
	for _, rec := range d.Users {
		for _, user := range users.Accounts(rec) {
			for keyspace, db := range d.Databases {
				want := privilege.ForUser(user.Name, user.Grants, keyspace, d.Links, d.GuardLookups)
				a := newAccount(fl, app.Derive(want.Name, want.Version()))
				a.passwords, a.gateway = a.passwords[:1], true
				for o, p := range want.Grants {
					a.grants.on(db, o.Table, p)
				}
				for _, other := range d.Others {
					if other.Keyspace != keyspace {
						continue
					}
					for o, p := range privilege.ForUser(user.Name, user.Grants, other.Name, d.Links,
						d.GuardLookups).Grants {
						a.grants.on(other.DBName, o.Table, p)
					}
				}
				a.grants.execute(redo.CommitProcedure)
				a.grants.execute(gatewayfence.ReadProcedure)
				if want.Guarded != "" {
					a.grants.execute(redo.StatementProcedure)
				}
				if want.SeesRoutines {
					a.grants.add(fl.RoutineReader())
				}
				out[a.User] = a
			}
		}
	}
	return out
}
