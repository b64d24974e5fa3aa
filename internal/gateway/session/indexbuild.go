package session

import (
	"errors"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/indexfence"
	"github.com/pelorusdb/pelorus/internal/indexbuild"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// awaitIndexBuild has a control node build the global indexes that some tables lack, after DDL of
// this session has ended on all shards. If the statement is killed or the client leaves, the
// outcome is pending and the build goes on.
func (s *Session) awaitIndexBuild(database string, tables ...string) indexbuild.Outcome {
	s.back.EndWrite() // the build would wait for it
	defer s.killOnHangUp()()
	return indexbuild.Await(s.back.WaitContext(), s.shared.Topo, s.shared.Log,
		indexbuild.Request{Database: database, Tables: tables})
}

// beginWrite makes builds of global indexes wait for q, if it writes rows. It fails with
// indexfence.ErrStale if q must be planned again. planned is the snapshot from before planning.
// q.snap can have a later catalog, with an index that the plan lacks.
func (s *Session) beginWrite(q *query, planned *discovery.Snapshot) error {
	// Stored code may not write the keys of a global index, and a build finds DDL on the servers.
	if q.plan.Class != plan.Write {
		return nil
	}
	return s.back.Writes.Begin(planned, q.plan.Tables)
}

// indexesChanged reports whether a statement failed because its plan had a global index that is
// gone, or lacked a new one.
func indexesChanged(err error) bool {
	return errors.Is(err, exec.ErrIndexDropped) || errors.Is(err, indexfence.ErrStale)
}
