package vindex

import (
	"fmt"
	"testing"
)

// TestGeneral covers the pairs that set the vindex apart. Package shardkey compares it with
// servers.
func TestGeneral(t *testing.T) {
	v := mustNew(t, "general_ci_xxhash", nil).(Functional)
	id := func(text string) string {
		d, err := v.Map(Value{Kind: Text, Raw: []byte(text)}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return fmt.Sprintf("%x", d.ID)
	}
	for _, pair := range [][2]string{
		{"Straße ", "STRASE"}, {"ıİ", "iI"}, {"Müller", "myller"}, {"Müller", "muller"}, {"😀", "😁"}, {"ї", "І"},
		{"æ", `\`},
	} {
		if id(pair[0]) != id(pair[1]) {
			t.Errorf("%q and %q have different keyspace IDs", pair[0], pair[1])
		}
	}
	if id("ab") == id("ba") {
		t.Error("different strings have one keyspace ID")
	}
	text := Value{Kind: Text, Raw: []byte("a.rather.long.address@mail.example.com")}
	scratch := make([]byte, 0, 16)
	if n := testing.AllocsPerRun(10, func() { _, _ = v.Map(text, scratch) }); n != 0 {
		t.Errorf("mapping ASCII allocates %v times", n)
	}
}

func TestMultiColHashUsesAllColumns(t *testing.T) {
	v := mustNew(t, "multicol_xxhash", map[string]string{"column_count": "2"}).(MultiColumn)
	number := func(n int) Value { return Value{Kind: Int, Raw: fmt.Append(nil, n)} }
	halves := map[byte]bool{}
	for n := range 20 {
		d, err := v.MapMulti([]Value{number(1), number(n)}, nil)
		if err != nil {
			t.Fatal(err)
		}
		halves[d.ID[0]>>7] = true
	}
	if len(halves) != 2 {
		t.Error("the first column alone selects the shard")
	}
	if d, _ := v.MapMulti([]Value{number(1)}, nil); d.Kind != DestNone {
		t.Errorf("a prefix of the key maps to %v", d)
	}
}
