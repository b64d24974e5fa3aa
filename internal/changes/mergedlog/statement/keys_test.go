package statement

import (
	"fmt"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
)

func TestKeysChangeOnce(t *testing.T) {
	const relax, restore = "ALTER TABLE t DROP PRIMARY KEY", "ALTER TABLE t ADD PRIMARY KEY (id)"
	s, rng, isRelaxed := newScript(t), testenv.Rand(t), false
	for i := range 300 {
		id, first, second := fmt.Sprint(i), left, right
		if rng.IntN(2) == 0 {
			first, second = second, first
		}
		sql := []string{relax, restore, "DROP TABLE t"}[rng.IntN(3)]
		text := withNote("DO 0", ddlnote.Note{
			Scope: ddlnote.Shared, ID: id, Subject: &ddlnote.Subject{Database: "shop"},
			Keys: &ddlnote.Keys{Relaxed: sql == relax, SQL: map[string]string{"t": sql, "keyless": ""}},
		})
		var atFirst, atSecond []string
		switch {
		case sql == relax && !isRelaxed:
			atFirst = []string{sql}
		case sql == restore && isRelaxed:
			atSecond = []string{sql}
		case sql != relax && sql != restore:
			text = noted(sql, ddlnote.Shared, id)
			atSecond = []string{sql}
		}
		s.pass(first, text, atFirst...)
		s.pass(first, text) // a repetition after a failure
		s.rows(second, "t")
		s.pass(second, text, atSecond...)
		isRelaxed = sql == relax
	}
}

func TestKeysOvertakeAnIndexBuild(t *testing.T) {
	const build = "ALTER TABLE t ADD KEY k (n)"
	note := withNote("DO 0", ddlnote.Note{
		Scope: ddlnote.Shared, ID: "keys", Subject: &ddlnote.Subject{Database: "shop"},
		Keys: &ddlnote.Keys{Relaxed: true, SQL: map[string]string{"t": ""}},
	})
	s := newScript(t)
	s.pass(left, build, build)
	s.pass(left, note)
	s.pass(right, note)
	s.pass(right, build)
}
