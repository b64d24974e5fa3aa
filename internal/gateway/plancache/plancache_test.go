package plancache

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

func key(lo uint64, sc *route.Scope) Key { return Key{Fingerprint: parse.Digest{Lo: lo}, Scope: sc} }

func at(version uint64) *discovery.Snapshot { return &discovery.Snapshot{Version: version} }

func TestVersions(t *testing.T) {
	c, sc, old, now := New(), &route.Scope{}, &Entry{}, &Entry{}
	c.Put(key(1, sc), at(7), old)
	if k := key(1, sc); c.Get(k, at(7)) != old || c.Get(k, at(8)) != nil || c.Get(k, at(6)) != nil {
		t.Error("an entry must be returned only for its own version")
	}
	c.Put(key(1+cacheShards, sc), at(6), &Entry{}) // in the same partition
	if c.Len() != 1 {
		t.Error("an entry for an older version was stored")
	}
	c.Put(key(1, sc), at(8), now)
	if c.Get(key(1, sc), at(8)) != now || c.Get(key(1, sc), at(7)) != nil {
		t.Error("the later version's entry does not replace the earlier one's")
	}
	c.Put(key(1, sc), at(7), &Entry{}) // from a slow session
	if c.Get(key(1, sc), at(8)) != now {
		t.Error("a late entry for an earlier version replaces a later one")
	}
}

func TestKeys(t *testing.T) {
	c, sc, e := New(), &route.Scope{}, &Entry{}
	c.Put(key(1, sc), at(1), e)
	other := key(1, sc)
	other.Mode.ANSIQuotes = true
	for name, k := range map[string]Key{
		"scope": key(1, &route.Scope{}), "fingerprint": key(1+cacheShards, sc), "mode": other,
	} {
		if c.Get(k, at(1)) != nil {
			t.Errorf("another %s has the same entry", name)
		}
	}
}

func TestSizeLimit(t *testing.T) {
	c, sc := New(), &route.Scope{}
	for i := range uint64(2 * cachePerShard) {
		k := key(i*cacheShards, sc) // all in one partition
		c.Put(k, at(1), &Entry{})
		if c.Get(k, at(1)) == nil {
			t.Fatalf("entry %d was evicted immediately", i)
		}
	}
	if n := c.Len(); n > cachePerShard || n < cachePerShard/2 {
		t.Errorf("%d entries, want at most %d", n, cachePerShard)
	}
}

func TestTextIsBounded(t *testing.T) {
	c, sc := New(), &route.Scope{}
	const size = textPerShard / 10
	for i := range uint64(100) { // all in one partition
		c.Put(key(i*cacheShards, sc), at(1), &Entry{Plan: &plan.Plan{TextBytes: size}})
	}
	if n := c.Len(); n == 0 || n*size > textPerShard {
		t.Errorf("the cache has %d plans of %d bytes", n, size)
	}
	c.Put(key(1, sc), at(1), &Entry{Plan: &plan.Plan{TextBytes: textPerShard}})
	if c.Get(key(1, sc), at(1)) != nil {
		t.Error("a plan that fills a partition was cached")
	}
}
