package rowcheck

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/redo"
)

// digestOf returns the digest of the results of successive queries. A row such as a1 has the key a.
func digestOf(t *testing.T, kind redo.Kind, results [4]string) uint64 {
	next := 0
	digest, err := Digest(kind, func(_ View, row func([][]byte)) error {
		for text := range strings.FieldsSeq(results[next]) {
			row([][]byte{[]byte(text[:1]), []byte(text)})
		}
		next++
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return digest
}

func TestOnlyOwnChangesCount(t *testing.T) {
	// The views are committed, dirty, own, and committed again.
	original := [4]string{"a1", "a2", "a2", "a1"}
	for name, c := range map[string]struct {
		results           [4]string
		isSame, isSameOld bool
	}{
		"untouched row":        {[4]string{"a1 b1", "a2 b1", "a2 b0", "a1 b1"}, true, true},
		"other's update":       {[4]string{"a1 b1", "a2 b2", "a2 b1", "a1 b1"}, true, true},
		"other's insert":       {[4]string{"a1", "a2 b1", "a2", "a1"}, true, true},
		"other's delete":       {[4]string{"a1 b1", "a2", "a2 b0", "a1 b1"}, true, true},
		"commit between reads": {[4]string{"a1 b1", "a2 b2", "a2 b2", "a1 b2"}, true, true},
		"other new value":      {[4]string{"a1", "a3", "a3", "a1"}, false, true},
		"further insert":       {[4]string{"a1", "a2 b1", "a2 b1", "a1"}, false, false},
		"other old value":      {[4]string{"a0", "a2", "a2", "a0"}, false, false},
		"further delete":       {[4]string{"a1 b1", "a2", "a2", "a1 b1"}, false, false},
		"no change":            {[4]string{"a2", "a2", "a2", "a2"}, false, false},
	} {
		for kind, want := range map[redo.Kind]bool{redo.CheckChanges: c.isSame, redo.CheckOverwritten: c.isSameOld} {
			if got := digestOf(t, kind, c.results) == digestOf(t, kind, original); got != want {
				t.Errorf("%s, kind %d: the digests are equal: %v", name, kind, got)
			}
		}
	}
}
