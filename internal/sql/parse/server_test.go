package parse

import (
	"database/sql"
	"errors"
	"testing"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// connect creates the database d on the server and returns a connection to it.
func connect(t *testing.T, socket string) *sql.Conn {
	t.Helper()
	db, err := sql.Open("mysql", "root@unix("+socket+")/")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	conn, err := db.Conn(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, q := range []string{"create database d", "use d"} {
		if _, err := conn.ExecContext(t.Context(), q); err != nil {
			t.Fatal(err)
		}
	}
	return conn
}

// TestServers compares the package with real servers of both flavors.
func TestServers(t *testing.T) {
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		mode := modeMySQL
		if s.Flavor == servers.MariaDB {
			mode = modeMariaDB
		}
		conn := connect(t, s.Socket)
		t.Run("corpus", func(t *testing.T) { acceptsCorpus(t, conn, mode) })
		t.Run("mutations", func(t *testing.T) { acceptsMutations(t, conn, mode) })
		t.Run("names", func(t *testing.T) { columnNames(t, conn, mode) })
	})
}

// acceptsCorpus prepares every corpus statement on the server. Parse must accept each statement for
// which the server reports no syntax error.
func acceptsCorpus(t *testing.T, conn *sql.Conn, mode Mode) {
	accepted, total := 0, 0
	for _, m := range []Mode{modeMySQL, modeMariaDB} { // the other flavor's statements, too
		for _, e := range corpus(t, m.MariaDB) {
			refused := serverRejectsSyntax(t, conn, e.src)
			if m == mode {
				total++
				if !refused {
					accepted++
				} else if testing.Verbose() {
					t.Logf("the server refuses %s", e.src)
				}
			}
			if _, err := Parse([]byte(e.src), mode); err != nil && !refused {
				t.Errorf("%s: %v", e.src, err)
			}
		}
	}
	t.Logf("the server accepts %d of its %d statements", accepted, total)
	if accepted*100 < total*85 {
		t.Errorf("the server accepts only %d of %d statements", accepted, total)
	}
}

// serverRejectsSyntax reports whether the server returns a syntax error for src.
func serverRejectsSyntax(t *testing.T, conn *sql.Conn, src string) bool {
	t.Helper()
	stmt, err := conn.PrepareContext(t.Context(), src)
	if err == nil {
		stmt.Close()
		return false
	}
	var e *mysql.MySQLError
	if !errors.As(err, &e) {
		t.Fatalf("%s: %v", src, err)
	}
	return e.Number == 1064 || e.Number == 1149
}
