package discovery

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// shardNames returns the serving shards of a database, or "none" if the snapshot lacks it.
func shardNames(s *Snapshot, database string) string {
	db := s.Databases[database]
	if db == nil {
		return "none"
	}
	var names []string
	for _, sh := range db.Shards {
		names = append(names, sh.Name)
	}
	return strings.Join(names, " ")
}

func TestDatabasesFollowTheirHomes(t *testing.T) {
	x := newFixture(t)
	ctx := t.Context()
	x.keyspace("shop", "-80", "80-")
	awaitShards := func(tabletType, database, want string) *Snapshot {
		t.Helper()
		return x.await(database+" on "+want, func(s *Snapshot) bool {
			return shardNames(s.For(tabletType), database) == want
		})
	}
	empty := awaitShards("", "shop", "-80 80-")
	for name, document := range map[string]string{"compact": "", "spread": `{"sharded": true}`} {
		_, err := x.top.CreateDatabase(ctx, &topov1.Database{
			Name: &name, Keyspace: new("shop"), Home: []byte{0xd0},
			State: topov1.DatabaseState_DATABASE_STATE_SERVING.Enum(),
		}, document)
		x.must(err)
	}
	awaitShards("", "spread", "-80 80-")
	s := awaitShards("", "compact", "80-")
	compact, spread := s.Databases["compact"], s.Databases["spread"]
	home := compact.HomeShard()
	if home.Database != compact || !home.Is(s.Keyspaces["shop"].Shards[1]) || spread.On(home) != spread.HomeShard() {
		t.Errorf("the home shard is %+v", home)
	}
	if err := compact.MissingShard("-80"); !errcode.Has(err, errcode.NotOnShard) {
		t.Errorf("another shard: %v", err)
	}
	if s.Layout != empty.Layout {
		t.Error("new databases have changed the layout")
	}

	// A reshard switches the replica reads first.
	for _, name := range []string{"80-c0", "c0-"} {
		x.must(x.top.CreateShard(ctx, &topov1.Shard{Keyspace: new("shop"), Name: &name, Serving: new(false)}))
	}
	for name, serves := range map[string]bool{"80-": false, "80-c0": true, "c0-": true} {
		x.must(x.top.UpdateShard(ctx, "shop", name, func(rec *topov1.Shard) error {
			topo.SetServing(rec, serves, topov1.TabletType_TABLET_TYPE_REPLICA)
			return nil
		}))
	}
	s = awaitShards(replica, "spread", "-80 80-c0 c0-")
	if reads, writes := shardNames(s.For(replica), "compact"), shardNames(s, "compact"); reads != "c0-" ||
		writes != "80-" {
		t.Errorf("the compact database is read from %s and written on %s", reads, writes)
	}

	for _, db := range []*Database{compact, spread} {
		before, old := x.w.Current(), db.HomeShard()
		if x.w.Moved(old) {
			t.Errorf("%s has moved too early", db.Name)
		}
		x.must(x.top.UpdateDatabase(ctx, db.Name, func(rec *topov1.Database) error {
			rec.Home = []byte{0x10}
			return nil
		}))
		s = x.await("a new home", func(s *Snapshot) bool { return s.Databases[db.Name].HomeShard().Name == "-80" })
		if s.Layout == before.Layout || !x.w.Moved(old) {
			t.Errorf("%s has a new home, but its plans and statements are unaffected", db.Name)
		}
	}

	x.must(x.top.UpdateDatabase(ctx, "compact", func(rec *topov1.Database) error {
		rec.State = topov1.DatabaseState_DATABASE_STATE_DROPPING.Enum()
		return nil
	}))
	awaitShards("", "compact", "none")
}
