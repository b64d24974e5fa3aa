package querylog

import (
	"errors"
	"slices"
	"strings"
	"testing"
)

const (
	mysqlGeneral = "/usr/sbin/mysqld, Version: 8.4.0 (MySQL Community Server - GPL). started with:\n" +
		"Tcp port: 3306  Unix socket: /run/mysqld.sock\n" +
		"Time                 Id Command    Argument\n" +
		"2026-01-02T03:04:05.000001Z\t    8 Connect\tapp@localhost on shop using TCP/IP\n" +
		"2026-01-02T03:04:05.000002Z\t    9 Connect\tapp@localhost on  using Socket\n" +
		"2026-01-02T03:04:05.000003Z\t    8 Query\tSELECT 1\nFROM t\n" +
		"2026-01-02T03:04:05.000004Z\t    9 Prepare\tSELECT ?\n" +
		"2026-01-02T03:04:05.000005Z\t    9 Execute\tSELECT 2\n" +
		"2026-01-02T03:04:05.000006Z\t    9 Init DB\twiki\n" +
		"2026-01-02T03:04:05.000007Z\t    9 Query\tSELECT 3\n" +
		"2026-01-02T03:04:05.000008Z\t    8 Quit\t\n"
	mariaDBGeneral = "260102  3:04:05\t     8 Connect\tapp@localhost on shop using TCP/IP\n" +
		"\t\t     8 Query\tSELECT 1\n" +
		"\t\t     8 Query\tUSE `wiki`\n" +
		"260102 13:04:06\t     8 Query\tSELECT 2"
	slow = "# Time: 2026-01-02T03:04:05.000001Z\n# User@Host: app[app] @ localhost []  Id:     8\n" +
		"# Query_time: 0.1  Lock_time: 0.0 Rows_sent: 1  Rows_examined: 1\n" +
		"use shop;\nSET timestamp=1767323045;\nSELECT 1\n# a comment\nFROM t;\n" +
		"# User@Host: app[app] @ localhost []\nSET timestamp=1767323045;\n# administrator command: Quit;\n" +
		"# User@Host: app[app] @ localhost []\n# Thread_id: 9  Schema: wiki  QC_hit: No\n" +
		"SET insert_id=4,timestamp=1767323046;\nSELECT 2;\n"
)

func TestRead(t *testing.T) {
	long := "\t\t     8 Query\tSELECT '" + strings.Repeat("x", 3*MaxStatement) + "'\n"
	for _, c := range []struct {
		log     string
		want    []string
		tooLong int
		err     error
	}{
		{log: mysqlGeneral, want: []string{"shop: SELECT 1\nFROM t", ": SELECT 2", "wiki: SELECT 3"}},
		{log: mariaDBGeneral, want: []string{"shop: SELECT 1", "wiki: SELECT 2"}},
		{log: long + mariaDBGeneral, want: []string{"shop: SELECT 1", "wiki: SELECT 2"}, tooLong: 1},
		{log: slow, want: []string{"shop: SELECT 1\n# a comment\nFROM t", "wiki: SELECT 2"}},
		{log: "SELECT 1;\n", err: ErrFormat},
	} {
		var got []string
		tooLong, err := Read(strings.NewReader(c.log), func(e Entry) error {
			got = append(got, e.Database+": "+string(e.SQL))
			return nil
		})
		if !slices.Equal(got, c.want) || tooLong != c.tooLong || !errors.Is(err, c.err) {
			t.Errorf("%.60q: got %q, %d too long, %v; want %q", c.log, got, tooLong, err, c.want)
		}
	}
}

func FuzzRead(f *testing.F) {
	for _, log := range []string{mysqlGeneral, mariaDBGeneral, slow} {
		f.Add(log)
	}
	f.Fuzz(func(t *testing.T, log string) {
		_, err := Read(strings.NewReader(log), func(e Entry) error {
			if len(e.SQL) == 0 || len(e.SQL) > MaxStatement {
				t.Errorf("a statement has %d bytes", len(e.SQL))
			}
			return nil
		})
		if err != nil && !errors.Is(err, ErrFormat) {
			t.Error(err)
		}
	})
}
