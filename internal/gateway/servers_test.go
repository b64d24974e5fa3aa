package gateway

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// Starting servers would take about half the time of these tests, so a test passes its servers on
// to the next after emptying them.
var spare struct {
	sync.Mutex
	servers  []*reusedServer
	cleanups []func() // stop the servers after the last test
}

func TestMain(m *testing.M) {
	code := m.Run()
	for _, cleanup := range slices.Backward(spare.cleanups) {
		cleanup()
	}
	os.Exit(code)
}

// outliving defers the cleanups of a test until all tests have ended.
type outliving struct{ testing.TB }

func (outliving) Cleanup(f func()) {
	spare.Lock()
	defer spare.Unlock()
	spare.cleanups = append(spare.cleanups, f)
}

type reusedServer struct {
	*servers.Server
	fresh serverState
}

// serverState maps the names of a server's objects to a value, which only variables have.
type serverState struct{ connections, databases, accounts, variables map[string]string }

// borrowServer returns a server with the databases, accounts and global variables of a new one.
func borrowServer(t *testing.T, flavor string) *servers.Server {
	t.Helper()
	var s *reusedServer
	spare.Lock()
	if i := slices.IndexFunc(spare.servers, func(s *reusedServer) bool { return s.Flavor == flavor }); i >= 0 {
		s = spare.servers[i]
		spare.servers = slices.Delete(spare.servers, i, i+1)
	}
	spare.Unlock()
	if s == nil {
		s = &reusedServer{Server: servers.Start(outliving{t}, flavor)}
		err := s.inspect(func(_ context.Context, _ *sql.Conn, now serverState) error {
			s.fresh = now
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() {
		if err := s.inspect(s.restore); err != nil { // the test may have stopped it
			t.Logf("the server at %s cannot be reused: %v", s.Addr, err)
			return
		}
		spare.Lock()
		defer spare.Unlock()
		spare.servers = append(spare.servers, s)
	})
	return s.Server
}

// inspect calls f with a connection to the server and its current state.
func (s *reusedServer) inspect(f func(context.Context, *sql.Conn, serverState) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	db, err := sql.Open("mysql", "root@unix("+s.Socket+")/")
	if err != nil {
		return err
	}
	defer db.Close()
	c, err := db.Conn(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	now := serverState{map[string]string{}, map[string]string{}, map[string]string{}, map[string]string{}}
	for query, into := range map[string]map[string]string{
		"SELECT id, '' FROM information_schema.processlist WHERE id <> CONNECTION_ID()": now.connections,
		"SELECT schema_name, '' FROM information_schema.schemata":                       now.databases,
		"SELECT CONCAT(QUOTE(user), '@', QUOTE(host)), '' FROM mysql.user":              now.accounts,
		// The GTID position only grows, and no test depends on it.
		"SHOW GLOBAL VARIABLES WHERE variable_name NOT LIKE 'gtid%'": now.variables,
	} {
		if err := readPairs(ctx, c, query, into); err != nil {
			return err
		}
	}
	return f(ctx, c, now)
}

func readPairs(ctx context.Context, c *sql.Conn, query string, into map[string]string) error {
	rows, err := c.QueryContext(ctx, query)
	if err != nil {
		return err
	}
	defer rows.Close()
	for rows.Next() {
		var name, text string
		if err := rows.Scan(&name, &text); err != nil {
			return err
		}
		into[name] = text
	}
	return rows.Err()
}

// restore undoes the differences between now and the fresh server.
func (s *reusedServer) restore(ctx context.Context, c *sql.Conn, now serverState) error {
	added := func(now, fresh map[string]string) (names []string) {
		for name := range now {
			if _, ok := fresh[name]; !ok {
				names = append(names, name)
			}
		}
		return names
	}
	// Their locks would block the rest. KILL fails for one that has just ended.
	for _, id := range added(now.connections, s.fresh.connections) {
		_, _ = c.ExecContext(ctx, "KILL "+id)
	}
	statements := []string{"SET foreign_key_checks = 0"}
	for name, fresh := range s.fresh.variables {
		if now.variables[name] == fresh {
			continue
		}
		if _, err := strconv.ParseFloat(fresh, 64); err != nil {
			fresh = "'" + fresh + "'"
		}
		statements = append(statements, "SET GLOBAL "+name+" = "+fresh)
	}
	for _, name := range added(now.databases, s.fresh.databases) {
		statements = append(statements, "DROP DATABASE "+value.Ident(name))
	}
	for _, name := range added(now.accounts, s.fresh.accounts) {
		statements = append(statements, "DROP USER "+name)
	}
	for _, statement := range statements {
		if _, err := c.ExecContext(ctx, statement); err != nil {
			return fmt.Errorf("%s: %w", statement, err)
		}
	}
	return nil
}
