package spill

import (
	"bytes"
	"reflect"
	"testing"
)

func TestRowsKeepsRows(t *testing.T) {
	var o Rows
	defer o.Reset()
	var want, got [][][]byte
	for i := range 2*maxChunkRows + 1 {
		row := [][]byte{nil, {}, bytes.Repeat([]byte{byte(i)}, i%200)}
		want = append(want, row)
		if err := o.Add(row, nil); err != nil {
			t.Fatal(err)
		}
	}
	chunks := 0
	err := o.ForEachChunk(3, func(rows [][][]byte) error {
		got = append(got, rows...)
		chunks++
		return nil
	})
	if err != nil || !o.Spilled() || chunks < 3 {
		t.Errorf("spilled %t, %d chunks: %v", o.Spilled(), chunks, err)
	}
	if !reflect.DeepEqual(got, want) {
		t.Error("the rows have changed")
	}
}
