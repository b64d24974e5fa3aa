package footprint

import (
	"fmt"
	"reflect"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// TestSetCoversItsRows checks that neither a full set nor its encoding loses a row.
func TestSetCoversItsRows(t *testing.T) {
	rng := testenv.Rand(t)
	for range 200 {
		var set Set
		var rows []Entry
		tables := 1 + rng.IntN(2*maxEntries)
		for range 1 + rng.IntN(3*maxEntries) {
			rows = append(rows, Of(fmt.Sprint("shop.t", rng.IntN(tables)), rng.Uint32N(50)))
			set = set.With(rows[len(rows)-1])
		}
		f := Parse(Footprint{"k/-80": set}.String())
		for _, row := range rows {
			if !f.Touches("k/-80", Set{row}) || f.Touches("k/80-", Set{row}) || len(set) > maxEntries {
				t.Fatalf("%v is wrong for %v", f, row)
			}
		}
	}
	others := Set{Of("shop.t", 2), Of("shop.u", 1), Of("crm.t", 1)}
	if others.Overlaps(Set{Of("shop.t", 1)}) || !others.Overlaps(Named("U")) {
		t.Error("a small set must tell keys, tables and databases apart")
	}
}

func FuzzParse(f *testing.F) {
	f.Add(Footprint{"k/-80": Named("t"), "k/80-": Everything()}.String())
	f.Fuzz(func(t *testing.T, text string) {
		if parsed := Parse(text); !reflect.DeepEqual(Parse(parsed.String()), parsed) {
			t.Errorf("%q changes in a round trip", text)
		}
	})
}
