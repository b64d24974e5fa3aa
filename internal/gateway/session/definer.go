package session

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/privilege"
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

	switch {
	case definer == nil && d.User == own.Name.User, definer != nil && definer.Name == own.Name:
	case definer == nil && (isAdministrator || isServerAccount):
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

// findDefiner returns the one of the accounts that a DEFINER clause means, or nil.
func findDefiner(accounts []*users.Account, named grant.Name, snap *discovery.Snapshot) *users.Account {
	var namesakes []*users.Account
	for _, account := range accounts {
		if account.Name.User == named.User {
			namesakes = append(namesakes, account)
		}
		if !strings.HasPrefix(named.User, flavor.UserAccountPrefix) {
			continue
		}
		// The dump can be of a database in another keyspace.
		for keyspace := range snap.Keyspaces {
			if privilege.AccountName(account.Name, keyspace) == named.User {
				return account
			}
		}
	}
	for _, account := range namesakes {
		if strings.EqualFold(account.Name.Host, named.Host) {
			return account
		}
	}
	// Hosts change in a migration: app@localhost of a single server typically becomes app@'%'.
	if len(namesakes) == 1 {
		return namesakes[0]
	}
	return nil
}

// withPlainDefiner extends the edit of a SHOW statement, which may be nil. A dump at a position of
// the merged binlog is for a server without Pelorus' accounts, so it names definers as the log does.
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
		plain := privilege.PlainDefiner(d.User, user)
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
