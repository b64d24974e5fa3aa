package session

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// Servers do not know the names of users, and let no user's account name another definer. The
// gateway therefore replaces the definer with CURRENT_USER, and sends the statement as the user who
// is meant. See docs/design/privileges.md.

// resolveDefiner returns the text of st with CURRENT_USER as its definer, or nil if st names none.
// If the definer is another user, it sets st.definer.
func (s *Session) resolveDefiner(st *statement) ([]byte, error) {
	if _, ok := st.tree.(*parse.DDLStmt); !ok {
		return nil, nil
	}
	d, ok := privilege.FindDefiner(st.sql, s.back.Mode)
	if !ok {
		return nil, nil
	}
	own, named := s.user.account, grant.Name{User: d.User, Host: cmp.Or(d.Host, "%")}
	// Such a user could also set the definer's password, and log in with it.
	isAdministrator := s.user.global.Has(grant.CreateUser)
	// Any other user must not learn from the outcome which accounts exist.
	candidates := []*users.Account{own}
	if isAdministrator {
		candidates = s.shared.Accounts.All()
	}
	definer := findDefiner(candidates, named, st.snap)
	// A dump that was taken through a gateway names server accounts, and any user may load one.
	isServerAccount := privilege.IsInternalAccount(d.User)
	isSender := d.User == own.Name.User
	if definer != nil {
		isSender = definer.Name == own.Name
	}

	// The source of an import has its own accounts, and decides whether the clause may name one.
	if !isSender && s.changedOnSource(&st.query) != nil {
		return nil, nil
	}
	// As the administrator's, the object would open all databases to a user who can replace a
	// routine that it calls. With the owner that a dump names, a copy would open the original.
	belongsToNoUser := definer == nil || users.IsOwner(definer.Name)
	if !isSender && belongsToNoUser && isAdministrator {
		owner, err := s.ownerFor(st)
		if err != nil {
			return nil, err
		}
		if definer == nil || definer.Name != owner.Name {
			s.addConditions("Warning", errcode.New(errcode.DefinerReplaced, named.SQL(), owner.Name.SQL()))
		}
		definer = owner
	}

	switch {
	case isSender:
	case definer == nil && isServerAccount:
		s.addConditions("Warning", errcode.New(errcode.DefinerReplaced, named.SQL(), own.Name.SQL()))
	case definer == nil:
		return nil, errcode.New(errcode.DefinerRefused, named.SQL(), "that needs the CREATE USER privilege")
	case !own.Grants.Covers(definer.Grants):
		return nil, errcode.New(errcode.DefinerRefused, definer.Name.SQL(), "it has privileges that you lack")
	default:
		st.definer = definer
	}
	return d.Replace(st.sql, "CURRENT_USER"), nil
}

// ownerFor returns the owner of the database in which st creates its object.
func (s *Session) ownerFor(st *statement) (*users.Account, error) {
	changed := databases.ChangedBy(ddl.Of(st.tree), s.back.Route.Scope.Database)
	if len(changed) == 0 || changed[0] == "" {
		return nil, errcode.New(errcode.NoDatabase)
	}
	database := changed[0]
	name := users.Owner(database)
	// The sender must not create an owner that it may not name.
	if !s.user.account.Grants.On(database, "").Has(grant.DatabaseLevel) {
		return nil, errcode.New(errcode.DefinerRefused, name.SQL(), "it has privileges that you lack")
	}
	if st.snap.Databases[database] == nil {
		return nil, errcode.New(errcode.NoSuchDatabase, database)
	}
	find := func() *users.Account { return users.FindDefiner(s.shared.Accounts.All(), name, nil) }
	if owner := find(); owner != nil {
		return owner, nil
	}
	ctx, cancel := context.WithTimeout(s.back.WaitContext(), ownerTimeout)
	defer cancel()
	if _, err := users.EnsureOwner(ctx, s.shared.Topo, database); err != nil {
		return nil, err
	}
	if err := s.shared.Accounts.Await(ctx, s.shared.Topo, name.User); err != nil {
		return nil, err
	}
	if owner := find(); owner != nil {
		return owner, nil
	}
	return nil, errcode.New(errcode.DefinerRefused, name.SQL(), "it has just been dropped")
}

// ownerTimeout limits the creation of a database's owner in the topology.
const ownerTimeout = 10 * time.Second

// findDefiner returns the one of the accounts that a DEFINER clause means, or nil.
func findDefiner(accounts []*users.Account, named grant.Name, snap *discovery.Snapshot) *users.Account {
	// A dump can be of a database in another keyspace.
	return users.FindDefiner(accounts, named, slices.Collect(maps.Keys(snap.Keyspaces)))
}

// withPlainDefiner extends the edit of a SHOW statement, which may be nil. A dump at a position of
// the merged binlog is for a server without Pelorus' accounts, so it names definers as the log
// does.
func (s *Session) withPlainDefiner(st *statement, edit definitionEdit) definitionEdit {
	show, ok := props.Body(st.tree).(*parse.ShowStmt)
	if !ok || !strings.HasPrefix(showKind(show), "CREATE ") {
		return edit
	}
	return func(column *wire.Column, definition string) string {
		if edit != nil {
			definition = edit(column, definition)
		}
		d, ok := privilege.FindDefiner([]byte(definition), s.shared.defaultMode())
		if !ok || !privilege.IsInternalAccount(d.User) {
			return definition
		}
		var user grant.Name
		if account := findDefiner(s.shared.Accounts.All(), grant.Name{User: d.User}, st.snap); account != nil {
			user = account.Name
		}
		plain := privilege.PlainDefiner(user)
		return string(d.Replace([]byte(definition), value.Ident(plain.User)+"@"+value.Ident(plain.Host)))
	}
}

// becomeDefiner makes the rest of the attempt use the server accounts of st.definer, if there is
// one. The session must have no transaction. See leaveDefiner.
func (s *Session) becomeDefiner(st *statement) error {
	definer := st.definer
	if definer == nil {
		return nil
	}
	// The statement would run on such a connection, which belongs to the session's own account.
	if s.back.Tx.MayHaveTemporaryTables() {
		return errcode.New(errcode.DefinerRefused, definer.Name.SQL(),
			"the session has table locks, named locks or temporary tables")
	}
	// The server would refuse the statement too, but its message would name a server account.
	for _, n := range st.plan.Needs {
		if n.AnyOf != 0 && definer.Grants.On(n.Database, n.Table)&n.AnyOf == 0 {
			return errcode.New(errcode.DefinerRefused, definer.Name.SQL(),
				"it needs "+n.AnyOf.String()+" in database "+n.Database+" to create the object")
		}
	}
	s.back.SetAccount(definer)
	st.runsAsDefiner = true
	return nil
}

// leaveDefiner undoes becomeDefiner at the end of an attempt.
func (s *Session) leaveDefiner(st *statement) {
	if !st.runsAsDefiner {
		return
	}
	// With autocommit off, a failed statement keeps its connection, on which the next one would
	// run.
	s.back.Rollback()
	s.back.SetAccount(s.user.account)
	st.runsAsDefiner = false
}

// warnOfServerConnection warns the author of stored code that it cannot identify the client. See
// docs/design/connection-state.md.
func (s *Session) warnOfServerConnection(st *statement) {
	x, ok := st.tree.(*parse.DDLStmt)
	if !ok || st.hasCheckedCode || !slices.Contains([]string{"TRIGGER", "PROCEDURE", "FUNCTION"}, x.Object) {
		return
	}
	st.hasCheckedCode = true
	code := parse.Lexemes(st.sql, s.back.Mode)
	for i, token := range code {
		isCall := code.At(i+1).Word == "(" && code.At(i+2).Word == ")"
		if isCall && props.Function(token.Word).Is(props.ClientUser|props.ConnectionID) {
			s.addConditions("Warning", errcode.New(errcode.DescribesServerConn, token.Word))
			return
		}
	}
}
