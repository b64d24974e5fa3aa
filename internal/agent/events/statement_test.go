package events

import (
	"slices"
	"strings"
	"testing"
)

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
	} {
		tr := trace{name: newName("a", "e")}
		for _, text := range slices.Backward(strings.Split(history, "|")) {
			if s, ok := parseStatement("use `a`; " + text); ok {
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
	f.Add("use `a`; ALTER EVENT e RENAME TO `b``c` DISABLE")
	f.Fuzz(func(t *testing.T, text string) {
		parseStatement(text)
		e := event{definer: "u@%", quoted: "a.`" + strings.ReplaceAll(text, "`", "``") + "`"}
		if s, ok := parseStatement(e.alter(enabled)); !ok || s.to != newName("a", text) || s.status != enabled {
			t.Errorf("%s: got %+v", e.alter(enabled), s)
		}
	})
}
