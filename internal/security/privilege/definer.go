package privilege

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Definer is the account in the DEFINER clause of a CREATE or ALTER statement.
type Definer struct {
	User, Host string
	account    parse.Span
}

// FindDefiner returns the account that a statement names as definer. It returns false if there is
// no such clause, or if it says CURRENT_USER.
func FindDefiner(sql []byte, mode parse.Mode) (Definer, bool) {
	x := parse.ParseHeader(sql, mode)
	if x == nil || x.Definer == nil || x.Definer.CurrentUser {
		return Definer{}, false
	}
	return Definer{User: x.Definer.User, Host: x.Definer.Host, account: x.Definer.Account}, true
}

// Replace returns a copy of the statement with another account, given as SQL.
func (d Definer) Replace(sql []byte, account string) []byte {
	return slices.Concat(sql[:d.account.Start], []byte(account+" "), sql[d.account.End:])
}

// IsInternalAccount reports whether Pelorus has created the server account with a user name.
func IsInternalAccount(name string) bool {
	return strings.HasPrefix(name, flavor.AccountPrefix) || strings.HasPrefix(name, "pelorus_")
}

// PlainDefiner returns the account that replaces an internal one on a server outside the cluster.
// user is the one to whom the account belongs, or zero. An object must not get more privileges
// there, so without a user it gets an account that does not exist.
func PlainDefiner(user grant.Name) grant.Name {
	return cmp.Or(user, grant.Name{User: "dropped_user", Host: "%"})
}
