package users

import (
	"fmt"
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

func TestRoleChangesReachMembers(t *testing.T) {
	top := topo.New(mem.New())
	// after runs statements, and returns the account of a user.
	after := func(user string, statements ...string) Account {
		t.Helper()
		for _, sql := range statements {
			st, err := grant.Parse([]byte(sql), parse.Mode{}, grant.Name{}, "")
			if err == nil {
				_, err = Update(t.Context(), top, st.Users(), func(e *Edit) error { return e.Apply(st) })
			}
			if err != nil {
				t.Fatalf("%s: %v", sql, err)
			}
		}
		rec, _, err := top.User(t.Context(), user)
		if err != nil {
			t.Fatal(err)
		}
		return Accounts(rec)[0]
	}
	before := after("bea", "CREATE ROLE low, middle, high", "GRANT low TO middle", "GRANT middle TO high",
		"CREATE USER ann DEFAULT ROLE high", "RENAME USER ann TO bea", "GRANT INSERT ON `sh%`.* TO high",
		"GRANT UPDATE ON shop.* TO bea")
	a := after("bea", "GRANT SELECT ON shop.* TO low")
	if got := a.Grants.On("shop", ""); got != grant.Select|grant.Insert|grant.Update {
		t.Errorf("with nested roles: %s", got)
	}
	if a.GrantsID == before.GrantsID {
		t.Error("the password of the server account would not change")
	}
	a = after("bea", "CREATE OR REPLACE ROLE middle", "GRANT DELETE ON shop.* TO middle")
	if got := a.Grants.On("shop", ""); got != grant.Insert|grant.Update {
		t.Errorf("after a role was replaced: %s", got)
	}
	if role := after("high", "DROP USER bea"); len(role.members) > 0 {
		t.Errorf("the role still lists %q", role.members)
	}
}

func TestRoleSetsAreLimited(t *testing.T) {
	var a Account
	for id := range uint64(maxRoleSets + 1) {
		a.Roles = append(a.Roles, Membership{Role: grant.Name{User: fmt.Sprint(id)}, id: id})
		err := a.AddRoleSet(newRoleSet([]uint64{id}))
		if errcode.Has(err, errcode.Unsupported) != (id == maxRoleSets) {
			t.Fatalf("set %d: %v", id, err)
		}
	}
	a.Roles = a.Roles[1:]
	if err := a.AddRoleSet(newRoleSet(nil)); err != nil || len(a.roleSets) != maxRoleSets {
		t.Errorf("after a role was revoked: %d sets, %v", len(a.roleSets), err)
	}
}

func TestWithheldPrivilegesStillHidePatterns(t *testing.T) {
	grants := grant.Set{
		{Database: "sh%", Pattern: true}: grant.Select,
		{Database: "shop"}:               grant.Event | grant.KeyspaceLevel,
	}
	withholdDefining(grants)
	if got := grants.On("shop", ""); got&(grant.Select|grant.Event) != 0 {
		t.Errorf("the privileges on the database are %s", got)
	}
}
