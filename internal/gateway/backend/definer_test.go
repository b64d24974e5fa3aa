package backend

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// TestReplayNeedsOnlyTheCallersPrivileges checks which writes can share a redo record with a call
// of a routine.
func TestReplayNeedsOnlyTheCallersPrivileges(t *testing.T) {
	calling := new(plan.Plan)
	calling.Uses = props.CallsStored
	call := WriteRecord{Plan: calling}
	lookup := WriteRecord{Plan: calling, Lookup: true, Guarded: true}
	logging := &plan.Plan{Needs: []plan.Need{{Object: grant.Object{Database: "shop", Table: "log"}}}}
	// Lookup keeps the test from needing a catalog, and does not excuse the write.
	ofDefiner := WriteRecord{Plan: logging, AsDefiner: true, Lookup: true}
	oneTable := grant.Set{{Database: "shop", Table: "orders"}: privilege.DML}
	allTables := grant.Set{{Database: "shop"}: privilege.DML}
	for name, c := range map[string]struct {
		grants           grant.Set
		writes           []WriteRecord
		hasImages, fails bool
	}{
		"a call":                        {oneTable, []WriteRecord{call}, false, false},
		"a lookup row":                  {oneTable, []WriteRecord{lookup}, false, false},
		"a lookup row and a call":       {oneTable, []WriteRecord{lookup, call}, false, true},
		"a definer's write":             {oneTable, []WriteRecord{ofDefiner}, false, false},
		"a call and a definer's write":  {oneTable, []WriteRecord{call, ofDefiner}, false, true},
		"the same with all tables":      {allTables, []WriteRecord{call, ofDefiner}, false, false},
		"audit rows and a call":         {oneTable, []WriteRecord{call}, true, true},
		"audit rows with enough grants": {allTables, []WriteRecord{call}, true, false},
	} {
		b := new(Backend)
		b.account.Store(&users.Account{Grants: c.grants})
		log := &auditRows{isRestricted: b.isRestrictedIn("shop")}
		p := &ShardSession{showsAudits: c.hasImages, audits: map[string]*auditRows{"shop.log": log}}
		for _, w := range c.writes {
			b.noteAccounts(p, &w)
		}
		if isUnsafe := p.unsafeReason != ""; isUnsafe != c.fails {
			t.Errorf("%s: unsafe for replay is %v", name, isUnsafe)
		}
	}
}
