package session

import (
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/ddl"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// change returns what st, which has succeeded, may have done to the data. The expressions of a
// local statement and changes of accounts are parts of their own. LOAD DATA is always alone in its
// command.
func (st *statement) change(s *Session) backend.Change {
	if !st.local {
		return s.back.ChangeOf(st.plan)
	}
	_, altersVSchema := st.tree.(*parse.VSchemaStmt)
	if altersVSchema || ddl.DatabaseStatement(st.tree) != nil {
		return backend.Permanent
	}
	return backend.Unchanged
}

// invitesRetry reports whether err is a temporary failure of the cluster, after which a client
// would repeat its command. A server's own errors mean what they do without a gateway.
func invitesRetry(err error) bool {
	if startsAgain(err) {
		return true
	}
	if e, isCoded := errcode.Of(err); isCoded {
		return e.Retry() || e.RPC() == errcode.Unavailable
	}
	return pool.StallCause(err) != nil
}
