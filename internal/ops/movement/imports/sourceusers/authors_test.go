package sourceusers

import (
	"fmt"
	"strings"
	"testing"
)

func TestCheckAuthors(t *testing.T) {
	tables := &grantTables{
		self: "importer@%",
		users: []row{
			{"user": "importer", "host": "%", "create_routine_priv": "Y"},
			{"user": "admin", "host": "%", "create_routine_priv": "Y", "create_user_priv": "Y"},
			{"user": "role", "host": "%", "is_role": "Y"},
		},
		databases: []row{
			{"user": "pattern", "host": "%", "db": "sh%", "create_routine_priv": "Y"},
			{"user": "role", "host": "%", "db": "shop", "alter_routine_priv": "Y"},
			{"user": "elsewhere", "host": "%", "db": "wiki", "create_routine_priv": "Y"},
			{"user": "renamer", "host": "%", "db": "shop", "alter_priv": "Y", "select_priv": "Y"},
		},
		tables:   []row{{"user": "table", "host": "%", "db": "shop", "table_name": "t", "table_priv": "Create View"}},
		routines: []row{{"user": "routine", "host": "%", "db": "shop", "proc_priv": "Alter Routine"}},
		roles:    []row{{"to_user": "member", "to_host": "%", "from_user": "role", "from_host": "%"}},
	}
	for _, user := range strings.Fields("pattern elsewhere renamer table routine member") {
		tables.users = append(tables.users, row{"user": user, "host": "%"})
	}
	report := fmt.Sprint(checkAuthors(tables, []string{"shop"}))
	var got []string
	for _, r := range tables.users {
		if strings.Contains(report, "account '"+r["user"]+"'") {
			got = append(got, r["user"])
		}
	}
	if want := "pattern routine member"; strings.Join(got, " ") != want {
		t.Errorf("got %v, want %s, in %s", got, want, report)
	}
}
