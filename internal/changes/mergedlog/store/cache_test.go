package store

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

func TestCacheDropsUnusedObjects(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := newCache(t.Context())
		for _, key := range []string{"unused", "used", "used", "new"} {
			c.add(key, &binlogv1.Segment{})
			_ = retry.Sleep(t.Context(), cacheTime*2/3) // the context does not end
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		if len(c.objects) != 2 || c.objects["unused"] != nil {
			t.Errorf("the cache has %v", c.objects)
		}
	})
}

func TestIdleCacheEmpties(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := newCache(t.Context())
		c.add("first", &binlogv1.Segment{})
		_ = retry.Sleep(t.Context(), 3*cacheTime) // the context does not end
		c.mu.Lock()
		defer c.mu.Unlock()
		if len(c.objects) > 0 || c.bytes > 0 {
			t.Errorf("%d objects of %d bytes remain", len(c.objects), c.bytes)
		}
	})
}
