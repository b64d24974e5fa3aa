package external

import (
	"fmt"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

func TestAccountFor(t *testing.T) {
	account := func(flavor, user string, grants grant.Set) Account {
		return AccountFor(&topov1.Import{
			Workflow: new("main.legacy"), Source: &topov1.ExternalServer{Flavor: &flavor},
			Databases: &topov1.DatabaseNames{List: []string{"shop"}},
		}, user, grants)
	}
	shop := grant.Object{Database: "shop"}
	const defining = grant.CreateView | grant.CreateRoutine
	const some = grant.Execute | grant.Event | grant.Trigger | grant.AlterRoutine
	for _, c := range []struct {
		flavor string
		grants grant.Set
		want   grant.Privilege
	}{
		{"mysql", grant.Set{{}: grant.DatabaseLevel | grant.Process}, grant.DatabaseLevel &^ defining},
		{"mariadb", grant.Set{shop: grant.DatabaseLevel}, grant.DatabaseLevel &^ defining &^ grant.AlterRoutine},
		{"mysql", grant.Set{shop: some, {Database: "other"}: grant.Select}, some &^ grant.Event},
		{"mariadb", grant.Set{shop: some}, grant.Execute},
		{"mariadb", grant.Set{shop: grant.Event | grant.Trigger}, grant.Event | grant.Trigger},
	} {
		a := account(c.flavor, "app", c.grants)
		if got, want := fmt.Sprint(a.Grants), fmt.Sprint(grant.Set{shop: c.want}); got != want {
			t.Errorf("%v on %s: got %s, want %s", c.grants, c.flavor, got, want)
		}
		if len(a.Name) > 32 || a.Name == account(c.flavor, "other", c.grants).Name {
			t.Errorf("the name %s is too long, or that of another user too", a.Name)
		}
	}
	name := account("mysql", "app", grant.Set{shop: grant.Update}).Name
	if name == account("mysql", "app", grant.Set{shop: grant.Delete}).Name {
		t.Error("other grants have the same account")
	}
	if name != account("mysql", "app", grant.Set{shop: grant.Update, {Database: "other"}: grant.Drop}).Name {
		t.Error("a grant outside the import changes the account")
	}
}
