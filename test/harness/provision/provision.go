// Package provision gives a disposable server the accounts that an agent would, for tests that run
// gateways or resolvers without agents.
package provision

import (
	"context"
	"log/slog"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/accounts"
	"github.com/pelorusdb/pelorus/internal/agent/bootstrap"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/schemawatch"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// Server keeps the accounts of one server, which must have the sidecar tables.
type Server struct {
	manager   *accounts.Manager
	flavor    *flavor.Flavor
	databases map[string]string
	others    []*topo.Database
	linker    privilege.Linker
}

// SharedCredentials returns passwords that are the same on all shards, for a fixture in which one
// server holds shards of several keyspaces.
func SharedCredentials() credentials.Credentials {
	c := credentials.Generate()
	for _, login := range []*credentials.Login{&c.App, &c.DBA, &c.Repl, &c.Stream} {
		login.PerShard = false
	}
	return c
}

// New creates the system accounts. databases maps keyspaces to their databases.
func New(t testing.TB, srv *servers.Server, creds credentials.Credentials, databases map[string]string) *Server {
	t.Helper()
	db := dba.Open(dba.Config{Network: "unix", Addr: srv.Socket, User: "root"})
	t.Cleanup(db.Close)
	s := &Server{flavor: srv.Binary().Flavor, databases: databases, manager: accounts.New(accounts.Config{
		DB: db, Credentials: creds, Log: slog.New(slog.DiscardHandler),
		Exclusive: func(_ context.Context, f func(bool) error) error { return f(false) },
	})}
	if err := s.Sync(t.Context(), nil, nil); err != nil {
		t.Fatalf("create the system accounts: %v", err)
	}
	// This replaces the procedure for routine bodies, which serves only one database.
	name, object := s.flavor.RoutineReader()
	if err := db.Exec(t.Context(), "GRANT "+name+" ON "+object+" TO "+creds.App.User); err != nil {
		t.Fatal(err)
	}
	return s
}

// Sync creates the accounts of the users.
func (s *Server) Sync(ctx context.Context, records map[string]*topov1.User, links privilege.Links) (err error) {
	// A Desired is immutable, and the caller may go on to change its map.
	d := &accounts.Desired{
		Databases: s.databases, Others: s.others, Users: maps.Clone(records), Links: links,
		VSchemas: s.linker.Cluster(),
	}
	for more := true; more && err == nil; {
		more, err = s.manager.Sync(ctx, s.flavor, d)
	}
	return err
}

// Follow calls Sync after each change of the topology, until the test ends. The server gets the
// accounts of all keyspaces, with grants on all their databases.
func (s *Server) Follow(t testing.TB, top *topo.Topo) {
	ctx := t.Context()
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() {
		globals, vschemas := top.WatchGlobal(ctx), top.WatchVSchemas(ctx)
		for global, documents := <-globals, <-vschemas; ctx.Err() == nil; {
			s.setDatabases(ctx, top, documents)
			var again <-chan time.Time
			if err := s.Sync(ctx, global.Users, s.linker.Links(documents, global.RoutingRules)); err != nil &&
				ctx.Err() == nil {
				t.Logf("update the accounts: %v", err)
				again = time.After(time.Second)
			}
			select {
			case global = <-globals:
			case documents = <-vschemas:
			case <-again:
			}
		}
	})
}

// setDatabases reads the databases of the keyspaces that have a vschema among inputs.
func (s *Server) setDatabases(ctx context.Context, top *topo.Topo, inputs map[string]vschema.Input) {
	s.databases = map[string]string{}
	s.others = nil
	for name, in := range inputs {
		if in.Keyspace != name {
			continue
		}
		s.databases[name] = name
		databases, _ := top.Databases(ctx, name) // none if the keyspace was just deleted
		for _, d := range databases {
			if d.IsFirst() {
				s.databases[name] = d.DBName
			} else {
				s.others = append(s.others, d)
			}
		}
	}
}

// AnnounceSchema does for a primary what its agent would, until the test ends or stop is called.
// The keyspace's database must have the keyspace's name.
func AnnounceSchema(t testing.TB, srv *servers.Server, top *topo.Topo, tablet *topov1.Tablet) (stop func()) {
	db := dba.Open(dba.Config{Network: "unix", Addr: srv.Socket, User: "root"})
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		defer db.Close()
		schemawatch.Run(ctx, schemawatch.Config{
			DB: db, Local: true, Topo: top, Log: slog.New(slog.DiscardHandler),
			Keyspace: tablet.GetKeyspace(), Shard: tablet.GetShard(), Alias: tablet.GetAlias(),
			Server: func() schemawatch.Server {
				return schemawatch.Server{
					Primary: true, Responding: true, MariaDB: srv.Flavor == servers.MariaDB,
					Database: tablet.GetKeyspace(),
				}
			},
		})
	})
	stop = func() {
		cancel()
		wg.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// AdoptionGrants returns the statements that the adoption guide gives for a flavor, for the default
// DBA account and the given database.
func AdoptionGrants(t testing.TB, flavor, database string) (statements []string) {
	t.Helper()
	root, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}").Output()
	if err != nil {
		t.Fatalf("find the module's directory: %v", err)
	}
	guide, err := os.ReadFile(filepath.Join(strings.TrimSpace(string(root)), "docs/guides/adopt.md"))
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range regexp.MustCompile(`(?m)^(?:-- (\w+).*\n)?(GRANT [^;]+);`).FindAllStringSubmatch(string(guide),
		-1) {
		if m[1] == "" || strings.EqualFold(m[1], flavor) {
			statements = append(statements, strings.ReplaceAll(m[2], "legacy", database))
		}
	}
	return statements
}

// SidecarTable returns the statement with which an agent creates one table of the sidecar.
func SidecarTable(name string) string {
	tables := slices.DeleteFunc(bootstrap.SidecarTables(), func(t bootstrap.Table) bool { return t.Name != name })
	return bootstrap.PlanSidecar(tables, bootstrap.SidecarSchema{Version: 1}, 1)[0]
}
