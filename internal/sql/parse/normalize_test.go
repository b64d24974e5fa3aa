package parse

import (
	"strings"
	"testing"
	"unicode/utf8"
)

var normalCases = []struct{ sql, text, sample string }{
	{"select  name from t\nwhere id=7 -- secret", "SELECT name FROM t WHERE id = ?", "select name from t where id=1"},
	{"/* secret */ SELECT /*+ H(secret) */ 1.5, 'secret' \"secret\", x'5ec7e7', /*!99999 secret */ 1e3;",
		"SELECT ?, ?, ?, ?", ""},
	{"SELECT a - 1, -2, f(-3), _utf8mb4'secret', N'secret' FROM t WHERE b = -4",
		"SELECT a - ?, ?, f(?), ?, ? FROM t WHERE b = ?", ""},
	{"SELECT * FROM t WHERE a IN (5, -6, NULL, 'secret') AND b IN (c, 2)",
		"SELECT * FROM t WHERE a IN (...) AND b IN (c, ?)", "SELECT * FROM t WHERE a IN (1, 2) AND b IN (c, 3)"},
	{"SELECT 1 FROM t WHERE (a, b) IN ((1, 2), (3, 4), (5, 6))", "SELECT ? FROM t WHERE (a, b) IN (...)",
		"SELECT 1 FROM t WHERE (a, b) IN ((2, 3), (4, 5))"},
	{"INSERT INTO t (a, b) VALUES (9, 'secret'), (8, NULL), (7, 'secret') ON DUPLICATE KEY UPDATE a = VALUES(a), b = 3",
		"INSERT INTO t (a, b) VALUES (...) ON DUPLICATE KEY UPDATE a = VALUES (a), b = ?",
		"INSERT INTO t (a, b) VALUES (1, '2'), (3, NULL) ON DUPLICATE KEY UPDATE a = VALUES(a), b = 4"},
	{"INSERT t VALUES (1, NOW()), (2, NOW())", "INSERT t VALUES (?, NOW())", ""},
	{"SELECT a, COUNT(*) FROM s.t GROUP BY 1 ORDER BY 2 DESC, 3 * a, f(a, 4) LIMIT 5, 6",
		"SELECT a, COUNT(*) FROM s.t GROUP BY ? ORDER BY ? DESC, ? * a, f(a, ?) LIMIT ?, ?",
		"SELECT a, COUNT(*) FROM s.t GROUP BY 1 ORDER BY 2 DESC, 1 * a, f(a, 2) LIMIT 3, 4"},
	{"CREATE USER 'secret'@'secret' IDENTIFIED BY secret", "CREATE USER ? @? IDENTIFIED ...", ""},
	{"SET PASSWORD = 'secret'", "SET PASSWORD = ?", ""},
	{"SELECT @@session.time_zone, @a, `x y`", "SELECT @@session.time_zone, @a, `x y`",
		"SELECT @@session.time_zone, @a, `x y`"},
	{"CREATE FUNCTION f() RETURNS INT LANGUAGE js AS $$secret$$",
		"CREATE FUNCTION f() RETURNS INT LANGUAGE js AS ?", ""},
	{"commit", "COMMIT", "commit"},
}

func TestNormalize(t *testing.T) {
	for _, c := range normalCases {
		n, ok := Normalize([]byte(c.sql), Mode{Version: 90000})
		if !ok || n.Text != c.text || c.sample != "" && n.Sample != c.sample || strings.Contains(n.Sample, "secret") {
			t.Errorf("%s\n text: %s\n want: %s\n sample: %s\n want:   %s", c.sql, n.Text, c.text, n.Sample, c.sample)
		}
		if _, err := Parse([]byte(n.Sample), Mode{}); err != nil && c.sample != "" {
			t.Errorf("the sample %s does not parse: %v", n.Sample, err)
		}
	}
	if _, ok := Normalize([]byte("SELECT 'secret"), Mode{}); ok {
		t.Error("an unterminated string was accepted")
	}
}

func TestNormalizedID(t *testing.T) {
	id := func(sql string) uint64 {
		n, _ := Normalize([]byte(sql), Mode{Seed: uint64(len(sql))})
		return n.ID
	}
	// The start of the SHA-256 hash of " select c from t where id in (...)".
	const want = 0x7aae227ea3bc0e84
	for _, sql := range []string{
		"SELECT c FROM t WHERE id IN (1)", "select `C` from t where ID in(?,?) /* x */;",
		"SELECT c FROM t WHERE id IN (" + strings.Repeat("-1,", 10_000) + "'a')",
	} {
		if got := id(sql); got != want {
			t.Errorf("%.60s has ID %#x, want %#x", sql, got, uint64(want))
		}
	}
	long := "SELECT " + strings.Repeat("a, ", 5000)
	if id(long+"b") == id(long+"c") {
		t.Error("the ID ignores the end of a long statement")
	}
}

// FuzzNormalize checks the limits, and that the content of a slot has no effect.
func FuzzNormalize(f *testing.F) {
	for _, c := range normalCases {
		f.Add(c.sql)
	}
	f.Fuzz(func(t *testing.T, sql string) {
		n, ok := Normalize([]byte(sql), Mode{})
		if !utf8.ValidString(n.Text) || len(n.Text) > 3*maxNormalText+4 || len(n.Sample) > maxNormalSample {
			t.Fatalf("invalid or long result %+v", n)
		}
		_, slots, fingerprinted := Fingerprint([]byte(sql), Mode{}, nil)
		if !ok || !fingerprinted {
			return
		}
		other := []byte(sql)
		for _, s := range slots {
			for i := s.Start; i < s.End; i++ {
				switch c := other[i]; {
				case c >= 'a' && c <= 'y' && (s.Kind == SlotString || s.Kind == SlotComment):
					other[i] = 'z'
				case c >= '1' && c <= '8' && s.Kind == SlotNumber:
					other[i] = '9'
				}
			}
		}
		if again, _ := Normalize(other, Mode{}); again.ID != n.ID || again.Text != n.Text {
			t.Fatalf("%q gives %+v, but %q gives %+v", sql, n, other, again)
		}
	})
}
