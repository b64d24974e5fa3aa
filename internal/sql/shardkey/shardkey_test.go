package shardkey

import (
	"bytes"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func newVindex(t *testing.T, typ string) vindex.Vindex {
	t.Helper()
	v, err := vindex.New(typ, typ, nil, vindex.Options{})
	if err != nil {
		t.Fatal(err)
	}
	return v
}

// newKey returns a key on one column. types has the column's type on each shard, separated by |.
func newKey(t *testing.T, vindexType, types string, declared ...vschema.Column) *Key {
	t.Helper()
	var shards []*catalog.Shard
	for typ := range strings.SplitSeq(types, "|") {
		shards = append(shards, catalogtest.Shard(catalogtest.MySQL, "ks", "t (k "+typ+")"))
	}
	return New(catalog.New(1, catalog.Merge("ks", shards...)),
		&vschema.Table{Database: &vschema.Database{Name: "ks"}, Name: "t", Columns: declared},
		&vschema.ColumnVindex{Columns: []string{"k"}, Vindex: newVindex(t, vindexType)}, Session{})
}

const binaryText = "varchar(4) collate utf8mb4_bin"

func TestRouting(t *testing.T) {
	// read and write are the values that the plain vindex must agree with. "" means scatter or
	// refusal.
	for _, c := range []struct{ vindex, typ, value, read, write string }{
		{"xxhash", "bigint", "'02'", "2", "2"},
		{"xxhash", "bigint", "2.5", "", "3"},
		{"xxhash", "bigint", "'2x'", "", "2"},
		{"hash", "bigint", "'-5'", "-5", "-5"},
		{"hash", "bigint", "0x10", "16", "16"},
		{"hash", "bigint", "'1234567890123456789'", "1234567890123456789", "1234567890123456789"},
		{"hash", "tinyint", "300", "300", "127"},
		{"hash", "tinyint|int", "300", "300", ""},
		{"hash", "tinyint|int", "3", "3", "3"},
		{"hash", "decimal(5,2)", "-2", "-2", "-2"},
		{"hash", "varchar(4)", "2", "2", "2"},
		{"xxhash", "decimal(5,2)", "2", "2.00", "2.00"},
		{"xxhash", binaryText, "2", "", "2"},
		{"xxhash", binaryText, "'a '", "", "'a'"},
		{"xxhash", "varchar(4)", "'a'", "", "'a'"},
		{"uca900_xxhash", "varchar(4)", "'abcde'", "'ABCDE'", "'ABCD'"},
		// A row with an ignorable character in its key may be on another shard.
		{"unicode_loose_md5", "varchar(4)", "'abcde'", "", "'ABCD'"},
		{"uca900_xxhash", "varchar(4) collate utf8mb4_unicode_ci", "'a'", "", "'a'"},
		{"uca900_xxhash", "varchar(4) collate utf8mb4_sv_0900_ai_ci", "'a'", "", "'a'"},
		{"xxhash", "date", "240102", "'2024-01-02'", "'2024-01-02'"},
		{"xxhash", "date", "'2024-02-30'", "", ""},
		{"xxhash", "timestamp", "'2024-01-02'", "", ""},
	} {
		k := newKey(t, c.vindex, c.typ)
		for i, v := range []vindex.Vindex{k.Reader(), k.Writer()} {
			got, err := v.(vindex.Functional).Map(literal(c.value), make([]byte, 0, 64))
			ok := i == 0 && got.Kind == vindex.DestRange || i == 1 && err != nil
			if same := []string{c.read, c.write}[i]; same != "" {
				want, _ := k.vindex.(vindex.Functional).Map(literal(same), nil)
				ok = got.Kind == vindex.DestID && bytes.Equal(got.ID, want.ID)
			}
			if !ok {
				t.Errorf("%v, write=%d: %v, %v", c, i, got, err)
			}
		}
	}
	if !newKey(t, "xxhash", "varchar(4)", vschema.Column{Name: "k", Collation: "binary"}).Exact() {
		t.Error("the declared collation has no effect")
	}
}

func TestColocated(t *testing.T) {
	for _, c := range []struct {
		vindex, a, b string
		want         bool
	}{
		{"hash", "int", "bigint unsigned", true}, {"hash", "int", "decimal(5,2)", true},
		{"xxhash", "int", "decimal(5,2)", false}, {"xxhash", "int", binaryText, false},
		{"xxhash", binaryText, binaryText, true}, {"xxhash", "varchar(4)", "varchar(4)", false},
		{"uca900_xxhash", "varchar(4)", binaryText, true}, {"unicode_loose_md5", "varchar(4)", "varchar(4)", false},
		{"xxhash", "date", "datetime", false},
	} {
		if got := Colocated(newKey(t, c.vindex, c.a), newKey(t, c.vindex, c.b)); got != c.want {
			t.Errorf("%v: got %t", c, got)
		}
	}
}

func TestCommonKeysDoNotAllocate(t *testing.T) {
	scratch := make([]byte, 0, 64)
	for _, c := range [][2]string{
		{"bigint", "42"}, {"bigint", "0"}, {"bigint", "'042'"}, {"bigint", "1234567890123456789"},
		{"decimal(9,2)", "4.5"},
		{binaryText, "'é'"}, {"varbinary(9)", "'a'"}, {"datetime", "'2024-01-02'"}, {"enum('a','b')", "'b'"},
	} {
		k, v := newKey(t, "xxhash", c[0]), literal(c[1])
		for _, x := range []vindex.Vindex{k.Reader(), k.Writer()} {
			if n := testing.AllocsPerRun(10, func() { _, _ = x.(vindex.Functional).Map(v, scratch) }); n > 0 {
				t.Errorf("%v: %v allocations", c, n)
			}
		}
	}
}

// FuzzConvert checks that a stored value has the same key as the input that produced it.
func FuzzConvert(f *testing.F) {
	for sql := range strings.SplitSeq(numbers+"|"+texts+"|"+times+"|"+addresses, "|") {
		f.Add(uint8(literal(sql).Kind), literal(sql).Raw)
	}
	table := catalogtest.Table("t (a tinyint, b decimal(5,2), c double, d bit(9), e year, f timestamp(2), g time(1), " +
		"h char(3) collate latin1_bin, i binary(3), j set('a','b'), k uuid, l inet6, m enum('a'))")
	f.Fuzz(func(t *testing.T, kind uint8, raw []byte) {
		v := vindex.Value{Kind: vindex.ValueKind(kind) % (vindex.BitLiteral + 1), Raw: raw}
		for _, def := range table.Columns {
			c := column{exact: true, session: Session{TimeZone: "+01:00"}}
			c.bind(&def.Type, kind > 127, true)
			c.key(v, comparison, nil)
			key, ok := c.key(v, assignment, make([]byte, 0, 48))
			stored, _ := c.convert(v, assignment, nil)
			if again, certain := c.key(stored, assignment, nil); ok && certain && !bytes.Equal(key.Raw, again.Raw) {
				t.Errorf("%s: %q has the key %q, but is stored with the key %q", def.SQL, raw, key.Raw, again.Raw)
			}
		}
	})
}
