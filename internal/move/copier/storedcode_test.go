package copier

import "testing"

func TestStoredKind(t *testing.T) {
	for statement, want := range map[string]string{
		`CREATE DEFINER="a"@"%" TRIGGER x AFTER UPDATE ON t FOR EACH ROW DO '\'`:           "TRIGGER",
		"/*!50003 CREATE*/ /*!50017 DEFINER=`a`@`b`*/ /*!50003 TRIGGER x BEFORE INSERT */": "TRIGGER",
		"ALTER DEFINER = CURRENT_USER() EVENT e DO TRUNCATE t":                             "EVENT",
		"create or replace definer=event@localhost procedure p() do 1":                     "PROCEDURE",
		"DROP TRIGGER x": "TRIGGER", "DROP TABLE event": "", "ALTER TABLE `trigger` ADD x INT": "",
	} {
		if got := storedKind(statement); got != want {
			t.Errorf("%s: got %q, want %q", statement, got, want)
		}
	}
}
