package prepared

import (
	"bytes"
	"testing"
)

func TestResultKeepsRowsInBoundedMemory(t *testing.T) {
	row := func(i int) []byte { return bytes.Repeat([]byte{byte(i)}, 1+i*i) }
	for _, rows := range []int{0, 3, 400} { // the last rows are larger than the buffer
		var r Result
		for i := range rows {
			if err := r.Add(row(i)); err != nil {
				t.Fatal(err)
			}
			if len(r.rows.Tail) >= resultBufferBytes {
				t.Fatalf("%d bytes are in memory after row %d", len(r.rows.Tail), i)
			}
		}
		r.Finish()
		var buf []byte
		for i := range rows + 1 {
			got, ok, err := r.Next(buf)
			if err != nil || ok != (i < rows) {
				t.Fatalf("row %d of %d: ok is %t, %v", i, rows, ok, err)
			}
			if ok && !bytes.Equal(got, row(i)) {
				t.Fatalf("row %d of %d differs", i, rows)
			}
			buf = got
		}
		r.rows.Reset()
	}
}
