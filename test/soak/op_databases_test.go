package soak

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/movedatabase"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// MoveDatabase takes a busy database to another shard with one command.
func (operations) MoveDatabase() operation {
	return operation{lane: "databases", claims: databaseHome, run: func(s *soak) {
		m := s.chooseDatabaseMove()
		s.moment(func() {
			s.insist(func() error {
				// The move goes on if a fault hides the answer. The command follows an open one.
				if len(s.openWorkflows(movedatabase.Kind)) == 0 && m.hasMoved(s) {
					return nil
				}
				return m.try(s, "")
			})
		})
		if open := s.openWorkflows(movedatabase.Kind); len(open) > 0 || !m.hasMoved(s) {
			s.t.Fatalf("the move has succeeded, but %v are open and the database is %v", open, s.database(m.name))
		}
	}}
}

// MoveDatabaseInSteps copies a busy database, and then either cancels the move or switches, also
// back and forth.
func (operations) MoveDatabaseInSteps() operation {
	return operation{lane: "databases", claims: databaseHome, run: func(s *soak) {
		m := s.chooseDatabaseMove()
		var id string
		s.insist(func() error {
			err := m.try(s, "--no-switch")
			for _, open := range s.openWorkflows(movedatabase.Kind) {
				if w := s.settled(open); w.GetState() == workflowv1.State_STATE_IDLE {
					id = open
					return nil
				}
			}
			if err == nil {
				s.t.Fatal("the command has succeeded, but no move is ready")
			}
			return err
		})
		cancels := s.rng.IntN(2) == 0
		if !cancels || s.rng.IntN(2) == 0 {
			s.switchTraffic("movedatabase", id)
		}
		if cancels {
			if idleIn(movement.Switched)(s.settled(id)) {
				s.moment(func() { s.drive(id, idleIn(movement.Running), "workflow reverse-traffic --wait "+id) })
			}
			s.moment(func() { s.drive(id, isCancelled, "workflow cancel --wait "+id) })
		} else {
			s.moment(func() { s.drive(id, isDone, "workflow complete --wait "+id) })
		}
		if m.hasMoved(s) == cancels {
			s.t.Fatalf("canceled: %t, the home was %s, and the database is %v", cancels, m.oldHome, s.database(m.name))
		}
	}}
}

// databaseMove is the intention to give a database a home on another shard.
type databaseMove struct{ name, oldHome, copyFrom, target string }

func (s *soak) chooseDatabaseMove() *databaseMove {
	name := pick(s.rng, slices.Sorted(maps.Keys(furtherTables()))...)
	return &databaseMove{name: name, oldHome: s.database(name).GetHome(), copyFrom: s.copyFromFlag()}
}

func (m *databaseMove) hasMoved(s *soak) bool { return s.database(m.name).GetHome() != m.oldHome }

// try runs `database move` once.
func (m *databaseMove) try(s *soak, flags string) error {
	var serving []string
	for _, shard := range s.serving(bank.Keyspace) {
		serving = append(serving, shard.GetName())
	}
	// A reshard that has kept the move waiting may have replaced the target.
	if !slices.Contains(serving, m.target) {
		home := s.database(m.name).GetHomeShard()
		m.target = pick(s.rng, slices.DeleteFunc(serving, func(shard string) bool { return shard == home })...)
		s.logf("moving %s from %s to %s", m.name, home, m.target)
	}
	_, err := s.try(fmt.Sprintf("database move %s --to-shard=%s --wait %s %s", m.name, m.target, m.copyFrom, flags))
	return err
}

// ScratchDatabase creates, fills and drops a database, as a test runner does. It always has the
// same name, and must inherit nothing from its predecessor.
func (operations) ScratchDatabase() operation {
	return operation{lane: "scratch", claims: ddl.and(claim.Drops, claim.Spreads), run: func(s *soak) {
		s.moment(func() {
			s.execute(bank.Keyspace, "CREATE DATABASE IF NOT EXISTS "+scratch+pick(s.rng, "", " SHARDING = AUTO"))
		})
		for _, db := range s.gateways {
			if tables := s.rows(db, "SHOW TABLES FROM "+scratch); len(tables) > 0 {
				s.t.Fatalf("a new database has %v", tables)
			}
		}
		s.execute(scratch, "CREATE TABLE IF NOT EXISTS t (id int PRIMARY KEY, n int)")
		s.wantRows(scratch+".t", s.fill(scratch, "t"))
		s.sleep(between(s.rng, 0, 10*time.Second)) // so that a reshard or a backup meets it
		s.moment(func() { s.execute(bank.Keyspace, "DROP DATABASE IF EXISTS "+scratch) })
		s.wantNoTable(scratch + ".t")
	}}
}
