package move_test

import (
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
)

// TestIsWriteBlockStatement checks that write block statements, as servers log them, are
// distinguished from statements that change the table.
func TestIsWriteBlockStatement(t *testing.T) {
	for _, s := range slices.Concat(move.BlockWritesSQL("shop", "it`em", "pass", "pelorus_stream"),
		move.UnblockWritesSQL("shop", "it`em"), []string{
			move.PauseInsertsSQL("_pelorus", "redo", "2026-01-01 00:00:00"), move.ResumeInsertsSQL("_pelorus", "redo"),
			"CREATE DEFINER=`pelorus_stream`@`%` TRIGGER `shop`.`pelorus_block_2841a0c596d6f426_i` BEFORE INSERT ON " +
				"`shop`.`item` FOR EACH ROW SET @a = 1",
		}) {
		if !move.IsWriteBlockStatement(s) {
			t.Errorf("not recognized: %s", s)
		}
	}
	for _, s := range []string{
		"CREATE TRIGGER audit BEFORE INSERT ON `shop`.`item` FOR EACH ROW SET @a = 1", "DROP TABLE `pelorus_block_x`",
		"ALTER TABLE item COMMENT 'TRIGGER `pelorus_block_'", "",
	} {
		if move.IsWriteBlockStatement(s) {
			t.Errorf("wrongly recognized: %s", s)
		}
	}
}
