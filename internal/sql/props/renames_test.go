package props

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestRenamesInStoredCode(t *testing.T) {
	for body, want := range map[string]struct{ mayRename, isRefused bool }{
		"SELECT 'RENAME TABLE a TO far.a'":                       {},
		"ALTER TABLE far.a RENAME COLUMN b TO c":                 {},
		"ALTER EVENT e RENAME TO far.e":                          {},
		"BEGIN RENAME TABLE a TO shop.b; DELETE FROM far.a; END": {mayRename: true},
		"ALTER TABLE a CONVERT PARTITION p TO TABLE b":           {mayRename: true},
		"EXECUTE s":                                               {mayRename: true},
		"rename tables a to `far`.a":                              {true, true},
		"ALTER TABLE far.a ADD b INT, RENAME c":                   {true, true},
		"ALTER TABLE a EXCHANGE PARTITION p WITH TABLE far.b":     {true, true},
		"EXECUTE IMMEDIATE 'RENAME TABLE a TO b, far.a TO far.b'": {true, true},
	} {
		var f finder
		f.addBody(&catalog.Database{Name: "shop"}, body, "", nil)
		effects := f.result()
		isRefused := effects != nil && effects.Unavailable != ""
		mayRename := MayRenameTables(tokensOf(body, "", parse.Mode{}))
		if mayRename != want.mayRename || isRefused != want.isRefused {
			t.Errorf("%s: got %t and %t, want %+v", body, mayRename, isRefused, want)
		}
	}
}
