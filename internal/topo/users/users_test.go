package users

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"strings"
	"sync"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

// run applies statements as a user, or without checks if the user is "".
func run(t *testing.T, top *topo.Topo, user, script string) error {
	actor := grant.Name{User: user, Host: grant.AnyHost}
	for sql := range strings.SplitSeq(script, ";") {
		st, err := grant.Parse([]byte(sql), parse.Mode{}, actor, "")
		if err != nil {
			return err
		}
		if _, err := Update(t.Context(), top, append(st.Users(), cmp.Or(user, "none")), func(e *Edit) error {
			if user != "" {
				if err := e.Authorize(e.Find(actor), DefaultRoles, st); err != nil {
					return err
				}
			}
			return e.Apply(st)
		}); err != nil {
			return err
		}
	}
	return nil
}

func setUp(t *testing.T, script string) *topo.Topo {
	top := topo.New(mem.New())
	if err := run(t, top, "", script); err != nil {
		t.Fatalf("%s: %v", script, err)
	}
	return top
}

func record(t *testing.T, top *topo.Topo) *topov1.User {
	rec, _, err := top.User(t.Context(), "u")
	if err != nil {
		t.Fatal(err)
	}
	return rec
}

func TestPasswordsAreSalted(t *testing.T) {
	const create = "CREATE USER u IDENTIFIED BY 'hunter2'"
	one, two := record(t, setUp(t, create)), record(t, setUp(t, create))
	stored, _ := proto.Marshal(one)
	unsalted := wire.NewAccount("hunter2")
	for _, secret := range [][]byte{
		[]byte("hunter2"), unsalted.NativeHash, unsalted.SHA2Hash, unsalted.Ed25519Key,
		Accounts(two)[0].Password.SaltedHash,
	} {
		if bytes.Contains(stored, secret) {
			t.Errorf("the record contains %q", secret)
		}
	}
	if v := Accounts(one)[0].Verifier(); !v.Matches([]byte("hunter2")) || v.Matches([]byte("hunter3")) {
		t.Error("the verifier is wrong")
	}
	if v := (&Account{Password: &topov1.Password{}}).Verifier(); v.Matches(nil) {
		t.Error("a password in an unknown format counts as empty")
	}
}

func TestNoEscalation(t *testing.T) {
	top := setUp(t, "CREATE USER u, boss; GRANT ALL ON *.* TO boss; GRANT CREATE USER ON *.* TO u;"+
		"GRANT SELECT ON k.* TO u WITH GRANT OPTION; GRANT ALL ON j.* TO u")
	for _, sql := range []string{
		"ALTER USER boss IDENTIFIED BY ''", "SET PASSWORD FOR boss = ''", "DROP USER boss", "RENAME USER boss TO x",
		"CREATE USER boss@localhost", "RENAME USER u TO boss@localhost", "CREATE OR REPLACE USER boss",
		"REVOKE ALL, GRANT OPTION FROM boss", "GRANT ALL ON k.t TO u", "GRANT SELECT ON j.t TO boss",
		"GRANT USAGE ON *.* TO u WITH GRANT OPTION",
	} {
		if e, ok := errcode.Of(run(t, top, "u", sql)); !ok || e.RPC() != errcode.PermissionDenied {
			t.Errorf("%s: %v", sql, e)
		}
	}
	for _, keyspace := range []string{"_pelorus", "mysql", "MySQL", "performance_schema"} {
		if run(t, top, "", "GRANT SELECT ON "+keyspace+".* TO u") == nil {
			t.Errorf("granted on %s", keyspace)
		}
	}
	// The name root confers nothing.
	if err := run(t, top, "", "CREATE USER x; GRANT "+(grant.DatabaseLevel|grant.VSchemaAdmin).String()+
		" ON *.* TO x; RENAME USER x TO root"); err != nil {
		t.Fatal(err)
	}
	if run(t, top, "root", "CREATE USER y") == nil {
		t.Error("renaming a user to root made it an administrator")
	}
}

func TestConcurrentGrantsAddUp(t *testing.T) {
	top, want := setUp(t, "CREATE USER u"), grant.Set{}
	var wg sync.WaitGroup
	for i := range 10 {
		o := grant.Object{Database: fmt.Sprint("k", i)}
		want[o] = grant.Select
		wg.Go(func() {
			if err := run(t, top, "", "GRANT SELECT ON "+o.String()+" TO u"); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if !maps.Equal(Accounts(record(t, top))[0].Grants, want) {
		t.Errorf("record %v", record(t, top))
	}
}

func FuzzPasswordHash(f *testing.F) {
	f.Add(string(wire.HashSalted("other")))
	f.Add(fmt.Sprintf("*%X", wire.HashNative("other")))
	f.Fuzz(func(t *testing.T, text string) {
		for _, plugin := range []string{wire.PluginSHA2, wire.PluginNative, pluginEd25519} {
			a := Account{Password: parseHash(plugin, text)}
			if v := a.Verifier(); a.Password != nil && (a.Plugin() != plugin || v.Matches([]byte("guess"))) {
				t.Errorf("%s accepts %q", plugin, text)
			}
		}
	})
}

func TestShardAdmin(t *testing.T) {
	name := grant.Name{User: "ann", Host: "%"}
	e := &Edit{Accounts: map[string][]Account{"ann": {{Name: name}}}}
	for _, step := range []struct {
		verb       grant.Verb
		privileges grant.Privilege
		has        bool
	}{
		{grant.VerbGrant, grant.GlobalLevel, true},
		{grant.VerbRevoke, grant.ShardAdmin, false},
		{grant.VerbGrant, grant.ShardAdmin, true},
		{grant.VerbRevoke, grant.Process, true},
	} {
		st := &grant.Statement{Verb: step.verb, Privileges: step.privileges, Targets: []grant.Target{{Name: name}}}
		err := e.Apply(st)
		rec := new(topov1.User)
		Encode(rec, e.Accounts["ann"])
		e.Accounts["ann"] = Accounts(rec)
		has := e.Find(name).Grants.Global().Has(grant.ShardAdmin)
		if has != step.has || err != nil {
			t.Errorf("%+v: has it: %t, error %v", step, has, err)
		}
	}
}

func TestReplicationPrivileges(t *testing.T) {
	name := grant.Name{User: "ann", Host: "%"}
	e := &Edit{Accounts: map[string][]Account{"ann": {{Name: name}}}}
	for _, step := range []struct {
		sql  string
		want grant.Privilege // on keyspace shop
	}{
		{"GRANT PROCESS ON *.* TO ann", 0},
		{"GRANT ALL ON shop.* TO ann", 0},
		{"GRANT REPLICATION REPLICA ON shop.* TO ann", grant.ReplicationSlave},
		{"GRANT SELECT, RELOAD, SHOW DATABASES, REPLICATION CLIENT ON *.* TO ann", grant.Replication},
		{"REVOKE REPLICATION SLAVE ON shop.* FROM ann", grant.ReplicationClient},
	} {
		st, err := grant.Parse([]byte(step.sql), parse.Mode{}, name, "")
		if err != nil {
			t.Fatal(err)
		}
		err = e.Apply(st)
		rec := new(topov1.User)
		Encode(rec, e.Accounts["ann"])
		e.Accounts["ann"] = Accounts(rec)
		got := e.Find(name).Grants.On("shop", "") & grant.Replication
		if got != step.want || err != nil {
			t.Errorf("%+v: got %v, error %v", step, got, err)
		}
	}
}

func TestFormerAdministratorCannotRetain(t *testing.T) {
	top := setUp(t, "CREATE USER u IDENTIFIED BY 'a'; GRANT ALL ON *.* TO u; "+
		"REVOKE APPLICATION_PASSWORD_ADMIN ON *.* FROM u; REVOKE CREATE USER ON *.* FROM u")
	if err := run(t, top, "u", "SET PASSWORD = 'b' RETAIN CURRENT PASSWORD"); err == nil {
		t.Error("the password was retained without either privilege")
	}
}
