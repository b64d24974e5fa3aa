package props

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestIdleConditions(t *testing.T) {
	table := catalogtest.Table("t (id int primary key, n int, u char(36), up datetime(6))")
	const fill = " THEN SET NEW.u = UUID(); END IF"
	// The value is empty if the trigger is not known to be idle.
	for body, want := range map[string]string{
		"SET NEW.up = now(6)": "`up` = now(6)",
		"BEGIN SET NEW.up = CURRENT_TIMESTAMP, NEW.n = UNIX_TIMESTAMP(); END": "`up` = CURRENT_TIMESTAMP AND " +
			"`n` = UNIX_TIMESTAMP()",
		"SET NEW.u = COALESCE(NEW.u, UUID())":                         "`u` IS NOT NULL",
		"IF (NEW.u IS NULL OR new.U = '')" + fill:                     "`u` IS NOT NULL AND RTRIM(`u`) <> ''",
		"BEGIN IF NEW.u IS NULL" + fill + "; SET NEW.up = NOW(); END": "`u` IS NOT NULL AND `up` = NOW()",

		"":                                     "",
		"SET NEW.u = UUID()":                   "",
		"SET NEW.u = NOW()":                    "",
		"SET NEW.up = SYSDATE()":               "",
		"SET NEW.up = NOW() + INTERVAL 1 DAY":  "",
		"SET NEW.up = NOW(), @n = @n + 1":      "",
		"SET NEW.n = OLD.n + 1":                "",
		"SET NEW.u = IFNULL(OLD.u, UUID())":    "",
		"SET NEW.u = IFNULL(NEW.u, '') + 1":    "",
		"IF NEW.n IS NULL" + fill:              "",
		"IF NEW.u IS NOT NULL" + fill:          "",
		"IF NEW.u IS NULL OR NEW.n = 1" + fill: "",
		"IF NEW.u IS NULL THEN SET NEW.u = 1; ELSE SET NEW.u = 2; END IF": "",
		"BEGIN SET NEW.up = NOW(); INSERT INTO log VALUES (1); END":       "",
	} {
		table.Triggers = []catalog.Trigger{{Timing: "BEFORE", Event: "UPDATE", Body: body}}
		conditions, ok := idleConditions(table, "UPDATE", parse.Mode{})
		if got := strings.Join(conditions, " AND "); got != want || ok != (want != "") {
			t.Errorf("%s: %q, %t; want %q", body, got, ok, want)
		}
	}
}

func TestCaptureThroughIdleTriggers(t *testing.T) {
	table := catalogtest.Table("t (id int primary key, u char(36), up datetime)")
	for _, tt := range []struct {
		onInsert, condition string
		replaces            bool
	}{
		{"SET NEW.u = UUID()", "`up` = NOW()", false},
		{"SET NEW.u = IFNULL(NEW.u, UUID())", "`u` IS NOT NULL", true},
	} {
		table.Triggers = []catalog.Trigger{
			{Timing: "BEFORE", Event: "INSERT", Body: tt.onInsert},
			{Timing: "BEFORE", Event: "UPDATE", Body: "SET NEW.up = NOW()"},
		}
		c := newCapture("k", table, []string{"u"}, false, parse.Mode{})
		query := c.Query(ExecutedWrite{SQL: []byte("INSERT INTO t (id) VALUES (1)"), Affected: 1}).SQL
		if c.replaces != tt.replaces || !strings.HasPrefix(query, "SELECT IF("+tt.condition+", ") {
			t.Errorf("%s: replaces is %t, and the query is %s", tt.onInsert, c.replaces, query)
		}
		if _, ok := c.Restore([]string{"?"}); ok {
			t.Errorf("%s: restored a row that a trigger would change", tt.onInsert)
		}
	}
}
