package placement

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Frameworks add a column and its foreign key in one statement. All existing rows then get the
// column's default, so the key can be checked before the table changes, and without reading it.

// plainConstant matches an integer or a string that means the same in any session.
var plainConstant = regexp.MustCompile(`^(?:-?[0-9]+|'[\w.@-]*')$`)

// defaultsOf returns the literals that existing rows get in the columns of a new key, or none if
// one of them is NULL. isKnown is false if the values depend on the rows.
func (c *Change) defaultsOf(key *vschema.ForeignKey) (literals []string, isKnown bool) {
	old := c.before.Catalog.Table(key.Child.Database.Name, key.Child.Name)
	next := c.After.Catalog.Table(key.Child.Database.Name, key.Child.Name)
	if old == nil { // the statement creates or renames the table
		return nil, false
	}
	for _, def := range c.statement.Tree.AddedColumns() {
		at := indexFold(key.Columns, def.Name.Name)
		isComputed := def.AutoIncrement || def.Generated != nil
		if at < 0 || isComputed || old.Column(def.Name.Name) != nil {
			continue
		}
		column := next.Column(def.Name.Name)
		text := ""
		if def.Default != nil {
			text = string(def.Default.Range().Text(c.statement.SQL))
		}
		switch {
		case column == nil:
			continue
		case column.Nullable && strings.EqualFold(cmp.Or(text, "NULL"), "NULL"):
			return nil, true
		case text == "" && column.Kind.Numeric():
			text = "0"
		}
		if !plainConstant.MatchString(text) {
			continue
		}
		if literals == nil {
			literals = make([]string, len(key.Columns))
		}
		// A string column would be compared with a number as a number.
		literals[at] = value.String(strings.Trim(text, "'"))
	}
	return literals, literals != nil && !slices.Contains(literals, "")
}

// KnowsNewKeys reports whether ViolatedKey decides about all keys in Validate.
func (c *Change) KnowsNewKeys() bool {
	return !slices.ContainsFunc(c.Validate, func(key *vschema.ForeignKey) bool {
		_, isKnown := c.defaultsOf(key)
		return !isKnown
	})
}

// ViolatedKey returns a key in Validate whose columns the statement adds with a default that has no
// parent, unless the table is empty. It returns nil if there is none.
func (c *Change) ViolatedKey(query constraint.Query) (*vschema.ForeignKey, error) {
	hasRow := func(t *vschema.Table, where string) (bool, error) {
		// The index hint fails on a view, with which a user may have replaced the table.
		answers, err := query(t.Database.Name,
			"SELECT 1 FROM "+value.Ident(t.Name)+" USE INDEX FOR ORDER BY ()"+where+" LIMIT 1")
		for _, rows := range answers {
			if len(rows) > 0 {
				return true, nil
			}
		}
		return false, err
	}
	for _, key := range c.Validate {
		literals, isKnown := c.defaultsOf(key)
		if !isKnown || len(literals) == 0 {
			continue
		}
		hasChild, err := hasRow(key.Child, "")
		if err != nil {
			return nil, err
		}
		if !hasChild {
			continue
		}
		var matches []string
		for i, column := range key.ParentColumns {
			matches = append(matches, value.Ident(column)+" = "+literals[i])
		}
		hasParent, err := hasRow(key.Parent, " WHERE "+strings.Join(matches, " AND "))
		if err != nil {
			return nil, err
		}
		if !hasParent {
			return key, nil
		}
	}
	return nil, nil
}
