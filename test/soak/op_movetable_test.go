package soak

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"

	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// MoveTable moves the notes to the side keyspace and back. Sometimes it cancels a move first.
func (operations) MoveTable() operation {
	return operation{lane: "notes", claims: tableMove, run: func(s *soak) {
		create := func(source, target string) (id string) {
			id = s.uniqueName(target + ".move")
			s.drive(id, idleIn(movement.Running),
				fmt.Sprintf("database move-tables --wait %s --tables note --source %s %s", s.copyFromFlag(), source,
					id))
			return id
		}
		finish := func(id, target string) {
			s.switchTraffic("movetables", id)
			s.noteDatabase.Store(target)
			s.moment(func() { s.drive(id, isDone, "workflow complete --wait "+id) })
		}
		if s.rng.IntN(2) == 0 {
			id := create(bank.Keyspace, sideKeyspace)
			s.moment(func() { s.drive(id, isCancelled, "workflow cancel --wait "+id) })
		}
		entry := tablesOf(s.bankDocument())["note"]
		finish(create(bank.Keyspace, sideKeyspace), sideKeyspace)
		// The move has removed the table's entry, without which it would come back unsharded.
		s.addToVSchema("note", entry)
		finish(create(sideKeyspace, bank.Keyspace), bank.Keyspace)
	}}
}

// bankDocument returns the vschema of the bank.
func (s *soak) bankDocument() (document map[string]any) {
	if err := json.Unmarshal([]byte(s.run("vschema show bank")), &document); err != nil {
		s.t.Fatal(err)
	}
	return document
}

func tablesOf(document map[string]any) map[string]any { return document["tables"].(map[string]any) }

// addToVSchema gives a table of the bank an entry, as an operator does with an editor.
func (s *soak) addToVSchema(table string, entry any) {
	s.bankVSchema.Lock()
	defer s.bankVSchema.Unlock()
	document := s.bankDocument()
	tablesOf(document)[table] = entry
	file := filepath.Join(s.t.TempDir(), "vschema.json")
	text, err := json.Marshal(document)
	if err == nil {
		err = os.WriteFile(file, text, 0o600)
	}
	if err != nil {
		s.t.Fatal(err)
	}
	s.run("vschema apply bank --file", file)
}
