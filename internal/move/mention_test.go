package move_test

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
)

// TestMentions checks that a name matches only as a whole word.
func TestMentions(t *testing.T) {
	for _, c := range []struct {
		text string
		want bool
	}{
		{"ALTER TABLE item ADD x INT", true}, {"alter table `Item` add x int", true}, {"DROP TABLE shop.item", true},
		{"TRUNCATE item", true}, {"item", true},
		{"ALTER TABLE items ADD x INT", false}, {"CREATE TABLE my_item (item_id INT)", false},
		{"CREATE TABLE items (item INT)", true}, {"", false}, {"CREATE TABLE éitem (a INT)", false},
		{"DROP TABLE itemitem", false},
	} {
		if got := move.Mentions(c.text, "item"); got != c.want {
			t.Errorf("%q: %v", c.text, got)
		}
	}
	if move.Mentions("DROP TABLE item", "") {
		t.Error("the empty name is mentioned")
	}
}
