package variables

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// unloggedVariables can change the outcome of DDL, but servers do not log them with it. A replica
// uses its global values, and so makes another table, computes other values or stops.
var unloggedVariables = []struct {
	name string
	// unsafeIf is the operator between a session's value that is unsafe and the global one.
	unsafeIf string
	// words has one token of each statement that the variable can affect.
	words []string
}{
	{"innodb_strict_mode", "<", []string{"TABLE"}},
	{"old_mode", "<>", []string{"TABLE"}},
	{"old", "<>", []string{"TABLE"}},
	{"innodb_ft_enable_stopword", "<>", []string{"FULLTEXT"}},
	{"div_precision_increment", "<>", []string{"/"}},
	{"default_week_format", "<>", []string{"WEEK"}},
}

// CheckUnlogged refuses the definition of a table or an index if the session has changed a variable
// that affects it, and that replicas would not learn. tokens are those of the statement, without
// any query. The error is errcode.MisreadByReplicas, or that of a server.
func (v *Variables) CheckUnlogged(tokens parse.Cursor) error {
	for _, u := range unloggedVariables {
		if v.system.Value(u.name) == "" || !tokens.Has(u.words...) {
			continue
		}
		err := v.back.WithPooledConn(func(ctx context.Context, c *pool.Conn) error {
			// Counting rows works with any character_set_results.
			_, rows, err := backend.QueryAll(ctx, c,
				"SELECT 1 FROM DUAL WHERE @@SESSION."+u.name+u.unsafeIf+"@@GLOBAL."+u.name+" LIMIT 1", 1)
			if len(rows) == 0 {
				return err
			}
			return errcode.New(errcode.MisreadByReplicas, "this DDL with the session's own "+u.name,
				"set it to DEFAULT, or have an administrator change it on all servers with server_options")
		})
		if err != nil {
			return err
		}
	}
	return nil
}
