package move_test

import (
	"io"
	"testing"
	"testing/iotest"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// TestLoadData checks that copied rows use LOAD DATA if the column types allow it, and that changes
// still use statements.
func TestLoadData(t *testing.T) {
	columns := []catalog.Column{
		{Name: "id", Type: catalog.ParseType("int", "")},
		{Name: "t", Type: catalog.ParseType("text", "utf8mb4_bin"), Nullable: true},
		{Name: "g", Type: catalog.ParseType("int", ""), Generated: "id * 2"},
	}
	tbl, err := move.NewTable("shop", &catalog.Table{
		Name:    "item",
		Columns: columns,
		Indexes: []catalog.Index{index("PRIMARY", "id")},
	})
	if err != nil {
		t.Fatal(err)
	}
	loadable := tbl.WithLoadData()
	b, r := loadable.NewBatch(), loadable.NewRowEncoder()
	b.AddChange(tbl.RowFromText([][]byte{[]byte("2"), []byte("old")}),
		tbl.RowFromText([][]byte{[]byte("2"), []byte("new")}))
	for _, row := range [][][]byte{
		{[]byte("1"), []byte("a\tb\nc\\N\x00")}, {[]byte("2"), []byte("old")}, {[]byte("3"), nil},
		{[]byte("4"), []byte("")},
	} {
		b.AddCopied(r.Encode(row))
	}
	statement, rows, ok := b.LoadData()
	if !ok ||
		statement != "LOAD DATA LOCAL INFILE 'rows' REPLACE INTO TABLE `shop`.`item` CHARACTER SET binary FIELDS "+
			"TERMINATED BY '\\t' ESCAPED BY '\\\\' LINES TERMINATED BY '\\n' (`id`, `t`)" {
		t.Errorf("%s (%v)", statement, ok)
	}
	text, err := io.ReadAll(iotest.OneByteReader(rows))
	if want := "1\ta\\tb\\nc\\\\N\x00\n3\t\\N\n4\t\n"; err != nil || string(text) != want {
		t.Errorf("%q, want %q (%v)", text, want, err)
	}
	for s := range b.Statements(1000) {
		if s != "REPLACE INTO `shop`.`item` (`id`, `t`) VALUES (2, 'new')" {
			t.Errorf("%s", s)
		}
	}
	columns[1].Type = catalog.ParseType("json", "")
	if tbl, err = move.NewTable("shop", &catalog.Table{
		Name:    "item",
		Columns: columns,
		Indexes: []catalog.Index{index("PRIMARY", "id")},
	}); err != nil ||
		tbl.WithLoadData() != tbl {
		t.Errorf("a table with a JSON column uses LOAD DATA (%v)", err)
	}
}
