package session

import (
	"github.com/pelorusdb/pelorus/internal/schema/indexbuild"
)

// awaitIndexBuild has a control node build the global indexes that some tables lack, after DDL of
// this session has ended on all shards. If the statement is killed or the client leaves, the
// outcome is pending and the build goes on.
func (s *Session) awaitIndexBuild(database string, tables ...string) indexbuild.Outcome {
	s.back.LeaveFence() // the build would wait for it
	defer s.killOnHangUp()()
	return indexbuild.Await(s.back.WaitContext(), s.shared.Topo, s.shared.Log,
		indexbuild.Request{Database: database, Tables: tables})
}
