package topo_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const tenant = "Mandant-ä 1%"

func databaseRecord(name, keyspace string) *topov1.Database {
	return &topov1.Database{
		Name: &name, Keyspace: &keyspace, Home: []byte{0x90}, State: topov1.DatabaseState_DATABASE_STATE_SERVING.Enum(),
	}
}

// topoWithTenant returns a topology whose keyspace shop has two serving shards and a compact
// database on the second.
func topoWithTenant(t *testing.T) (*topo.Topo, *topo.Database) {
	t.Helper()
	tp, _ := newTopo(t)
	must(t, tp.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: new("shop"), DbName: new("legacy")},
		&topov1.Shard{Keyspace: new("shop"), Name: new("-80"), Serving: new(true)},
		&topov1.Shard{Keyspace: new("shop"), Name: new("80-"), Serving: new(true)},
		&topov1.Shard{Keyspace: new("shop"), Name: new("80-c0")}))
	d, err := tp.CreateDatabase(t.Context(), databaseRecord(tenant, "shop"), "")
	must(t, err)
	return tp, d
}

func TestDatabaseNamesAreUnique(t *testing.T) {
	tp, _ := topoWithTenant(t)
	ctx := t.Context()
	createKeyspace(t, tp, "other", "-")
	create := func(name, keyspace string) error {
		_, err := tp.CreateDatabase(ctx, databaseRecord(name, keyspace), "")
		return err
	}
	wantErr(t, create(tenant, "other"), topo.ErrExists)
	wantErr(t, create("shop", "other"), topo.ErrExists)
	wantErr(t, create("shop", "shop"), topo.ErrExists)
	wantErr(t, create("legacy", "shop"), topo.ErrExists)
	wantErr(t, create("a", "none"), topo.ErrNotFound)
	must(t, create("legacy", "other"))
	wantErr(t, tp.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("legacy")}), topo.ErrExists)
	for _, name := range []string{"", "MySQL", "_pelorus_x", "a.b", "a@b", "a ", "😀", "\xff", strings.Repeat("a", 65)} {
		if err := create(name, "shop"); !errcode.Has(err, errcode.BadDatabaseName) {
			t.Errorf("%q: %v", name, err)
		}
	}
}

// TestFirstDatabaseIsStoredLikeOthers compares its keys with those of a database created later.
func TestFirstDatabaseIsStoredLikeOthers(t *testing.T) {
	tp, _ := topoWithTenant(t)
	ctx := t.Context()
	for name, dbName := range map[string]string{"shop": "legacy", tenant: tenant} {
		d, err := tp.Database(ctx, name)
		must(t, err)
		if d.Revision == 0 || d.VSchemaRevision != d.Revision || d.Generation == 0 || d.Record.GetId() == 0 {
			t.Errorf("%s lacks a record or a vschema: %+v", name, d)
		}
		if owner, err := tp.DatabaseOnServers(ctx, "shop", dbName); err != nil || owner != name {
			t.Errorf("%s on the servers is %q, want %s: %v", dbName, owner, name, err)
		}
		doc := &topov1.VSchema{Json: new("{}")}
		_, err = tp.PutVSchema(ctx, name, doc, 0)
		must(t, err)
		_, err = tp.PutVSchema(ctx, name, doc, 0)
		wantErr(t, err, topo.ErrConflict)
	}
	if counts, err := tp.CountDatabases(ctx); err != nil || counts["shop"] != 2 {
		t.Errorf("got the counts %v, %v, want 2 in shop", counts, err)
	}
	// A client chooses the name, which must not select another kind of record.
	_, err := tp.Database(ctx, "shop/shards/-80")
	wantErr(t, err, topo.ErrNotFound)
}

func TestResolveDatabase(t *testing.T) {
	tp, d := topoWithTenant(t)
	ctx := t.Context()
	expect := func(name, want string) {
		t.Helper()
		r, err := tp.ResolveDatabase(ctx, name)
		must(t, err)
		got := fmt.Sprintf("%s %s spread=%v shards=%d home=%s", r.Keyspace, r.DBName, r.Spread, len(r.Shards),
			r.HomeShard().GetName())
		if got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
	expect("shop", "shop legacy spread=true shards=2 home=-80")
	expect(tenant, "shop "+tenant+" spread=false shards=1 home=80-")
	_, err := tp.PutVSchema(ctx, tenant, &topov1.VSchema{Json: new(`{"sharded": true}`)}, d.VSchemaRevision)
	must(t, err)
	expect(tenant, "shop "+tenant+" spread=true shards=2 home=80-")
	must(t, tp.UpdateDatabase(ctx, "shop", func(rec *topov1.Database) error {
		rec.Home = []byte{0xf0}
		return nil
	}))
	expect("shop", "shop legacy spread=true shards=2 home=80-")

	c, err := tp.CompileVSchemas(ctx)
	must(t, err)
	if table, err := c.FindTable(tenant, "", "t"); err != nil || string(table.Pinned) != "\x90" {
		t.Errorf("an undeclared table is %+v: %v", table, err)
	}
	_, err = tp.ResolveDatabase(ctx, "none")
	wantErr(t, err, topo.ErrNotFound)
}

func TestChangeSeveralDatabases(t *testing.T) {
	tp, d := topoWithTenant(t)
	ctx := t.Context()
	first, err := tp.Database(ctx, "shop")
	must(t, err)
	moved := proto.CloneOf(d.Record)
	moved.Home = []byte{0x10}
	move, generation, err := d.Change(topo.DatabaseEdit{Record: moved})
	must(t, err)
	shard, _, err := first.Change(topo.DatabaseEdit{VSchema: new(`{"sharded": true}`)})
	must(t, err)
	must(t, tp.Commit(ctx, move, shard))
	wantErr(t, tp.Commit(ctx, shard), topo.ErrConflict)

	all, err := tp.Databases(ctx, "shop")
	must(t, err)
	if got := all[0]; got.Generation != generation || generation <= d.Generation || !got.IsHome("-80") {
		t.Errorf("after a move from generation %d to %d: %+v", d.Generation, generation, got)
	}
	if got := all[1]; got.VSchema == "" || got.Generation == 0 {
		t.Errorf("the first database is %+v", got)
	}
	moved.Keyspace = new("other")
	_, _, err = d.Change(topo.DatabaseEdit{Record: moved})
	wantErr(t, err, topo.ErrInvalid)
}

func TestDropDatabase(t *testing.T) {
	tp, d := topoWithTenant(t)
	ctx := t.Context()
	databases, inputs := tp.WatchDatabases(ctx, "shop"), tp.WatchVSchemas(ctx)
	await(t, inputs, "both vschemas", func(m map[string]vschema.Input) bool { return m[tenant].Keyspace == "shop" })
	wantErr(t, tp.DeleteDatabase(ctx, d), topo.ErrInvalid)
	must(t, tp.UpdateDatabase(ctx, tenant, func(rec *topov1.Database) error {
		rec.State = topov1.DatabaseState_DATABASE_STATE_DROPPING.Enum()
		return nil
	}))
	await(t, inputs, "one vschema", func(m map[string]vschema.Input) bool { return len(m) == 1 })
	seen := await(t, databases, "dropping", func(m map[string]*topo.Database) bool { return !m[tenant].IsVisible() })
	if got := seen["shop"].DBName; got != "legacy" {
		t.Errorf("the first database is called %s on the servers", got)
	}
	_, err := tp.ResolveDatabase(ctx, tenant)
	wantErr(t, err, topo.ErrNotFound)

	must(t, tp.DeleteDatabase(ctx, seen[tenant]))
	_, err = tp.PutVSchema(ctx, tenant, &topov1.VSchema{}, 0)
	wantErr(t, err, topo.ErrNotFound)
	again, err := tp.CreateDatabase(ctx, databaseRecord(tenant, "shop"), "")
	must(t, err)
	if again.Record.GetId() == d.Record.GetId() || again.Generation <= d.Generation {
		t.Errorf("the new database is %+v, and the old one was %+v", again, d)
	}
}

func TestDeleteKeyspaceWithDatabases(t *testing.T) {
	tp, _ := topoWithTenant(t)
	ctx := t.Context()
	// Their keys exceed the limit of one transaction.
	for i := range 1100 {
		_, err := tp.CreateDatabase(ctx, databaseRecord(fmt.Sprint("t", i), "shop"), "")
		must(t, err)
	}
	for _, name := range []string{"-80", "80-", "80-c0"} {
		_, rev, err := tp.Shard(ctx, "shop", name)
		must(t, err)
		must(t, tp.DeleteShard(ctx, "shop", name, rev))
	}
	must(t, tp.DeleteKeyspace(ctx, "shop"))
	kvs, _, err := tp.List(ctx, "")
	must(t, err)
	if len(kvs) != 0 {
		t.Errorf("%d keys are left, want none", len(kvs))
	}
}

func TestSameVisible(t *testing.T) {
	view := func(state topov1.DatabaseState, vschemaJSON string) map[string]*topo.Database {
		rec := databaseRecord(tenant, "shop")
		rec.State = &state
		return map[string]*topo.Database{tenant: {Name: tenant, Keyspace: "shop", Record: rec, VSchema: vschemaJSON}}
	}
	const creating, serving = topov1.DatabaseState_DATABASE_STATE_CREATING, topov1.DatabaseState_DATABASE_STATE_SERVING
	for _, c := range []struct {
		name string
		a, b map[string]*topo.Database
		want bool
	}{
		{"requested", nil, view(creating, ""), true},
		{"created", view(creating, ""), view(serving, ""), false},
		{"decoded again", view(serving, ""), view(serving, ""), true},
		{"new vschema", view(serving, ""), view(serving, "{}"), false},
		{"deleted", view(serving, ""), nil, false},
	} {
		if topo.SameVisible(c.a, c.b) != c.want || topo.SameVisible(c.b, c.a) != c.want {
			t.Errorf("%s: want %t in both directions", c.name, c.want)
		}
	}
}

// TestWatchesFollowChanges compares the watches, which decode only what has changed, with a read.
func TestWatchesFollowChanges(t *testing.T) {
	tp, _ := topoWithTenant(t)
	ctx := t.Context()
	databases, views := tp.WatchDatabases(ctx, "shop"), tp.WatchKeyspace(ctx, "shop")
	describe := func(d *topo.Database) string {
		return fmt.Sprint(d.DBName, d.Revision, d.VSchemaRevision, d.VSchema, d.IsVisible(), d.BelongsOn("-80"))
	}
	check := func(what string) {
		t.Helper()
		stored, err := tp.Databases(ctx, "shop")
		must(t, err)
		isCurrent := func(seen map[string]*topo.Database) bool {
			differs := func(d *topo.Database) bool {
				return seen[d.Name] == nil ||
					describe(seen[d.Name]) != describe(d)
			}
			return len(seen) == len(stored) && !slices.ContainsFunc(stored, differs)
		}
		await(t, databases, what, isCurrent)
		await(t, views, what, func(v *topo.KeyspaceView) bool { return isCurrent(v.Databases) })
	}
	edit := func(name string, change func(*topo.Database) topo.DatabaseEdit) {
		t.Helper()
		d, err := tp.Database(ctx, name)
		must(t, err)
		write, _, err := d.Change(change(d))
		must(t, err)
		must(t, tp.Commit(ctx, write))
	}
	check("the start")
	for _, name := range []string{"shop", tenant} {
		edit(name, func(*topo.Database) topo.DatabaseEdit { return topo.DatabaseEdit{VSchema: new(`{"sharded": true}`)} })
		check("the vschema of " + name)
	}
	for _, count := range []int{1, 300} {
		for i := range count {
			_, err := tp.CreateDatabase(ctx, databaseRecord(fmt.Sprint("t", count, "_", i), "shop"), "")
			must(t, err)
		}
		check("new databases")
	}
	edit(tenant, func(d *topo.Database) topo.DatabaseEdit {
		rec := proto.CloneOf(d.Record)
		rec.State = topov1.DatabaseState_DATABASE_STATE_DROPPING.Enum()
		return topo.DatabaseEdit{Record: rec}
	})
	check("a new state")
	d, err := tp.Database(ctx, tenant)
	must(t, err)
	must(t, tp.DeleteDatabase(ctx, d))
	check("a deletion")
}

func TestDatabaseIsFoundInItsNewKeyspace(t *testing.T) {
	tp, _ := topoWithTenant(t)
	ctx := t.Context()
	createKeyspace(t, tp, "other", "-")
	d, err := tp.Database(ctx, tenant)
	must(t, err)
	must(t, tp.Commit(ctx, topo.ForgetDatabase(d)))
	_, err = tp.CreateDatabase(ctx, databaseRecord(tenant, "other"), "")
	must(t, err)
	if d, err = tp.Database(ctx, tenant); err != nil || d.Keyspace != "other" {
		t.Errorf("got %v, %v", d, err)
	}
}
