package grant

import (
	"maps"
	"net/netip"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestHosts(t *testing.T) {
	client, previous := netip.MustParseAddr("::ffff:127.0.0.1"), 0
	for _, host := range []string{
		"%", "127.%", "127.0.0._", "%.example.org", "web_.example.org", "127.0.0.0/8", "127.0.0.0/255.255.0.0",
		"localhost", "127.0.0.1",
	} {
		rank := MatchHost(host, client, "web1.example.org")
		if !ValidHost(host) || rank <= previous {
			t.Errorf("%s: valid %v, rank %d after %d", host, ValidHost(host), rank, previous)
		}
		previous = rank
	}
	for host, valid := range map[string]bool{
		"127.0.0.10": true, "127.0.0.1_": true, "::1": true, "fe80:%": true, "2001:db8::/32": true, "10.0.0.0/8": true,
		"": false, "*": false, "%.example.com": true, "127.0.0.1/8": false, "127.0.0.0/255.0.255.0": false,
		"127.0.0": false, "10.0.%": true, "example.org": true, "a b": false, "[a]%": false, "db/8": false,
	} {
		if ValidHost(host) != valid || MatchHost(host, client, "10.0.example.org") != 0 {
			t.Errorf("%q: valid %v, rank %d", host, ValidHost(host), MatchHost(host, client))
		}
	}
}

var refused = map[string]errcode.Code{
	"CREATE USER u IDENTIFIED BY 'hunter2' PASSWORD EXPIRE":     errcode.AccountManaged,
	"CREATE USER u REQUIRE SUBJECT 'x'":                         errcode.AccountManaged,
	"CREATE USER u WITH MAX_QUERIES_PER_HOUR 5":                 errcode.AccountManaged,
	"CREATE USER u IDENTIFIED BY RANDOM PASSWORD":               errcode.AccountManaged,
	"ALTER USER u IDENTIFIED BY 'hunter2' DISCARD OLD PASSWORD": errcode.SyntaxError,
	"GRANT ALL ON k.* TO u IDENTIFIED BY 'hunter2'":             errcode.AccountManaged,
	"GRANT SELECT (c) ON k.* TO u":                              errcode.BadAccountValue,
	"GRANT DELETE (c) ON k.t TO u":                              errcode.SyntaxError,
	"GRANT SELECT () ON k.t TO u":                               errcode.SyntaxError,
	"GRANT SELECT ON PROCEDURE k.p TO u":                        errcode.TablePrivilege,
	"GRANT EXECUTE ON PROCEDURE k.* TO u":                       errcode.SyntaxError,
	"GRANT FILE ON *.* TO u":                                    errcode.AccountManaged,
	"GRANT SHOW DATABASES ON *.* TO u":                          errcode.AccountManaged,
	"GRANT REPLICATION SLAVE ON k.t TO u":                       errcode.TablePrivilege,
	"GRANT REPLICATION SLAVE ON `k%`.* TO u":                    errcode.GlobalPrivilege,
	"GRANT r TO u WITH GRANT OPTION":                            errcode.SyntaxError,
	"GRANT SELECT ON * TO u":                                    errcode.NoDatabase,
	"GRANT SELECT ON k.`` TO u":                                 errcode.SyntaxError,
	"GRANT SELECT ON ``.* TO u":                                 errcode.SyntaxError,
	"GRANT SELECT ON k.* TO u\x00@localhost":                    errcode.SyntaxError,
	"CREATE USER u IDENTIFIED BY hunter2":                       errcode.SyntaxError,
	"CREATE USER u IDENTIFIED BY ?":                             errcode.SyntaxError,
}

func TestParseRefuses(t *testing.T) {
	for sql, code := range refused {
		if _, err := Parse([]byte(sql), parse.Mode{}, Name{}, ""); !errcode.Has(err, code) ||
			strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: %v, want %v", sql, err, code)
		}
	}
}

func TestPatterns(t *testing.T) {
	grants := Set{
		OnDatabase(`test\_%`): DatabaseLevel | GrantOption, OnDatabase(`test\_ro%`): Select,
		OnDatabase(`test\_one`): Insert, OnDatabase("my_shop"): Update, OnDatabase(`100\%`): Delete,
		OnDatabase("a%b_c%d"): Index, {Database: "test_rows", Table: "t"}: Drop,
	}
	for database, want := range map[string]Privilege{
		"test_": DatabaseLevel | GrantOption, "test_é": DatabaseLevel | GrantOption, "test": 0, "testxa": 0,
		"Test_a": 0, "test_ro": Select, "test_rows": Select | Drop, "test_one": Insert,
		"my_shop": Update, "myxshop": 0, "100%": Delete, "1000": 0,
		"abxcd": Index, "abbbécdxd": Index, "abcd": 0, "abxcde": 0,
	} {
		if got := grants.On(database, "t"); got != want || grants.Sees(database) != (want != 0) {
			t.Errorf("%s: %s, want %s", database, got, want)
		}
	}
	if n := testing.AllocsPerRun(10, func() { grants.On("test_a", "t") }); n != 0 {
		t.Errorf("On allocates %v times", n)
	}
	for text, want := range map[string]bool{`test\_a%`: true, `test\_%`: true, `test_%`: false, "%": false} {
		if got := grants.OnObject(OnDatabase(text)).Has(GrantOption); got != want {
			t.Errorf("may pass on %s: %v", text, got)
		}
	}
	whole := Set{OnDatabase(`test\_%`): DatabaseLevel}
	if grants.Covers(whole) || !whole.Covers(Set{{Database: "test_a"}: Select}) {
		t.Error("Covers overlooks a restriction or a match")
	}
}

// FuzzParse also checks that the output of SHOW GRANTS grants the same again.
func FuzzParse(f *testing.F) {
	for sql := range refused {
		f.Add(sql)
	}
	f.Add("GRANT ALL ON k.`a``b` TO 'o''x'@'10.%' WITH GRANT OPTION")
	f.Add("GRANT ALL ON `test\\_%`.* TO u")
	f.Add("GRANT ALL ON `100\\%`.* TO u")
	for _, sql := range []string{
		"GRANT SELECT (A, `b c`), INSERT, UPDATE (a) ON k.t TO u WITH GRANT OPTION", "GRANT ALL ON FUNCTION k.F TO u",
		"CREATE ROLE IF NOT EXISTS r, s@h WITH ADMIN u", "DROP ROLE r", "GRANT r, s TO u WITH ADMIN OPTION",
		"REVOKE ADMIN OPTION FOR r FROM u", "SET DEFAULT ROLE ALL TO u, v", "SET DEFAULT ROLE r FOR u",
		"SET ROLE ALL EXCEPT r", "SHOW GRANTS FOR u USING r", "ALTER USER u DEFAULT ROLE NONE",
		"CREATE USER u DEFAULT ROLE r REQUIRE SSL",
	} {
		if _, err := Parse([]byte(sql), parse.Mode{}, Name{"me", AnyHost}, "k"); err != nil {
			f.Errorf("%s: %v", sql, err)
		}
		f.Add(sql)
	}
	f.Fuzz(func(t *testing.T, sql string) {
		st, err := Parse([]byte(sql), parse.Mode{}, Name{"me", AnyHost}, "k")
		if err != nil || st.Verb != VerbGrant || len(st.Granted()) == 0 || st.Targets[0].Name.User == "" ||
			st.Object.Table != "" && strings.Contains(st.Object.Database, "\\") {
			return
		}
		rows := st.Granted().Statements(st.Targets[0].Name)
		again, err := Parse([]byte(rows[len(rows)-1]), parse.Mode{}, Name{}, "")
		if err != nil || again.Object != st.Object || !maps.Equal(again.Granted(), st.Granted()) ||
			again.Targets[0] != st.Targets[0] {
			t.Errorf("%q became %q: %+v, %v", sql, rows, again, err)
		}
	})
}

func TestReplicationOnKeyspace(t *testing.T) {
	shop := Object{Database: "shop"}
	before := Set{}.With(OnDatabase("sh%"), Select)
	after := before.With(shop, ReplicationSlave)
	if got := after.On("shop", ""); got != Select|ReplicationSlave {
		t.Errorf("the grant on the keyspace hides the pattern: %v", got)
	}
	if got := after.Within("shop")[shop]; got != Select {
		t.Errorf("servers would grant %v", got)
	}
	if before.Covers(after) {
		t.Error("a user without the privilege could take over the account")
	}
	rows := after.With(shop, DatabaseLevel).Statements(Name{User: "u", Host: AnyHost})
	if got := strings.Join(rows, "\n"); !strings.Contains(got, "GRANT ALL PRIVILEGES, REPLICATION SLAVE ON `shop`.*") {
		t.Errorf("SHOW GRANTS has\n%s", got)
	}
}
