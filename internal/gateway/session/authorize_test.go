package session

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// TestPrivilegesOnParent checks what a new foreign key needs, since no server checks a remote one.
// The session has a temporary table with the parent's name.
func TestPrivilegesOnParent(t *testing.T) {
	const (
		separate = "CREATE TABLE child (p INT, FOREIGN KEY (p) REFERENCES parent (id))"
		implicit = "CREATE TABLE child (p INT REFERENCES parent (id))"
	)
	mariaDB := parse.Mode{MariaDB: true, Version: 101114}
	mysql8, mysql9 := parse.Mode{Version: 80400}, parse.Mode{Version: 90700}
	for _, c := range []struct {
		mode     parse.Mode
		sql      string
		onParent grant.Privilege
		allowed  bool
	}{
		{mariaDB, separate, 0, false},
		{mariaDB, separate, grant.Index | grant.ShowView, false},
		{mariaDB, separate, grant.Select, true},
		{mariaDB, implicit, grant.Index, false},
		{mysql8, separate, grant.Select, false},
		{mysql8, separate, grant.References, true},
		{mysql8, implicit, grant.Select, true},
		{mysql9, implicit, grant.Select, false},
		{mysql9, implicit, grant.References, true},
	} {
		stmt, err := parse.Parse([]byte(c.sql), c.mode)
		if err != nil {
			t.Fatal(err)
		}
		s := &Session{back: new(backend.Backend)}
		s.user.account = &users.Account{Grants: grant.Set{
			{Database: "shop"}:                  grant.CreateTemporaryTables,
			{Database: "shop", Table: "child"}:  grant.Create,
			{Database: "shop", Table: "parent"}: c.onParent,
		}}
		s.temporary.names.suspect("shop", "parent")
		s.temporary.names[0].confirmed = true
		err = s.checkNeeds(planner.NeedsOf(stmt, plan.Env{Database: "shop", Mode: c.mode}))
		if (err == nil) != c.allowed || err != nil && !errcode.Has(err, errcode.TableDenied) {
			t.Errorf("%s, version %d, with %v on the parent: got %v", c.sql, c.mode.Version, c.onParent, err)
		}
	}
}
