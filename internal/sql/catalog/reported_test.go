package catalog_test

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestReportedType(t *testing.T) {
	for sql, isGenuine := range map[string]bool{
		"": true, "bigint(20) unsigned zerofill": true, "decimal(10,2)": true, "char(10) array": true,
		`enum('it''s','a\\','\n','(é, ',x'ff','')`: true, "varchar(9) /*M!100301 COMPRESSED*/": true,
		"time(3) /* mariadb-5.3 */": true, "set('\xff')": true,
		"int, x int": false, "int) SELECT 1": false, "int -- ": false, "int /*": false, `enum('\','')`: false,
		"int DEFAULT (f())": false, "int\n": false, "int /*! -- */": false, "int /*!50100 -- */": false,
	} {
		if got := catalog.ReportedType(sql, "").SQL; (got == sql) != isGenuine {
			t.Errorf("%q has become %q", sql, got)
		}
	}
}

func TestReportedExpression(t *testing.T) {
	const refused = value.Malformed + "()"
	for sql, want := range map[string]string{
		"-1.5e-7": "", "'a, (select'": "", "concat(`select`,_utf8mb4'\\\\',`t`.`a`)": "", "nextval(`d`.`s`)": "",
		"oracle_schema.concat(\"a\",'b')": "", "(`a` - -(1))": "", `concat('it\'s','\\')`: `concat('it''s','\\')`,
		"(SELECT 1)": refused, "1 IN (TABLE t)": refused, "1) OR (1": refused, "(1": refused, "1, 2": refused,
		"d.f()": refused, "`d` . `f` ()": refused, "1 -- ": refused, "1 /*!99999 , 2 */": refused, "'": refused,
		"'a' /*M! , 2 */ 'b'": refused, `"\", 2 -- "`: refused, "1; DO 2": refused,
		"setval(d.s, 1)": refused, "`d`.`f` `a`": refused, "(\xa0SELECT\xa0f())": refused, "`t`.`a` is null": "",
	} {
		if want == "" {
			want = sql
		}
		if got := catalog.ReportedExpression(sql); got != want {
			t.Errorf("%s has become %s, want %s", sql, got, want)
		}
	}
}

func TestParseViewQuery(t *testing.T) {
	for sql, isGenuine := range map[string]bool{
		"select /*+ NO_BNL() */ _utf8mb4'\"\\'' AS `\"` from `t`": true,

		"select 1 /*!80407 + f() */": false, "select 1 AS \"\\\" union select f() -- \"": false,
		"select 'a' \"\\\", f() -- \"": false,
	} {
		if _, err := catalog.ParseViewQuery([]byte(sql), parse.Mode{}); (err == nil) != isGenuine {
			t.Errorf("%s: %v", sql, err)
		}
	}
}
