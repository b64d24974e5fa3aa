package soak

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// PlainDDL takes a table from CREATE to DROP through the gateways. Its placement must follow it,
// and an ALTER that one row refuses must change no shard.
func (operations) PlainDDL() operation {
	return operation{lane: "scratch", claims: ddl, run: func(s *soak) {
		table, renamed := s.uniqueName(scratch), s.uniqueName(scratch)
		placement := pick(s.rng, "(id)", "(id)", "(n)", "REFERENCE", "NONE")
		s.moment(func() {
			// If the merged binlog believed this imitation of a marker, it would omit the
			// statement, and the table's rows would stop the outside replica.
			const imitation = "/* pelorus:related x */ "
			s.execute(depot, fmt.Sprintf("%sCREATE TABLE IF NOT EXISTS %s (id int PRIMARY KEY, n int) SHARD BY %s",
				imitation, table, placement))
		})
		rows := s.fill(depot, table)

		s.executeUntil(depot, fmt.Sprintf("ALTER TABLE %s MODIFY n int unsigned, ADD extra int", table),
			func(err error) bool { return hasNumber(err, errno.ColumnOutOfRange) })
		s.wantColumns(table, "id,n")

		mayHaveRun := false
		s.moment(func() {
			s.executeUntil(depot, fmt.Sprintf("RENAME TABLE %s TO %s", table, renamed), func(err error) bool {
				hasRun := mayHaveRun && hasNumber(err, errno.NoSuchTable, errno.TableExists)
				mayHaveRun = mayHaveRun || !isRefusal(err)
				return err == nil || hasRun
			})
		})
		s.wantRows(depot+"."+renamed, rows)
		s.wantNoTable(depot + "." + table)
		s.wantPlacement(renamed, placement)

		s.moment(func() { s.execute(depot, "DROP TABLE IF EXISTS "+renamed) })
		s.wantNoTable(depot + "." + renamed)
		s.insist(func() error { // after a fault, a control node finishes the statement
			var fields map[string]json.RawMessage
			if err := json.Unmarshal([]byte(s.run("vschema show "+depot)), &fields); err != nil {
				return err
			}
			delete(fields, "former_placements") // it has dropped tables by design, and routes nothing
			for field, text := range fields {
				if strings.Contains(string(text), table) || strings.Contains(string(text), renamed) {
					return fmt.Errorf("field %s of the vschema has kept a dropped table: %s", field, text)
				}
			}
			return nil
		})
	}}
}

// fill inserts rows for every shard into a table with the columns id and n, and returns them in
// order. Exactly one has a negative n.
func (s *soak) fill(database, table string) (rows []string) {
	const count = 8
	negative := s.rng.IntN(count)
	var values []string
	for id := range count {
		n := id
		if id == negative {
			n = -1
		}
		rows = append(rows, fmt.Sprint(id, "\t", n))
		values = append(values, fmt.Sprintf("(%d, %d)", id, n))
	}
	s.execute(database, fmt.Sprintf("REPLACE INTO %s VALUES %s", table, strings.Join(values, ", ")))
	return rows
}

// wantRows checks that both gateways return the rows of fill.
func (s *soak) wantRows(table string, want []string) {
	s.t.Helper()
	for i, db := range s.gateways {
		if got := s.rows(db, "SELECT * FROM "+table+" ORDER BY id"); !slices.Equal(got, want) {
			s.t.Fatalf("gateway %d reads %q from %s, want %q", i+1, got, table, want)
		}
	}
}

// wantNoTable waits until both gateways report a table or its database as missing. A shard that was
// down may have yet to run the statement.
func (s *soak) wantNoTable(table string) {
	s.t.Helper()
	for _, db := range s.gateways {
		s.insist(func() error {
			ctx, cancel := context.WithTimeout(s.ctx, requestTimeout)
			defer cancel()
			_, err := queryRows(ctx, db, "SELECT * FROM "+table)
			switch {
			case hasNumber(err, errno.NoSuchTable, errno.NoSuchDatabase):
				return nil
			case isRefusal(err):
				return err
			}
			return errors.Join(fmt.Errorf("%w: want no table %s", errStatement, table), err)
		})
	}
}

// wantColumns checks the columns of a table of the depot on every serving shard.
func (s *soak) wantColumns(table, want string) {
	s.t.Helper()
	query := fmt.Sprintf("SELECT GROUP_CONCAT(column_name ORDER BY ordinal_position) FROM information_schema.columns "+
		"WHERE table_schema = '%s' AND table_name = '%s'", depot, table)
	s.insist(func() error {
		for _, shard := range s.serving(bank.Keyspace) {
			got, err := s.queryTablet(shard.GetPrimary(), query)
			switch {
			case err != nil:
				return err
			case got == "": // a new primary may not have applied its relay log yet
				return fmt.Errorf("%s lacks %s", shard.GetName(), table)
			case got != want:
				s.t.Fatalf("%s has the columns %s on %s, want %s", table, got, shard.GetName(), want)
			}
		}
		return nil
	})
}
