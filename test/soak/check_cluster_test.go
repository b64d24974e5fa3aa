package soak

import (
	"cmp"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/history"
)

// Schema checks that the servers have the clients' tables and no others, each with one definition.
func (checks) Schema(s *soak) {
	s.WaitFor("a uniform schema", func() error {
		tables, err := s.uniformTables()
		if err == nil && !slices.Equal(tables, s.tables) {
			return fmt.Errorf("the servers have %v, want %v", tables, s.tables)
		}
		return err
	})
}

// Catalogs checks that no gateway has kept a schema that a shard no longer has. It runs after
// failovers, reshards and outages of etcd and of agents, each of which changes how gateways learn
// it.
func (checks) Catalogs(s *soak) {
	for i, db := range s.gateways {
		s.WaitFor(fmt.Sprintf("gateway %d to see a uniform schema", i+1), func() error {
			var keyspace, kind, name, difference string
			err := db.QueryRowContext(s.t.Context(), "SHOW PELORUS DRIFT").Scan(&keyspace, &kind, &name, &difference)
			if errors.Is(err, sql.ErrNoRows) {
				return nil
			}
			return cmp.Or(err, fmt.Errorf("%s %s.%s: %s", kind, keyspace, name, difference))
		})
	}
}

// uniformTables returns the sorted names of the tables and triggers in the first databases of all
// keyspaces. It fails if two servers of a keyspace differ.
func (s *soak) uniformTables() (tables []string, _ error) {
	byKeyspace := map[string][]devcluster.Process{}
	for _, p := range s.list(devcluster.RoleMysqld) {
		byKeyspace[p.Keyspace] = append(byKeyspace[p.Keyspace], p)
	}
	for keyspace, servers := range byKeyspace {
		names, err := s.uniformTablesOf(keyspace, servers)
		if err != nil {
			return nil, err
		}
		tables = append(tables, names...)
	}
	slices.Sort(tables)
	return tables, nil
}

// uniformTablesOf is like uniformTables for one database on the given servers.
func (s *soak) uniformTablesOf(database string, servers []devcluster.Process) ([]string, error) {
	const query = `SELECT table_name, table_comment FROM information_schema.tables WHERE table_schema = '%[1]s'
		UNION ALL SELECT table_name, CONCAT(column_name, ' ', column_type) FROM information_schema.columns
			WHERE table_schema = '%[1]s'
		UNION ALL SELECT table_name, CONCAT(index_name, ' ', column_name) FROM information_schema.statistics
			WHERE table_schema = '%[1]s'
		UNION ALL SELECT table_name, CONCAT(constraint_name, ' ', referenced_table_name)
			FROM information_schema.referential_constraints WHERE constraint_schema = '%[1]s'
		UNION ALL SELECT trigger_name, '' FROM information_schema.triggers WHERE trigger_schema = '%[1]s'`
	var first []string
	for i, p := range servers {
		out, err := s.QueryServer(p, fmt.Sprintf(query, database))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", p.Name, err)
		}
		lines := slices.Sorted(strings.SplitSeq(out, "\n"))
		if i > 0 && !slices.Equal(first, lines) {
			return nil, fmt.Errorf("%s has %q, but another server of %s has %q", p.Name, lines, database, first)
		}
		first = lines
	}
	names := map[string]bool{}
	for _, line := range first {
		// An index table gets a new name each time that it is built.
		if name, _, ok := strings.Cut(line, "\t"); ok && !reserved.IsIndexTable(name) {
			names[name] = true
		}
	}
	return slices.Sorted(maps.Keys(names)), nil
}

// Workflows checks that no workflow is open, and that none has left streams, tables or write
// blocks behind.
func (checks) Workflows(s *soak) {
	// Control nodes start backups and repairs by themselves.
	s.insist(func() error {
		open := new(controlv1.ListWorkflowsResponse)
		s.read(open, "workflow list")
		for _, w := range open.GetWorkflows() {
			return fmt.Errorf("workflow %s is still %s", w.GetId(), w.GetState())
		}
		return nil
	})
	s.WaitFor("no orphans", func() error {
		out, _ := s.try("workflow doctor --json") // it fails if it finds some
		res := new(controlv1.FindOrphansResponse)
		if err := decode(out, res); err != nil {
			return err
		}
		if len(res.GetOrphans())+len(res.GetUnknown()) > 0 {
			return fmt.Errorf("%v", res)
		}
		return nil
	})
}

// RoutingRules checks that no routing rule is left.
func (checks) RoutingRules(s *soak) {
	if targets := s.ruleTargets(); len(targets) > 0 {
		s.t.Errorf("routing rules to %v are left", targets)
	}
}

// ruleTargets returns the tables to which routing rules lead, as KEYSPACE.TABLE.
func (s *soak) ruleTargets() (targets []string) {
	var document struct {
		Rules []struct {
			To []string `json:"to_tables"`
		}
	}
	if err := json.Unmarshal([]byte(s.run("vschema routing-rules show --json")), &document); err != nil {
		s.t.Fatal(err)
	}
	for _, rule := range document.Rules {
		targets = append(targets, rule.To...)
	}
	return targets
}

// Replicas checks that every replica has exactly its primary's rows.
func (checks) Replicas(s *soak) {
	// The side keyspace has no replicas.
	tables := slices.DeleteFunc(slices.Clone(s.tables), func(name string) bool {
		return name == "visit_total" || name == history.TriggerName
	})
	s.faults.WaitReplicasEqual(tables...)
}

// Transactions checks that no transaction stays open on a server while the clients are paused.
func (checks) Transactions(s *soak) {
	for _, p := range s.list(devcluster.RoleMysqld) {
		s.WaitFor("the transactions on "+p.Name+" to end", func() error {
			out, err := s.QueryServer(p, "SELECT trx_mysql_thread_id, trx_state, trx_started "+
				"FROM information_schema.innodb_trx WHERE trx_started < NOW() - INTERVAL 10 SECOND")
			if out != "" {
				return fmt.Errorf("these are open: %s", out)
			}
			return err
		})
	}
}

// Doctor checks that `pelorus doctor` finds nothing wrong with the recovered cluster.
func (checks) Doctor(s *soak) {
	s.WaitFor("a clean report of the doctor", func() error {
		defer s.sleep(time.Second)                                   // its checks are expensive
		out, _ := s.try("doctor --json --keyspace " + bank.Keyspace) // it fails on a critical finding
		res := new(controlv1.RunDoctorResponse)
		if err := decode(out, res); err != nil {
			return err
		}
		for _, f := range res.GetFindings() {
			if f.GetSeverity() > controlv1.Severity_SEVERITY_INFO && !isExpected(f) {
				return fmt.Errorf("doctor finds %s in %s: %s", f.GetCode(), f.GetScope(), f.GetMessage())
			}
		}
		return nil
	})
}

// isExpected reports whether a finding describes the soak's own set-up or history.
func isExpected(f *controlv1.Finding) bool {
	return slices.Contains([]string{}, f.GetCode())
}
