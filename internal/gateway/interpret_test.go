package gateway

import (
	"os"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// TestStoredCode checks the procedures, functions and triggers that gateways run.
func TestStoredCode(t *testing.T) {
	forEachFlavor(t, func(t *testing.T, flavor string) {
		if flavor != "mysql" {
			testenv.Require(t, testenv.Full)
		}
		keyspace := keyspaceLayout{name: "code", vschema: `{"sharded": true}`, shards: []string{"-80", "80-"}}
		b := newFixtureOn(t, flavor, layout{servers: 2, keyspaces: []keyspaceLayout{keyspace}}, func(*Config) {})
		t.Run("script", b.storedCodeScript)
		t.Run("other databases", b.codeFromOtherDatabases)
		t.Run("functions of a compact database", b.functionsOfCompactDatabase)
		t.Run("another keyspace", b.codeOfOtherKeyspace)
		t.Run("writes of metadata", b.writesOfMetadata)
		t.Run("sequence of another database", b.sequenceOfOtherDatabase)
		t.Run("repeated keys", b.codeOnRepeatedKeys)
		t.Run("old snapshot", b.codeInOldSnapshot)
		t.Run("locks of functions", b.functionsLockInWrites)
		t.Run("digests", b.digestsOfDefiner)
	})
}

// storedCodeScript runs testdata/storedcode.sql on a single server and through the gateway. The
// response to each statement must match, and so must the tables of its section afterwards. A line
// that starts with spaces continues the statement. A statement can start with @mysql or @mariadb,
// with a command of runLine, and with:
//
//	@section NAME  begins a subtest; the gate runs only the first
//	@refused       runs it only on the gateway, which must refuse it and change nothing
//	@uncompared    alone on a line, stops comparing the tables that exist, which hold the time
func (b *fixture) storedCodeScript(t *testing.T) {
	script, err := os.ReadFile("testdata/storedcode.sql")
	if err != nil {
		t.Fatal(err)
	}
	addr := borrowServer(t, b.flavor).Addr
	// The collation of a database is that of its variables.
	_, rows, err := b.dial(t, "code").QueryAll(t.Context(), "SELECT @@collation_database")
	if err != nil {
		t.Fatal(err)
	}
	expectAll(t, connect(t, addr, ""), "CREATE DATABASE code COLLATE "+rows[0][0].String())
	for i, section := range strings.Split(strings.ReplaceAll(string(script), "\n ", " "), "\n@section ")[1:] {
		name, body, _ := strings.Cut(section, "\n")
		t.Run(name, func(t *testing.T) {
			if i > 0 {
				testenv.Require(t, testenv.Full)
			}
			pair := &keyPair{t: t, single: connect(t, addr, "code"), gateway: connect(t, b.addr, "code")}
			for line := range strings.SplitSeq(body, "\n") {
				pair.runCodeLine(strings.TrimPrefix(line, "@"+b.flavor+" "))
			}
		})
	}
}

func (p *keyPair) runCodeLine(line string) {
	isOtherFlavor := strings.HasPrefix(line, "@mysql ") || strings.HasPrefix(line, "@mariadb ")
	refused, isRefused := strings.CutPrefix(line, "@refused ")
	switch {
	case line == "" || isOtherFlavor || strings.HasPrefix(line, "--"):
	case line == "@uncompared":
		p.tables = nil
	case strings.HasPrefix(line, "CREATE"):
		p.runLine(line)
	case isRefused:
		expectAll(p.t, p.gateway, "1235 "+refused)
		p.compareTables(line)
	default:
		want, got := withoutUnusedColumns(runLine(p.single, line)), withoutUnusedColumns(runLine(p.gateway, line))
		if got != want {
			got += runLine(p.gateway, "SHOW WARNINGS")
		}
		p.compare(line, want, got)
		// Reading the tables would replace the warnings and counts that the next line may ask for.
		if !strings.HasSuffix(line, "/* and */") {
			p.compareTables(line)
		}
	}
}

// withoutUnusedColumns removes the column names from a response that has only those and an error.
// Drivers report just the error.
func withoutUnusedColumns(response string) string {
	_, rest, _ := strings.Cut(response, "\n")
	if strings.HasPrefix(rest, "error ") && !strings.HasPrefix(response, "ok ") {
		return rest
	}
	return response
}
