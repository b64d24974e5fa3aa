package sourceusers

import (
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// FuzzPlan checks that no content of the grant tables opens another database or creates an account
// without a password.
func FuzzPlan(f *testing.F) {
	const hash = "*D821809F681A40A6E379B50D0463EFAE20BDD122"
	f.Add("%", hash, "sh_p", `{"Restrictions": [{"Database": "shop", "Privileges": ["SELECT"]}]}`, "r@`%`", false)
	f.Add("localhost", "", `s\%`, `{"auth_or": [{}, {"plugin": "ed25519", "authentication_string": "x"}]}`, "", true)
	f.Fuzz(func(t *testing.T, host, hash, pattern, attributes, roles string, mariaDB bool) {
		plan := newPlan(&grantTables{
			mariaDB: mariaDB, variables: map[string]string{"mandatory_roles": roles},
			users: []row{{
				"user": "u", "host": host, "authentication_string": hash, "user_attributes": attributes,
				"select_priv": "Y", "create_user_priv": "Y", "process_priv": "Y",
			}},
			databases: []row{{"user": "u", "host": host, "db": pattern, "insert_priv": "Y"}},
			tables:    []row{{"user": "u", "host": host, "db": pattern, "table_name": roles, "table_priv": "Drop"}},
		}, []string{"shop"})
		for _, a := range plan.accounts["u"] {
			isElsewhere := func(o grant.Object) bool { return o.Database != "shop" || o.Pattern }
			if a.Password == nil || slices.ContainsFunc(a.Grants.Objects(), isElsewhere) {
				t.Errorf("planned %s with password %t", a.Grants.Statements(a.Name), a.Password != nil)
			}
		}
	})
}
