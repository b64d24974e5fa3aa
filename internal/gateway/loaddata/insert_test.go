package loaddata

import (
	"slices"
	"strings"
	"testing"
)

func TestInsertStatements(t *testing.T) {
	reader := func(file string) *Reader {
		r, err := NewReader(strings.NewReader(file),
			Format{FieldsTerminated: ",", FieldsEscaped: `\`, LinesTerminated: "\n"})
		if err != nil {
			t.Fatal(err)
		}
		return r
	}
	target := Target{
		Table: "`t`", Columns: []string{"`a`", "", "`b`"}, Missing: []string{"NULL", "NULL", "''"},
		Null: []string{"NULL", "NULL", "NULL"}, Charset: "utf8mb4", Skip: 1,
		Variables: []string{"", "v", ""},
	}
	var got []string
	n := 0
	read := func(file string) error {
		batches := NewBatches(reader(file), target)
		for {
			b, err := batches.Next()
			if err != nil || b.Rows == 0 {
				return err
			}
			got = append(got, string(b.SQL))
			n += b.Rows
		}
	}
	err := read("head\n1,x,2\n\\N,x,3\n4\n")
	if want := []string{"INSERT IGNORE INTO `t` (`a`, `b`) VALUES ('1','2'),(NULL,'3'),('4','')"}; err != nil ||
		n != 3 || !slices.Equal(got, want) {
		t.Errorf("%d rows, %v, %q, want %q", n, err, got, want)
	}
	got, n = nil, 0
	target.Skip, target.Replace = 0, true
	err = read(strings.Repeat("1,x,2\n", 2*batchRows+1))
	if err != nil || n != 2*batchRows+1 || len(got) != 3 || got[2] != "REPLACE INTO `t` (`a`, `b`) VALUES ('1','2')" {
		t.Errorf("%d rows in %d statements: %v", n, len(got), err)
	}
	for _, file := range []string{"", "only the head"} {
		got, target.Skip = nil, 5
		if err := read(file); err != nil || len(got) > 0 {
			t.Errorf("%q: %d rows, %v, %q", file, n, err, got)
		}
	}
}
