package gateway

import (
	"cmp"
	"fmt"
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// inexactCascades checks that the gateway refuses a cascade or a row move whose statements would
// store other values than InnoDB does, or fail where it does not. No handler may hide the refusal.
func (b *fixture) inexactCascades(t *testing.T) {
	const (
		dayOfInstant = ", v timestamp NULL, g date AS (DATE(v)) STORED"
		dayOfText    = ", v varchar(10), g date AS (CAST(v AS DATE)) STORED"
		lateEvening  = "'2020-01-01 23:00:00'"
		wideEnum     = "enum('a', 'b') CHARSET utf16"
		zerosEnum    = "enum('a', '＋００００') CHARSET utf8mb4 COLLATE utf8mb4_unicode_ci"
	)
	for _, test := range []struct {
		name          string
		parent, child string // the types of the key
		old           string // its value
		others, v     string // further definitions of the child, and the value of its column v
		write         string
		isMySQLOnly   bool
		want          errcode.Code // if it is not errcode.Unsupported
	}{
		{name: "lost space", parent: "varchar(5)", child: "char(5)", old: "'a'", write: "UPDATE origin SET k = 'b '"},
		{name: "added spaces", parent: "char(2)", child: "varchar(2)", old: "'ab'", write: "UPDATE origin SET k = 'b'"},
		{name: "shorter ENUM", parent: "enum('a', 'b')", child: "enum('a')", old: "'a'",
			write: "UPDATE origin SET k = 'b'"},
		{name: "shorter SET", parent: "set('a', 'b')", child: "set('a')", old: "'a'",
			write: "UPDATE origin SET k = 'b'"},
		{name: "shorter BIT", parent: "bit(8)", child: "bit(4)", old: "1", write: "UPDATE origin SET k = 200"},
		{name: "fewer decimals", parent: "decimal(5,2)", child: "decimal(5,1)", old: "0",
			write: "UPDATE origin SET k = 1.25"},
		{name: "wide ENUM", parent: wideEnum, child: wideEnum, old: "'a'", write: "UPDATE origin SET k = 'bad'"},
		{name: "member that equals zeros", parent: zerosEnum, child: zerosEnum, old: "'a'",
			write: "UPDATE origin SET k = 'bad'"},
		{name: "other time zone", others: dayOfInstant, v: lateEvening, write: "UPDATE origin SET k = 2"},
		{name: "other time zone, row by row", others: dayOfInstant + ", UNIQUE (k)", v: lateEvening,
			write: "UPDATE origin SET k = 2"},
		{name: "other SQL mode", others: dayOfText, v: "'2020-02-31'", write: "DELETE FROM origin"},
		{name: "other SQL mode in a move", others: dayOfText, v: "'2020-02-31'",
			write: "UPDATE copied SET id = 1", want: errcode.RowMove},
		{name: "failing generated column", others: ", v varchar(9), g int AS (v) STORED", v: "'12abc'",
			write: "DELETE FROM origin"},
		{name: "failing CHECK", others: ", v varchar(9), CHECK (v > 0)", v: "'12abc'",
			write: "UPDATE origin SET k = 2", isMySQLOnly: true},
	} {
		if test.isMySQLOnly && b.flavor != servers.MySQL {
			continue
		}
		t.Run(test.name, func(t *testing.T) {
			c, old := b.dial(t, "fk"), cmp.Or(test.old, "1")
			defer expectAll(t, c, "DROP TABLE copied, origin", "DROP PROCEDURE tries")
			expectAll(t, c, "SET NAMES utf8mb4, sql_mode = '', time_zone = '+00:00'",
				fmt.Sprintf("CREATE TABLE origin (id int PRIMARY KEY, k %s UNIQUE) SHARD BY (id)",
					cmp.Or(test.parent, "int")),
				fmt.Sprintf("CREATE TABLE copied (id int PRIMARY KEY, k %s%s, FOREIGN KEY (k) REFERENCES origin (k) "+
					"ON UPDATE CASCADE ON DELETE SET NULL) SHARD BY (id)",
					cmp.Or(test.child, "int"), cmp.Or(test.others, ", v int")),
				"INSERT INTO origin VALUES (1, "+old+")",
				fmt.Sprintf("INSERT INTO copied (id, k, v) VALUES (4, %s, %s)", old, cmp.Or(test.v, "0")),
				"CREATE PROCEDURE tries() BEGIN DECLARE CONTINUE HANDLER FOR SQLWARNING, SQLEXCEPTION DO 0; "+
					test.write+"; END",
				"SET time_zone = '+05:00'")
			const contents = "SELECT * FROM origin JOIN copied USING (k)"
			before := runLine(c, contents)
			for _, sql := range []string{test.write, "CALL tries()"} {
				expectCode(t, c, sql, cmp.Or(test.want, errcode.Unsupported))
				if after := runLine(c, contents); after != before {
					t.Errorf("%s has changed\n%sto\n%s", sql, before, after)
				}
			}
		})
	}
}
