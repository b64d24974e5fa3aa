package definitions

import (
	"context"
	"fmt"
	"math"
	"strings"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/schemadiff"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// A view of the file can use another database. The scratch account must not get access to that:
// MariaDB runs functions while it creates a view, and they could then read rows, or write some
// outside the binlog. The view gets empty stand-ins in a further scratch database instead.

// standIns creates the stand-ins of one file.
type standIns struct {
	admin *dba.Conn
	// first and keyspace are the names of the keyspace's first database on the server and for
	// clients.
	first, keyspace string
	// scratchOf has the scratch database for each name on the server.
	scratchOf map[string]string
	created   map[schemadiff.Foreign]bool
}

// substitute returns the statement of a view with stand-ins, which it creates. A server reports the
// objects that do not exist when it runs the result.
func (s *standIns) substitute(ctx context.Context, sql string, mode parse.Mode) (string, error) {
	names := map[string]string{}
	for _, o := range schemadiff.ForeignObjects(sql, mode) {
		written := o.Database
		if semantics.IsSystemSchema(written) || strings.HasPrefix(strings.ToLower(written), flavor.Sidecar) {
			continue
		}
		if written == s.keyspace {
			o.Database = s.first
		}
		if o.IsFunction { // their names are not case-sensitive
			o.Name = strings.ToLower(o.Name)
		}
		if err := s.create(ctx, o); err != nil {
			return "", fmt.Errorf("create a stand-in for %s.%s: %w", written, o.Name, err)
		}
		names[written] = s.scratchOf[o.Database]
	}
	return schemadiff.WithDatabases(sql, mode, names), nil
}

func (s *standIns) create(ctx context.Context, o schemadiff.Foreign) error {
	if s.created[o] {
		return nil
	}
	s.created[o] = true
	if s.scratchOf[o.Database] == "" {
		name := fmt.Sprintf("%s_%05d", scratchDatabase, len(s.scratchOf))
		s.scratchOf[o.Database] = name
		// INSERT is for the next value of a sequence.
		if err := s.admin.Exec(ctx, "CREATE DATABASE "+name, "GRANT SELECT, INSERT, EXECUTE, SHOW VIEW ON `"+
			flavor.GrantPattern(name)+"`.* TO "+value.String(scratchAccount)+"@'%'"); err != nil {
			return err
		}
	}
	define := s.defineTable
	if o.IsFunction {
		define = s.defineFunction
	}
	statements, err := define(ctx, o, s.scratchOf[o.Database]+"."+value.Ident(o.Name))
	if err != nil {
		return err
	}
	return s.admin.Exec(ctx, statements...)
}

// defineTable returns the statements that create standIn like a table, view or sequence. It returns
// none if there is no such object.
func (s *standIns) defineTable(ctx context.Context, o schemadiff.Foreign, standIn string) ([]string, error) {
	where := " WHERE TABLE_SCHEMA = " + value.String(o.Database) + " AND TABLE_NAME = " + value.String(o.Name)
	found, err := s.admin.Query(ctx, "SELECT TABLE_TYPE FROM information_schema.TABLES"+where, 1)
	if err != nil || len(found.Rows) == 0 {
		return nil, err
	}
	if found.Text(0, 0) != "VIEW" {
		return []string{"CREATE TABLE " + standIn + " LIKE " + value.Ident(o.Database) + "." + value.Ident(o.Name)}, nil
	}
	columns, err := s.admin.Query(ctx, "SELECT COLUMN_NAME, DATA_TYPE, COLLATION_NAME FROM information_schema.COLUMNS"+
		where+" ORDER BY ORDINAL_POSITION", math.MaxInt32)
	if err != nil || len(columns.Rows) == 0 { // the view is invalid
		return nil, err
	}
	var list []string
	for i := range columns.Rows {
		list = append(list, value.Ident(columns.Text(i, 0))+" "+standInType(columns.Text(i, 1), columns.Text(i, 2)))
	}
	// A server prints the columns of a view differently from those of a table.
	table := fmt.Sprintf("%s.%s_%d", s.scratchOf[o.Database], flavor.Sidecar, len(s.created))
	return []string{
		"CREATE TABLE " + table + " (" + strings.Join(list, ", ") + ")",
		"CREATE SQL SECURITY INVOKER VIEW " + standIn + " AS SELECT * FROM " + table,
	}, nil
}

// defineFunction is like defineTable for a stored function.
func (s *standIns) defineFunction(ctx context.Context, o schemadiff.Foreign, standIn string) ([]string, error) {
	// The first row describes the result.
	found, err := s.admin.Query(ctx, "SELECT DATA_TYPE, COLLATION_NAME FROM information_schema.PARAMETERS WHERE "+
		"ROUTINE_TYPE = 'FUNCTION' AND SPECIFIC_SCHEMA = "+value.String(o.Database)+" AND SPECIFIC_NAME = "+
		value.String(o.Name)+" ORDER BY ORDINAL_POSITION", math.MaxInt32)
	if err != nil || len(found.Rows) == 0 {
		return nil, err
	}
	var parameters []string
	for i := 1; i < len(found.Rows); i++ {
		parameters = append(parameters, fmt.Sprintf("p%d %s", i, standInType(found.Text(i, 0), found.Text(i, 1))))
	}
	return []string{"CREATE FUNCTION " + standIn + "(" + strings.Join(parameters, ", ") + ") RETURNS " +
		standInType(found.Text(0, 0), found.Text(0, 1)) + " NO SQL RETURN NULL"}, nil
}

// standInType returns a type of the same kind and collation, which decide the conversions that a
// server adds to a definition. It has no length, with which a row of a view could be too large.
func standInType(dataType, collation string) string {
	switch {
	case collation != "":
		charset, _, _ := strings.Cut(collation, "_")
		return "TEXT CHARACTER SET " + value.Ident(charset) + " COLLATE " + value.Ident(collation)
	case dataType == "binary", dataType == "varbinary", dataType == "null":
		return "BLOB"
	}
	return dataType
}
