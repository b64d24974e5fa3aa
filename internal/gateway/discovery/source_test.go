package discovery

import (
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// setImport makes shop.in the keyspace's only import, or removes it if user is "".
func (x *fixture) setImport(sourceServes bool, user, sealed string) *Snapshot {
	x.t.Helper()
	ctx := x.t.Context()
	ks, revision, err := x.top.Keyspace(ctx, "shop")
	x.must(err)
	ks.Imports = nil
	if user != "" {
		ks.Imports = &topov1.Imports{List: []*topov1.Import{{
			Workflow: new("shop.in"), SourceServes: &sourceServes,
			Databases: &topov1.DatabaseNames{List: []string{"shop"}},
			Source: &topov1.ExternalServer{
				Host: new("db"), User: &user, SealedPasswords: &topov1.SealedPasswords{List: [][]byte{[]byte(sealed)}},
			},
		}}}
	}
	change, err := topo.KeyspaceChange(ks, revision)
	x.must(err)
	x.must(x.top.Commit(ctx, change))
	_, revision, err = x.top.Keyspace(ctx, "shop")
	x.must(err)
	x.must(x.w.AwaitRevision(ctx, "shop", revision))
	return x.w.Current()
}

func TestSourceOfImport(t *testing.T) {
	x := newFixture(t)
	x.keyspace("shop", "-") // its shard has the same name as the source's
	poolOf := func(snap *Snapshot) *pool.Pool { return snap.Databases["shop"].Shards[0].Primary.Pool }

	first := x.setImport(true, "ann", "a")
	source, placeholder := first.SourceDatabase("shop").HomeShard(), first.Keyspaces["shop"].Shards[0]
	if names := first.KeyspaceNames(); !slices.Equal(names, []string{"shop"}) {
		t.Errorf("the keyspaces are %q", names)
	}
	if db := placeholder.Database.OnServers(); db != pool.NoDatabase() {
		t.Errorf("a statement without tables would run in %s on the target", db.Name)
	}
	if n := testing.AllocsPerRun(10, func() { first.SourceDatabase("shop").HomeShard() }); n != 0 {
		t.Errorf("finding the source takes %v allocations", n)
	}

	resealed := x.setImport(true, "ann", "b")
	if poolOf(resealed) != poolOf(first) || resealed.Layout != first.Layout {
		t.Error("sealing the password again has replaced the pool or the layout")
	}
	if x.w.Moved(source) || x.w.Moved(placeholder) {
		t.Error("a shard counts as moved without a switch")
	}
	other := x.setImport(true, "bob", "b")
	if usable(poolOf(first)) || !usable(poolOf(other)) {
		t.Error("another account has not replaced the pool")
	}

	switched := x.setImport(false, "bob", "b")
	if switched.HasSource || switched.Layout == other.Layout || !x.w.Moved(source) {
		t.Error("the switch has gone unnoticed")
	}
	x.setImport(true, "bob", "b")
	if !x.w.Moved(switched.Databases["shop"].Shards[0]) {
		t.Error("the reversal has gone unnoticed")
	}
	x.setImport(false, "", "")
	if usable(poolOf(other)) {
		t.Error("the pool has outlived the import")
	}
}

func TestSwappedImport(t *testing.T) {
	x := newSwappedFixture(t, "shop.in")
	x.keyspace("shop", "-80", "80-")
	for _, sourceServes := range []bool{true, false} {
		db := x.setImport(sourceServes, "ann", "a").Databases["shop"]
		if db.OnSource() == sourceServes || len(db.Shards) == 0 {
			t.Errorf("with source_serves %t, keyspace %s serves", sourceServes, db.Keyspace.Name)
		}
	}
}
