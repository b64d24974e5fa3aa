// Package infoschema reads the schema of one database from information_schema. It builds the
// queries and decodes their rows. The caller provides the connection.
package infoschema

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// Reader reads one database.
type Reader struct {
	DBName string
	// Secondary is true unless DBName is the first database of its keyspace. It matters only for an
	// account from which the server hides the bodies of routines.
	Secondary bool
	// External is true for the source of an import, which has neither of those procedures.
	External bool
	// Query runs a query in a utf8mb4 session without NO_BACKSLASH_ESCAPES, and calls row for each
	// row. NULL is passed as "".
	Query func(sql string, row func([]string)) error
	// Paged is true if Query reads a long result in pages, for each of which the server runs the
	// query again. The columns and indexes of a large schema are then read for some tables at a
	// time.
	Paged bool
	// Isolation asks for catalog.Database.Isolation.
	Isolation bool
}

// scan selects columns from an information_schema table. Rows passed to row have all the columns.
func (r Reader) scan(columns, table, where string, row func([]string)) error {
	width := strings.Count(columns, ",") + 1
	err := r.Query("SELECT "+columns+" FROM information_schema."+table+" WHERE "+where, func(fields []string) {
		row(append(fields, make([]string, max(0, width-len(fields)))...))
	})
	if err != nil {
		return fmt.Errorf("read information_schema.%s for database %s: %w", table, r.DBName, err)
	}
	return nil
}

// where restricts a query to the database and, unless names is nil, to the given objects.
func (r Reader) where(schemaColumn, nameColumn string, names []string) string {
	out := schemaColumn + " = " + value.String(r.DBName)
	if names == nil {
		return out
	}
	quoted := make([]string, len(names))
	for i, name := range names {
		quoted[i] = value.String(name)
	}
	return out + " AND " + nameColumn + " IN (" + strings.Join(quoted, ", ") + ")"
}

// Shard reads the whole schema. See Tables for tables that the server cannot open.
func (r Reader) Shard(name string) (_ *catalog.Shard, err error) {
	s := &catalog.Shard{Name: name}
	if s.Properties, err = r.Properties(); err != nil {
		return nil, err
	}
	if s.Tables, err = r.Tables(s.Flavor, nil); err != nil {
		return nil, err
	}
	s.Routines, err = r.Routines()
	return s, err
}

// Properties reads the properties of the database. It fails if there is no such database.
func (r Reader) Properties() (d catalog.Properties, _ error) {
	var version string
	isolation := "''"
	if r.Isolation { // MySQL 5.7, from which a gateway may read during an import, gets neither
		isolation = "CONCAT('' /*!80000 , @@global.transaction_isolation */ /*M! , @@global.tx_isolation */)"
	}
	err := r.scan("VERSION(), DEFAULT_CHARACTER_SET_NAME, DEFAULT_COLLATION_NAME, @@lower_case_table_names, "+
		"UNIX_TIMESTAMP(20200101) = 1577836800 AND UNIX_TIMESTAMP(20200701) = 1593561600, "+isolation+
		", 0 /*!90600 OR NOT @@global.innodb_native_foreign_keys */",
		"SCHEMATA", r.where("SCHEMA_NAME", "", nil), func(f []string) {
			version = f[0]
			d = catalog.Properties{
				DBName: r.DBName, Charset: value.Word(f[1]), Collation: value.Word(f[2]),
				FoldNames: f[3] != "0", UTC: f[4] == "1", Isolation: f[5], KeysInSQL: f[6] == "1",
			}
		})
	if err != nil {
		return d, err
	}
	if version == "" {
		return d, fmt.Errorf("database %s does not exist", r.DBName)
	}
	d.Flavor, _, err = flavor.Detect(version)
	return d, err
}

// TableNames lists the tables and views. Neither flavor opens a table for this.
func (r Reader) TableNames() (names []string, _ error) {
	err := r.scan("TABLE_NAME", "TABLES", r.where("TABLE_SCHEMA", "", nil), func(f []string) {
		names = append(names, f[0])
	})
	return names, err
}

// IndexComments returns the comment of each index table by name. It opens no other table.
func (r Reader) IndexComments() (map[string]string, error) {
	out := map[string]string{}
	where := r.where("TABLE_SCHEMA", "", nil) + " AND " + flavor.HasPrefixSQL("TABLE_NAME", reserved.IndexTablePrefix)
	return out, r.scan("TABLE_NAME, TABLE_COMMENT", "TABLES", where, func(f []string) { out[f[0]] = f[1] })
}

// CreationTimes returns the Unix time at which each table was created, or 0 if the server has none.
func (r Reader) CreationTimes() (map[string]int64, error) {
	return r.numbers("UNIX_TIMESTAMP(CREATE_TIME)", nil)
}

// RowEstimates returns the estimated number of rows of the named tables, or of all if names is nil.
// On MySQL, the session should set information_schema_stats_expiry to 0. The server otherwise
// caches the statistics for all clients.
func (r Reader) RowEstimates(names []string) (map[string]int64, error) {
	return r.numbers("TABLE_ROWS", names)
}

// Cardinalities returns the statistics on the indexes of the named tables. See RowEstimates.
func (r Reader) Cardinalities(names []string) (map[string][]catalog.Cardinality, error) {
	out := map[string][]catalog.Cardinality{}
	where := r.where("TABLE_SCHEMA", "TABLE_NAME", names) + " ORDER BY 2, 3"
	return out, r.scan("TABLE_NAME, INDEX_NAME, SEQ_IN_INDEX, CARDINALITY", "STATISTICS", where, func(f []string) {
		c := catalog.Cardinality{Index: f[1], Parts: number(f[2]), Values: int64(number(f[3]))}
		out[f[0]] = append(out[f[0]], c)
	})
}

func (r Reader) numbers(column string, names []string) (map[string]int64, error) {
	out := map[string]int64{}
	return out, r.scan("TABLE_NAME, "+column, "TABLES", r.where("TABLE_SCHEMA", "TABLE_NAME", names),
		func(f []string) { out[f[0]] = int64(number(f[1])) })
}

func number(text string) int {
	n, _ := strconv.Atoi(text) // NULL counts as 0
	return n
}

// codeCharsets lists the columns for catalog.CodeCharsets.
const codeCharsets = "CHARACTER_SET_CLIENT, COLLATION_CONNECTION, DATABASE_COLLATION"

func charsetsOf(f []string) catalog.CodeCharsets {
	return catalog.CodeCharsets{Client: value.Word(f[0]), Connection: value.Word(f[1]), Database: value.Word(f[2])}
}

// Routines reads all stored routines, sorted by kind and name.
func (r Reader) Routines() ([]*catalog.Routine, error) {
	var out []*catalog.Routine
	byName := map[[2]string]*catalog.Routine{}
	err := r.scan("ROUTINE_TYPE, ROUTINE_NAME, ROUTINE_DEFINITION, SQL_MODE, DEFINER, SECURITY_TYPE, "+
		"IS_DETERMINISTIC, SQL_DATA_ACCESS, "+codeCharsets, "ROUTINES",
		r.where("ROUTINE_SCHEMA", "", nil)+" ORDER BY 1, 2",
		func(f []string) {
			routine := &catalog.Routine{
				Kind: f[0], Name: f[1], Body: f[2], SQLMode: catalog.SettableMode(f[3]), Definer: f[4],
				Invoker: f[5] == "INVOKER", Deterministic: f[6] == "YES", DataAccess: f[7],
				Charsets: charsetsOf(f[8:]),
			}
			out, byName[[2]string(f)] = append(out, routine), routine
		})
	if err != nil || out == nil {
		return nil, err
	}
	r.completeBodies(byName)
	return out, r.scan("ROUTINE_TYPE, SPECIFIC_NAME, ORDINAL_POSITION, PARAMETER_NAME, PARAMETER_MODE, "+
		"DTD_IDENTIFIER, COLLATION_NAME", "PARAMETERS", r.where("SPECIFIC_SCHEMA", "", nil)+" ORDER BY 3",
		func(f []string) {
			switch routine, typ := byName[[2]string(f)], catalog.ReportedType(f[5], f[6]); {
			case routine == nil:
			case f[2] == "0":
				routine.Returns = typ
			default:
				routine.Params = append(routine.Params, catalog.Param{Name: f[3], Mode: f[4], Type: typ})
			}
		})
}

// Tables reads the named tables and views, or all if names is nil. It omits those that do not exist
// and the helper tables of online schema changes, and leaves Rows at 0. A table that the server
// cannot open, such as a locked one, has no columns. For an index table, that is an error.
func (r Reader) Tables(f *flavor.Flavor, names []string) (map[string]*catalog.Table, error) {
	l := tableReader{Reader: r, names: names, mariaDB: f.IsMariaDB()}
	err := l.definitions(func(name string) bool {
		// MariaDB matches a list of names without regard to case.
		requested := names == nil || slices.Contains(names, name)
		return requested && !strings.HasPrefix(name, reserved.HelperTablePrefix)
	})
	if err == nil {
		err = l.rereadIndexTables()
	}
	if err == nil && l.hasViews {
		err = l.views()
	}
	if err == nil && l.hasTables {
		err = l.triggers()
	}
	for _, t := range l.tables {
		if err == nil && !l.mariaDB {
			err = l.orderUniqueKeys(t)
		}
		if err == nil {
			err = l.expressionTypes(t)
		}
	}
	return l.tables, err
}

// Definitions is like Tables, but reads only columns, indexes and foreign keys, with at most five
// queries. It includes helper tables, and tables whose names the server matches without regard to
// case. Unique keys are in no particular order.
func (r Reader) Definitions(mariaDB bool, names []string) (map[string]*catalog.Table, error) {
	l := tableReader{Reader: r, names: names, mariaDB: mariaDB}
	err := l.definitions(func(string) bool { return true })
	return l.tables, err
}

// Events reads the scheduled events as routines of kind catalog.Event. It omits the inert ones,
// whose statements pass through gateways like those of any client.
func (r Reader) Events() ([]*catalog.Routine, error) {
	var out []*catalog.Routine
	err := r.scan("EVENT_NAME, EVENT_DEFINITION, SQL_MODE", "EVENTS", r.where("EVENT_SCHEMA", "", nil),
		func(f []string) {
			mode := catalog.SettableMode(f[2])
			out = append(out, &catalog.Routine{Kind: catalog.Event, Name: f[0], Body: f[1], SQLMode: mode})
		})
	out = slices.DeleteFunc(out, (*catalog.Routine).IsInertEvent)
	for _, e := range out {
		e.Body = r.originalBody(e.Body, r.showCreate(e.Kind, e.Name))
	}
	return out, err
}
