package acl_test

import (
	"context"
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/acl"
	"github.com/pelorusdb/pelorus/internal/topo/clusterversion"
	"github.com/pelorusdb/pelorus/internal/topo/dbstate"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/upgrade"
)

var errDenied = errors.New("denied")

// checkedStore refuses the transactions that a role may not commit.
type checkedStore struct {
	topo.Store
	role certs.Role
}

func (s checkedStore) Txn(ctx context.Context, cmps []topo.Cmp, ops []topo.Op) (int64, error) {
	w := acl.Writer{Role: s.role, Get: func(key string) []byte {
		kv, _ := s.Get(ctx, key)
		return kv.Value
	}}
	for _, op := range ops {
		if !w.Allows(op, ops) {
			return 0, errDenied
		}
	}
	return s.Store.Txn(ctx, cmps, ops)
}

func TestDatabases(t *testing.T) {
	ctx, store := t.Context(), mem.New()
	defer store.Close()
	expect := func(what string, err, want error) {
		t.Helper()
		if !errors.Is(err, want) {
			t.Fatalf("%s: %v, want %v", what, err, want)
		}
	}
	control := topo.New(store)
	gateway, agent := topo.New(checkedStore{store, certs.Gateway}), topo.New(checkedStore{store, certs.Tablet})
	expect("version", clusterversion.Create(ctx, control, upgrade.Own()), nil)
	shard := &topov1.Shard{Keyspace: new("k"), Name: new("-"), Serving: new(true)}
	expect("keyspace", control.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("k")}, shard), nil)

	rec := &topov1.Database{Name: new("a-b"), Keyspace: new("k"),
		State: topov1.DatabaseState_DATABASE_STATE_SERVING.Enum()}
	_, err := gateway.CreateDatabase(ctx, rec, "")
	expect("a gateway skips the check", err, errDenied)
	rec.State = topov1.DatabaseState_DATABASE_STATE_CREATING.Enum()
	rec.Operation = &topov1.DatabaseOperation{
		Id: new(uint64(1)), Action: dbstate.ActionCreate.Enum(), Phase: dbstate.Checking.Enum(),
	}
	_, err = agent.CreateDatabase(ctx, rec, "")
	expect("an agent creates", err, errDenied)
	_, err = gateway.CreateDatabase(ctx, rec, "")
	expect("a gateway creates", err, nil)
	expect("keyspace", control.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("o"), DbName: new("old")}), nil)
	for name, keyspace := range map[string]string{"o": "k", "old": "o", "none": "none", "k": "k", "free": "o"} {
		forged := proto.CloneOf(rec)
		forged.Name = &name
		forged.Keyspace = &keyspace
		value, err := proto.Marshal(forged)
		expect("encode", err, nil)
		want := errDenied
		if name == "free" {
			want = nil
		}
		_, err = gateway.Txn(ctx, nil, []topo.Op{{Key: topo.DatabaseKey(keyspace, name), Value: value}})
		expect("a gateway takes the name "+name, err, want)
	}

	apply := func(rec *topov1.Database) error {
		rec.Operation.Phase = dbstate.Applying.Enum()
		if report := rec.Operation.Report; report != nil {
			report.Done = nil
		}
		if rec.Operation.GetAction() == dbstate.ActionDrop {
			rec.State = topov1.DatabaseState_DATABASE_STATE_DROPPING.Enum()
		}
		return nil
	}
	report := func(as *topo.Topo, name string) error {
		d, err := control.Database(ctx, name)
		expect("read", err, nil)
		return databases.Report(ctx, as, d, "-", dbstate.Outcome{})
	}
	complete := func(name string) {
		t.Helper()
		expect("a gateway decides early", gateway.UpdateDatabase(ctx, name, apply), errDenied)
		expect("a gateway checks", report(gateway, name), errDenied)
		expect("an agent checks", report(agent, name), nil)
		expect("an agent decides", agent.UpdateDatabase(ctx, name, apply), errDenied)
		expect("a gateway decides", gateway.UpdateDatabase(ctx, name, apply), nil)
		expect("a gateway applies", report(gateway, name), errDenied)
		expect("an agent applies", report(agent, name), nil)
	}
	complete("a-b")

	drop := func(rec *topov1.Database) error {
		rec.Operation = &topov1.DatabaseOperation{
			Id: new(uint64(2)), Action: dbstate.ActionDrop.Enum(), Phase: dbstate.Checking.Enum(),
		}
		return nil
	}
	for _, name := range []string{"k", "a-b"} {
		for _, as := range []*topo.Topo{gateway, agent} {
			expect("move "+name, as.UpdateDatabase(ctx, name, func(rec *topov1.Database) error {
				rec.Home = []byte{1}
				return nil
			}), errDenied)
			for _, key := range []string{topo.DatabaseKey("k", name), topo.VSchemaKey("k", name)} {
				_, err = as.Txn(ctx, nil, []topo.Op{{Key: key, Delete: true}})
				expect("delete "+key, err, errDenied)
			}
		}
		expect("an agent drops "+name, agent.UpdateDatabase(ctx, name, drop), errDenied)
		expect("a gateway drops "+name, gateway.UpdateDatabase(ctx, name, drop), nil)
	}
	complete("a-b")
	_, err = agent.PutVSchema(ctx, "k", new(topov1.VSchema), 0)
	expect("an agent empties a vschema", err, errDenied)
	complete("k")
	_, err = control.Database(ctx, "a-b")
	expect("read after the drop", err, topo.ErrNotFound)
}
