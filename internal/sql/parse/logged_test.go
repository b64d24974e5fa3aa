package parse

import (
	"testing"
)

// The results are from the binlogs of MySQL 8.4 and MariaDB 10.11.
func TestAsLogged(t *testing.T) {
	const sent = "DO '/*!99999 s */' /*!99999 x */ /*M!999999 z */ /*!99999 a /* b */ c */ /*!50100 +1 */" +
		"/*!99999*/ # /*!99999 */"
	for mode, want := range map[Mode]string{
		{Version: 80400}: "DO '/*!99999 s */' /* 99999 x */ /*M!999999 z */ /* 99999 a (* b *) c */ /*!50100 +1 */" +
			"/* 99999*/ # /*!99999 */",
		{Version: 101119, MariaDB: true}: "DO '/*!99999 s */' /* 99999 x */ /*M 999999 z */ " +
			"/* 99999 a (* b *) c */ /*!50100 +1 *//* 99999*/ # /*!99999 */",
	} {
		src := []byte(sent)
		if got := AsLogged(src, mode); string(got) != want || string(src) != sent {
			t.Errorf("version %d logs %s, want %s", mode.Version, got, want)
		}
	}
}

func FuzzAsLogged(f *testing.F) {
	f.Add("DO 1 /*!99999 a /* b */ c */ /*!50100 +1 */ /*M!999999 */", true)
	f.Fuzz(func(t *testing.T, sql string, mariaDB bool) {
		if got := AsLogged([]byte(sql), Mode{MariaDB: mariaDB}); len(got) != len(sql) {
			t.Errorf("%q is logged as %q", sql, got)
		}
	})
}
