package txresolver

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// A user can replace a table with a view between a crash and the replay. With SQL SECURITY INVOKER,
// that view would write with the privileges of the replay's account, which covers all tenants. A
// record does not say whether the original statement has used a view too, so the replay is not
// refused. It is rolled back, and repeated with the account that stands in for the user.

// errInvokerView is an error for which needsProxy is true.
var errInvokerView = errors.New("the replay may have used a view with SQL SECURITY INVOKER")

// maxMentions limits the names that a replay remembers.
const maxMentions = 10_000

// mentions collects the names that the statements of a replay may use for views.
type mentions struct {
	mode parse.Mode
	// databases has the default databases and all qualifiers. names has all names in lower case.
	databases, names map[string]bool
	// isIncomplete is true if a statement may have a name that is missing from those.
	isIncomplete bool
}

// newMentions reads the mode of the replay's session.
func newMentions(ctx context.Context, c *client.Conn) (*mentions, error) {
	rows, err := query(ctx, c, "SELECT CAST(@@sql_mode AS BINARY) LIMIT 1")
	if err != nil {
		return nil, fmt.Errorf("read the sql_mode of the replay: %w", err)
	}
	mode := ddl.ModeOf(rows[0][0], c.ServerVersion())
	return &mentions{mode: mode, databases: map[string]bool{}, names: map[string]bool{}}, nil
}

func (m *mentions) add(st *redo.Statement) {
	m.databases[st.Database] = true
	tokens := parse.Lexemes(st.SQL, m.mode)
	for i, token := range tokens {
		if token.Name == "" {
			continue
		}
		// A name in another character set cannot be compared here.
		if !utf8.ValidString(token.Name) || len(m.names) >= maxMentions {
			m.isIncomplete = true
			return
		}
		m.names[strings.ToLower(token.Name)] = true
		if tokens.At(i+1).Word == "." {
			m.databases[token.Name] = true
		}
	}
}

// check returns errInvokerView if a statement may have used such a view. Call it in the replay's
// transaction after the last statement, when metadata locks keep all its tables and views in place.
func (m *mentions) check(ctx context.Context, c *client.Conn) error {
	ctx, cancel := context.WithTimeout(ctx, replayTimeout)
	defer cancel()
	// With one name in the condition, MariaDB reads only that directory. The literal is hexadecimal
	// because the session has the client's character set.
	var conditions []string
	for _, database := range slices.Sorted(maps.Keys(m.databases)) {
		conditions = append(conditions, fmt.Sprintf("TABLE_SCHEMA = _utf8mb4 x'%x'", database))
	}
	if m.isIncomplete {
		conditions = []string{"TABLE_SCHEMA <> 'sys'"}
	}
	for _, condition := range conditions {
		rows, err := query(ctx, c, fmt.Sprintf("SELECT CAST(TABLE_NAME AS BINARY) FROM information_schema.VIEWS "+
			"WHERE %s AND SECURITY_TYPE <> 'DEFINER' LIMIT %d", condition, maxMentions))
		if err != nil {
			return fmt.Errorf("list the views that the replay may have used: %w", err)
		}
		mayBeUsed := func(row []string) bool { return m.isIncomplete || m.names[strings.ToLower(row[0])] }
		if len(rows) == maxMentions || slices.ContainsFunc(rows, mayBeUsed) {
			return errInvokerView
		}
	}
	return nil
}
