package external

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"errors"
	"fmt"
	"maps"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// ForwardingPrefix starts the name of every forwarding account, and of the other temporary accounts
// that an import has on its source.
const ForwardingPrefix = flavor.UserAccountPrefix + "src_"

// ErrNoAccount means that the source has refused to create an account.
var ErrNoAccount = errors.New("the import's account cannot create another account")

// Account is an account that Pelorus creates on a source.
type Account struct {
	Name   string
	Grants grant.Set
	// optional lists global privileges, which the account gets if the import's account has them.
	optional []string
	// runsUsersSQL is true for a forwarding account.
	runsUsersSQL bool
}

// AccountFor returns the forwarding account of a user who has the given grants in the cluster: the
// account with which gateways run that user's statements. Its name is a hash of its grants, so it
// never changes, and other grants need another account.
func AccountFor(rec *topov1.Import, user string, grants grant.Set) Account {
	given := withoutDefining(inImported(rec, grants), rec.GetSource().GetFlavor() == "mariadb")
	name := AccountPrefix(rec.GetWorkflow()) + digestOfGrants(user, given)
	return Account{Name: name, Grants: given, runsUsersSQL: true}
}

// inImported returns what the account of a user with these grants has on a shard, in the imported
// databases.
func inImported(rec *topov1.Import, grants grant.Set) grant.Set {
	onShard := privilege.ForUser(grant.Name{}, grants, 0, "", nil)
	given := grant.Set{}
	for _, database := range rec.GetDatabases().GetList() {
		maps.Copy(given, onShard.In(database))
	}
	return given
}

func digestOfGrants(user string, grants grant.Set) string {
	identity := fmt.Sprintf("%q", user)
	for _, o := range grants.Objects() {
		identity += fmt.Sprintf(";%q.%q%s=%s", o.Database, o.Table, o.Routine, o.List(grants[o]))
	}
	return digest(identity)[:13]
}

// withoutDefining removes the privileges with which a procedure could make the account the definer
// of an object. The account is temporary, and on the shards the owner of the database would take
// its place, who may have more privileges than the user.
func withoutDefining(grants grant.Set, mariaDB bool) grant.Set {
	callsProcedures := false
	for _, p := range grants {
		callsProcedures = callsProcedures || p.Has(grant.Execute)
	}
	kept := grant.Set{}
	for o, p := range grants {
		withheld := grant.CreateView | grant.CreateRoutine
		// A function with SQL SECURITY INVOKER could then run as the account that describes a view.
		if mariaDB {
			withheld |= grant.AlterRoutine
		}
		// The next two privileges also show and drop objects, so they stay wherever that is safe.
		hasAll := grants[grant.Object{Database: o.Database}].Has(grant.DatabaseLevel)
		if callsProcedures && !hasAll {
			withheld |= grant.Event
			if mariaDB { // stored code on MySQL cannot create a trigger
				withheld |= grant.Trigger
			}
		}
		if p&^withheld == 0 {
			// Without any privilege there, the account could not make the database its default.
			kept[grant.Object{Database: o.Database, Table: privilege.DescribeTable}] |= grant.References
			continue
		}
		kept[o] |= p &^ withheld
	}
	return kept
}

// AccountPrefix returns the start of the names of one import's temporary accounts.
func AccountPrefix(workflow string) string { return ForwardingPrefix + digest(workflow)[:8] + "_" }

// IsForwardingAccount reports whether user is the name of a temporary account of any import.
func IsForwardingAccount(user string) bool { return strings.HasPrefix(user, ForwardingPrefix) }

func digest(text string) string {
	sum := sha256.Sum256([]byte(text))
	return strings.ToLower(base32.StdEncoding.EncodeToString(sum[:]))
}

// AsAccount turns a result of Config into the login of an Account. The password derives
// from that of the import's account, so it is stored nowhere, and it is available to exactly those
// who could log in with more privileges anyway.
func AsAccount(login client.Config, name string) client.Config {
	login.User = name
	login.Password = credentials.Login{Password: login.Password}.Derive(name, "").Secret()
	return login
}

// Create creates the account, completes it after an interrupted attempt, or gives it the current
// password. login is a result of Config. Several gateways may call Create at once. If the server
// refuses, the error wraps ErrNoAccount.
//
// The statements reach the binlog, so a replica that is promoted has the account too.
func (a Account) Create(ctx context.Context, login client.Config) error {
	conn, err := client.DialReserved(ctx, login)
	if err != nil {
		return err
	}
	defer conn.Close()
	err = a.create(ctx, conn, login)
	if isRefusal(err) {
		// Only the number is kept, because a server's message can quote the password.
		return fmt.Errorf("%w (error %d); it needs CREATE USER, and GRANT OPTION on the databases",
			ErrNoAccount, errno.Of(err))
	}
	return err
}

func (a Account) create(ctx context.Context, conn *client.Conn, login client.Config) error {
	server, err := readAccountSettings(ctx, conn)
	if err != nil {
		return err
	}
	// A privileged account could write to a replica, which would then differ from its primary.
	if server.isReadOnly {
		return fmt.Errorf("%w, because the server is read-only; name its primary", ErrNoAccount)
	}
	account := value.String(a.Name) + "@" + value.String(server.host)
	require := ""
	if _, use := login.TLSPolicy(login.Addr); use == client.TLSRequired && server.usesTLS {
		require = " REQUIRE SSL"
	}
	// The account stays locked until it has all grants, so a login proves that it is complete.
	err = conn.ExecAll(ctx, "SET "+Mark(conn.IsMariaDB()), "CREATE USER IF NOT EXISTS "+account+
		" IDENTIFIED BY "+value.String(rand.Text()+"-aA1")+require+" ACCOUNT LOCK")
	if err != nil {
		return err
	}
	for _, o := range a.Grants.Objects() {
		// The table could be a view by now. MariaDB would describe it, and could call a tenant's
		// function with the privileges of the import's account.
		if o.Column != "" && conn.IsMariaDB() {
			continue
		}
		on := " ON " + server.objectSQL(o)
		_, err := conn.Exec(ctx, "GRANT "+o.List(a.Grants[o])+on+" TO "+account)
		// No server accepts a grant on a column or a routine that it lacks.
		if o.IsNarrow() && errno.Is(err, errno.NoSuchTable, errno.BadField, errno.NoSuchRoutine) {
			continue
		}
		// A grant on a table that does not exist must include CREATE.
		if errno.Is(err, errno.NoSuchTable) {
			err = conn.ExecAll(ctx, "GRANT CREATE, "+a.Grants[o].String()+on+" TO "+account,
				"REVOKE CREATE"+on+" FROM "+account)
		}
		if err != nil {
			return err
		}
	}
	for _, name := range a.optional {
		// An older server does not know every name.
		if _, err := conn.Exec(ctx, "GRANT "+name+" ON *.* TO "+account); err != nil && !isRefusal(err) {
			return err
		}
	}
	password := AsAccount(login, a.Name).Password
	if a.runsUsersSQL && conn.IsMariaDB() {
		// The import's account need not have access to the grant tables. See IsGuarded.
		if err := setGuardedPassword(ctx, conn, a.Name, server.host, password); !isRefusal(err) {
			return err
		}
	}
	_, err = conn.Exec(ctx, "ALTER USER "+account+" IDENTIFIED BY "+value.String(password)+" ACCOUNT UNLOCK")
	return err
}

// setGuardedPassword unlocks an account on MariaDB with a password that SET PASSWORD cannot change.
func setGuardedPassword(ctx context.Context, conn *client.Conn, user, host, password string) error {
	server, _, err := flavor.Detect(conn.ServerVersion())
	if err != nil {
		return err
	}
	statements := server.SetPasswords(flavor.Account{User: user, Host: host}, []string{password},
		flavor.PasswordOptions{Protect: true})
	return conn.ExecAll(ctx, append(statements, flavor.ReloadAccounts,
		"ALTER USER "+value.String(user)+"@"+value.String(host)+" ACCOUNT UNLOCK")...)
}

// ShowAccountSQL selects the definition of the session's own account. It needs no privilege.
const ShowAccountSQL = "SHOW CREATE USER"

// IsGuarded reports whether a forwarding account on MariaDB cannot use SET PASSWORD. definition is
// the result of ShowAccountSQL. Only the guard gives such an account a second login method.
func IsGuarded(definition string) bool {
	return parse.Lexemes([]byte(definition), parse.Mode{MariaDB: true}).Has("OR")
}

func isRefusal(err error) bool { return errno.Of(err) != 0 && !errno.IsTransient(err) }

// LacksAccount reports whether a login to an Account has failed because that is missing or
// incomplete, or has an earlier password.
func LacksAccount(err error) bool { return errno.IsAccountLocked(err) || errno.IsLoginDenied(err) }

// accountSettings has what the statements on accounts depend on.
type accountSettings struct {
	// host is that of the import's account. Forwarding accounts accept the same clients.
	host string
	// hasPatterns is true if _ and % are wildcards in the names of databases.
	hasPatterns         bool
	isReadOnly, usesTLS bool
}

func readAccountSettings(ctx context.Context, conn *client.Conn) (accountSettings, error) {
	values := map[string]string{}
	// The LIMIT overrides the server's sql_select_limit.
	for _, query := range []string{
		"SELECT 'host', SUBSTRING_INDEX(CURRENT_USER(), '@', -1) LIMIT 1",
		"SHOW GLOBAL VARIABLES WHERE Variable_name IN ('read_only', 'partial_revokes')",
		"SHOW SESSION STATUS LIKE 'Ssl_cipher'",
	} {
		if err := conn.EachRow(ctx, query, func(row []string) { values[row[0]] = row[1] }); err != nil {
			return accountSettings{}, err
		}
	}
	return accountSettings{
		host: values["host"], isReadOnly: values["read_only"] != "OFF",
		hasPatterns: values["partial_revokes"] != "ON", usesTLS: values["Ssl_cipher"] != "",
	}, nil
}

func (s accountSettings) objectSQL(o grant.Object) string {
	switch {
	case o.Table != "":
		return o.String()
	case s.hasPatterns:
		return "`" + flavor.GrantPattern(o.Database) + "`.*"
	}
	return value.Ident(o.Database) + ".*"
}

// ListAccounts returns the temporary accounts of an import, as DROP USER names them. conn has the
// import's account.
func ListAccounts(ctx context.Context, conn *client.Conn, workflow string) (accounts []string, _ error) {
	query := "SELECT user, host FROM mysql.user WHERE " + flavor.HasPrefixSQL("user", AccountPrefix(workflow)) +
		" LIMIT 18446744073709551615"
	err := conn.EachRow(ctx, query, func(row []string) {
		accounts = append(accounts, value.String(row[0])+"@"+value.String(row[1]))
	})
	return accounts, err
}

// DropAccounts drops the temporary accounts of an import, and writes nothing if there are none.
// conn has the import's account. kept describes each account that the server will not drop.
func DropAccounts(ctx context.Context, conn *client.Conn, workflow string) (kept []string, _ error) {
	server, err := readAccountSettings(ctx, conn)
	if err != nil {
		return nil, err
	}
	accounts, err := ListAccounts(ctx, conn, workflow)
	if isRefusal(err) {
		return []string{fmt.Sprintf("any account whose name starts with %s (%v)", AccountPrefix(workflow), err)}, nil
	}
	if err != nil {
		return nil, err
	}
	for _, account := range accounts {
		if server.isReadOnly {
			kept = append(kept, account+" (the server is read-only)")
			continue
		}
		if _, err := conn.Exec(ctx, "DROP USER IF EXISTS "+account); isRefusal(err) {
			kept = append(kept, fmt.Sprintf("%s (%v)", account, err))
		} else if err != nil {
			return nil, err
		}
	}
	return kept, nil
}

// KillAs ends a session of a forwarding account or of the import's account. It logs in to that
// account, because the others may lack the privilege to kill it. holder is as for Password.
func KillAs(ctx context.Context, s *topov1.ExternalServer, holder credentials.Login, user, id string) error {
	conn, err := DialAs(ctx, s, holder, user, client.Config{})
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = conn.Exec(ctx, "KILL CONNECTION "+id)
	return err
}
