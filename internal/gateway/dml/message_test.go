package dml

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

func TestUpdateCounts(t *testing.T) {
	for info, want := range map[string][2]uint64{
		"Rows matched: 12  Changed: 0  Warnings: 3":          {12, 0},
		"Datensätze gefunden: 2  Geändert: 10  Warnungen: 0": {2, 10},
		"": {5, 5},
	} {
		matched, changed := exec.UpdateCounts(wire.OK{Affected: 5, Info: info})
		if got := [2]uint64{matched, changed}; got != want {
			t.Errorf("%q gives %v, want %v", info, got, want)
		}
	}
}

func TestParseDuplicate(t *testing.T) {
	// The value imitates the end of the message.
	d := parseDuplicate("Duplicate entry 'x' for key 'a' for key 't.ba'")
	if d.value != "x' for key 'a" || !d.names("ba") || d.names("a") {
		t.Errorf("MySQL: got %+v", d)
	}
	if d := parseDuplicate("Duplicate entry '1-2' for key 'PRIMARY'"); d.value != "1-2" || !d.names("PRIMARY") {
		t.Errorf("MariaDB: got %+v", d)
	}
}

func TestConstraintOf(t *testing.T) {
	for details, want := range map[string]string{
		" (`d`.`t`, CONSTRAINT `a b` FOREIGN KEY (`p`) REFERENCES `u` (`id`))": "a b",
		` ("d"."t", CONSTRAINT "a b" FOREIGN KEY ("p") REFERENCES "u" ("id"))`: "a b",
		" (`d`.`t`, CONSTRAINT `a": "",
		"":                         "",
	} {
		if got := constraintOf("a foreign key constraint fails" + details); got != want {
			t.Errorf("%q gives %q, want %q", details, got, want)
		}
	}
}

func TestRenumber(t *testing.T) {
	row := func(number int, v string) *insertRow {
		return &insertRow{number: number, storedRow: storedRow{values: [][]byte{[]byte(v)}}}
	}
	rows := []*insertRow{row(3, "a"), row(7, "a"), row(9, "b")}
	for _, c := range []struct {
		message, want string
		number        int
	}{
		{"Data truncated for column 'c' at row 2", "Data truncated for column 'c' at row 7", 7},
		{"Duplicate entry 'a-1' for key 'k'", "Duplicate entry 'a-1' for key 'k'", 7},
		{"Out of range at row 4", "Out of range at row 4", 3},
	} {
		if got, number := renumber(c.message, rows); got != c.want || number != c.number {
			t.Errorf("%q gives %q, row %d", c.message, got, number)
		}
	}
}

// FuzzMessages checks that no text from a server makes the parsers panic or invent a row.
func FuzzMessages(f *testing.F) {
	f.Add("Duplicate entry 'a' for key 'k' at row 1")
	f.Fuzz(func(t *testing.T, message string) {
		exec.InfoCounts(message)
		columnOf(Warning{Text: message})
		if _, number := renumber(message, []*insertRow{{number: 4}}); number != 4 {
			t.Errorf("the only row has number 4, got %d", number)
		}
	})
}
