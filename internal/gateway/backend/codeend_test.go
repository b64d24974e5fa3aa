package backend

import (
	"strings"
	"testing"
)

func TestOutcomeBetween(t *testing.T) {
	for _, c := range []struct {
		counted string
		inTxn   bool
		want    codeOutcome
	}{
		{"Com_update Com_commit", false, codeEnded},
		{"Com_alter_table", false, codeEnded},
		{"Com_create_table", true, codeEnded},
		{"Com_set_option autocommit", false, codeEnded},
		{"Com_update Handler_rollback", true, codeRolledBack},
		{"Com_rollback", false, codeRolledBack},
		{"Com_create_table Handler_rollback", false, codeUncommitted},
		{"Com_rollback_to_savepoint", true, codeUncommitted},
		{"Com_release_savepoint", true, codeUncommitted},
		{"Com_commit Handler_rollback", true, codeEnded},
		{"Com_begin Com_rollback_to_savepoint", true, codeEnded},
		{"Com_update", false, codeEnded},
		{"Com_alter_table Com_release_savepoint", true, codeUnknown},
	} {
		before := sessionCounters{"Com_commit": 2}
		after := sessionCounters{"Com_commit": 2, "Com_release_savepoint": 1}
		for name := range strings.FieldsSeq(c.counted) {
			after[name]++
		}
		if got := outcomeBetween(before, after, c.inTxn); got != c.want {
			t.Errorf("%s: got outcome %d, want %d", c.counted, got, c.want)
		}
	}
	if got := outcomeBetween(nil, sessionCounters{"Com_commit": 1}, true); got != codeUnknown {
		t.Errorf("without the earlier counters: got outcome %d", got)
	}
}
