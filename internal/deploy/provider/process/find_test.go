package process

import (
	"strings"
	"testing"
)

func TestServerOf(t *testing.T) {
	args := func(s string) [][]byte {
		var out [][]byte
		for a := range strings.FieldsSeq(s) {
			out = append(out, []byte(a))
		}
		return out
	}
	for _, c := range []struct{ cmdline, want string }{
		{"/usr/sbin/mariadbd --defaults-file=/d/tablets/zone1-101/server/my.cnf", "zone1-101"},
		{"/lib/ld.so --library-path x /opt/mysqld --defaults-file=/d/tablets/zone1-102/my.cnf --basedir=x",
			"zone1-102"},
		{"/usr/sbin/mysqld --no-defaults --initialize-insecure --datadir=/d/tablets/zone1-103/data.new", "zone1-103"},
		{"/usr/bin/mysql --defaults-file=/d/tablets/zone1-101/my.cnf", ""},
		{"/usr/sbin/mysqld --defaults-file=/other/tablets/zone1-101/my.cnf", ""},
		{"/usr/sbin/mysqld --defaults-file=/d/tablets-old/zone1-101/my.cnf", ""},
	} {
		if got := serverOf(args(c.cmdline), "/d"); got != c.want {
			t.Errorf("%s: %q, want %q", c.cmdline, got, c.want)
		}
	}
}
