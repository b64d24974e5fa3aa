package shadow

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestPlainRounding requires that a plain change rounds random values exactly as ALTER TABLE does.
func TestPlainRounding(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forServers(t, func(t *testing.T, s *servers.Server) {
		random := testenv.Rand(t)
		// Each # in a pattern is a digit. These make ties and carries frequent.
		generate := func(pattern string) string {
			return strings.Map(func(r rune) rune {
				if r == '#' {
					return rune("0004559992"[random.IntN(10)])
				}
				return r
			}, pattern)
		}
		numbers := []string{"##.####", "-##.####", "#.5", "-#.5", "#.#5", "-0.0#", "1####.##"}
		moments := []string{"'2020-12-31 23:59:5#.######'", "'2020-02-29 18:29:59.#'", "'2020-01-02 00:00:00.###5'"}
		// MySQL rounds fractions of a second by default, and MariaDB truncates them.
		flipped := strictMode + ",TIME_TRUNCATE_FRACTIONAL"
		if newFixture(t, s, "").conn.IsMariaDB() {
			flipped = strictMode + ",TIME_ROUND_FRACTIONAL"
		}
		for _, c := range []struct {
			from, to, patterns []string
			otherMode          string
		}{
			{
				[]string{"decimal(12, 4)", "float", "double", "float(12, 3)"}, []string{"decimal(9, 1)", "int"},
				numbers, "",
			},
			{[]string{"datetime(6)", "timestamp(6)"}, []string{"datetime", "timestamp(3)", "date"}, moments, flipped},
			{[]string{"time(6)"}, []string{"time", "time(2)"}, []string{"'#:59:59.###'", "'-0:00:0#.###'"}, flipped},
			{[]string{"varchar(9)"}, []string{"char(9)"}, []string{"'# '", "' #'", "'  '"}, ""},
		} {
			for _, from := range c.from {
				for _, to := range c.to {
					for _, mode := range []string{strictMode, c.otherMode} {
						t.Run(from+" to "+to, func(t *testing.T) {
							rows := []string{"(-1, NULL)"}
							for i := range 300 {
								rows = append(rows, fmt.Sprintf("(%d, %s)", i, generate(c.patterns[i%len(c.patterns)])))
							}
							f := newFixture(t, s, "CREATE TABLE t ("+id+"v "+from+" NULL, KEY (v)); "+
								"INSERT INTO t VALUES "+strings.Join(rows, ", "))
							f.settings.SqlMode = &mode
							must(t, f.runPlain("MODIFY v "+to+" NULL"))
							must(t, f.alterPlain("MODIFY v "+to+" NULL"))
							if differing := f.query("SELECT o.v, p.v FROM plain.t p LEFT JOIN online.t o USING (id) " +
								"WHERE NOT HEX(CONCAT(o.v)) <=> HEX(CONCAT(p.v)) LIMIT 3"); differing != "[]" {
								t.Errorf("the copy and the server differ in mode %q: %s", mode, differing)
							}
						})
					}
				}
			}
		}
		t.Run("a carry overflows", func(t *testing.T) {
			f := newFixture(t, s, "CREATE TABLE t ("+id+"v decimal(4, 2)); INSERT INTO t VALUES (1, 99.99)")
			got, want := f.runPlain("MODIFY v decimal(3, 1)"), f.alterPlain("MODIFY v decimal(3, 1)")
			if want == nil || errno.Of(got) != errno.Of(want) {
				t.Errorf("got %v, want %v", got, want)
			}
		})
		t.Run("a key is not rounded", func(t *testing.T) {
			f := newFixture(t, s, "CREATE TABLE t (v decimal(4, 2) PRIMARY KEY); INSERT INTO t VALUES (1.25)")
			if err := f.runPlain("MODIFY v decimal(4, 1)"); !errcode.Has(err, errcode.NotOnline) {
				t.Errorf("got %v", err)
			}
		})
	})
}
