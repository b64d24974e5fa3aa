package trash

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"unicode"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// While a renamed table is in the trash, no server protects the parents of its rows, and the rows
// return if the statement fails. Gateways stop their writes to the parents meanwhile. They cannot
// stop a scheduled event, and they do not follow stored code into another database. The agent
// therefore does not rename a table whose parents such code may write.

// storedCode is an event, a routine, a view or a trigger.
type storedCode struct {
	// table has the name by which a statement runs the code. For a trigger, that is its table's.
	table
	isEvent bool
	// body is empty if it is unknown.
	body string
}

// checkUnstoppedCode returns a refusal if code that gateways do not stop may write an ancestor of
// the table live.
func (c server) checkUnstoppedCode(ctx context.Context, live table) error {
	ancestors, err := c.ancestorsOf(ctx, live)
	if err != nil || len(ancestors) == 0 {
		return err
	}
	code, err := c.codeWithAccessTo(ctx, ancestors)
	if err != nil {
		return err
	}
	if found := findUnstopped(code, ancestors); found != nil {
		return errcode.Refused("the stored code of %s may write a parent of table %s", found.table, live)
	}
	return nil
}

// ancestorsOf returns the parents of a table, their parents, and so on.
func (c server) ancestorsOf(ctx context.Context, t table) ([]table, error) {
	related := []table{t}
	for i := 0; i < len(related); i++ {
		def, err := c.definition(ctx, related[i])
		if err != nil {
			return nil, err
		}
		if def == nil { // without foreign_key_checks, a parent can be missing
			continue
		}
		for _, key := range parse.ElementsOf[*parse.ForeignKeyDef](def.Elements) {
			parent := table{cmp.Or(key.Parent.Schema.Name, related[i].database), key.Parent.Name.Name}
			if !slices.Contains(related, parent) {
				related = append(related, parent)
			}
		}
	}
	return related[1:], nil
}

// codeWithAccessTo returns the code in the databases of some tables, and the code elsewhere whose
// definer has a privilege on one of those databases. Another tenant thus cannot keep a table out of
// the trash by naming its parent.
func (c server) codeWithAccessTo(ctx context.Context, tables []table) (code []storedCode, _ error) {
	var databases []string
	for _, t := range tables {
		databases = append(databases, value.String(t.database))
	}
	inDatabases := " IN (" + strings.Join(databases, ", ") + ")"
	definers := []string{"''"}
	// A grant on a database has a backslash before each underscore.
	err := c.EachRow(ctx, "SELECT GRANTEE FROM information_schema.USER_PRIVILEGES WHERE PRIVILEGE_TYPE <> 'USAGE' "+
		`UNION SELECT GRANTEE FROM information_schema.SCHEMA_PRIVILEGES WHERE REPLACE(TABLE_SCHEMA, '\\', '')`+
		inDatabases+" UNION SELECT GRANTEE FROM information_schema.TABLE_PRIVILEGES WHERE TABLE_SCHEMA"+inDatabases,
		func(row []string) { definers = append(definers, value.String(strings.ReplaceAll(row[0], "'", ""))) })
	if err != nil {
		return nil, err
	}
	for _, source := range []struct{ view, database, columns string }{
		// Disabled events count too. A server disables an event when its last execution begins.
		{"EVENTS", "EVENT_SCHEMA", "EVENT_NAME, EVENT_DEFINITION"},
		{"VIEWS", "TABLE_SCHEMA", "TABLE_NAME, VIEW_DEFINITION"},
		{"ROUTINES", "ROUTINE_SCHEMA", "ROUTINE_NAME, ROUTINE_DEFINITION"},
		{"TRIGGERS", "EVENT_OBJECT_SCHEMA", "EVENT_OBJECT_TABLE, ACTION_STATEMENT"},
	} {
		query := "SELECT " + source.database + ", " + source.columns + " FROM information_schema." + source.view +
			" WHERE " + source.database + inDatabases + " OR DEFINER IN (" + strings.Join(definers, ", ") + ")"
		if err := c.EachRow(ctx, query, func(row []string) {
			code = append(code, storedCode{table{row[0], row[1]}, source.view == "EVENTS", row[2]})
		}); err != nil {
			return nil, err
		}
	}
	// An event goes on running after DROP EVENT. Its thread's command stays Connect.
	err = c.EachRow(ctx, "SELECT DB FROM information_schema.PROCESSLIST WHERE COMMAND = 'Connect' "+
		"AND USER NOT IN ('system user', 'unauthenticated user') AND DB"+inDatabases, func(row []string) {
		code = append(code, storedCode{table: table{row[0], "(a running event)"}, isEvent: true})
	})
	return code, err
}

// findUnstopped returns an event that reaches one of the tables, or code that reaches one from
// another database. It returns nil if there is none.
func findUnstopped(code []storedCode, tables []table) *storedCode {
	reached := slices.Clone(tables)
	for i := 0; i < len(reached); i++ {
		for _, c := range code {
			if !c.mayUse(reached[i]) {
				continue
			}
			if c.isEvent || c.database != reached[i].database {
				return &c
			}
			if !slices.Contains(reached, c.table) {
				reached = append(reached, c.table)
			}
		}
	}
	return nil
}

// mayUse reports whether the code has all words of an object's name. Servers show a body with its
// strings unescaped, so it cannot be parsed, and dynamic SQL has names inside those strings.
func (c storedCode) mayUse(object table) bool {
	body := wordsOf(c.body)
	hasName := func(name string) bool {
		return !slices.ContainsFunc(wordsOf(name), func(word string) bool { return !slices.Contains(body, word) })
	}
	reachesDatabase := c.database == object.database || hasName(object.database)
	mayUseAnyName := c.body == "" || hasName("EXECUTE")
	return reachesDatabase && (mayUseAnyName || hasName(object.name))
}

func wordsOf(text string) []string {
	return strings.FieldsFunc(strings.ToLower(text), func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && r != '_'
	})
}
