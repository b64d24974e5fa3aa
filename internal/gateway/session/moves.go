package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// switchTimeout is how long a statement waits for a change of placement. It allows for a takeover
// by another control node, or for a failover, and for the fence of a gateway that is paused.
const switchTimeout = time.Minute

// awaitMoves keeps st from reading rows that do not match its vschema, while the placement of one
// of its tables changes. It holds st until all primaries have the new rows, and then returns
// errRestart. It keeps st away from replicas until those have them too.
//
// Unlike an announcement, the vschema cannot be missed and does not expire.
func (s *Session) awaitMoves(st *statement) error {
	// The vschema does not route these statements, and an operator may need them for a repair.
	if st.plan == nil || s.back.Route.Scope.Shard != "" {
		return nil
	}
	for _, name := range st.plan.Databases {
		// This is the only cost for a statement while nothing moves.
		if db := st.snap.VSchema.Database(name); db.IsMoving() {
			if err := s.awaitMovesIn(st, db); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *Session) awaitMovesIn(st *statement, db *vschema.Database) error {
	doc := db.Document()
	changesDefinitions := st.plan.Class == plan.DDL && !st.plan.Temporary
	if doc.Spreading != "" && changesDefinitions {
		// The statement would commit anyway, and the workflow's fence may be waiting for that.
		if err := s.back.Commit(); err != nil {
			return err
		}
		return s.awaitVSchema(db.Name, errcode.New(errcode.PlacementSwitching, "database "+db.Name, doc.Spreading),
			func(now *vschema.Document) bool { return now.Spreading == "" })
	}

	wantsReplicas := !s.back.Route.Scope.Primary()
	mayUseReplicas := wantsReplicas || s.back.MaySplit(st.plan)
	for table, m := range doc.Moving {
		avoidsReplicas := m.Unreplicated != "" && mayUseReplicas
		if !m.Switching && !avoidsReplicas {
			continue
		}
		if !s.shared.Moves.Reaches(s.objectsOf(st), db.Name, st.snap.Catalog.Database(db.Name), table) {
			continue
		}
		// Its snapshot is from before the switch, or it cannot leave the replicas. A transaction
		// that an earlier statement on the table has sent to the primaries goes on there.
		if s.back.Tx.OnServers() && (m.Switching || s.back.Tx.OnReplicas()) {
			return s.back.Abort(errcode.New(errcode.TxnRolledBack, "table "+table+" was moved after it began"))
		}
		if m.Switching {
			return s.awaitVSchema(db.Name, errcode.New(errcode.PlacementSwitching, "table "+table, m.Workflow),
				func(now *vschema.Document) bool { return !now.Moving[table].Switching })
		}
		s.back.Route.AvoidsReplicas = true
	}
	return nil
}

// awaitSwitch waits briefly until no table of a database is switching. A change of placement
// releases the buffered transactions just before it clears that mark, which would roll them back.
func (s *Session) awaitSwitch(database string) {
	s.awaitSnapshot(func(snap *discovery.Snapshot) bool {
		db := snap.VSchema.Database(database)
		if db == nil {
			return true
		}
		for _, m := range db.Document().Moving {
			if m.Switching {
				return false
			}
		}
		return true
	})
}

// awaitVSchema returns errRestart once the vschema of a database satisfies isReady or the database
// is gone, and timeoutErr after switchTimeout.
func (s *Session) awaitVSchema(database string, timeoutErr error, isReady func(*vschema.Document) bool) error {
	ctx, cancel := context.WithTimeout(s.back.WaitContext(), switchTimeout)
	defer cancel()
	for {
		// The channel is taken before the state is read, so that no change in between is missed.
		changed := s.shared.Targets.Changed()
		if db := s.back.Route.Snapshot().VSchema.Database(database); db == nil || isReady(db.Document()) {
			return errRestart
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return cmp.Or(s.back.Interrupted(), timeoutErr)
		}
	}
}

// spreadDatabase has a control node define a compact database on all shards of its keyspace. It
// returns when this gateway has the new vschema. The session must not have an open transaction.
func (s *Session) spreadDatabase(database string) error {
	s.back.LeaveFence() // the workflow's fence would wait for this statement
	request := &controlv1.CreateMigrationRequest{
		Spec: &migrationv1.Spec{Keyspace: &database, Spread: new(true)}, By: new("SQL user " + s.user.login.User),
	}
	created := new(controlv1.CreateMigrationResponse)
	if err := s.askControl(request, created); err != nil {
		return err
	}
	id := created.GetWorkflow().GetId()
	w := s.followMigration(id, true)
	switch history := w.GetHistory(); {
	case len(history) == 0:
		return cmp.Or(s.back.Interrupted(), remoteError(fmt.Errorf("stopped waiting for %s, which continues", id)))
	case history[0].GetEnd() != workflowv1.End_END_DONE:
		return remoteError(migrationFailure(w))
	}
	err := s.awaitVSchema(database, errcode.New(errcode.VSchemaOutdated, database),
		func(now *vschema.Document) bool { return now.Sharded })
	if errors.Is(err, errRestart) {
		return nil
	}
	return err
}
