package vindex

import (
	"crypto/sha256"
	"fmt"
	"testing"
)

// TestUCA covers what sets the vindexes apart. Package shardkey compares them with servers.
func TestUCA(t *testing.T) {
	id := func(typ, text string) string {
		d, err := mustNew(t, typ, nil).(Functional).Map(Value{Kind: Text, Raw: []byte(text)}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return fmt.Sprintf("%x", d.ID)
	}
	for _, c := range []struct {
		typ, a, b string
		equal     bool
	}{
		{"uca900_xxhash", "admin0", "ADMIN\u20660", true}, {"uca900_xxhash", "Straße", "strasse", true},
		{"uca900_xxhash", "각", "\u1100\u1161\u11a8", true}, {"uca900_xxhash", "a b", "ab", false},
		{"uca1400_xxhash", "й", "и\u0306", true}, {"uca1400_xxhash", "й", "и", false},
		{"uca520_xxhash", "a", "A \u00a0\u0301", true}, {"uca520_xxhash", "😀", "😁", false},
		{"uca400_xxhash", "😀", "😁", true}, {"uca400_xxhash", "中", "文", false},
	} {
		if got := id(c.typ, c.a) == id(c.typ, c.b); got != c.equal {
			t.Errorf("%s: %q and %q have one keyspace ID: %t", c.typ, c.a, c.b, got)
		}
	}

	var ascii []byte
	for b := range byte(128) {
		ascii = append(ascii, b)
	}
	for _, typ := range []string{"uca400_xxhash", "uca520_xxhash", "uca900_xxhash", "uca1400_xxhash"} {
		if id(typ, string(ascii)) != id("unicode_loose_xxhash", string(ascii)) {
			t.Errorf("%s places ASCII elsewhere than unicode_loose_xxhash", typ)
		}
		v := mustNew(t, typ, nil).(Functional)
		text := Value{Kind: Text, Raw: []byte("jörg.müller@почта.example.com")}
		scratch := make([]byte, 0, 16)
		if n := testing.AllocsPerRun(10, func() { _, _ = v.Map(text, scratch) }); n != 0 {
			t.Errorf("%s allocates %v times", typ, n)
		}
	}
}

func TestUCATablesNeverChange(t *testing.T) {
	const want = "65da81ce6bec3866"
	sum := sha256.Sum256([]byte(uca400Table + uca520Table + uca900Table + uca1400Table))
	if got := fmt.Sprintf("%x", sum[:8]); got != want {
		t.Errorf("the tables have the digest %s, and stored rows were placed with %s", got, want)
	}
}
