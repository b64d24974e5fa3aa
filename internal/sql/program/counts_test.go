package program

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestInheritedCounts(t *testing.T) {
	const update, query = "UPDATE t SET n = 1; ", "SELECT n INTO p FROM t; "
	const readRows, readFound = "SET p = ROW_COUNT(); ", "SET p = FOUND_ROWS(); "
	for _, c := range []struct {
		body       string
		read, kept Counts
	}{
		{"", 0, allCounts},
		{readRows, RowCount, allCounts},
		{"DECLARE v INT DEFAULT FOUND_ROWS(); " + query, FoundRows, 0},
		{"SET p = 1; " + readRows, RowCount, allCounts},
		{"GET DIAGNOSTICS p = ROW_COUNT; ", RowCount, allCounts},
		{"SELECT n FROM t WHERE n = row_count; ", 0, 0},
		{update + readRows, 0, FoundRows},
		{update + readFound, FoundRows, FoundRows},
		{query + readRows + readFound, 0, 0},
		{"INSERT INTO t VALUES (ROW_COUNT()); ", RowCount, FoundRows},
		{"INSERT INTO t SELECT 1; " + readFound, 0, 0},
		{"CALL q(); " + readRows, RowCount, allCounts},
		{"PREPARE s FROM @q; EXECUTE s; " + readFound, 0, 0},
		{"DECLARE c CURSOR FOR SELECT 1; OPEN c; FETCH c INTO p; " + readFound + readRows, RowCount, RowCount},
		{"DECLARE EXIT HANDLER FOR SQLEXCEPTION " + readRows + query, 0, 0},
		{"SET p = `row_count`(); ", RowCount, allCounts},
		{"IF p THEN " + update + "END IF; " + readRows, RowCount, allCounts},
		{"IF p THEN " + update + "ELSE " + query + "END IF; " + readRows, 0, FoundRows},
		{"IF p THEN " + update + "ELSEIF ROW_COUNT() THEN " + update + "END IF; ", RowCount, allCounts},
		{"CASE p WHEN 1 THEN " + query + "END CASE; " + readFound, 0, 0},
		{"WHILE p DO " + update + readRows + "END WHILE; ", 0, allCounts},
		{"WHILE p DO " + update + "END WHILE; " + readRows, RowCount, allCounts},
		{"REPEAT " + update + "UNTIL ROW_COUNT() = 0 END REPEAT; " + readRows, 0, FoundRows},
		{"l: LOOP " + update + "LEAVE l; END LOOP; " + readRows, 0, FoundRows},
		{"l: LOOP IF p THEN LEAVE l; END IF; " + update + "END LOOP; " + readRows, RowCount, allCounts},
		{"b: BEGIN IF p THEN LEAVE b; END IF; " + query + "END; ", 0, allCounts},
		// The rest cannot be parsed.
		{"XA START 'x'; IF p THEN " + update + readRows + "END IF; ", 0, allCounts},
		{"XA START 'x'; IF p THEN " + update + "ELSE " + readRows + "END IF; ", RowCount, allCounts},
		{"XA START 'x'; IF p THEN " + update + "END IF; " + readRows, RowCount, allCounts},
		{"XA START 'x'; " + query + readFound, FoundRows, allCounts},
	} {
		read, kept := InheritedCounts([]byte("BEGIN "+c.body+"END"), parse.Mode{})
		if read != c.read || kept != c.kept {
			t.Errorf("%s: reads %b and keeps %b, want %b and %b", c.body, read, kept, c.read, c.kept)
		}
	}
}

func FuzzInheritedCounts(f *testing.F) {
	f.Add("b: BEGIN DECLARE r ROW TYPE OF t; FOR x IN (SELECT a FROM t) DO LEAVE b; END FOR; SELECT 1 INTO p; END")
	f.Fuzz(func(_ *testing.T, body string) { InheritedCounts([]byte(body), parse.Mode{MariaDB: true}) })
}
