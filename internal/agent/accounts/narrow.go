package accounts

import (
	"context"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// A server accepts a grant on a column or a routine only if that exists. A user's record can name
// one that comes later, or that only another shard has. The account is complete without such a
// grant. The agent looks for the object again after any DDL, and in each audit.

var objectPattern = regexp.MustCompile("^(?:([A-Z]+) )?`((?:[^`]|``)*)`\\.`((?:[^`]|``)*)`$")

// narrowObject returns the column or the routine of an entry in grants. It returns false for any
// other object, and for the routines of the sidecar database.
func narrowObject(object, name string) (grant.Object, bool) {
	_, column := splitColumn(name)
	if column == "" && strings.HasPrefix(object, "`") {
		return grant.Object{}, false
	}
	m := objectPattern.FindStringSubmatch(object)
	if m == nil {
		return grant.Object{}, false
	}
	unquote := func(name string) string { return strings.ReplaceAll(name, "``", "`") }
	o := grant.Object{Routine: m[1], Database: unquote(m[2]), Table: unquote(m[3]), Column: column}
	return o, o.Database != flavor.Sidecar
}

// without returns a copy of g without the columns and routines for which omit is true.
func (g grants) without(omit func(o grant.Object, object, name string) bool) grants {
	out := maps.Clone(g)
	for object, names := range g {
		out[object] = slices.DeleteFunc(slices.Clone(names), func(name string) bool {
			o, isNarrow := narrowObject(object, name)
			return isNarrow && omit(o, object, name)
		})
	}
	return out
}

// omitMissing removes from a.grants the columns and routines that the server lacks, unless the
// account already has the grant. It sets a.awaitsObjects.
func (m *Manager) omitMissing(ctx context.Context, c *dba.Conn, a *account, has grants) (err error) {
	existing := map[grant.Object]bool{}
	isRead := map[string]bool{}
	a.grants = a.grants.without(func(o grant.Object, object, name string) bool {
		if slices.Contains(has[object], name) || err != nil {
			return false
		}
		if !isRead[object] {
			isRead[object] = true
			err = m.findExisting(ctx, c, o, existing)
		}
		a.awaitsObjects = a.awaitsObjects || !existing[o]
		return !existing[o]
	})
	return err
}

// findExisting adds o to existing if it is a routine of the server. For a column, it adds those of
// the table.
func (m *Manager) findExisting(ctx context.Context, c *dba.Conn, o grant.Object, existing map[grant.Object]bool) error {
	database, name := value.String(o.Database), value.String(o.Table)
	if o.Routine != "" {
		query := "SELECT ROUTINE_NAME FROM information_schema.ROUTINES WHERE ROUTINE_SCHEMA = " + database +
			" AND ROUTINE_NAME = " + name + " AND ROUTINE_TYPE = " + value.String(o.Routine)
		return c.EachRow(ctx, query, func(row []string) {
			existing[grant.OnRoutine(o.Routine, o.Database, row[0])] = true
		})
	}
	where := " WHERE TABLE_SCHEMA = " + database + " AND TABLE_NAME = " + name
	// To describe a view, MariaDB can call a tenant's function, which could change this session.
	if m.fl.IsMariaDB() {
		r, err := c.Query(ctx, "SELECT TABLE_TYPE FROM information_schema.TABLES"+where, 1)
		if err != nil || len(r.Rows) == 0 || r.Text(0, 0) == "VIEW" {
			return err
		}
	}
	return c.EachRow(ctx, "SELECT COLUMN_NAME FROM information_schema.COLUMNS"+where, func(row []string) {
		existing[o.WithColumn(row[0])] = true
	})
}
