package shardkey

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

func TestFits(t *testing.T) {
	for _, c := range []struct {
		typ, collation string
		kind           vindex.ValueKind
		text           string
		want           bool
	}{
		{"int", "", vindex.Int, "2147483647", true},
		{"int", "", vindex.Int, "2147483648", false},
		{"int unsigned", "", vindex.Int, "4294967295", true},
		{"int unsigned", "", vindex.Int, "-1", false},
		{"bigint unsigned", "", vindex.Uint, "18446744073709551615", true},
		{"decimal(5,2)", "", vindex.Decimal, "100.5", true},
		{"decimal(5,0)", "", vindex.Int, "100", true},
		{"decimal(5,2)", "", vindex.Decimal, "1.234", false},
		{"decimal(5,2)", "", vindex.Int, "1000", false},
		{"datetime", "", vindex.Text, "2020-01-10 10:20:30", true},
		{"datetime", "", vindex.Text, "2020-01-10 10:20:30.25", false},
		{"date", "", vindex.Text, "2020-01-10", true},
		{"char(3)", "utf8mb4_general_ci", vindex.Text, "ab ", true},
		{"varchar(3)", "utf8mb4_general_ci", vindex.Text, "abcd", false},
		{"binary(3)", "", vindex.Text, "ab", true},
		{"binary(3)", "", vindex.Text, "abcd", false},
	} {
		column := &catalog.Column{Name: "c", Type: catalog.ParseType(c.typ, c.collation)}
		if got := Fits(column, vindex.Value{Kind: c.kind, Raw: []byte(c.text)}, Session{}, false); got != c.want {
			t.Errorf("%s in %s: got %t", c.text, c.typ, got)
		}
	}
}
