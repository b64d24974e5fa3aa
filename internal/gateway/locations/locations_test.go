package locations

import (
	"strconv"
	"testing"
)

func TestDoubt(t *testing.T) {
	c := New(8)
	k := c.Key("shop", "index", []byte("a"))
	here, there := PrefixOf([]byte{0x80}), PrefixOf([]byte{1, 2, 3, 4})
	for _, step := range []struct {
		name string
		do   func()
		want Prefix // zero for no guess
	}{
		{"trust without a location", func() { c.Trust(k) }, Prefix{}},
		{"learn", func() { c.Learn(k, here) }, here},
		{"doubt", func() { c.Doubt(k) }, Prefix{}},
		{"read the orphan again", func() { c.Learn(k, here) }, Prefix{}},
		{"find the row", func() { c.Trust(k) }, here},
		{"doubt again", func() { c.Doubt(k) }, Prefix{}},
		{"learn another location", func() { c.Learn(k, there) }, there},
		{"forget", func() { c.Forget(k) }, Prefix{}},
	} {
		step.do()
		if got, ok := c.Guess(k); got != step.want || ok != (step.want != Prefix{}) {
			t.Fatalf("%s: the guess is %x, %t, want %x", step.name, got, ok, step.want)
		}
	}
}

// TestFullCache checks that the cache uses all its slots, and gives no key the location of another.
func TestFullCache(t *testing.T) {
	for _, size := range []int{0, 1024} {
		const keys = 50_000
		c := New(size)
		key := func(n int) Key { return c.Key("shop", strconv.Itoa(n%2), []byte(strconv.Itoa(n/2))) }
		prefix := func(n int) Prefix { return Prefix{byte(n), byte(n >> 8)} }
		for n := range keys {
			c.Learn(key(n), prefix(n))
		}
		for n := range keys {
			if got, ok := c.Guess(key(n)); ok && got != prefix(n) {
				t.Fatalf("key %d has the location %x", n, got)
			}
		}
		if got := c.Stats().Hits; got != uint64(size) {
			t.Errorf("a cache for %d keys has %d", size, got)
		}
	}
}

func TestReadAheadEnds(t *testing.T) {
	c := New(8)
	for n := range byte(8) {
		k := c.Key("shop", "index", []byte{n})
		if first, second := c.BeginReadAhead(k), c.BeginReadAhead(k); first != (n < 4) || second {
			t.Errorf("group %d is read ahead at first: %t, and again: %t", n, first, second)
		}
	}
}

func TestClear(t *testing.T) {
	c := New(64)
	key := c.Key("db", "index", []byte{1})
	learn := func() { c.Learn(key, Prefix{1}) }
	old := c.Generation()
	c.Update(old, learn)
	c.Clear()
	c.Update(old, learn)
	if _, ok := c.Guess(key); ok {
		t.Error("a location from before Clear is in use")
	}
	c.Update(c.Generation(), learn)
	if _, ok := c.Guess(key); !ok {
		t.Error("nothing is learned after Clear")
	}
}
