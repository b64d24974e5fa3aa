package placement

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// doubtfulRows are tables with one row that was valid when it was written, but fails some check of
// a strict session. Each has the last column of the table, its value, and the table's engine.
var doubtfulRows = []struct{ column, value, engine string }{
	{"g INT AS (10 DIV q) VIRTUAL", "DEFAULT", "InnoDB"},
	{"g INT AS (10 DIV q) VIRTUAL, KEY (g)", "DEFAULT", "InnoDB"},
	{"g INT AS (10 DIV q) STORED", "DEFAULT", "InnoDB"},
	{"g DATE", "'0000-00-00'", "InnoDB"},
	{"g DATE", "'0000-00-00'", "MyISAM"},
}

var rowAlterations = []string{
	"ADD INDEX (v)", "ADD INDEX (g)", "ADD INDEX (v), ALGORITHM = COPY", "ADD FULLTEXT (s)", "ADD n INT FIRST",
	"ADD n INT DEFAULT 1, ADD INDEX (v)", "ADD n JSON NOT NULL", "DROP v", "DROP id", "MODIFY v BIGINT",
	"MODIFY s VARCHAR(20)", "MODIFY s VARCHAR(300)", "MODIFY v INT AFTER s", "RENAME COLUMN v TO w",
	"ALTER v SET DEFAULT 1", "DROP PRIMARY KEY", "DROP INDEX k", "FORCE", "ENGINE = InnoDB", "ENGINE = MyISAM",
	"ROW_FORMAT = DYNAMIC", "COMMENT = 'x'", "CHARSET = latin1", "ORDER BY v",
	"PARTITION BY HASH (id) PARTITIONS 2",
}

// TestRowsAtRisk checks that whenever a row makes an ALTER TABLE fail, Plan has said that it can,
// and the statement's trial fails too.
func TestRowsAtRisk(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, started *servers.Server) {
		conn, err := client.Dial(t.Context(), client.Config{Network: "unix", Addr: started.Socket, User: "root"})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		s := server{t, conn}
		s.must("", "CREATE DATABASE shop")
		failures := 0
		for _, row := range doubtfulRows {
			for _, clauses := range rowAlterations {
				s.must("shop", "DROP TABLE IF EXISTS t")
				s.must("", "SET sql_mode = ''")
				s.must("", "CREATE TABLE t (id INT PRIMARY KEY, q INT, v INT, s VARCHAR(10), KEY k (s), "+
					row.column+") ENGINE = "+row.engine)
				s.must("", "INSERT INTO t VALUES (1, 0, 1, 'a', "+row.value+")")
				fails, isPredicted := s.alterRows("ALTER TABLE t " + clauses)
				if fails {
					failures++
				}
				if fails && !isPredicted {
					t.Errorf("%s with %s, %s: a row fails the statement unexpectedly", row.engine, row.column, clauses)
				}
			}
		}
		if failures == 0 {
			t.Error("no row has made a statement fail")
		}
	})
}

// alterRows runs an ALTER TABLE of shop.t. fails is true if it fails only because of a row.
func (s server) alterRows(sql string) (fails, isPredicted bool) {
	c := newCluster(s.t, s.conn.ServerVersion(), "")
	shard := &catalog.Shard{Properties: c.Catalog.Database("shop").Properties, Tables: s.tables("shop")}
	c.Catalog = catalog.New(0, append(c.Catalog.Databases(), catalog.Merge("shop", shard))...)
	tree, err := parse.Parse([]byte(sql), c.Mode)
	if err != nil {
		s.t.Fatal(err)
	}
	x := ddl.Of(tree)
	rows := rowsAtRisk(c.Schema, Statement{SQL: []byte(sql), Tree: x, Database: "shop"}, []byte(sql))

	_, shown, err := s.conn.QueryAll(s.t.Context(), "SHOW CREATE TABLE t")
	if err != nil {
		s.t.Fatal(err)
	}
	def, err := ddl.ParseDefinition(shown[0][1].String())
	if err != nil {
		s.t.Fatal(err)
	}
	trial := ddl.TrialOf(parse.NewSource([]byte(sql), c.Mode), x, true)
	s.must("", trial.CreateSQL(def))
	s.must("", trial.FillSQL(def))
	s.must("", "SET sql_mode = 'TRADITIONAL'")
	trialFails := trial.AlterSQL(def) != "" && s.exec("", trial.AlterSQL(def)) != nil
	s.must("", "DROP TEMPORARY TABLE "+ddl.TrialTable)

	if s.exec("", sql) == nil {
		return false, false
	}
	s.must("", "TRUNCATE t") // DELETE would evaluate a virtual column
	return s.exec("", sql) == nil, rows.Kind != vindex.DestNone && trial.ReadsRows() && trialFails
}
