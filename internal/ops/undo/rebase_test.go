package undo

import (
	"fmt"
	"maps"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/changes/undo"
	"github.com/pelorusdb/pelorus/internal/changes/undo/rowimage"
)

// fakeRow is a key, three values and a time that each update sets. The zero value is an absent row.
type fakeRow [5]byte

func (r fakeRow) image() (image []byte) {
	for _, v := range r {
		if r[0] != 0 {
			image = rowimage.Append(image, rowimage.Value{Text: []byte{v}})
		}
	}
	return image
}

// TestRestoresChangedColumns runs generated writes on a fake table. An undo must leave the table as
// the later writes alone would have. It must report a conflict if, and only if, one of those has
// changed a column of the mistake, or any column of a row that the mistake has put under its key.
func TestRestoresChangedColumns(t *testing.T) {
	random := testenv.Rand(t)
	var columns []*changev1.Column
	for i := range len(fakeRow{}) {
		columns = append(columns, &changev1.Column{Name: new(fmt.Sprint("c", i)), Key: new(i == 0)})
	}
	outcomes := map[string]int{}
	for range 5000 {
		var clock byte // every written value is new
		next := func() byte { clock++; return clock }
		live := map[byte]fakeRow{}
		for key := byte(1); key <= 3; key++ {
			live[key] = fakeRow{key, next(), next(), next(), next()}
		}
		want := maps.Clone(live)
		images := &undov1.Images{Columns: columns}
		write := func(before, after fakeRow) {
			images.Rows = append(images.Rows, &undov1.ImagePair{Before: before.image(), After: after.image()})
			delete(live, before[0])
			live[after[0]] = after
			delete(live, 0)
		}
		pick := func() (key, column byte) { return byte(1 + random.IntN(4)), byte(1 + random.IntN(3)) }
		mistaken := map[[2]byte]bool{} // by key and column, where column 0 stands for the whole row
		for range 1 + random.IntN(4) {
			key, column := pick()
			other, _ := pick()
			changed := live[key]
			changed[4] = next()
			switch kind := random.IntN(4); {
			case changed[0] == 0:
				changed, column = fakeRow{key, next(), next(), next(), next()}, 0
			case kind == 0:
				changed = fakeRow{}
			case kind == 1 && live[other][0] == 0:
				changed[0], column = other, 0
			default:
				changed[column] = next()
			}
			mistaken[[2]byte{changed[0], column}] = true
			write(live[key], changed)
		}
		wantsConflict := false
		for range random.IntN(4) {
			key, column := pick()
			if live[key][0] == 0 {
				continue
			}
			wantsConflict = wantsConflict || mistaken[[2]byte{key, column}] || mistaken[[2]byte{key, 0}]
			v := next()
			for _, rows := range []map[byte]fakeRow{live, want} {
				changed := rows[key]
				changed[column], changed[4] = v, v
				rows[key] = changed
			}
		}

		tested := &table{Table: undo.NewTable(columns, nil), compared: []int{0, 1, 2, 3, 4}, automatic: []int{4}}
		if tested.Add(images) != nil || tested.EndPart() != nil {
			t.Fatalf("the images are refused: %v", images)
		}
		// The second run is a repetition, which must find nothing to write.
		for run := range 2 {
			tested.rows = nil
			for _, change := range tested.Changes {
				one := &row{Change: change}
				one.current = live[decode(one.anyImage())[0].Text[0]].image()
				tested.rows = append(tested.rows, one)
			}
			report := new(reversal).classify(tested)
			if (report.GetConflicts() > 0) != wantsConflict || run == 1 && undo.Rows(report.GetCount()) > 0 {
				t.Fatalf("run %d reports %v for %v, with the rows %v", run, report, images.GetRows(), live)
			}
			if wantsConflict {
				outcomes["conflict"]++
				break
			}
			if tested.writesRebased() {
				outcomes["rebased"]++
			}
			for _, one := range tested.rows {
				var restored fakeRow
				for i, v := range decode(one.Before) {
					restored[i] = v.Text[0]
				}
				if one.pending {
					write(live[decode(one.anyImage())[0].Text[0]], restored)
				}
			}
			if !maps.Equal(live, want) {
				t.Fatalf("got %v, want %v after %v", live, want, images.GetRows())
			}
		}
	}
	if min(outcomes["conflict"], outcomes["rebased"]) < 100 {
		t.Errorf("the generated cases cover too little: %v", outcomes)
	}
}
