package movement

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

func TestDefinersOfAnImport(t *testing.T) {
	user := func(name string, grants grant.Set) *users.Account {
		return &users.Account{Name: grant.Name{User: name, Host: "%"}, Grants: grants}
	}
	own := grant.Set{{Database: "leg"}: grant.DatabaseLevel}
	leg, root := user("leg", own), user("root", grant.Administrator())
	owner := &users.Account{Name: users.Owner("leg"), Grants: own}
	accounts := []*users.Account{
		leg, root, owner, user("neighbor", own.With(grant.Object{Database: "commerce"}, grant.Select)),
		user("wide", own.With(grant.Object{Database: "leg%", Pattern: true}, grant.Select)),
	}
	outside := &reshardv1.MovementEnd{Keyspace: new("source:main.i"), LogicalDatabase: new("leg")}
	inside := &reshardv1.MovementEnd{Keyspace: new("main"), LogicalDatabase: new("leg")}
	in := func(u *users.Account) string { return accountOn(inside, u.Name) }
	for _, c := range []struct {
		isReverse               bool
		definer, original, want string
		mayBeReplaced           bool
	}{
		{definer: "leg@%", want: in(leg)},
		{definer: "leg@localhost", want: in(owner)},
		{definer: "root@%", want: in(owner)},
		{definer: "neighbor@%", want: in(owner)},
		{definer: "wide@%", want: in(owner)},
		{isReverse: true, definer: in(leg), original: "leg@%", want: "leg@%", mayBeReplaced: true},
		{isReverse: true, definer: in(owner), original: "dba@localhost", want: "dba@localhost", mayBeReplaced: true},
		// The tenant has replaced the object, or has created it after the switch.
		{isReverse: true, definer: in(leg), original: "dba@localhost", want: "leg@%", mayBeReplaced: true},
		{isReverse: true, definer: in(leg), want: "leg@%", mayBeReplaced: true},
		{isReverse: true, definer: "plr_u_gone_x@%", original: "dba@localhost", want: "plr_u_gone_x@%"},
		{isReverse: true, definer: in(root), want: in(root), mayBeReplaced: true},
	} {
		o := &stored.Object{Kind: new(stored.Procedure), Name: new("p"), Definer: &c.definer}
		m := &reshardv1.Movement{
			Generation: new(uint32(1)), Sources: []*reshardv1.MovementEnd{outside},
			Targets: []*reshardv1.MovementEnd{inside},
			Objects: []*reshardv1.MovedObject{{Kind: o.Kind, Name: o.Name, OriginalDefiner: &c.original}},
		}
		if c.isReverse {
			*m.Generation++
			m.Sources, m.Targets = m.Targets, m.Sources
		}
		if got := newDefiners(m, accounts).of(m)(o); got.account != c.want || got.mayBeReplaced != c.mayBeReplaced {
			t.Errorf("%+v: got %+v", c, got)
		}
	}
}
