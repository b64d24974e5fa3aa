package suggest

import (
	"fmt"
	"strings"
	"testing"
)

const readings = `
20000 reading (sensor int not null, at int not null, micros int not null, primary key (sensor, at, micros))
50 login (id int primary key, reading int)
1000: SELECT * FROM reading WHERE sensor = ? AND at > ?
`

func TestKeyIgnoresOtherTables(t *testing.T) {
	var many strings.Builder
	for i := range maxQueries {
		fmt.Fprintf(&many, "5000: SELECT id AS a%d FROM login\n", i)
	}
	for name, others := range map[string]string{
		"few calls":       "1: SELECT * FROM login WHERE id = ?",
		"many calls":      "100000: SELECT * FROM login WHERE id = ?",
		"beyond rounding": "9000000000000000000: SELECT * FROM login WHERE id = ?",
		"many statements": many.String(),
	} {
		in := input(readings + others)
		in.Sizes["reading"].Distinct["sensor"] = 200
		in.Sizes["reading"].Distinct["at"] = 100
		in.Sizes["reading"].Distinct["micros"] = 20000
		if _, got := suggest(t, in); got != "reading=sensor" {
			t.Errorf("%s: got %s", name, got)
		}
	}
}

func TestUsesOfATable(t *testing.T) {
	for statement, want := range map[string]int{
		"SELECT reading FROM login":                                     1000,
		"SELECT 1 FROM login AS reading":                                1000,
		"WITH reading AS (SELECT id FROM login) SELECT * FROM reading":  1000,
		"CALL p(1)\nprocedure p SELECT reading FROM login WHERE id = k": 1000,
		"WITH reading AS (SELECT * FROM reading) SELECT * FROM reading": 1007,
		"SELECT (SELECT MAX(at) FROM shop.reading) FROM login":          1007,
		"CALL p(1)\nprocedure p SELECT 1 FROM reading WHERE sensor = k": 1007,
	} {
		r, _ := suggest(t, input(readings+"7: "+statement))
		if got := strings.Join(r.Tables[0].Reasons, " "); !strings.Contains(got, fmt.Sprintf("of the %d calls", want)) {
			t.Errorf("%s: got %q, want %d calls", statement, got, want)
		}
	}
}

const tasks = `
10 org (id int primary key)
10 project (id int primary key, org int)
100 task (id int primary key, project int, up int)
100 note (id int primary key, task int)
fk project.org org.id CASCADE
fk task.project project.id CASCADE
fk task.up task.id CASCADE
fk note.task task.id CASCADE
`

// Gateways take over the cascades above a remote key, so those are no obstacle.
func TestCascadesAboveARemoteKey(t *testing.T) {
	in := input(tasks)
	in.Tables = []string{"note"}
	in.Fixed = map[string]string{"task": Unsharded}
	r, got := suggest(t, in)
	if !strings.Contains(got, "note=") {
		t.Errorf("got %v", r.Tables)
	}
	apply(t, in, r)
}
