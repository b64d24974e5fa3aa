package ddl

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

var statements = map[string]string{
	"alter table k.`t` add a int /* c */ default 1, algorithm=copy, lock none;": "k.t add a int default 1 map[] []",
	"ALTER TABLE t CHANGE A b int, RENAME COLUMN `c` TO D, DROP e, DROP COLUMN IF EXISTS `key`, DROP KEY f": "" +
		".t CHANGE A b int, RENAME COLUMN `c` TO D, DROP e, DROP COLUMN IF EXISTS `key`, DROP KEY f " +
		"map[a:b c:D] [e key]",
	"ALTER TABLE t WAIT 5 DROP CHECK Old, ADD CHECK (old IN (1, 2))": ".t " +
		"DROP CHECK `new`, ADD CHECK (old IN (1, 2)) map[] []",
	"ALTER TABLE t COMMENT 'references, rename'":       ".t COMMENT 'references, rename' map[] []",
	"CREATE UNIQUE INDEX i ON t (a, b(3)) LOCK = NONE": ".t ADD UNIQUE INDEX i (a, b(3)) map[] []",
	"DROP INDEX i ON k.t":                              "k.t DROP INDEX i map[] []",

	"ALTER TABLE t ADD a int REFERENCES k . u (id)": ".t ADD a int REFERENCES   u (id) map[] []",
	"ALTER TABLE t DROP FOREIGN KEY old, ADD FOREIGN KEY (a) REFERENCES `k`.`t` (id)": ".t " +
		"DROP FOREIGN KEY `new`, ADD FOREIGN KEY (a) REFERENCES `copy` (id) map[] []",

	"CREATE TABLE t (a int)":                           "direct",
	"ALTER TABLE t DROP PARTITION p0, p1":              "direct",
	"ALTER TABLE t RENAME TO u":                        "direct",
	"/*!40000 ALTER TABLE t DISABLE KEYS */":           "direct",
	"ALTER TABLE t EXCHANGE PARTITION p WITH TABLE u":  "direct",
	"ALTER TABLE t DROP FOREIGN KEY f, ALGORITHM=COPY": "direct",

	"ALTER TABLE t ADD a int, RENAME u":                    "refused",
	"ALTER TABLE t ADD a int /*!50000 , RENAME u */":       "refused",
	"ALTER IGNORE TABLE t ADD UNIQUE (a)":                  "refused",
	"ALTER TABLE t DROP FOREIGN KEY f, FORCE, RENAME u":    "refused",
	"ALTER TABLE t ADD a int; DROP TABLE u":                "refused",
	"ALTER TABLE t ENGINE = MERGE UNION = (u)":             "refused",
	"ALTER TABLE t ADD a int DEFAULT (NEXT VALUE FOR s)":   "refused",
	"ALTER TABLE t ADD a int COMMENT 'unterminated":        "refused",
	"ALTER TABLE t ADD a int DEFAULT (setval(s, 9))":       "refused",
	"ALTER TABLE t ADD a int DEFAULT (s.`nextval`)":        "refused",
	"ALTER TABLE t ADD a text DEFAULT (user())":            "refused",
	"ALTER TABLE t ADD a text DEFAULT (@@hostname)":        "refused",
	"ALTER TABLE t ADD user int, ADD KEY user (user)":      ".t ADD user int, ADD KEY user (user) map[] []",
	"ALTER TABLE t ADD a text DEFAULT CURRENT_USER":        "refused",
	"ALTER TABLE t ADD a int SPARKLING":                    "refused",
	"ALTER TABLE t ADD next int CHECK (system)":            ".t ADD next int CHECK (system) map[] []",
	"ALTER TABLE t FORCE, LOCK = NONE PARTITION BY KEY ()": ".t FORCE PARTITION BY KEY () map[] []",
	"ALTER TABLE t FORCE, TRUNCATE PARTITION p":            "refused",
	"ALTER TABLE t ADD a int, DATA DIRECTORY = '/var/db'":  "refused",
}

func TestParse(t *testing.T) {
	for sql, want := range statements {
		s, err := ParseAlter(sql, parse.Mode{})
		got := fmt.Sprint(err)
		switch {
		case errors.Is(err, ErrDirect):
			got = "direct"
		case errcode.Has(err, errcode.NotOnline):
			got = "refused"
		case err == nil:
			got = fmt.Sprintf("%s.%s %s %v %v", s.Schema, s.Table,
				s.Clauses("copy", map[string]string{"old": "new"}), s.Renamed, s.Dropped)
		}
		if got != want {
			t.Errorf("%s:\n got %s\nwant %s", sql, got, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	for sql := range statements {
		f.Add(sql)
	}
	f.Fuzz(func(t *testing.T, sql string) {
		s, err := ParseAlter(sql, parse.Mode{})
		if err != nil {
			return
		}
		for _, x := range parse.Lexemes([]byte(s.Clauses("copy", nil)), parse.Mode{}) {
			if x.Word == ";" {
				t.Errorf("%q has a second statement", s.Clauses("copy", nil))
			}
		}
	})
}

func FuzzParseStrategy(f *testing.F) {
	for _, text := range []string{"", "auto --wait", "vitess --postpone-completion", "online --revert-window=90m"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		s, err := ParseStrategy(text)
		if again, againErr := ParseStrategy(s.String()); err == nil &&
			(againErr != nil || again.String() != s.String()) {
			t.Errorf("%q prints as %q, which gives %q, %v", text, s, again, againErr)
		}
	})
}

func TestParseStrategy(t *testing.T) {
	for text, want := range map[string]string{
		"": "atomic", "Atomic": "atomic",
		"atomic  --allow-blocking": "atomic --allow-blocking", "online --allow-blocking": "PLR",
		"DIRECT": "direct", "vitess --prefer-instant-ddl --postpone-completion": "auto --postpone",
		"online --revert-window=0 --wait": "online --wait --revert-window=0s",
		"direct --wait":                   "PLR", "gh-ost": "PLR", "auto --revert-window=-1s": "PLR", "auto 5s": "PLR",
	} {
		s, err := ParseStrategy(text)
		if err == nil && s.String() != want || err != nil && !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%s: got %s, %v; want %s", text, s, err, want)
		}
	}
}
