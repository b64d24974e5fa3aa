package flavor

import "testing"

// The encoded names are those of MySQL 8.4.
func TestSplitInnoDBName(t *testing.T) {
	for name, want := range map[string][2]string{
		"shop/orders":                            {"shop", "orders"},
		"d@002d@0p@002fx/t@002d@0p@002f@0023@0k": {"d-é/x", "t-é/#ä"},
		"shop/@6ce8@6587":                        {"shop", "注文"},
		"con@@@/a@0040b":                         {"con", "a@b"},
	} {
		database, table := SplitInnoDBName(name)
		if database != NameOutline(want[0]) || table != NameOutline(want[1]) {
			t.Errorf("%s is table %q of %q, want the outlines of %q", name, table, database, want)
		}
	}
}
