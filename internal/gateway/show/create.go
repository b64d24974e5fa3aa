package show

import (
	"cmp"
	"slices"
	"strings"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/charmap"

	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/meta"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// DefinitionEdit completes the statement in a result of SHOW CREATE, which column describes.
type DefinitionEdit func(column *wire.Column, definition string) string

// Row returns a result row with the edit applied.
func (edit DefinitionEdit) Row(cols []wire.Column, values [][]byte) [][]byte {
	// The statement follows the object's name, and the settings of stored code.
	at := 1
	for at < len(cols) && (cols[at].Name == "sql_mode" || cols[at].Name == "time_zone") {
		at++
	}
	// SHOW TRIGGERS has only the body.
	at = max(at, slices.IndexFunc(cols, func(c wire.Column) bool { return c.Name == "Statement" }))
	if at >= len(values) || values[at] == nil { // NULL if the user may not see the code
		return values
	}
	values = slices.Clone(values)
	values[at] = []byte(edit(&cols[at], string(values[at])))
	return values
}

// withoutCheckMarks removes ddl.CheckMark, and then applies the edit, which may be nil.
func (edit DefinitionEdit) withoutCheckMarks(column *wire.Column, definition string) string {
	definition = ddl.WithoutCheckMarks(definition)
	if edit == nil {
		return definition
	}
	return edit(column, definition)
}

// WithoutCheckMark returns the message of an error without ddl.CheckMark. The protocol
// has the name of a constraint only there.
func WithoutCheckMark(number uint16, message string) string {
	if number != errno.CheckViolated {
		return message
	}
	return strings.Replace(message, ddl.CheckMark+"'", "'", 1)
}

// CreateEdit returns the edit that turns the servers' definitions in the result of a SHOW statement
// into the client's, or nil. The warnings name what it had to leave out.
func (h *Handler) CreateEdit(
	snap *discovery.Snapshot, tree parse.Statement, p *plan.Plan,
) (DefinitionEdit, []backend.Warning, error) {
	if set, ok := tree.(*parse.SetStmt); ok { // MariaDB's SET STATEMENT ... FOR
		tree = set.Body
	}
	x, isShow := tree.(*parse.ShowStmt)
	scope := h.back.Route.Scope
	// A session that has selected a shard sees that server as it is.
	if !isShow || scope.Shard != "" || p.Fast == nil {
		return nil, nil, nil
	}
	switch kind := Kind(x); {
	case kind == "CREATE TRIGGER":
		return withoutWrapper(ddl.WithOriginalBody), nil, nil
	case kind == "CREATE EVENT":
		return withoutWrapper(ddl.WithOriginalEvent), nil, nil
	case strings.HasSuffix(kind, "TRIGGERS"):
		return withOriginalBody, nil, nil
	}
	// Without a default database, the planner has found the table by its name.
	db := snap.VSchema.Database(cmp.Or(x.DB.Name, x.Table.Schema.Name, scope.Database, p.Fast.Database))
	if db == nil {
		return nil, nil, nil
	}
	switch Kind(x) {
	case "CREATE DATABASE", "CREATE SCHEMA":
		if db.AutoShard {
			return addAutoSharding, nil, nil
		}
	case "CREATE TABLE":
		name := semantics.DeclaredName(h.meta.Targets.Current().Catalog, db, x.Table.Name.Name)
		t := db.Resolve(name)
		if t == nil {
			break
		}
		edit, warnings, err := h.showTableEdit(snap, t)
		if h.cfg.MariaDB {
			return edit, warnings, err
		}
		return edit.withoutCheckMarks, warnings, err
	}
	return nil, nil, nil
}

// withoutWrapper returns the edit for the CREATE statement of a trigger or event that may be inert.
func withoutWrapper(unwrap func([]byte, parse.Mode) ([]byte, bool)) DefinitionEdit {
	// The object's sql_mode says how its text is quoted. Under another, the wrapper is not found.
	sqlModes := []string{"", "ANSI_QUOTES", "NO_BACKSLASH_ESCAPES", "ANSI_QUOTES,NO_BACKSLASH_ESCAPES"}
	return func(_ *wire.Column, definition string) string {
		for _, sqlMode := range sqlModes {
			if original, wasInert := unwrap([]byte(definition), parse.Mode{}.WithSQLMode(sqlMode)); wasInert {
				return string(original)
			}
		}
		return definition
	}
}

func withOriginalBody(_ *wire.Column, body string) string {
	original, _ := catalog.CutInert(body, parse.Mode{})
	return original
}

func addAutoSharding(_ *wire.Column, definition string) string {
	return definition + " " + placement.Comment("SHARDING = AUTO")
}

func (h *Handler) showTableEdit(
	snap *discovery.Snapshot, t *vschema.Table,
) (_ DefinitionEdit, warnings []backend.Warning, _ error) {
	isPlain := t.Placement() == vschema.Unsharded && len(t.ForeignKeys) == 0 && len(t.ReferencedBy) == 0
	if isPlain && t.Source == nil && !t.Database.AutoShard {
		return nil, nil, nil
	}
	// A dump must fail rather than lose the placement or a key.
	if h.meta.Schemas != nil {
		if err := h.meta.LoadDatabase(t.Database.Name, true); err != nil {
			return nil, nil, err
		}
	}
	env := h.session.Env(h.meta.WithLoadedCatalog(snap))
	supplement := placement.SupplementOf(env.Catalog, t)
	supplement.ANSIQuotes = env.Mode.ANSIQuotes

	// The copies of a reference table share the counter of its source.
	counted := cmp.Or(t.Source, t)
	if column := env.Counted(counted); column != nil {
		// The definition stays available while the counter's shard is down. A dump needs that shard
		// for its rows anyway.
		last, err := h.back.ReadCounter(counted, column)
		if err != nil {
			warnings = append(warnings, backend.WarningOf(err))
		}
		supplement.AutoIncrement = last + 1
	}
	return func(column *wire.Column, definition string) string {
		const latin1 = 8 // the collation latin1_swedish_ci
		if column.Charset == latin1 {
			supplement.Encode = toLatin1
		}
		return supplement.Apply(definition)
	}, warnings, nil
}

// toLatin1 converts UTF-8 to the servers' latin1, which is Windows-1252.
func toLatin1(text string) string {
	out, _ := encoding.ReplaceUnsupported(charmap.Windows1252.NewEncoder()).String(text) // it cannot fail
	return out
}

// WithPlainDefiner extends the edit of a SHOW statement, which may be nil. The definer becomes the
// user in place of its server account, which a server outside the keyspace does not have. An
// account without a user keeps its name, except in a dump at a position of the merged binlog, which
// must agree with that log.
func (h *Handler) WithPlainDefiner(snap *discovery.Snapshot, tree parse.Statement, edit DefinitionEdit) DefinitionEdit {
	x, ok := props.Body(tree).(*parse.ShowStmt)
	followsLog := h.back.Tx.HasLogPosition()
	seesServer := h.back.Route.Scope.Shard != "" && !followsLog
	if !ok || seesServer || !strings.HasPrefix(Kind(x), "CREATE ") {
		return edit
	}
	return func(column *wire.Column, definition string) string {
		if edit != nil {
			definition = edit(column, definition)
		}
		// The object's sql_mode decides how its names are quoted. This mode accepts both ways.
		d, ok := privilege.FindDefiner([]byte(definition), h.cfg.DefaultMode.WithSQLMode("ANSI_QUOTES"))
		if !ok || !privilege.IsInternalAccount(d.User) {
			return definition
		}
		var user grant.Name
		if account := meta.FindDefiner(h.cfg.Accounts.All(), grant.Name{User: d.User}, snap); account != nil {
			user = account.Name
		} else if !followsLog {
			return definition
		}
		plain := privilege.PlainDefiner(user)
		name := value.Ident(plain.User) + "@" + value.Ident(plain.Host)
		// Replace adds a space, and the server has printed one already.
		return strings.Replace(string(d.Replace([]byte(definition), name)), name+"  ", name+" ", 1)
	}
}
