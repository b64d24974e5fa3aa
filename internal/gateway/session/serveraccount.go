package session

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// withOwnDefiner returns DDL whose DEFINER clause names the user's server account, or nil if the
// statement stays as it is. Servers do not know the user's own name, and a dump of another cluster
// names that cluster's accounts.
func (s *Session) withOwnDefiner(stmt parse.Statement, sql []byte) []byte {
	if _, ok := stmt.(*parse.DDLStmt); !ok {
		return nil
	}
	d, ok := privilege.FindDefiner(sql, s.back.Mode)
	if !ok {
		return nil
	}
	// Any other definer is left to the server, which refuses it for lack of privileges.
	isServerAccount := strings.HasPrefix(d.User, flavor.AccountPrefix) || strings.HasPrefix(d.User, "pelorus_")
	if d.User != s.user.login.User && !isServerAccount {
		return nil
	}
	return d.Replace(sql, "CURRENT_USER")
}

// liftsReadOnly reports whether MariaDB's SET STATEMENT overrides the transaction access mode.
func liftsReadOnly(stmt parse.Statement) (found bool) {
	parse.Walk(stmt, func(n parse.Node) bool {
		if set, ok := n.(*parse.SetStmt); ok {
			for i := range set.Items {
				found = found || strings.HasSuffix(strings.ToLower(set.Items[i].Var.Name), "_read_only")
			}
		}
		return !found
	})
	return found
}
