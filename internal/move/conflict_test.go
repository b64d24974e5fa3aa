package move_test

import (
	"encoding/json"
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
)

// TestKeyJSONRoundTrip checks that literals with invalid UTF-8 survive encoding.
func TestKeyJSONRoundTrip(t *testing.T) {
	for _, p := range []move.Key{
		nil, {}, {"1"}, {"_latin1'caf\xe9'", "x'00FF'"}, {"'né'", "NULL"}, {"'\x00\xff\"\\\\'"},
	} {
		text, err := json.Marshal(p)
		if err != nil {
			t.Fatal(err)
		}
		var back move.Key
		if err := json.Unmarshal(text, &back); err != nil || !slices.Equal(back, p) {
			t.Errorf("%q encoded as %s and decoded as %q (%v)", p, text, back, err)
		}
	}
	if err := json.Unmarshal([]byte(`["☃"]`), new(move.Key)); err == nil {
		t.Error("a character above U+00FF was accepted as a byte")
	}
}

func TestStoredKeyIsNoQuery(t *testing.T) {
	if _, err := move.ParseConflictKey([][]byte{nil, []byte(`{"table":"t","key":["(SELECT 1)"]}`)}); err == nil {
		t.Error("a query passes for a key")
	}
}
