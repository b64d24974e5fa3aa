package events

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// spelled ignores case, but not accents, for which the real spelling needs a server.
func spelled(database, event string) spelling {
	n := newName(database, event)
	return spelling{n, n.event}
}

// parseStatement parses a statement of a MariaDB session in the database a.
func parseStatement(text string) (statement, bool) {
	x := parseHeader([]byte(text), parse.Mode{MariaDB: true, ANSIQuotes: true, Version: parse.AnyVersion})
	if x == nil {
		return statement{}, false
	}
	s, err := statementOf(x, func(n parse.TableName) (spelling, error) {
		return spelled(cmp.Or(n.Schema.Name, "a"), n.Name.Name), nil
	})
	return s, err == nil
}

func TestTraceStartsAtLastAlteration(t *testing.T) {
	for altered, want := range map[string]status{"1": disabled, "2": disabled, "3": enabled, "4": unknown} {
		tr := trace{name: spelled("a", "e"), altered: altered}
		for i, clause := range slices.Backward([]string{"DISABLE", "COMMENT ''", "ENABLE"}) {
			s, _ := parseStatement("ALTER EVENT e " + clause)
			s.time = fmt.Sprint(i + 1)
			tr.undo(s)
		}
		if tr.status != want {
			t.Errorf("altered at %s: got %q, want %q", altered, tr.status, want)
		}
	}
}

func TestTrace(t *testing.T) {
	const every = " ON SCHEDULE EVERY 1 DAY "
	for history, want := range map[string]status{
		"CREATE DEFINER=`event`@`%` EVENT e" + every + "DO ALTER EVENT e DISABLE":                       enabled,
		"create or replace event `a`.\"E\"" + every + "disable do select 1":                             disabled,
		"/*!50106 CREATE*/ /*!50117 DEFINER=u@'h'*/ /*!50106 EVENT e" + every + "DISABLE DO DO 1 */":    disabled,
		"ALTER EVENT e ENABLE|ALTER EVENT e /* DISABLE */ COMMENT 'DISABLE'":                            enabled,
		"ALTER EVENT e ENABLE|ALTER DEFINER=CURRENT_USER() EVENT e DISABLE ON SLAVE":                    replicaSide,
		"ALTER EVENT e ENABLE|DROP EVENT e|ALTER EVENT b.x DISABLE|ALTER EVENT b.x RENAME TO e":         disabled,
		"ALTER EVENT e DISABLE|CREATE EVENT IF NOT EXISTS e" + every + "DO DO 1":                        disabled,
		"ALTER EVENT e DISABLE|DROP EVENT IF EXISTS e|CREATE EVENT IF NOT EXISTS e" + every + "DO DO 1": enabled,
		"ALTER EVENT b.e ENABLE|ALTER TABLE event ENABLE KEYS":                                          unknown,
		"ALTER EVENT e DISABLE|DROP SCHEMA a|CREATE EVENT IF NOT EXISTS e" + every + "DO DO 1":          enabled,
		"ALTER EVENT e DISABLE|DROP DATABASE b|ALTER EVENT e COMMENT ''":                                disabled,
		"ALTER EVENT e DISABLE|ALTER EVENT e ON SCHEDULE SOMETIMES ENABLE|ALTER EVENT e COMMENT ''":     unknown,
	} {
		tr := trace{name: spelled("a", "e")}
		for _, text := range slices.Backward(strings.Split(history, "|")) {
			if s, ok := parseStatement(text); ok {
				tr.undo(s)
			}
		}
		if tr.status != want {
			t.Errorf("%s: got %q, want %q", history, tr.status, want)
		}
	}
}

// FuzzParseStatement checks that any text parses, and that any quoted name is read back.
func FuzzParseStatement(f *testing.F) {
	f.Add("ALTER EVENT e RENAME TO `b``c` DISABLE")
	f.Fuzz(func(t *testing.T, text string) {
		parseStatement(text)
		e := event{definer: "u@%", quoted: "a.`" + strings.ReplaceAll(text, "`", "``") + "`"}
		if s, ok := parseStatement(e.alter(enabled)); !ok || s.to != spelled("a", text) || s.status != enabled {
			t.Errorf("%s: got %+v", e.alter(enabled), s)
		}
	})
}
