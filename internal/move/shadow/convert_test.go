package shadow

import (
	"fmt"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// samples holds literals by column type.
var samples = map[string][]string{
	"int":                 {"1", "-7", "1999", "20200102"},
	"decimal(9, 2)":       {"2", "1.25"},
	"float":               {"1.2345678", "3"},
	"double":              {"1.23456789012345", "1e20"},
	"bit(8)":              {"49"},
	"year":                {"1999"},
	"char(6)":             {"'1'", "'b'"},
	"varchar(30)":         {"'2'", "'3'", "'1.5'", "'15e-1'", "'a '", "'2020-01-02 10:00:00.7'", "'10:00:00'", "''"},
	"varbinary(30)":       {"'1'", "x'ff'"},
	"enum('2', '1', 'b')": {"'1'", "'b'"},
	"set('b', '1', 'a')":  {"'1'", "'b,a'"},
	"date":                {"'2020-01-02'"},
	"datetime":            {"'2020-01-02 03:04:05'"},
	"timestamp(3)":        {"'2020-01-02 03:04:05.678'"},
	"time":                {"'03:04:05'"},
	"json":                {`'"b"'`, "'1'"},
}

// TestConversions converts between all sample types. Whatever a copy accepts must equal the result
// of ALTER TABLE.
func TestConversions(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forServers(t, func(t *testing.T, s *servers.Server) {
		f, ctx, accepted := newFixture(t, s, ""), t.Context(), 0
		writer := f.dial("root")
		for from, values := range samples {
			for to := range samples {
				f.in("online", "DROP TABLE IF EXISTS t, u; CREATE TABLE t ("+id+"v "+from+" NULL); "+
					"CREATE TABLE u ("+id+"v "+to+" NULL)")
				source, err := loadTable(ctx, f.conn, "online", "t")
				must(t, err)
				target, err := loadTable(ctx, f.conn, "online", "u")
				must(t, err)
				p, err := newPlan(Change{&migrationv1.SchemaChange{Columns: []*migrationv1.ColumnPair{
					{OldName: new("id"), NewName: new("id")}, {OldName: new("v"), NewName: new("v")},
				}}}, source, target)
				if from == to || errcode.Has(err, errcode.NotOnline) {
					continue
				}
				must(t, err)
				must(t, writer.ExecAll(ctx, p.sessionSQL(Change{&migrationv1.SchemaChange{
					SqlMode: new(strictMode), TimeZone: new(zone),
				}})...))
				for n, v := range values {
					f.in("online", fmt.Sprintf("INSERT INTO t VALUES (%d, %s)", n, v))
					if _, err := writer.Exec(ctx, p.insertSQL(fmt.Sprint("s.id = ", n), false)); err != nil {
						if !isDataError(err) {
							t.Errorf("%s %s to %s: %v", from, v, to, err)
						}
						continue
					}
					accepted++
					f.in("plain", "DROP TABLE IF EXISTS t; CREATE TABLE t LIKE online.t; "+
						"INSERT INTO t VALUES (0, "+v+")")
					err := f.alterPlain("MODIFY v " + to + " NULL")
					got := f.query(fmt.Sprint("SELECT v FROM online.u WHERE id = ", n))
					want := f.query("SELECT v FROM t")
					if err != nil || got != want {
						t.Errorf("%s %s to %s: got %s; ALTER TABLE gives %s, %v", from, v, to, got, want, err)
					}
				}
			}
		}
		if accepted < 100 {
			t.Errorf("only %d values were converted", accepted)
		}
	})
}
