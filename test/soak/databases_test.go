package soak

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// This file has the further databases of the bank's keyspace.

const (
	// depot is spread, and its tables change their placement. It is not the bank, because MoveTable
	// replaces that vschema with an earlier copy.
	depot = "depot"
	// scratch starts the name of each table or database that exists only during one operation.
	scratch = "scratch"
	// itemColumns defines the tables of keepItems.
	itemColumns = "number bigint AUTO_INCREMENT PRIMARY KEY, owner bigint NOT NULL, code varchar(20) NOT NULL UNIQUE"
)

// furtherTables returns the sorted tables of each further database. The tenants are compact.
func furtherTables() map[string][]string {
	return map[string][]string{
		depot: {
			"author", "crate", "folder", "page", "remark", "stock", "stock_log", "stocktaking", "task", "thread",
			"voucher",
		},
		"tenant1": {"item"}, "tenant2": {"item"},
	}
}

// createFurtherDatabases creates the databases with their tables.
func (s *soak) createFurtherDatabases() {
	for _, name := range slices.Sorted(maps.Keys(furtherTables())) {
		s.execute(bank.Keyspace, "CREATE DATABASE IF NOT EXISTS "+name)
		if name != depot {
			s.execute(name, "CREATE TABLE IF NOT EXISTS item ("+itemColumns+")")
		}
	}
	s.execute(depot, "CREATE TABLE IF NOT EXISTS crate ("+itemColumns+")")
	s.execute(depot, "CREATE TABLE IF NOT EXISTS folder (id bigint PRIMARY KEY) SHARD BY (id)")
	s.execute(depot, "CREATE TABLE IF NOT EXISTS page (id bigint PRIMARY KEY, folder_id bigint NOT NULL, "+
		"FOREIGN KEY (folder_id) REFERENCES folder (id) ON DELETE CASCADE) SHARD BY (id)")
	s.execute(depot, "CREATE TABLE IF NOT EXISTS task (id int PRIMARY KEY, owner bigint NOT NULL, "+
		"visits bigint NOT NULL) SHARD BY (owner)")
	// The authors are not sharded by their key, so the insert of a remark guesses their shards.
	s.execute(depot, "CREATE TABLE IF NOT EXISTS author (id int PRIMARY KEY, name varchar(9) NOT NULL) SHARD BY (name)")
	s.execute(depot, "CREATE TABLE IF NOT EXISTS thread (id bigint PRIMARY KEY) SHARD BY (id)")
	s.execute(depot, "CREATE TABLE IF NOT EXISTS remark (id bigint PRIMARY KEY, thread_id bigint NOT NULL, "+
		"author_id int NOT NULL, up bigint, FOREIGN KEY (thread_id) REFERENCES thread (id) ON DELETE CASCADE, "+
		"FOREIGN KEY (author_id) REFERENCES author (id), FOREIGN KEY (up) REFERENCES remark (id) ON DELETE CASCADE) "+
		"SHARD BY (id)")
	for _, statement := range slices.Concat(stockSchema(), eventSchema(), voucherSchema()) {
		s.execute(depot, statement)
	}
}

// databases returns the databases of the bank's keyspace, except for the first.
func (s *soak) databases() []*controlv1.DatabaseSummary {
	s.t.Helper()
	res := new(controlv1.ListDatabasesResponse)
	s.read(res, "database list")
	return slices.DeleteFunc(res.GetDatabases(), func(d *controlv1.DatabaseSummary) bool {
		return d.GetName() == d.GetKeyspace()
	})
}

// database returns one of furtherTables.
func (s *soak) database(name string) *controlv1.DatabaseSummary {
	s.t.Helper()
	all := s.databases()
	i := slices.IndexFunc(all, func(d *controlv1.DatabaseSummary) bool { return d.GetName() == name })
	if i < 0 {
		s.t.Fatalf("database %s is not among %v", name, all)
	}
	return all[i]
}

// Databases checks that each further database is on the servers where it belongs, and on no others.
func (checks) Databases(s *soak) { s.checkDatabases(false) }

// checkDatabases also checks that a database has the clients' tables with one definition, and that
// each replica has its primary's rows. A restored cluster can have scratch tables and databases.
func (s *soak) checkDatabases(restored bool) {
	isScratch := func(name string) bool { return strings.HasPrefix(name, scratch) }
	for _, d := range s.databases() {
		if isScratch(d.GetName()) && !restored {
			s.t.Errorf("a dropped database is left: %v", d)
		}
	}
	servers := slices.DeleteFunc(s.list(devcluster.RoleMysqld), func(p devcluster.Process) bool {
		return p.Keyspace != bank.Keyspace
	})
	expected := map[string][]string{} // databases by server
	for _, name := range slices.Sorted(maps.Keys(furtherTables())) {
		d, want := s.database(name), furtherTables()[name]
		var holders []devcluster.Process
		for _, p := range servers {
			if d.GetSpread() || p.Shard == d.GetHomeShard() {
				holders = append(holders, p)
				expected[p.Name] = append(expected[p.Name], name)
			}
		}
		s.WaitFor("equal copies of "+name, func() error {
			tables, err := s.uniformTablesOf(name, holders)
			if restored {
				tables = slices.DeleteFunc(tables, isScratch)
			}
			// The client Stocks would notice if its trigger were missing.
			tables = slices.DeleteFunc(tables, func(name string) bool { return name == "stock_trail" })
			if err == nil && !slices.Equal(tables, want) {
				return fmt.Errorf("the servers have %v, want %v", tables, want)
			}
			return errors.Join(err, s.compareChecksums(name, want, holders))
		})
	}
	const query = "SELECT schema_name FROM information_schema.schemata WHERE schema_name REGEXP '^(%s)' ORDER BY 1"
	prefixes := slices.Collect(maps.Keys(furtherTables()))
	if !restored {
		prefixes = append(prefixes, scratch)
	}
	for _, p := range servers {
		s.WaitFor("the databases of "+p.Name, func() error {
			out, err := s.QueryServer(p, fmt.Sprintf(query, strings.Join(prefixes, "|")))
			if found := strings.Fields(out); err == nil && !slices.Equal(found, expected[p.Name]) {
				return fmt.Errorf("it has %v, want %v", found, expected[p.Name])
			}
			return err
		})
	}
}

// compareChecksums fails if two servers of a shard have different rows.
func (s *soak) compareChecksums(database string, tables []string, servers []devcluster.Process) error {
	query := "CHECKSUM TABLE " + database + "." + strings.Join(tables, ", "+database+".")
	byShard := map[string]string{}
	for _, p := range servers {
		sums, err := s.QueryServer(p, query)
		if err != nil {
			return fmt.Errorf("%s: %w", p.Name, err)
		}
		if other, seen := byShard[p.Shard]; seen && other != sums {
			return fmt.Errorf("%s has %q, but another server of its shard has %q", p.Name, sums, other)
		}
		byShard[p.Shard] = sums
	}
	return nil
}

// StoredRows checks that no shard has kept rows of the depot that gateways no longer read.
func (checks) StoredRows(s *soak) {
	for _, table := range furtherTables()[depot] {
		query := fmt.Sprintf("SELECT COUNT(*) FROM %s.%s", depot, table)
		isReference := s.placementOf(table) == "REFERENCE"
		// In a restored cluster, s.gateways still lead to the original.
		visible := s.rows(s.DB(depot), query)[0]
		stored := 0
		for _, shard := range s.serving(bank.Keyspace) {
			var count int
			out, err := s.queryTablet(shard.GetPrimary(), query)
			if err == nil {
				_, err = fmt.Sscan(out, &count)
			}
			if err != nil {
				s.t.Fatalf("%s on %s: %v", query, shard.GetName(), err)
			}
			if isReference && out != visible {
				s.t.Errorf("%s gives %s on %s, and %s through a gateway", query, out, shard.GetName(), visible)
			}
			stored += count
		}
		if !isReference && fmt.Sprint(stored) != visible {
			s.t.Errorf("%s gives %d on all shards, and %s through a gateway", query, stored, visible)
		}
	}
}
