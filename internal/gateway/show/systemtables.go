package show

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// SystemTables returns rewrite.Values.SystemTable for one statement. The servers' versions of these
// tables describe server accounts and pooled connections, which mean nothing to clients.
func (h *Handler) SystemTables() func(parse.TableName) *rewrite.Rows {
	const maxUses = 8 // limits the growth of the statement; a server answers for any further ones
	uses := 0
	innodb := innodbReader{h: h}
	return func(t parse.TableName) (rows *rewrite.Rows) {
		schema := cmp.Or(t.Schema.Name, h.back.Route.Scope.Database)
		if !route.SystemSchema(schema) || uses == maxUses {
			return nil
		}
		name := strings.ToLower(schema + "." + t.Name.Name)
		table, isStandard := strings.CutPrefix(name, "information_schema.")
		// The source of an import has no account of the gateways.
		readsServers := isStandard && !h.meta.IsOnSource()
		switch {
		case readsServers && isInnoDBTable(table):
			rows = innodb.table(table)
		case name == "information_schema.processlist", name == "performance_schema.processlist":
			rows = h.processlistTable()
		case name == "information_schema.user_privileges":
			rows = h.privilegesTable(grant.GlobalLevel)
		case name == "information_schema.schema_privileges":
			rows = h.privilegesTable(grant.DatabaseLevel, "TABLE_SCHEMA VARCHAR(64)")
		case name == "information_schema.table_privileges":
			rows = h.privilegesTable(grant.TableLevel, "TABLE_SCHEMA VARCHAR(64)", "TABLE_NAME VARCHAR(64)")
		case name == "information_schema.column_privileges":
			rows = h.privilegesTable(grant.ColumnLevel,
				"TABLE_SCHEMA VARCHAR(64)", "TABLE_NAME VARCHAR(64)", "COLUMN_NAME VARCHAR(64)")
		case name == "information_schema.files" && !h.cfg.MariaDB:
			// mysqldump looks for NDB tablespaces. That must need no PROCESS, nor fail on a server
			// with very many tables.
			if readsServers && h.meta.Grants().Global().Has(grant.Process) && !h.isMysqldump() {
				rows = innodb.table(table)
				break
			}
			rows = &rewrite.Rows{Columns: []string{
				"FILE_NAME VARCHAR(255)", "FILE_TYPE VARCHAR(64)", "TABLESPACE_NAME VARCHAR(268)",
				"LOGFILE_GROUP_NAME VARCHAR(64)", "ENGINE VARCHAR(64)", "TOTAL_EXTENTS BIGINT", "EXTENT_SIZE BIGINT",
				"INITIAL_SIZE BIGINT", "EXTRA VARCHAR(255)",
			}}
		// mysqldump reads this. The source of an import would show the values in all its databases.
		case name == "information_schema.column_statistics" && h.meta.IsOnSource():
			rows = &rewrite.Rows{Columns: []string{
				"SCHEMA_NAME VARCHAR(64)", "TABLE_NAME VARCHAR(64)", "COLUMN_NAME VARCHAR(64)", "HISTOGRAM VARCHAR(64)",
			}}
		// Other users have already been refused by checkNeeds.
		case name == "mysql.user" && h.meta.Grants().Global().Has(grant.CreateUser):
			rows = userTable(h.cfg.Accounts.All())
		default:
			return nil
		}
		uses++
		rows.AsUnion = h.meta.IsOnSource()
		return rows
	}
}

func (h *Handler) processlistTable() *rewrite.Rows {
	t := &rewrite.Rows{Columns: []string{
		"ID BIGINT", "USER VARCHAR(128)", "HOST VARCHAR(64)", "DB VARCHAR(64)", "COMMAND VARCHAR(16)", "TIME INT",
		"STATE VARCHAR(64)", "INFO VARCHAR(1100)",
	}, ShowsOthers: true}
	for _, cells := range showProcesslist(h.visibleClients(), 0).Rows {
		row := make([]any, len(cells))
		for i, c := range cells {
			if !c.Null {
				row[i] = c.Text
			}
		}
		t.Values = append(t.Values, row)
	}
	return t
}

// privilegesTable lists the grants at one level, which objectColumns describe.
func (h *Handler) privilegesTable(level grant.Privilege, objectColumns ...string) *rewrite.Rows {
	t := &rewrite.Rows{Columns: slices.Concat([]string{"GRANTEE VARCHAR(292)", "TABLE_CATALOG VARCHAR(64)"},
		objectColumns, []string{"PRIVILEGE_TYPE VARCHAR(64)", "IS_GRANTABLE VARCHAR(3)"})}
	// As on a server, users who cannot manage accounts see only their own grants.
	accounts := []*users.Account{h.meta.User.Account()}
	if h.meta.Grants().Global().Has(grant.CreateUser) {
		accounts = h.cfg.Accounts.All()
	}
	for _, a := range accounts {
		grants := a.Own()
		// The zero object is *.*, for which an account without global privileges has a USAGE row.
		for _, o := range slices.Compact(append([]grant.Object{{}}, grants.Objects()...)) {
			if o.All() != level {
				continue
			}
			grantable := "NO"
			if grants[o.WithColumn("")].Has(grant.GrantOption) {
				grantable = "YES"
			}
			for name := range strings.SplitSeq((grants[o] &^ grant.GrantOption).String(), ", ") {
				row := []any{a.Name.String(), "def", o.Database, o.Table, o.Column}[:2+len(objectColumns)]
				t.Values = append(t.Values, append(row, name, grantable))
			}
		}
	}
	return t
}

func userTable(accounts []*users.Account) *rewrite.Rows {
	t := &rewrite.Rows{Columns: []string{
		"Host VARCHAR(255)", "User VARCHAR(128)", "ssl_type VARCHAR(16)", "max_user_connections BIGINT",
		"plugin VARCHAR(64)", "account_locked VARCHAR(1)", "password_expired VARCHAR(1)",
		"authentication_string VARCHAR(16)",
	}}
	for _, a := range accounts {
		locked := "N"
		if a.Locked {
			locked = "Y"
		}
		// The rows travel to a server in the text of a query, so they must not have the hash.
		password := ""
		if a.Password != nil {
			password = "<secret>"
		}
		// A server spells REQUIRE SSL as ANY in this table.
		t.Values = append(t.Values, []any{
			a.Name.Host, a.Name.User, strings.Replace(a.Require, "SSL", "ANY", 1), a.MaxConnections, a.Plugin(), locked,
			"N", password,
		})
	}
	return t
}
