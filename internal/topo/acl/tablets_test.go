package acl_test

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/acl"
)

func TestTabletRecords(t *testing.T) {
	put := func(key string, m proto.Message) topo.Op {
		value, err := proto.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		return topo.Op{Key: key, Value: value}
	}
	record := func(shard, alias string, source *topov1.SourceOf) topo.Op {
		return put(topo.TabletKey("k", shard, alias), &topov1.Tablet{
			Alias: &alias, Keyspace: new("k"), Shard: &shard, Host: new("a"), SourceOf: source,
		})
	}
	locator := func(shard, alias string) topo.Op {
		return put(topo.LocatorsRange+alias, &topov1.TabletLocator{Keyspace: new("k"), Shard: &shard})
	}
	lease := func(shard string) topo.Op {
		op := put(topo.LeasesRange+"k/"+shard, &topov1.Lease{Alias: new("z-1"), Term: new(uint64(1))})
		op.Lease = 1
		return op
	}
	// The writer has z-1 in 80-c0. Shard -80 still names a deleted tablet of that alias.
	led := &topov1.Shard{Primary: new("z-1"), Term: new(uint64(1))}
	stored := map[string][]byte{}
	for _, op := range []topo.Op{
		record("80-c0", "z-1", nil), locator("80-c0", "z-1"),
		put(topo.ShardKey("k", "80-c0"), led), put(topo.ShardKey("k", "-80"), led),
	} {
		stored[op.Key] = op.Value
	}
	w := acl.Writer{
		Role: certs.Tablet, Shards: certs.OnlyShards("k/80-c0", "k/c0-"),
		Covers: func(host string) bool { return host == "a" }, Get: func(key string) []byte { return stored[key] },
	}
	removal := topo.Op{Key: topo.TabletKey("k", "80-c0", "z-1"), Delete: true}
	elsewhere := &topov1.SourceOf{AgentHost: new("b")}
	for _, c := range []struct {
		name      string
		txn       []topo.Op
		isAllowed bool
	}{
		{"registration", []topo.Op{record("c0-", "z-2", nil), locator("c0-", "z-2")}, true},
		{"update", []topo.Op{record("80-c0", "z-1", nil), locator("80-c0", "z-1")}, true},
		{"move", []topo.Op{record("c0-", "z-1", nil), locator("c0-", "z-1"), removal}, true},
		{"lease", []topo.Op{lease("80-c0")}, true},
		{"another shard", []topo.Op{record("-80", "z-2", nil), locator("-80", "z-2")}, false},
		{"an import's source", []topo.Op{record("80-c0", "z-1", elsewhere), locator("80-c0", "z-1")}, false},
		{"no locator", []topo.Op{record("c0-", "z-2", nil)}, false},
		{"one locator for two", []topo.Op{
			record("c0-", "z-2", nil), record("80-c0", "z-2", nil), locator("c0-", "z-2"),
		}, false},
		{"move that leaves a record", []topo.Op{record("c0-", "z-1", nil), locator("c0-", "z-1")}, false},
		{"a record of stored code", []topo.Op{{Key: topo.CodeRange + "k/EVENT/e", Value: []byte("[]")}}, false},
		{"the executions of an event", []topo.Op{{Key: topo.EventRunsRange + "k/EVENT/e", Delete: true}}, false},
		{"another shard's lease", []topo.Op{lease("-80")}, false},
	} {
		isAllowed := true
		for _, op := range c.txn {
			isAllowed = isAllowed && w.Allows(op, c.txn)
		}
		if isAllowed != c.isAllowed {
			t.Errorf("%s: allowed is %v", c.name, isAllowed)
		}
	}
}
