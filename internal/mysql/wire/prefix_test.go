package wire

import (
	"bytes"
	"testing"
)

func FuzzTextRowPrefix(f *testing.F) {
	f.Add([]byte("a"), []byte{0xfb})
	f.Add(bytes.Repeat([]byte("x"), 300), []byte{})
	f.Fuzz(func(t *testing.T, a, b []byte) {
		TextRowPrefix(a, len(b)) // it must not panic
		values := [][]byte{a, nil, b}
		row := AppendTextRow(nil, values)
		for n := 1; n <= len(values); n++ {
			if got := TextRowPrefix(row, n); !bytes.Equal(got, AppendTextRow(nil, values[:n])) {
				t.Errorf("%d values of %x: %x", n, row, got)
			}
		}
		if got := TextRowPrefix(row, len(values)+1); got != nil {
			t.Errorf("too many values: %x", got)
		}
	})
}
