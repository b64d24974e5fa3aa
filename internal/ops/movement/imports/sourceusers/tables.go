package sourceusers

import (
	"context"
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// row has the values of a grant table by lower-case column name. The columns differ between
// versions, and a missing one reads as "".
type row map[string]string

// grantTables is the content of a server's grant tables.
type grantTables struct {
	mariaDB bool
	// self is the import's account, as user@host.
	self string
	// variables has those about roles and partial_revokes, if the server has them.
	variables map[string]string

	users, databases, tables, columns, routines []row
	// roles is mysql.role_edges, or MariaDB's mysql.roles_mapping.
	roles []row
	// defaultRoles is MySQL's mysql.default_roles. MariaDB has a column in mysql.user.
	defaultRoles []row
	// attributes is MariaDB's mysql.global_priv. Its view mysql.user omits the lock state.
	attributes []row
}

// maxRows limits the rows of a grant table.
const maxRows = 1_000_000

func readGrantTables(ctx context.Context, conn *client.Conn) (*grantTables, error) {
	t := &grantTables{mariaDB: conn.IsMariaDB(), variables: map[string]string{}}
	wanted := map[string]*[]row{
		"user": &t.users, "db": &t.databases, "tables_priv": &t.tables, "procs_priv": &t.routines,
		"columns_priv": &t.columns,
	}
	if t.mariaDB {
		wanted["roles_mapping"] = &t.roles
		wanted["global_priv"] = &t.attributes
	} else {
		wanted["role_edges"] = &t.roles
		wanted["default_roles"] = &t.defaultRoles
	}
	for name, into := range wanted {
		// The LIMIT also overrides the server's sql_select_limit.
		rows, err := query(ctx, conn, fmt.Sprintf("SELECT * FROM mysql.%s LIMIT %d", name, maxRows+1))
		isAboutRoles := name == "role_edges" || name == "default_roles"
		switch {
		case isAboutRoles && errno.Is(err, errno.NoSuchTable): // MySQL 5.7 has no roles
		case err != nil:
			return nil, err
		case len(rows) > maxRows:
			return nil, fmt.Errorf("mysql.%s has more than %d rows", name, maxRows)
		}
		*into = rows
	}
	err := conn.EachRow(ctx, "SELECT CURRENT_USER() LIMIT 1", func(values []string) { t.self = values[0] })
	if err != nil {
		return nil, err
	}
	const showVariables = "SHOW GLOBAL VARIABLES WHERE Variable_name IN " +
		"('partial_revokes', 'mandatory_roles', 'activate_all_roles_on_login')"
	return t, conn.EachRow(ctx, showVariables, func(values []string) { t.variables[values[0]] = values[1] })
}

func query(ctx context.Context, conn *client.Conn, sql string) ([]row, error) {
	columns, values, err := conn.QueryAll(ctx, sql)
	rows := make([]row, len(values))
	for i := range values {
		rows[i] = row{}
		for j, v := range values[i] {
			if text := v.String(); text != "" {
				rows[i][strings.ToLower(columns[j].Name)] = text
			}
		}
	}
	return rows, err
}
