package variables

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestSystemVars(t *testing.T) {
	var v SystemVars
	table := NewSettingsTable()
	if table.Intern(&v) != nil {
		t.Error("default settings must intern to nil")
	}
	v.Set("time_zone", "'+01:00'")
	v.Set("autocommit", "0")
	before := v
	if got, want := v.SQL(),
		"SET NAMES utf8mb4 COLLATE utf8mb4_general_ci, SESSION autocommit = 0, SESSION time_zone = '+01:00'"; got !=
		want {
		t.Errorf("got %s, want %s", got, want)
	}
	a := table.Intern(&v)
	w := SystemVars{}
	w.Set("autocommit", "0")
	w.Set("time_zone", "'+01:00'")
	if table.Intern(&w) != a {
		t.Error("equal settings have different pointers")
	}
	v.Set("time_zone", "")
	if before.Value("time_zone") != "'+01:00'" {
		t.Error("a copy changes with its original")
	}
	if got, want := before.ChangeSQL(&v),
		"SET SESSION time_zone = DEFAULT, NAMES utf8mb4 COLLATE utf8mb4_general_ci, SESSION autocommit = 0"; got !=
		want {
		t.Errorf("the change is %s, want %s", got, want)
	}
	v.Set("character_set_results", "NULL")
	v.SetNames("NAMES 'latin1'")
	if got, want := v.SQL(), "SET NAMES 'latin1', SESSION autocommit = 0"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	v.Set("autocommit", "")
	v.SetNames("")
	if table.Intern(&v) != nil {
		t.Error("settings restored to their defaults must intern to nil")
	}
}

// parseSet parses a SET statement.
func parseSet(t *testing.T, sql string) *parse.SetStmt {
	t.Helper()
	stmt, err := parse.Parse([]byte(sql), parse.Mode{})
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return stmt.(*parse.SetStmt)
}

func TestHandshakeNames(t *testing.T) {
	for _, c := range []struct {
		id      uint16
		mariaDB bool
		want    string
	}{
		{0, false, ""}, {45, true, ""}, {8, false, "NAMES 'latin1' COLLATE 'latin1_swedish_ci'"},
		{33, true, "NAMES 'utf8mb3' COLLATE 'utf8mb3_general_ci'"},
		{255, false, "NAMES 'utf8mb4'"}, {255, true, ""},
		{278, false, "NAMES 'utf8mb4' COLLATE 'utf8mb4_0900_as_cs'"}, // from COM_CHANGE_USER
	} {
		if got := HandshakeNames(c.id, c.mariaDB); got != c.want {
			t.Errorf("id %d, mariadb %v: %q, want %q", c.id, c.mariaDB, got, c.want)
		}
	}
}

// A character set that the gateway cannot parse safely is rejected in every spelling that a server
// would accept.
func TestNamesClause(t *testing.T) {
	for sql, want := range map[string]string{
		"SET NAMES utf8mb4": "NAMES 'utf8mb4'",
		"SET NAMES 'latin1' COLLATE 'latin1_german1_ci'": "NAMES 'latin1' COLLATE 'latin1_german1_ci'",
		"SET NAMES DEFAULT":               "",
		`SET NAMES utf8mb4 COLLATE 'x\\'`: "NAMES 'utf8mb4' COLLATE 'x'",
		"SET CHARACTER SET utf8mb4":       "NAMES 'utf8mb4'",
	} {
		if got := NamesClause(parseSet(t, sql)); got != want {
			t.Errorf("%s: %q, want %q", sql, got, want)
		}
	}
}

func TestConstantText(t *testing.T) {
	for value, want := range map[string]string{
		"1": "1", "-5": "-5", "'x'": "'x'", "ON": "ON", "utf8mb4": "utf8mb4", "DEFAULT": "", "1 + 1": "no",
		"CONCAT('a', 'b')": "no", "@a": "no", `'x\\'`: "no", "`x\\`": "no",
	} {
		sql := "SET x = " + value
		got, ok := ConstantText(parseSet(t, sql).Items[0].Value, []byte(sql))
		if !ok {
			got = "no"
		}
		if got != want {
			t.Errorf("%s: %q, want %q", sql, got, want)
		}
	}
}

func TestCheckStatementSet(t *testing.T) {
	for sql, refused := range map[string]bool{
		"SET STATEMENT max_statement_time = 5 FOR SELECT 1":          false,
		"SET STATEMENT max_statement_time = -5, x = ON FOR SELECT 1": false,
		"SET STATEMENT x = y FOR SELECT 1":                           true,
		"SET STATEMENT x = 1 + 1 FOR SELECT 1":                       true,
		"SET x = 1 + 1":                                              false,
	} {
		stmt, err := parse.Parse([]byte(sql), parse.Mode{MariaDB: true})
		if err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
		if err := CheckStatementSet(stmt); (err != nil) != refused {
			t.Errorf("%s: %v", sql, err)
		}
	}
}

func TestParseBool(t *testing.T) {
	for v, want := range map[string]bool{
		"1": true, "on": true, "'ON'": true, "TRUE": true, "": true, "0": false, "\"off\"": false, "False": false,
	} {
		if got, err := ParseBool("autocommit", v); got != want || err != nil {
			t.Errorf("%s: %v, %v", v, got, err)
		}
	}
	if _, err := ParseBool("autocommit", "2"); err == nil {
		t.Error("2 was accepted as a boolean")
	}
}

func TestWithSQLMode(t *testing.T) {
	before := parse.Mode{MariaDB: true, Version: 101119, IgnoreSpace: true}
	want := parse.Mode{MariaDB: true, Version: 101119, ANSIQuotes: true, NoBackslashEscapes: true}
	if got := before.WithSQLMode("STRICT_TRANS_TABLES,ansi_quotes,NO_BACKSLASH_ESCAPES"); got != want {
		t.Errorf("%+v, want %+v", got, want)
	}
}

func TestSetTransaction(t *testing.T) {
	var v SystemVars
	v.SetTransaction([]string{"ISOLATION LEVEL READ COMMITTED", "READ ONLY"}, true)
	if v.Value("tx_isolation") != "'READ-COMMITTED'" || v.Value("tx_read_only") != "1" {
		t.Errorf("%s", v.SQL())
	}
	v = SystemVars{}
	v.SetTransaction([]string{"READ WRITE", "ISOLATION LEVEL SERIALIZABLE"}, false)
	if v.Value("transaction_isolation") != "'SERIALIZABLE'" || v.Value("transaction_read_only") != "0" {
		t.Errorf("%s", v.SQL())
	}
}

func TestLastNameOfIsolationWins(t *testing.T) {
	var v SystemVars
	v.Set("tx_isolation", "'READ-COMMITTED'")
	v.Set("transaction_isolation", "'REPEATABLE-READ'")
	if strings.Contains(v.SQL(), "COMMITTED") || v.isolation() != "REPEATABLE-READ" {
		t.Errorf("the gateway expects %s after %s", v.isolation(), v.SQL())
	}
}

func TestSettingsDescribeTheirEffect(t *testing.T) {
	for _, test := range []struct {
		names, variable, value string
		want                   pool.Settings
	}{
		{baseNames, "sql_mode", "''", pool.Settings{}},
		{"NAMES 'UTF8MB3' COLLATE 'utf8mb3_bin'", "", "", pool.Settings{ClientCharset: "utf8mb3"}},
		{"NAMES 'latin1'", "autocommit", "0", pool.Settings{NonUTF8Client: true, ClientCharset: "latin1"}},
		{
			"NAMES 'koi8r'", "collation_connection", "'latin1_bin'",
			pool.Settings{NonUTF8Client: true, ClientCharset: "koi8r", ConvertsStrings: true},
		},
		{
			"NAMES 'latin1'", "character_set_client", "utf8mb4",
			pool.Settings{ClientCharset: "utf8mb4", ConvertsStrings: true},
		},
		{
			"NAMES utf8mb4", "character_set_client", "'latin1'",
			pool.Settings{NonUTF8Client: true, ClientCharset: "latin1", ConvertsStrings: true},
		},
		{"", "timestamp", "5", pool.Settings{SetsTimestamp: true}},
		{"", "transaction_isolation", "'serializable'", pool.Settings{Isolation: "SERIALIZABLE"}},
		{"", "tx_isolation", "3", pool.Settings{Isolation: "SERIALIZABLE"}},
		{"", "tx_isolation", "'READ-COMMITTED'", pool.Settings{Isolation: "READ-COMMITTED"}},
		{"", "default_master_connection", "'SERIALIZABLE, SESSION timestamp = 1'", pool.Settings{}},
	} {
		var v SystemVars
		v.SetNames(test.names)
		v.Set(test.variable, test.value)
		got := *NewSettingsTable().Intern(&v)
		test.want.SQL, test.want.Key = got.SQL, got.Key
		if got != test.want {
			t.Errorf("got %+v, want %+v", got, test.want)
		}
	}
}
