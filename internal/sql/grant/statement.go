package grant

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Verb is the kind of an account statement.
type Verb string

// The account statements.
const (
	VerbCreate      Verb = "CREATE USER"
	VerbAlter       Verb = "ALTER USER"
	VerbDrop        Verb = "DROP USER"
	VerbRename      Verb = "RENAME USER"
	VerbSetPassword Verb = "SET PASSWORD"
	VerbGrant       Verb = "GRANT"
	VerbRevoke      Verb = "REVOKE"
	VerbRevokeAll   Verb = "REVOKE ALL" // without ON: at every level
	VerbShowGrants  Verb = "SHOW GRANTS"
	VerbShowCreate  Verb = "SHOW CREATE USER"

	VerbCreateRole  Verb = "CREATE ROLE"
	VerbDropRole    Verb = "DROP ROLE"
	VerbGrantRole   Verb = "GRANT ROLE"
	VerbRevokeRole  Verb = "REVOKE ROLE"
	VerbDefaultRole Verb = "SET DEFAULT ROLE"
	VerbSetRole     Verb = "SET ROLE"
)

// Statement is a statement about accounts.
type Statement struct {
	Verb    Verb
	Targets []Target
	// Lenient is IF EXISTS or IF NOT EXISTS. IgnoreUnknown is REVOKE's IGNORE UNKNOWN USER.
	Lenient, IgnoreUnknown bool
	OrReplace              bool
	Options                Options
	// Privileges and Object belong to GRANT and REVOKE.
	Privileges Privilege
	Object     Object
	// Columns has the privileges on single columns of Object. Its objects are those columns.
	Columns Set

	// Roles are those that the statement grants, revokes or selects, as with USING.
	Roles []Name
	// AllRoles selects every role of the account except Roles. DefaultRoles is SET ROLE DEFAULT.
	AllRoles, DefaultRoles bool
	// AdminOption is WITH ADMIN OPTION, or in a REVOKE, ADMIN OPTION FOR.
	AdminOption bool
	// Admin is the account that gets the roles of a CREATE ROLE with ADMIN OPTION, or zero.
	Admin Name
	// RevokesRoles is set for MariaDB's REVOKE ALL, which unlike that of MySQL includes the roles.
	RevokesRoles bool
	// OfSession is set for SHOW GRANTS without FOR, which includes the session's active roles.
	OfSession bool
}

// Granted returns the privileges of a GRANT or a REVOKE on its object and on the columns.
func (st *Statement) Granted() Set { return st.Columns.With(st.Object, st.Privileges) }

// Target is one account of a statement.
type Target struct {
	Name       Name
	NewName    Name        // for RENAME USER
	Credential *Credential // nil if the password stays
	DiscardOld bool        // DISCARD OLD PASSWORD
}

// Credential is an IDENTIFIED clause.
type Credential struct {
	Plugin  string // lower case; empty keeps the account's plugin
	Secret  string // the password, or its hash if Hashed is set
	Hashed  bool
	Current *string // the REPLACE clause
	Retain  bool    // RETAIN CURRENT PASSWORD
}

// Options are the account properties that a statement sets. A nil field is unchanged.
type Options struct {
	Require        *string // "", "SSL" or "X509"
	Locked         *bool
	MaxConnections *uint32
}

// IsStatement reports whether stmt is about accounts or roles, and so belongs to Parse.
func IsStatement(stmt parse.Statement) bool {
	switch x := stmt.(type) {
	case *parse.DDLStmt:
		return x.Object == "USER" || x.Object == "ROLE"
	case *parse.OtherStmt:
		return len(x.Words) > 0 && (x.Words[0] == "GRANT" || x.Words[0] == "REVOKE")
	case *parse.SetStmt:
		return x.Special == "PASSWORD" || x.Special == "ROLE" || x.Special == "DEFAULT ROLE"
	case *parse.ShowStmt:
		return x.What == "GRANTS" || x.What == "CREATE USER"
	}
	return false
}

// Resolve converts privilege names, which may include ALL and USAGE, for use on an object.
func Resolve(names []string, on Object) (Privilege, error) {
	names = slices.Clone(names)
	for i, name := range names {
		names[i] = strings.ToUpper(strings.Join(strings.Fields(name), " "))
	}
	isForConsumer := on == Object{} && slices.ContainsFunc(names, func(name string) bool {
		return Named(name)&Replication != 0
	})
	var all Privilege
	for _, name := range names {
		switch p := Named(name); {
		case name == "USAGE":
		// The manuals of binlog consumers add this. Their SELECT shows them the databases anyway.
		case isForConsumer && name == "SHOW DATABASES":
		case name == "ALL", name == "ALL PRIVILEGES":
			all |= on.All()
		case p == 0:
			return 0, errcode.New(errcode.AccountManaged, "the privilege "+name)
		case on.Grantable().Has(p):
			all |= p
		case on.Table != "":
			return 0, errcode.New(errcode.TablePrivilege, name)
		default:
			return 0, errcode.New(errcode.GlobalPrivilege, name)
		}
	}
	return all, nil
}

// String returns the options as SQL clauses.
func (o Options) String() string {
	var clauses []string
	if o.Require != nil {
		clauses = append(clauses, "REQUIRE "+cmp.Or(*o.Require, "NONE"))
	}
	if o.MaxConnections != nil {
		clauses = append(clauses, fmt.Sprint("WITH MAX_USER_CONNECTIONS ", *o.MaxConnections))
	}
	if o.Locked != nil && *o.Locked {
		clauses = append(clauses, "ACCOUNT LOCK")
	} else if o.Locked != nil {
		clauses = append(clauses, "ACCOUNT UNLOCK")
	}
	return strings.Join(clauses, " ")
}

// Summary describes what the statement does to one of its targets, without any secret.
func (st *Statement) Summary(t Target) string {
	switch {
	case st.Verb == VerbGrant, st.Verb == VerbRevoke:
		list := st.Privileges.Names()
		for _, column := range st.Columns.Objects() {
			list = append(list, column.List(st.Columns[column]))
		}
		return cmp.Or(strings.Join(list, ", "), "USAGE") + " ON " + st.Object.String()
	case st.Verb == VerbGrantRole, st.Verb == VerbRevokeRole, st.Verb == VerbDefaultRole:
		return st.roleSummary()
	case st.Verb == VerbRename:
		return "TO " + t.NewName.String()
	case t.Credential != nil && t.Credential.Secret == "":
		return strings.TrimSpace("IDENTIFIED BY '' " + st.Options.String())
	case t.DiscardOld:
		return strings.TrimSpace("DISCARD OLD PASSWORD " + st.Options.String())
	case t.Credential != nil && t.Credential.Retain:
		return strings.TrimSpace("IDENTIFIED BY <secret> RETAIN CURRENT PASSWORD " + st.Options.String())
	case t.Credential != nil:
		return strings.TrimSpace("IDENTIFIED BY <secret> " + st.Options.String())
	}
	return st.Options.String()
}

func (st *Statement) roleSummary() string {
	switch {
	case st.AllRoles:
		return "ALL"
	case st.AdminOption:
		return ListSQL(st.Roles) + " (ADMIN OPTION)"
	}
	return cmp.Or(ListSQL(st.Roles), "NONE")
}

// Users returns the names of the users and roles that the statement mentions.
func (st *Statement) Users() []string {
	var names []string
	for _, t := range st.Targets {
		names = append(names, t.Name.User)
		if st.Verb == VerbRename {
			names = append(names, t.NewName.User)
		}
	}
	for _, role := range st.Roles {
		names = append(names, role.User)
	}
	if st.Admin != (Name{}) {
		names = append(names, st.Admin.User)
	}
	return names
}
