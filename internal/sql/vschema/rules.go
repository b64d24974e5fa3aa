package vschema

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
)

// Rules are the routing rules of a cluster as they are written.
type Rules struct {
	Rules []Rule `json:"rules"`
}

// Rule redirects queries from one table or database to another. A table rule sets from_table and a
// database rule sets from_keyspace. Either name may end in @primary, @replica or @rdonly.
type Rule struct {
	FromTable    string   `json:"from_table,omitempty"`
	ToTables     []string `json:"to_tables,omitempty"` // one database.table; empty disables the table
	FromDatabase string   `json:"from_keyspace,omitempty"`
	ToDatabase   string   `json:"to_keyspace,omitempty"`
}

// ParseRules parses routing rules in the JSON form {"rules": [...]}. Empty text means no rules. An
// error includes the path of the invalid field.
func ParseRules(text string) (*Rules, error) {
	rules := &Rules{}
	if strings.TrimSpace(text) == "" {
		return rules, nil
	}
	if len(text) > maxDocument {
		return nil, fmt.Errorf("the routing rules have %d bytes, at most %d are accepted", len(text), maxDocument)
	}
	doc := node{raw: json.RawMessage(text)}
	return rules, doc.object(map[string]func(node) error{
		"rules": func(n node) error {
			return n.items(func(n node) error {
				var r Rule
				err := r.decode(n)
				rules.Rules = append(rules.Rules, r)
				return err
			})
		},
	})
}

// Encode returns the rules in their canonical form, in their order.
func (r *Rules) Encode() string {
	out, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return "{}" // strings always encode
	}
	return string(out) + "\n"
}

func (r *Rule) decode(n node) error {
	var shard string
	err := n.object(map[string]func(node) error{
		"from_table":    func(n node) error { return n.text(&r.FromTable) },
		"to_tables":     func(n node) error { return n.texts(&r.ToTables) },
		"from_keyspace": func(n node) error { return n.text(&r.FromDatabase) },
		"to_keyspace":   func(n node) error { return n.text(&r.ToDatabase) },
		"shard":         func(n node) error { return n.text(&shard) },
	})
	switch {
	case err != nil:
		return err
	case (r.FromTable == "") == (r.FromDatabase == ""):
		return n.errorf("want either from_table or from_keyspace")
	case shard != "":
		return n.errorf("rules for single shards are not supported: name the keyspace or the table as a whole")
	case r.FromTable != "" && r.ToDatabase != "":
		return n.errorf("a rule for a table has only from_table and to_tables")
	case r.FromDatabase != "" && (r.ToDatabase == "" || r.ToTables != nil):
		return n.errorf("a rule for a keyspace has only from_keyspace and to_keyspace")
	}
	return nil
}

// route is a table rule, resolved.
type route struct {
	to  *Table
	err error // set if the table is disabled or the rule is invalid
}

// routes indexes the rules by their source name.
type routes struct {
	tables    map[string]route
	databases map[string]string
}

func (r *routes) table(tabletType, db, table string) (route, bool) {
	if len(r.tables) == 0 {
		return route{}, false
	}
	// A rule whose from_table has no database never applies. Rule files of Vitess have such rules.
	name := db + "." + table
	// A rule for one tablet type takes precedence, so that reads can be switched before writes.
	if to, ok := r.tables[name+"@"+tabletType]; ok {
		return to, true
	}
	to, ok := r.tables[name]
	return to, ok
}

func (r *routes) database(tabletType, db string) string {
	if len(r.databases) == 0 {
		return db
	}
	if to, ok := r.databases[db+"@"+tabletType]; ok {
		return to
	}
	if to, ok := r.databases[db]; ok {
		return to
	}
	return db
}

// setRules indexes the rules and returns their problems. Looking up a table with an invalid rule
// returns that error, because ignoring the rule could send writes to a table that has moved.
func (c *Cluster) setRules(rules *Rules) []error {
	c.rules = routes{tables: map[string]route{}, databases: map[string]string{}}
	var problems []error
	for i, r := range rules.Rules {
		set := c.setDatabaseRule
		if r.FromTable != "" {
			set = c.setTableRule
		}
		if err := set(r); err != nil {
			problems = append(problems, &Problem{Path: fmt.Sprintf("rules[%d]", i), Err: err})
		}
	}
	return problems
}

// setTableRule indexes a rule for a table.
func (c *Cluster) setTableRule(r Rule) error {
	to, err := c.resolveRule(r)
	if _, dup := c.rules.tables[r.FromTable]; dup {
		err = errors.New("there is another rule for the table " + r.FromTable)
	}
	switch {
	case err != nil:
		to = route{
			err: errcode.Wrap(errcode.InvalidVSchema, err, databaseOf(r.FromTable), "routing rule: "+err.Error()),
		}
	case len(r.ToTables) == 0:
		to = route{err: errcode.New(errcode.TableDisabled, r.FromTable)}
	}
	c.rules.tables[r.FromTable] = to
	return err
}

// setDatabaseRule indexes a database rule. If two rules have the same source, the first applies.
func (c *Cluster) setDatabaseRule(r Rule) error {
	index, key := c.rules.databases, r.FromDatabase
	if _, dup := index[key]; dup {
		return errors.New("there is another rule for " + key)
	}
	index[key] = r.ToDatabase
	if c.databases[r.ToDatabase] == nil {
		return fmt.Errorf("there is no keyspace %s", r.ToDatabase)
	}
	return nil
}

func databaseOf(from string) string {
	if db, _, ok := strings.Cut(from, "."); ok {
		return db
	}
	return ""
}

// checkFrom checks the name that a table rule routes from.
func checkFrom(from string) error {
	name, tabletType, typed := strings.Cut(from, "@")
	if typed && !slices.Contains([]string{Primary, Replica, ReadOnly}, tabletType) {
		return fmt.Errorf("from_table %q: @%s is not @primary, @replica or @rdonly", from, tabletType)
	}
	if _, _, err := splitTable(name); err != nil {
		return fmt.Errorf("from_table: %w", err)
	}
	return nil
}

// resolveRule resolves the target of a table rule. A disabled table has no target. Rules are not
// applied transitively.
func (c *Cluster) resolveRule(r Rule) (route, error) {
	if err := checkFrom(r.FromTable); err != nil || len(r.ToTables) == 0 {
		return route{}, err
	}
	if len(r.ToTables) > 1 {
		return route{}, fmt.Errorf("to_tables of %s names %d tables: want one", r.FromTable, len(r.ToTables))
	}
	db, table, err := splitTable(r.ToTables[0])
	if err != nil || db == "" {
		return route{}, fmt.Errorf("to_tables of %s: %q is not of the form keyspace.table", r.FromTable, r.ToTables[0])
	}
	// A vschema does not declare views and routines, so their rules need only the database.
	if database := c.databases[db]; database != nil && isObjectName(table) {
		return route{to: &Table{Database: database, Name: table}}, nil
	}
	t, err := c.findIn(db, table)
	if err != nil {
		return route{}, fmt.Errorf("to_tables of %s: %s: %w", r.FromTable, r.ToTables[0], err)
	}
	return route{to: t}, nil
}

// splitTable parses "table" or "database.table". Either name may be quoted with backticks.
func splitTable(name string) (database, table string, err error) {
	database, table, qualified := strings.Cut(name, ".")
	if !qualified {
		database, table = "", name
	}
	database, table = bare(database), bare(table)
	hasEmptyPart := table == "" || qualified && database == ""
	if hasEmptyPart || strings.Contains(table, ".") {
		return "", "", fmt.Errorf("%q is not of the form table or keyspace.table", name)
	}
	return database, table, nil
}

// bare removes the backticks around a name.
func bare(name string) string {
	if len(name) >= 2 && name[0] == '`' && name[len(name)-1] == '`' {
		return strings.ReplaceAll(name[1:len(name)-1], "``", "`")
	}
	return name
}
