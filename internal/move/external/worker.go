package external

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// This file describes the accounts, other than forwarding accounts, that keep code on a source from
// running as the import's account. See docs/design/import.md.

// SubstitutePrefix starts the name of every result of SubstituteFor.
const SubstitutePrefix = "pelorus_definer_"

// IsSubstitute reports whether an account, or its user name, is a result of SubstituteFor.
func IsSubstitute(account string) bool { return strings.HasPrefix(account, SubstitutePrefix) }

// WorkerUser returns a value for ExternalServer.worker_user. The name depends on the encrypted
// password, so that the source's own users cannot predict it and take it first.
func WorkerUser(workflow string, s *topov1.ExternalServer) string {
	sealed := slices.Concat(s.GetSealedPasswords().GetList()...)
	return AccountPrefix(workflow) + digest(string(sealed))[:13]
}

// SessionUser returns the user name with which Dial logs in.
func SessionUser(s *topov1.ExternalServer) string {
	if name := s.GetWorkerUser(); name != "" {
		return name
	}
	return s.GetUser()
}

// WorkerAccount returns the account that ExternalServer.worker_user names.
//
// MariaDB can call a stored function merely to describe a view, and with SQL SECURITY INVOKER the
// function has the privileges of the session. The server refuses that call for an account without
// EXECUTE, whatever the statement is.
func WorkerAccount(s *topov1.ExternalServer, databases []string) Account {
	// The creator of a routine gets EXECUTE on it, and the creator of a view would need EXECUTE.
	const withheld = grant.Execute | grant.CreateRoutine | grant.CreateView
	grants := grant.Set{
		{Database: flavor.Sidecar}:         privilege.DML | grant.Create | grant.Drop,
		{Database: "mysql", Table: "proc"}: grant.Select,
	}
	for _, name := range databases {
		grants[grant.Object{Database: name}] = grant.DatabaseLevel &^ withheld
	}
	return Account{Name: s.GetWorkerUser(), Grants: grants, optional: []string{
		"REPLICATION SLAVE", "BINLOG MONITOR", "SLAVE MONITOR", "PROCESS", "CONNECTION ADMIN", setUser,
		// These show the objects of other databases that depend on the imported ones, but no rows.
		"SHOW DATABASES", "REFERENCES", "TRIGGER", "EVENT", "SHOW VIEW",
	}}
}

// setUser is MariaDB's privilege to name another account as a definer.
const setUser = "SET USER"

// SubstituteFor returns the account that replaces the definer of an object on a source, if the
// import's account may not name that definer. grants are those with which the object runs on the
// shards, and user names their holder. The account outlasts the import, like its objects.
func SubstituteFor(rec *topov1.Import, user string, grants grant.Set) Account {
	given := inImported(rec, grants)
	return Account{Name: SubstitutePrefix + digestOfGrants(user, given), Grants: given}
}

// AuthorFor returns the temporary account that creates a view or a routine in a database of a
// MariaDB source. The server can call functions for that, so the account may read and write only
// what the object's definer may. A function cannot use the further privileges, because it cannot
// run DDL. user and grants are as for SubstituteFor.
func AuthorFor(rec *topov1.Import, database, user string, grants grant.Set) Account {
	given := inImported(rec, grants)
	given[grant.Object{Database: database}] |= grant.CreateView | grant.Drop | grant.CreateRoutine
	name := AccountPrefix(rec.GetWorkflow()) + digestOfGrants("author "+user, given)
	return Account{Name: name, Grants: given, optional: []string{setUser}}
}
