package agent

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// maxSchemaTables limits the definitions in one response.
const maxSchemaTables = 5000

// errTooManyTables means that the caller must ask for fewer tables at a time.
var errTooManyTables = errors.New("too many tables for one response; request some of them by name")

// describeSchema describes the base tables and views of a database that are named in only, or all
// of them if only is empty. It returns errTooManyTables if there are more than 5,000.
func describeSchema(ctx context.Context, c *dba.Conn, database string, only []string) ([]*tabletv1.TableSchema, error) {
	tables, err := listTables(ctx, c, database, only)
	if err != nil || len(tables) == 0 {
		return nil, err
	}
	if len(tables) > maxSchemaTables {
		return nil, fmt.Errorf("describe %d tables of %s: %w", len(tables), database, errTooManyTables)
	}
	fl, _, err := flavor.Detect(c.Version())
	if err != nil {
		return nil, err
	}
	reader := infoschema.Reader{DBName: database, Query: func(sql string, row func([]string)) error {
		r, err := c.Query(ctx, sql, math.MaxInt32) // maxSchemaTables bounds the result
		if err != nil {
			return err
		}
		for i, values := range r.Rows {
			fields := make([]string, len(values))
			for k := range fields {
				fields[k] = r.Text(i, k)
			}
			row(fields)
		}
		return nil
	}}
	if len(only) == 0 {
		only = nil
	}
	definitions, err := reader.Definitions(fl.IsMariaDB(), only)
	if err != nil {
		return nil, err
	}
	for _, t := range tables {
		name := value.Ident(database) + "." + value.Ident(t.GetName())
		r, err := c.Query(ctx, "SHOW CREATE TABLE "+name, 1)
		if err != nil {
			return nil, fmt.Errorf("describe %s: %w", name, err)
		}
		// MariaDB prints the bytes of a binary default as they are.
		t.CreateStatement = new(strings.ToValidUTF8(r.Text(0, 1), "?"))
		if definition := definitions[t.GetName()]; definition != nil { // it may have been replaced meanwhile
			describeColumns(t, definition)
		}
	}
	return tables, nil
}

// otherSizes returns the sizes of the shard's databases other than the first.
func (a *Agent) otherSizes(ctx context.Context) ([]*tabletv1.DatabaseSize, error) {
	databases, err := a.topo.Databases(ctx, a.cfg.Keyspace)
	if err != nil {
		return nil, err
	}
	databases = slices.DeleteFunc(databases, func(d *topo.Database) bool {
		return !d.IsCreatedOn(a.cfg.Shard)
	})
	return a.sizes.Get(ctx, databases), nil
}

// currentSizes is listTables without MySQL's statistics cache, whose values can be a day old.
func currentSizes(ctx context.Context, c *dba.Conn, database string, only []string) ([]*tabletv1.TableSchema, error) {
	if _, err := c.Query(ctx, "SET SESSION sql_big_selects = 1 /*!80003 , information_schema_stats_expiry = 0 */",
		1); err != nil {
		return nil, fmt.Errorf("disable the statistics cache: %w", err)
	}
	return listTables(ctx, c, database, only)
}

func listTables(ctx context.Context, c *dba.Conn, database string, only []string) ([]*tabletv1.TableSchema, error) {
	query := "SELECT table_name, data_length + index_length, table_rows, index_length " +
		"FROM information_schema.tables WHERE table_schema = " + value.String(database)
	if len(only) > 0 {
		names := make([]string, len(only))
		for i, n := range only {
			names[i] = value.String(n)
		}
		query += " AND table_name IN (" + strings.Join(names, ", ") + ")"
	} else {
		query += " AND NOT " + flavor.HasPrefixSQL("table_name", reserved.HelperTablePrefix)
	}
	r, err := c.Query(ctx, query+" ORDER BY table_name", dba.MaxTables)
	if err != nil {
		return nil, fmt.Errorf("list the tables of %s: %w", database, err)
	}
	if r.Truncated {
		return nil, fmt.Errorf("database %s has more than the supported %d tables", database, dba.MaxTables)
	}
	out := make([]*tabletv1.TableSchema, len(r.Rows))
	for i := range r.Rows {
		out[i] = &tabletv1.TableSchema{
			Name: new(r.Text(i, 0)), DataBytes: parseOptionalUint(r.Rows[i][1]),
			RowsEstimate: parseOptionalUint(r.Rows[i][2]), IndexBytes: parseOptionalUint(r.Rows[i][3]),
		}
	}
	return out, nil
}

func parseOptionalUint(s *string) *uint64 {
	if s == nil {
		return nil
	}
	n, err := strconv.ParseUint(*s, 10, 64)
	if err != nil {
		return nil
	}
	return &n
}

// describeColumns adds the columns and the primary key to t.
func describeColumns(t *tabletv1.TableSchema, definition *catalog.Table) {
	for _, c := range definition.Columns {
		column := &tabletv1.ColumnSchema{
			Name: &c.Name, ColumnType: &c.SQL, Nullable: &c.Nullable, AutoIncrement: &c.AutoIncrement,
		}
		if c.Collation != "" {
			column.Charset = &c.Charset
			column.Collation = &c.Collation
		}
		if c.Generated != "" {
			column.GenerationExpression = &c.Generated
		}
		t.Columns = append(t.Columns, column)
	}
	if key := definition.PrimaryKey(); key != nil {
		for _, part := range key.Parts {
			t.PrimaryKey = append(t.PrimaryKey, part.Column)
		}
	}
}
