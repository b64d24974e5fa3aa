package session

import (
	"cmp"
	"context"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// awaitDatabaseMove refuses DDL that a move of its database cannot follow. During the cutover it
// waits, and then returns errRestart. The fence keeps a gateway from running DDL with a snapshot
// that lacks the move.
func (s *Session) awaitDatabaseMove(st *statement) error {
	if st.local || st.plan.Class != plan.DDL || st.plan.Temporary {
		return nil
	}
	x := ddl.Of(st.tree)
	for _, name := range databases.ChangedBy(x, s.back.Route.Scope.Database) {
		db := st.snap.Databases[name]
		if db == nil {
			continue
		}
		err := databases.CheckDDLDuringMove(db.Record, st.snap.VSchema.Database(name), x)
		if err == nil || !databases.IsMoving(s.back.WaitContext(), s.shared.Topo, db.Record) {
			continue
		}
		if !errcode.Has(err, errcode.DatabaseSwitching) {
			return err
		}
		// The statement would commit anyway, and the cutover must not wait for these locks.
		if err := s.back.Commit(); err != nil {
			return err
		}
		if s.awaitDDLRelease(name) {
			return errRestart
		}
		return cmp.Or(s.back.Interrupted(), err)
	}
	return nil
}

// awaitDDLRelease reports whether the cutover of a database has ended in time.
func (s *Session) awaitDDLRelease(database string) bool {
	ctx, cancel := context.WithTimeout(s.back.WaitContext(), databases.CutoverTimeout)
	defer cancel()
	for ctx.Err() == nil {
		changed := s.shared.Targets.Changed() // it precedes Current, so that no change is missed
		db := s.shared.Targets.Current().Databases[database]
		if db == nil || !db.Record.GetMove().GetHoldsDdl() && !db.Import.GetHoldsDdl() {
			return true
		}
		discovery.WaitForChange(ctx, changed)
	}
	return false
}
