// Package hosted creates accounts that imitate the administrators of hosted services, on ordinary
// servers. The grants follow the services' documentation. The services themselves were not tried,
// and their servers differ in other ways too.
package hosted

import (
	"database/sql"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// Service is a hosted service. What it grants also depends on the server's flavor and version.
type Service string

// The services. Only RDS offers MariaDB.
const (
	RDS      Service = "rds"
	Aurora   Service = "aurora"
	CloudSQL Service = "cloudsql"
)

// common is what all services grant on *.*, with GRANT OPTION.
const common = "SELECT, INSERT, UPDATE, DELETE, CREATE, DROP, RELOAD, PROCESS, REFERENCES, INDEX, ALTER, " +
	"SHOW DATABASES, CREATE TEMPORARY TABLES, LOCK TABLES, EXECUTE, REPLICATION SLAVE, REPLICATION CLIENT, " +
	"CREATE VIEW, SHOW VIEW, CREATE ROUTINE, ALTER ROUTINE, CREATE USER, EVENT, TRIGGER"

// CreateAccount creates user@'%' as the service creates its administrator. root needs all
// privileges. For RDS and Aurora it also creates the procedures for the binlog's retention, which
// they report as 72 hours instead of the services' NULL. Nothing is written to the binlog.
func CreateAccount(t testing.TB, root *sql.DB, service Service, user, password string) {
	t.Helper()
	known := privilegesOf(t, root)
	account := value.String(user) + "@'%'"
	statements := []string{"SET sql_log_bin = 0", "CREATE USER " + account + " IDENTIFIED BY " + value.String(password)}
	granted := common
	if service == CloudSQL {
		granted += ", SHUTDOWN, CREATE TABLESPACE" // which makes all but SUPER and FILE
	}
	if slices.Contains(known, "ROLE_ADMIN") { // MySQL 8.0 or later
		statements = append(statements, grantThroughRole(service, account, granted, known)...)
	} else {
		statements = append(statements, "GRANT "+granted+" ON *.* TO "+account+" WITH GRANT OPTION")
	}
	if service != CloudSQL {
		statements = append(statements,
			"CREATE TABLE IF NOT EXISTS mysql.rds_configuration (name VARCHAR(100) PRIMARY KEY, value VARCHAR(100))",
			"INSERT IGNORE INTO mysql.rds_configuration VALUES ('binlog retention hours', 72)",
			"DROP PROCEDURE IF EXISTS mysql.rds_show_configuration",
			"CREATE PROCEDURE mysql.rds_show_configuration() SELECT name, value FROM mysql.rds_configuration",
			"DROP PROCEDURE IF EXISTS mysql.rds_set_configuration",
			"CREATE PROCEDURE mysql.rds_set_configuration(n VARCHAR(100), v INT) "+
				"UPDATE mysql.rds_configuration SET value = v WHERE name = n")
	}
	conn, err := root.Conn(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for _, statement := range append(statements, "SET sql_log_bin = 1") {
		if _, err := conn.ExecContext(t.Context(), statement); err != nil {
			t.Fatalf("create an account of %s: %s: %v", service, statement, err)
		}
	}
}

// privilegesOf returns the names of the privileges that a server has.
func privilegesOf(t testing.TB, root *sql.DB) (names []string) {
	t.Helper()
	rows, err := root.QueryContext(t.Context(), "SHOW PRIVILEGES")
	if err != nil {
		t.Fatal(err)
	}
	defer rows.Close()
	for rows.Next() {
		var name string
		if err := rows.Scan(&name, new(any), new(any)); err != nil {
			t.Fatal(err)
		}
		names = append(names, name)
	}
	if err := rows.Err(); err != nil {
		t.Fatal(err)
	}
	return names
}

// grantThroughRole returns the statements that give an account the service's default role.
func grantThroughRole(service Service, account, granted string, known []string) []string {
	role := "rds_superuser_role"
	// SET_ANY_DEFINER and ALLOW_NONEXISTENT_DEFINER replace SET_USER_ID in MySQL 8.4.
	dynamic := []string{
		"APPLICATION_PASSWORD_ADMIN", "ROLE_ADMIN", "SET_USER_ID", "SET_ANY_DEFINER", "ALLOW_NONEXISTENT_DEFINER",
		"XA_RECOVER_ADMIN",
	}
	switch service {
	case Aurora:
		dynamic = append(dynamic, "CONNECTION_ADMIN", "SHOW_ROUTINE")
	case CloudSQL:
		role = "cloudsqlsuperuser"
		dynamic = append(dynamic, "CONNECTION_ADMIN")
	}
	dynamic = slices.DeleteFunc(dynamic, func(name string) bool { return !slices.Contains(known, name) })
	return []string{
		"CREATE ROLE IF NOT EXISTS " + role,
		"GRANT " + granted + ", CREATE ROLE, DROP ROLE, " + strings.Join(dynamic, ", ") + " ON *.* TO " + role +
			" WITH GRANT OPTION",
		"GRANT " + role + " TO " + account,
		"SET DEFAULT ROLE " + role + " TO " + account,
	}
}
