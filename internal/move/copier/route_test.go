package copier

import (
	"runtime"
	"strconv"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// TestChangeSizeEstimate checks that Change.size approximates the memory that small rows use until
// they are written.
func TestChangeSizeEstimate(t *testing.T) {
	columns := []catalog.Column{
		{Name: "id", Type: catalog.ParseType("bigint", "")},
		{Name: "n", Type: catalog.ParseType("int", "")},
	}
	item, err := move.NewTable("shop", &catalog.Table{
		Name:    "item",
		Columns: columns,
		Indexes: []catalog.Index{{Name: "PRIMARY", Unique: true, Parts: []catalog.IndexPart{{Column: "id"}}}},
	})
	if err != nil {
		t.Fatal(err)
	}
	used := func() int {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc)
	}
	before, counted := used(), 0
	var kept []Change
	batch := item.NewBatch()
	for i := range 100_000 {
		id := strconv.Itoa(i)
		c := Change{Before: item.KeyOnlyRow(move.Key{id}), After: item.RowFromText([][]byte{[]byte(id), []byte("1")})}
		kept, counted = append(kept, c), counted+c.size()
		batch.AddChange(c.Before, c.After)
	}
	if took := used() - before; took > counted*5/4 || took < counted/2 {
		t.Errorf("%d changes use %d bytes, estimated %d", len(kept), took, counted)
	}
	runtime.KeepAlive(kept)
	runtime.KeepAlive(batch)
}
