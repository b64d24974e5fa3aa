package routineddl

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

var mariaDB = parse.Mode{MariaDB: true, Version: 101119}

func TestDivide(t *testing.T) {
	older := parse.Mode{MariaDB: true, Version: 100600}
	const refused, leftToServer = "refused", "|"
	for sql, want := range map[string]string{
		"DROP PROCEDURE db.p": "DROP|PROCEDURE db.p",
		"/*!50003 CREATE*/ /*!50020 DEFINER=CURRENT_USER*/ PROCEDURE p() DO 1": "CREATE|/*!50003 */ /*!50020 */ " +
			"PROCEDURE p() DO 1",
		"create or replace procedure p() do 1":                               "CREATE OR REPLACE|procedure p() do 1",
		"DROP TABLE p":                                                       leftToServer,
		"DROP PROCEDURE other.p":                                             leftToServer,
		"DROP PROCEDURE /*M!101100 other. */ p":                              leftToServer,
		"CREATE DEFINER=root PROCEDURE p() DO 1":                             leftToServer,
		"CREATE /*M!101100 OR REPLACE */ PROCEDURE p() DO 1":                 leftToServer,
		"ALTER FUNCTION f SQL SECURITY INVOKER":                              refused,
		"CREATE FUNCTION f() RETURNS INT sql security /**/ invoker RETURN 1": refused,
		// In the character set gbk, the backslash is the second byte of a character.
		"CREATE FUNCTION f() RETURNS INT COMMENT '\xbf\\' SQL SECURITY INVOKER RETURN 1 -- '":  refused,
		"CREATE PACKAGE BODY k SQL SECURITY INVOKER AS FUNCTION f RETURN INT DETERMINISTIC AS": refused,
	} {
		verb, rest, err := session{database: "db", mode: mariaDB}.divide([]byte(sql), &older)
		got := verb + "|" + strings.Join(strings.Fields(string(rest)), " ")
		if err != nil {
			got = refused
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", sql, got, want)
		}
	}
}

func TestDivideLeavesUnreadableSettingsToTheServer(t *testing.T) {
	for _, s := range []session{{charset: "gbk"}, {charset: "utf8mb4", sqlMode: "ANSI_QUOTES,MSSQL"}} {
		s.database, s.mode = "db", mariaDB
		if verb, _, err := s.divide([]byte("DROP PROCEDURE p"), nil); verb != "" || err != nil {
			t.Errorf("with %+v: verb %q, %v", s, verb, err)
		}
	}
}

func FuzzDivide(f *testing.F) {
	f.Add("CREATE OR REPLACE DEFINER = CURRENT_USER() FUNCTION db.f() RETURNS INT RETURN 1")
	f.Add("/*!50003 DROP*/ PACKAGE BODY IF EXISTS k")
	f.Fuzz(func(t *testing.T, sql string) {
		verb, rest, err := session{database: "db", mode: mariaDB}.divide([]byte(sql), nil)
		if err != nil || verb == "" {
			return
		}
		x := Header([]byte(verb+" "+string(rest)), mariaDB)
		if x != nil && !hasSameNeeds(x, Header([]byte(sql), mariaDB)) {
			t.Errorf("%q has become %s %q", sql, verb, rest)
		}
	})
}
