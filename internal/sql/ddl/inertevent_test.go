package ddl

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

var eventStatements = []string{
	"CREATE EVENT e ON SCHEDULE EVERY 1 DAY DO DELETE FROM t",
	"CREATE EVENT e ON SCHEDULE AT NOW() COMMENT 'DO' DO /* why */ l: BEGIN DO 'it''s'; LEAVE l; END l -- end",
	"/*!50106 CREATE*/ /*!50106 EVENT e ON SCHEDULE EVERY 1 DAY DO BEGIN DO 1; END */",
	"ALTER EVENT e DO DO '; END'",
}

func TestInertEvent(t *testing.T) {
	mode := parse.Mode{Version: parse.AnyVersion}
	for _, sql := range eventStatements {
		body, _ := EventBody([]byte(sql), mode)
		inert := WithInertEvent([]byte(sql), body, mode, catalog.EventID{1})
		if got, wasInert := WithOriginalEvent(inert, mode); !wasInert || string(got) != sql {
			t.Errorf("%s\nhas the original %s", inert, got)
		}
	}
	// The server would run the statement in the place of the ID.
	forged := "ALTER EVENT e DO " + catalog.InertEventStart + "');             EXECUTE s; DO ('" +
		catalog.InertEventAfterID + catalog.InertEventAfterCopy + "DO 1" + catalog.InertEventSuffix
	if _, isInert := WithOriginalEvent([]byte(forged), mode); isInert {
		t.Errorf("%s counts as inert", forged)
	}
}

func FuzzInertEvent(f *testing.F) {
	for _, sql := range eventStatements {
		f.Add([]byte(sql))
	}
	f.Fuzz(func(_ *testing.T, sql []byte) {
		mode := parse.Mode{Version: parse.AnyVersion}
		if body, ok := EventBody(sql, mode); ok {
			sql = WithInertEvent(sql, body, mode, catalog.EventID{})
		}
		WithOriginalEvent(sql, mode)
	})
}
