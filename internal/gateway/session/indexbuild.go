package session

import (
	"github.com/pelorusdb/pelorus/internal/indexbuild"
)

// awaitIndexBuild has a control node build the global indexes that some tables lack, after DDL of
// this session has ended on all shards. If the statement is killed or the client leaves, the outcome
// is pending and the build goes on.
func (s *Session) awaitIndexBuild(keyspace string, tables ...string) indexbuild.Outcome {
	defer s.killOnHangUp()()
	return indexbuild.Await(s.back.WaitContext(), s.shared.Topo, s.shared.Log,
		indexbuild.Request{Keyspace: keyspace, Tables: tables})
}
