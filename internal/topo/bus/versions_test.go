package bus

import (
	"fmt"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

func TestVersionsOfManyDatabases(t *testing.T) {
	ctx := t.Context()
	top := topo.New(mem.New())
	version := func(fingerprint uint64) *SchemaVersion {
		return &SchemaVersion{Summary: &shardschema.Summary{Fingerprint: fingerprint, Buckets: []uint32{1}}}
	}
	v := &SchemaVersions{Databases: map[string]*SchemaVersion{"unreadable": nil}}
	for i := range 2000 {
		v.Databases[fmt.Sprint("tenant", i)] = version(1)
	}
	p := &VersionPublisher{Topo: top, Keyspace: "shop", Alias: "zone1-1"}
	// publish returns the number of keys that it has written.
	publish := func() (written int) {
		t.Helper()
		if err := p.Publish(ctx, v); err != nil {
			t.Fatal(err)
		}
		kvs, revision, err := top.List(ctx, topo.SchemaVersionsRange)
		if err != nil {
			t.Fatal(err)
		}
		for _, kv := range kvs {
			if kv.ModRevision == revision {
				written++
			}
		}
		return written
	}
	if n := publish(); n > versionPages+1 {
		t.Errorf("the first announcement has written %d keys", n)
	}
	seen := make(chan *SchemaVersions, 8)
	go WatchSchemaVersions(ctx, top, "shop", func(all map[string]*SchemaVersions) { seen <- all["zone1-1"] })
	before := <-seen
	if unread := before.Of("new"); before.Of("unreadable") != nil || unread == nil || !unread.Behind {
		t.Errorf("got %v for a database that cannot be read, and %v for a new one", before.Of("unreadable"), unread)
	}

	v.Databases["tenant7"] = version(2)
	if n := publish(); n != 2 {
		t.Errorf("a change has written %d keys, want its page and the baseline", n)
	}
	after := <-seen
	for name, want := range v.Databases {
		if got := after.Of(name); !got.Equal(want) || (got == before.Of(name)) == (name == "tenant7") {
			t.Errorf("%s has the version %v after %v, want %v", name, got, before.Of(name), want)
		}
	}
	p.Withdraw(ctx)
	if v := <-seen; v != nil {
		t.Error("the versions have outlived their lease")
	}
}
