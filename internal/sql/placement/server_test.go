package placement

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestAgainstServers runs random DDL on one database as it is, and on another as Plan changes it.
// Both must accept the same statements, and have the same keys and indexes afterwards.
func TestAgainstServers(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, s *servers.Server) { compareWithServer(t, s.Socket, 30) })
}

func compareWithServer(t *testing.T, socket string, rounds int) {
	conn, err := client.Dial(t.Context(), client.Config{Network: "unix", Addr: socket, User: "root"})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	s := server{t, conn}
	rng := testenv.Rand(t)
	for range rounds {
		for _, name := range []string{"plain", "shop"} {
			s.must("", "DROP DATABASE IF EXISTS "+name)
			s.must("", "CREATE DATABASE "+name)
		}
		c := newCluster(t, conn.ServerVersion(), "")
		var history []string
		withIndexes := true
		for range 40 {
			sql, clause := randomDDL(rng)
			history = append(history, sql+clause)
			want := s.exec("plain", sql)
			planned, got := s.runPlanned(c, sql+clause)
			// A local key that Plan had to name keeps its index for good. See rewriteKeys.
			if strings.Contains(planned, "CONSTRAINT `") {
				withIndexes = false
			}
			if (want == nil) != (got == nil) {
				t.Errorf("%s\n got: %v\nwant: %v", strings.Join(history, ";\n"), got, want)
				break
			}
			gotKeys := keysOf(c, s.tables("shop"), withIndexes)
			if wantKeys := keysOf(nil, s.tables("plain"), withIndexes); gotKeys != wantKeys {
				t.Errorf("%s\n got: %s\nwant: %s", strings.Join(history, ";\n"), gotKeys, wantKeys)
				break
			}
			if want != nil {
				history = history[:len(history)-1]
			}
		}
	}
}

// randomDDL returns a statement for any server, and a SHARD BY clause to append to it or "".
func randomDDL(rng *rand.Rand) (sql, clause string) {
	pick := func(list ...string) string { return list[rng.IntN(len(list))] }
	table := func() string { return pick("p", "q", "r") }
	column := func() string { return pick("a", "b", "c") }
	key := func() string {
		return pick("", "", "CONSTRAINT k1 ", "CONSTRAINT k2 ") + "FOREIGN KEY (" + column() + ") REFERENCES " +
			table() + " (id)" + pick("", " ON DELETE CASCADE", " ON DELETE SET NULL")
	}
	switch rng.IntN(12) {
	case 0, 1, 2, 3:
		keys := pick("", "", ", "+key(), ", "+key()+", "+key(), ", KEY (a, b), "+key())
		return "CREATE TABLE " + table() + " (id INT PRIMARY KEY, a INT, b INT, c INT" + keys + ")",
			pick("", " SHARD BY (id)", " SHARD BY (id)", " SHARD BY (a)", " SHARD BY REFERENCE")
	case 4, 5, 6:
		return "ALTER TABLE " + table() + " ADD " + key(), ""
	case 7:
		name := table()
		return "ALTER TABLE " + name + " DROP FOREIGN KEY " + pick("k1", "k2", name+"_ibfk_1"), ""
	case 8:
		return "CREATE INDEX " + pick("i", "j") + " ON " + table() + " (" + column() + ", id)", ""
	case 9:
		return pick("DROP TABLE ", "TRUNCATE ") + table(), ""
	case 10:
		return "ALTER TABLE " + table() + pick(" MODIFY b BIGINT", " MODIFY b INT", " DROP c", " MODIFY id BIGINT"), ""
	}
	return "RENAME TABLE p TO tmp, q TO p, tmp TO q", ""
}

type server struct {
	t    *testing.T
	conn *client.Conn
}

func (s server) exec(database, sql string) error {
	if database != "" {
		s.must("", "USE "+database)
	}
	_, _, err := s.conn.QueryAll(s.t.Context(), sql)
	return err
}

func (s server) must(database, sql string) {
	s.t.Helper()
	if err := s.exec(database, sql); err != nil {
		s.t.Fatalf("%s: %v", sql, err)
	}
}

func (s server) tables(database string) map[string]*catalog.Table {
	query := func(sql string, row func([]string)) error {
		_, rows, err := s.conn.QueryAll(s.t.Context(), sql)
		for _, values := range rows {
			var fields []string
			for _, v := range values {
				fields = append(fields, string(v))
			}
			row(fields)
		}
		return err
	}
	tables, err := infoschema.Reader{DBName: database, Query: query}.Definitions(s.conn.IsMariaDB(), nil)
	if err != nil {
		s.t.Fatal(err)
	}
	return tables
}

// runPlanned applies a statement to the database shop as a gateway would. It returns the text that
// the server has accepted.
func (s server) runPlanned(c *cluster, sql string) (string, error) {
	shard := &catalog.Shard{Properties: c.Catalog.Database("shop").Properties, Tables: s.tables("shop")}
	c.Catalog = catalog.New(0, append(c.Catalog.Databases(), catalog.Merge("shop", shard))...)
	before := c.Schema
	change, err := c.run(sql)
	if err == nil {
		err = s.exec("shop", string(change.SQL))
	}
	if err != nil {
		if errno.Of(err) == 0 {
			s.t.Errorf("%s: no server has the error %v", sql, err)
		}
		c.Schema = before
		return "", err
	}
	s.must("", "SET foreign_key_checks = 0")
	for _, conversion := range change.Conversions {
		s.must("", conversion.SQL)
	}
	s.must("", "SET foreign_key_checks = 1")
	return string(change.SQL), nil
}

// keysOf describes the foreign keys of tables, and the columns of their indexes. It adds the remote
// keys of c unless that is nil. A conversion can rename an index, so it leaves out those names.
func keysOf(c *cluster, tables map[string]*catalog.Table, withIndexes bool) string {
	var out []string
	for _, name := range slices.Sorted(maps.Keys(tables)) {
		var parts []string
		for _, index := range tables[name].Indexes {
			if withIndexes {
				parts = append(parts, index.UnnamedSQL())
			}
		}
		keys := slices.Clone(tables[name].ForeignKeys)
		if c != nil {
			for _, k := range c.VSchema.Database("shop").Resolve(name).ForeignKeys {
				keys = append(keys, k.ForeignKey)
			}
		}
		for _, k := range keys {
			parts = append(parts, fmt.Sprint(k))
		}
		slices.Sort(parts)
		out = append(out, name+": "+strings.Join(parts, ", "))
	}
	return strings.Join(out, "\n      ")
}
