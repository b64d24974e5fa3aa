package session

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// execute runs a prepared statement with one integer for each of its parameters.
func execute(t *testing.T, st *client.Stmt) error {
	param := wire.Param{Type: wire.TypeLong, Raw: []byte{7, 0, 0, 0}}
	rows, err := st.Execute(t.Context(), slices.Repeat([]wire.Param{param}, len(st.Params))...)
	if err != nil {
		return err
	}
	return rows.Close()
}

func mustPrepare(t *testing.T, c *client.Conn, sql string) *client.Stmt {
	t.Helper()
	st, err := c.Prepare(t.Context(), sql)
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return st
}

func TestStatementsAreParsedOnce(t *testing.T) {
	addr, _, shared := startGateway(t, fakeServer)
	c := mustDial(t, addr, "sharded")
	expect := func(what string, want uint64) {
		t.Helper()
		if got := shared.parses.Swap(0); got != want {
			t.Errorf("%s: parsed %d times, want %d", what, got, want)
		}
	}
	for _, test := range []struct {
		sql         string
		first, next uint64 // parses in the first and the second run
	}{
		{"SELECT c FROM t WHERE id = 1", 1, 0},
		{"SELECT c FROM t", 1, 0},
		{"SELECT c FROM t WHERE id = 'x'", 1, 1}, // the value needs a second plan, from the same tree
		{"BEGIN", 1, 0},
		{"COMMIT", 1, 0},
		{"SET @a = 1", 1, 1},
		{"SHOW TABLES", 1, 1},
		{"DROP TABLE plain.t", 1, 1},
		{"PREPARE s FROM 'SELECT c FROM t WHERE id = ? AND 1'", 2, 2}, // PREPARE and its body
		{"EXECUTE s USING @a", 3, 1},                                  // its types and its plan are kept
		{"SELECT CONNECTION_ID()", 2, 2},                              // the rewritten text is new
	} {
		for _, want := range []uint64{test.first, test.next} {
			if errno := runStatements(t, c, test.sql); errno != 0 {
				t.Fatalf("%s: error %d", test.sql, errno)
			}
			expect(test.sql, want)
		}
	}

	st := mustPrepare(t, c, "SELECT c FROM t WHERE id = ?")
	expect("preparing", 1)
	for _, test := range []struct {
		newCatalog bool
		want       uint64
	}{{false, 0}, {true, 1}, {false, 0}} {
		if test.newCatalog {
			shared.Targets.SetCatalog(catalog.New(1, catalog.Merge("plain", new(catalog.Shard))))
		}
		if err := execute(t, st); err != nil {
			t.Fatal(err)
		}
		expect("executing", test.want)
	}
}

// The count above is complete only if nothing bypasses Session.parse. The exceptions are texts
// for a shard: a write in a transaction, which the redo log must judge, and a statement that runs
// as a definer, whose names must be qualified.
func TestOneCallOfTheParser(t *testing.T) {
	var callers []string
	for _, pattern := range []string{"*.go", "../backend/*.go", "../prepared/*.go"} {
		files, err := filepath.Glob(pattern)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range files {
			source, err := os.ReadFile(name)
			if err != nil {
				t.Fatal(err)
			}
			if !strings.HasSuffix(name, "_test.go") {
				for range bytes.Count(source, []byte("parse.Parse(")) {
					callers = append(callers, name)
				}
			}
		}
	}
	if want := "compile.go ../backend/definercall.go ../backend/replay.go"; strings.Join(callers, " ") != want {
		t.Errorf("parse.Parse is called in %v, want only %s", callers, want)
	}
}
