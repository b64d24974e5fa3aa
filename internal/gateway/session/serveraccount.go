package session

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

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
