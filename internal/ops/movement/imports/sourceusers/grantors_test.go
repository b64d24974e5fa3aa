package sourceusers

import (
	"fmt"
	"strings"
	"testing"
)

func TestCheckGrantors(t *testing.T) {
	tables := &grantTables{
		self: "importer@%",
		users: []row{
			{"user": "importer", "host": "%", "create_routine_priv": "Y", "grant_priv": "Y"},
			{"user": "admin", "host": "%", "create_routine_priv": "Y", "create_user_priv": "Y", "grant_priv": "Y"},
			{"user": "role", "host": "%", "is_role": "Y"},
		},
		databases: []row{
			{"user": "pattern", "host": "%", "db": "sh%", "create_routine_priv": "Y", "grant_priv": "Y"},
			{"user": "role", "host": "%", "db": "shop", "alter_routine_priv": "Y", "grant_priv": "Y"},
			{"user": "elsewhere", "host": "%", "db": "wiki", "create_routine_priv": "Y", "grant_priv": "Y"},
			{"user": "ordinary", "host": "%", "db": "shop", "create_routine_priv": "Y", "create_view_priv": "Y"},
			{"user": "table", "host": "%", "db": "wiki", "execute_priv": "Y", "grant_priv": "Y"},
			{"user": "renamer", "host": "%", "db": "shop", "alter_priv": "Y", "grant_priv": "Y"},
		},
		tables:   []row{{"user": "table", "host": "%", "db": "shop", "table_name": "t", "table_priv": "Create View"}},
		routines: []row{{"user": "routine", "host": "%", "db": "shop", "proc_priv": "Alter Routine,Grant"}},
		roles:    []row{{"to_user": "member", "to_host": "%", "from_user": "role", "from_host": "%"}},
	}
	for user := range strings.FieldsSeq("pattern elsewhere ordinary renamer table routine member") {
		tables.users = append(tables.users, row{"user": user, "host": "%"})
	}
	report := fmt.Sprint(checkGrantors(tables, []string{"shop"}))
	var got []string
	for _, r := range tables.users {
		if strings.Contains(report, "account '"+r["user"]+"'") {
			got = append(got, r["user"])
		}
	}
	if want := "pattern table routine member"; strings.Join(got, " ") != want {
		t.Errorf("got %v, want %s, in %s", got, want, report)
	}
}
