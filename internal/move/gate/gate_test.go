package gate_test

import (
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move/gate"
)

// TestIsOwn: who follows a table knows the statements that close and open it, as servers log them, from those that change it.
func TestIsOwn(t *testing.T) {
	for _, s := range slices.Concat(gate.Close("shop", "it`em", "pelorus_stream"), gate.Open("shop", "it`em"), []string{
		gate.PauseInserts("_pelorus", "redo", "2026-01-01 00:00:00"), gate.ResumeInserts("_pelorus", "redo"),
		"CREATE DEFINER=`pelorus_stream`@`%` TRIGGER `shop`.`pelorus_closed_2841a0c596d6f426_i` BEFORE INSERT ON `shop`.`item` FOR EACH ROW SET @a = 1",
	}) {
		if !gate.IsOwn(s) {
			t.Errorf("not known: %s", s)
		}
	}
	for _, s := range []string{
		"CREATE TRIGGER audit BEFORE INSERT ON `shop`.`item` FOR EACH ROW SET @a = 1", "DROP TABLE `pelorus_closed_x`", "ALTER TABLE item COMMENT 'TRIGGER `pelorus_closed_'", "",
	} {
		if gate.IsOwn(s) {
			t.Errorf("taken for one: %s", s)
		}
	}
}
