package session

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// deniedErrnos are the errors by which a server or the gateway refuses for lack of a privilege.
var deniedErrnos = []uint16{
	errno.DatabaseAccessDenied, errno.AccessDenied, errno.KillDenied, errno.TableAccessDenied,
	errno.ColumnAccessDenied, errno.PrivilegeNeeded, errno.ExplainDenied, errno.RoutineAccessDenied,
}

// beginAudit notes an action of the running statement, which endAudit records.
func (s *Session) beginAudit(action, object, detail string) {
	s.stmt.audited = append(s.stmt.audited, audit.Entry{Action: action, Object: object, Detail: detail})
}

// endAudit records the noted actions with the statement's outcome, which is nil for success. It
// also records any other statement that was denied. It omits the messages of other errors, because
// they can quote data.
func (s *Session) endAudit(failure *wire.MySQLError) {
	result, reason := audit.OK, ""
	switch {
	case failure == nil:
	case slices.Contains(deniedErrnos, failure.Errno):
		result = audit.Denied
		reason = fmt.Sprint("; error ", failure.Errno, " ", failure.Message)
		// The statement's text is not recorded, because it can contain data.
		if s.stmt.audited == nil {
			s.beginAudit("STATEMENT", s.back.Route.Scope.Database, "")
		}
	case s.stmt.audited != nil:
		result, reason = audit.Failed, fmt.Sprint("; error ", failure.Errno)
	}
	for _, e := range s.stmt.audited {
		e.Actor = actorName(s.user.account.Name)
		e.Peer, e.Result = s.resp.Conn.NetConn().RemoteAddr().String(), result
		e.Detail = strings.Trim(e.Detail+reason, "; ")
		s.shared.Audit.Record(e)
	}
	// Several paths end a statement, and only the first may record it.
	s.stmt.audited = nil
}

// auditForwarded is endAudit for a response that was forwarded from a server.
func (s *Session) auditForwarded() {
	if s.buf.scan.IsErr {
		s.endAudit(&wire.MySQLError{Errno: s.buf.scan.Errno})
	} else if s.stmt.audited != nil {
		s.endAudit(nil)
	}
}

// finishAudit records the actions that no response has completed. err is the result of the
// statement's handler.
func (s *Session) finishAudit(err error) {
	switch {
	case s.stmt.audited == nil:
	case startsAgain(err): // the next attempt notes the actions again
		s.stmt.audited = nil
	case err != nil:
		s.endAudit(&wire.MySQLError{Errno: errno.ConnectionLost}) // the statement may have taken effect
	default:
		s.endAudit(nil)
	}
}

// auditDDL notes a statement that changes the schema or the vschema.
func (s *Session) auditDDL(stmt parse.Statement, sql []byte) {
	scope := s.back.Route.Scope
	switch x := stmt.(type) {
	case *parse.SetStmt: // SET STATEMENT ... FOR can contain DDL
		s.auditDDL(x.Body, sql)
	case *parse.VSchemaStmt:
		s.beginAudit("ALTER VSCHEMA", scope.Database, string(x.Text(sql)))
	case *parse.DDLStmt:
		// A temporary table affects only its session, and accountStatement records changes of
		// users.
		if x.Temporary || x.Object == "USER" {
			return
		}
		var names []string
		for _, t := range append([]parse.TableName{x.Name}, x.Tables...) {
			if name := t.Name.Name; name != "" && x.Object == "DATABASE" {
				names = append(names, name)
			} else if name != "" {
				names = append(names, cmp.Or(t.Schema.Name, scope.Database)+"."+name)
			}
		}
		if x.Object == "DATABASE" && len(names) == 0 { // ALTER DATABASE without a name
			names = []string{scope.Database}
		}
		detail := ""
		if scope.Shard != "" {
			detail = "on shard " + scope.Shard
		}
		if names == nil {
			names = []string{scope.Database}
		}
		const perEntry, maxNames = 6, 6000 // an entry has room for six long names
		for some := range slices.Chunk(names[:min(len(names), maxNames)], perEntry) {
			s.beginAudit(x.Verb+" "+x.Object, strings.Join(some, ", "), detail)
		}
	}
}
