package discovery

import (
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

func TestReadableSince(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		const name = reserved.IndexTablePrefix + "1"
		w := new(Watcher)
		publish := func(state catalog.IndexState) (time.Time, bool) {
			<-time.After(time.Second)
			shard := catalogtest.Shard(catalogtest.MySQL, "shop")
			shard.Tables[name] = catalogtest.IndexTable(name, state)
			w.noteReadable(catalog.New(1, catalog.Merge("shop", shard)))
			return w.ReadableSince("shop", name)
		}
		if _, ok := publish(catalog.Building); ok {
			t.Error("an index that is being built is readable")
		}
		first, ok := publish(catalog.Readable)
		if !ok || !first.Equal(time.Now()) {
			t.Errorf("the index is readable since %v (%t), want now", first, ok)
		}
		if again, _ := publish(catalog.Readable); !again.Equal(first) {
			t.Errorf("another catalog changed the time from %v to %v", first, again)
		}
		if _, ok := publish(catalog.Retired); ok {
			t.Error("a retired index is readable")
		}
	})
}
