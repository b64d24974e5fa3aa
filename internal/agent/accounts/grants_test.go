package accounts

import (
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// FuzzGrants checks that the statements for any table name read back as the same grants.
func FuzzGrants(f *testing.F) {
	f.Add("t")
	f.Add("a` TO `b`@`%` WITH GRANT OPTION")
	f.Fuzz(func(t *testing.T, table string) {
		parseGrants([]string{table})
		a := &account{Account: flavor.Account{User: "u", Host: "%"}, grants: grants{}}
		a.grants.on("my_db", table, grant.Select|grant.ShowView)
		a.grants.execute(redo.CommitProcedure)
		have := parseGrants(append(a.grantChanges(nil), "GRANT FILE ON *.* TO `u`@`%`"))
		if got := a.grantChanges(have); !slices.Equal(got, []string{"REVOKE FILE ON *.* FROM 'u'@'%'"}) {
			t.Errorf("got %q", got)
		}
	})
}
