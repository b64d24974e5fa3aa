package props

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestFindVolatility(t *testing.T) {
	// A trigger is given as TIMING EVENT BODY. The result has the affected tables and columns.
	for trigger, want := range map[string]string{
		"BEFORE INSERT SET NEW.a = NOW(), NEW.b = NEW.a + 1":              "[] []",
		"BEFORE INSERT SET NEW.a = UUID()":                                "[t] [a]",
		"BEFORE UPDATE SET NEW.a = UUID()":                                "[] []",
		"BEFORE INSERT IF NEW.b = 1 THEN SET NEW.a = token(); END IF":     "[t] [a]",
		"BEFORE INSERT CALL fill(NEW.b)":                                  "[t] [b]",
		"AFTER INSERT INSERT INTO plain VALUES (NEW.a)":                   "[] []",
		"AFTER INSERT INSERT INTO plain SELECT id FROM numbered":          "[] []",
		"AFTER INSERT INSERT INTO db.plain VALUES (RAND())":               "[plain] []",
		"AFTER INSERT INSERT INTO numbered VALUES (NULL)":                 "[numbered] []",
		"AFTER INSERT UPDATE numbered SET n = n + 1":                      "[] []",
		"AFTER INSERT INSERT INTO defaulted () VALUES ()":                 "[defaulted] []",
		"AFTER INSERT UPDATE plain JOIN numbered SET plain.a = SYSDATE()": "[numbered plain] []",

		"BEFORE INSERT BEGIN INSERT INTO plain VALUES (USER()); SET NEW.a = NOW(); END":              "[plain] []",
		"BEFORE INSERT BEGIN INSERT INTO plain VALUES (1); SET NEW.a = USER(); END":                  "[plain t] [a]",
		"BEFORE INSERT BEGIN INSERT INTO plain VALUES (@u := UUID()); SET NEW.a = @u; END":           "[plain t] [a]",
		"BEFORE INSERT BEGIN INSERT INTO plain VALUES (UUID()); SET NEW.a = (TABLE plain); END":      "[plain t] [a]",
		"BEFORE INSERT BEGIN INSERT INTO plain VALUES (1); SET NEW.a = INSERT(UUID(), 1, 1, 0); END": "[plain t] [a]",
	} {
		f := strings.SplitN(trigger, " ", 3)
		db := catalog.Merge("k", &catalog.Shard{
			Tables: map[string]*catalog.Table{
				"t":         {Name: "t", Triggers: []catalog.Trigger{{Timing: f[0], Event: f[1], Body: f[2]}}},
				"plain":     {Name: "plain"},
				"numbered":  {Name: "numbered", Columns: []catalog.Column{{Name: "id", AutoIncrement: true}}},
				"defaulted": {Name: "defaulted", Columns: []catalog.Column{{Default: "uuid()", DefaultIsExpr: true}}},
			},
			Routines: []*catalog.Routine{
				{Name: "token", Kind: catalog.Function, Body: "RETURN HEX(RANDOM_BYTES(8))"},
				{Name: "fill", Kind: catalog.Procedure, Body: "SET x = RAND()"},
			},
		})
		finder := newVolatilityFinder(db, parse.Mode{})
		columns := finder.addWrite(tableWrite{"t", []string{"INSERT"}, allColumns})
		if got := fmt.Sprint(slices.Sorted(maps.Keys(finder.causes)), columns); got != want {
			t.Errorf("%s: %s, want %s", trigger, got, want)
		}
	}
}
