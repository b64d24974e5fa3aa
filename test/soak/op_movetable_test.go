package soak

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// MoveTable moves the notes to the side keyspace and back. Sometimes it cancels a move first.
func (operations) MoveTable() operation {
	return operation{lane: "movement", run: func(s *soak) {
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
		vschema := filepath.Join(s.t.TempDir(), "vschema.json")
		if err := os.WriteFile(vschema, []byte(s.run("vschema show bank")), 0o600); err != nil {
			s.t.Fatal(err)
		}
		finish(create(bank.Keyspace, sideKeyspace), sideKeyspace)
		// The move has removed the table's entry, without which it would come back unsharded.
		s.run("vschema apply bank --file", vschema)
		finish(create(sideKeyspace, bank.Keyspace), bank.Keyspace)
	}}
}
