package soak

import (
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/hosted"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// Import moves a database from an external server onto the bank's shards. It writes rows through a
// gateway on either side of the switch, and then completes or goes back.
func (operations) Import() operation {
	return operation{lane: "import", claims: ddl.and(claim.Imports, claim.CutsOver, claim.Drops), run: func(s *soak) {
		const password = "Soak-secret-1"
		database := s.uniqueName("imported")
		id := bank.Keyspace + "." + database
		binary := *server
		if binary == "" {
			binary = servers.Binary(s.t, s.Flavor)
		}
		external := servers.StartExternal(s.t, binary)
		source, err := sql.Open("mysql", "root@tcp("+external.Addr+")/")
		if err != nil {
			s.t.Fatal(err)
		}
		defer source.Close()
		table := database + ".entry"
		for _, statement := range []string{
			"CREATE DATABASE " + database, "CREATE TABLE " + table + " (id int PRIMARY KEY, n int)",
			"INSERT INTO " + table + " VALUES (1, 0), (2, 0), (3, 0), (4, 0)",
		} {
			if _, err := source.ExecContext(s.ctx, statement); err != nil {
				s.t.Fatal(err)
			}
		}
		hosted.CreateAccount(s.t, source, hosted.RDS, "admin", password)
		dir := s.t.TempDir()
		for name, text := range map[string]string{
			"password": password,
			"vschema": `{"sharded": true, "vindexes": {"hash": {"type": "hash"}},
				"tables": {"entry": {"column_vindexes": [{"column": "id", "name": "hash"}]}}}`,
		} {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
				s.t.Fatal(err)
			}
		}

		// The checks of a restore expect the databases of the workload, and no others.
		defer s.avoidRestoring(time.Now())()
		s.drive(id, idleIn(movement.Running), fmt.Sprintf("import create --wait --skip-users --keyspace %s "+
			"--source mysql://admin@%s/%s --password-file %s/password --vschema %[4]s/vschema %[3]s",
			bank.Keyspace, external.Addr, database, dir))
		write := func(key int) { s.execute(database, fmt.Sprintf("REPLACE INTO entry VALUES (%d, 1)", key)) }
		write(5)
		s.drive(id, idleIn(movement.Switched), "workflow switch-traffic --wait "+id)
		write(6)
		want := s.rows(s.gateways[0], "SELECT * FROM "+table+" ORDER BY id")
		if len(want) != 6 {
			s.t.Errorf("the imported table has the rows %v", want)
		}
		if s.rng.IntN(2) == 0 {
			s.drive(id, isDone, "workflow complete --wait "+id)
			s.wantRows(table, want)
			s.execute(bank.Keyspace, "DROP DATABASE IF EXISTS "+database)
			return
		}
		s.drive(id, idleIn(movement.Running), "workflow reverse-traffic --wait "+id)
		s.drive(id, isCancelled, "workflow cancel --wait "+id)
		if got := s.rows(source, "SELECT * FROM "+table+" ORDER BY id"); !slices.Equal(got, want) {
			s.t.Errorf("the source has the rows %v, want %v", got, want)
		}
	}}
}
