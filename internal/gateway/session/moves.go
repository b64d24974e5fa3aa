package session

import (
	"cmp"
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
)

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
	ctx, cancel := context.WithTimeout(s.back.WaitContext(), gatewayfence.BarrierTimeout)
	defer cancel()
	isSpread := func(snap *discovery.Snapshot) bool {
		db := snap.VSchema.Database(database)
		return db == nil || db.Document().Sharded
	}
	if !s.shared.Targets.Await(ctx, isSpread) {
		return cmp.Or(s.back.Interrupted(), error(errcode.New(errcode.VSchemaOutdated, database)))
	}
	return nil
}
