// Package tableaudit decides which audited tables a statement reads or writes. It errs on the side
// of listing a table. The session writes the audit entries.
package tableaudit

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// Choice is an immutable set of audited tables.
type Choice struct {
	// Version differs between the choices of one gateway, and is never 0.
	Version uint64
	// tables has the keys "database.table" and "database.*", in lower case. Some servers ignore
	// the case of names, so a Choice always does.
	tables map[string]plan.Access
	// names has the same tables as the administrator wrote them, in sorted order.
	names []string
}

// Next returns the choice that records describe, or nil if there are none. It returns c, which may
// be nil, if that is the same choice, so that cached plans stay valid.
func (c *Choice) Next(records []*topov1.AuditedTable, version uint64) *Choice {
	tables := map[string]plan.Access{}
	var names []string
	for _, r := range records {
		names = append(names, r.GetTable())
		key := strings.ToLower(r.GetTable())
		if r.GetReads() {
			tables[key] |= plan.Reads
		}
		if r.GetWrites() {
			tables[key] |= plan.Writes
		}
	}
	switch {
	case len(tables) == 0:
		return nil
	case c != nil && maps.Equal(c.tables, tables) && slices.Equal(c.names, names):
		return c
	}
	return &Choice{Version: version, tables: tables, names: names}
}

// settingOf returns the audited access of one of c.names.
func (c *Choice) settingOf(name string) plan.Access { return c.tables[strings.ToLower(name)] }

// accessOf returns the ways to use a table that are audited.
func (c *Choice) accessOf(database, table string) plan.Access {
	database = strings.ToLower(database)
	return c.tables[database+"."+strings.ToLower(table)] | c.tables[database+".*"]
}

// CheckRenames refuses a statement that would end the auditing of a table by giving it another
// name. database is the session's default.
func (c *Choice) CheckRenames(stmt parse.Statement, database string) error {
	x, ok := props.Body(stmt).(*parse.DDLStmt)
	if !ok {
		return nil
	}
	var renames [][]parse.TableName // each has the old name and the new one
	if x.Verb == "RENAME" && x.Object == "TABLE" {
		renames = slices.Collect(slices.Chunk(x.Tables, 2))
	}
	for _, clause := range x.Clauses {
		if rename, ok := clause.(*parse.RenameTableClause); ok {
			renames = append(renames, []parse.TableName{x.Tables[0], rename.To})
		}
	}
	for _, names := range renames {
		from, to := names[0], names[len(names)-1]
		fromDatabase, toDatabase := cmp.Or(from.Schema.Name, database), cmp.Or(to.Schema.Name, database)
		if c.accessOf(fromDatabase, from.Name.Name)&^c.accessOf(toDatabase, to.Name.Name) != 0 {
			return errcode.New(errcode.AuditedRename, fromDatabase+"."+from.Name.Name, toDatabase+"."+to.Name.Name)
		}
	}
	return nil
}

// Merge adds more to list, which has each table once. It never modifies more.
func Merge(list []plan.TableAccess, more ...plan.TableAccess) []plan.TableAccess {
	for _, m := range more {
		i := slices.IndexFunc(list, func(t plan.TableAccess) bool { return t.Table == m.Table })
		if i < 0 {
			list = append(list, m)
			continue
		}
		list[i].Named |= m.Named
		list[i].Possible |= m.Possible
	}
	return list
}

// Action returns the action of an audit entry, such as "READ" or "WRITE, MAY READ".
func Action(t plan.TableAccess) string {
	var parts []string
	add := func(prefix string, access plan.Access) {
		if access&plan.Reads != 0 {
			parts = append(parts, prefix+"READ")
		}
		if access&plan.Writes != 0 {
			parts = append(parts, prefix+"WRITE")
		}
	}
	add("", t.Named)
	add("MAY ", t.Possible&^t.Named)
	return strings.Join(parts, ", ")
}
