package session

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// deniedErrnos are the errors by which a server or the gateway refuses for lack of a privilege.
var deniedErrnos = []uint16{
	errno.DatabaseAccessDenied, errno.AccessDenied, errno.KillDenied, errno.TableAccessDenied,
	errno.ColumnAccessDenied, errno.PrivilegeNeeded, errno.ExplainDenied, errno.RoutineAccessDenied,
}

// auditTrail writes the audit entries of one session's statements.
type auditTrail struct {
	log    *audit.Log
	user   *user
	socket net.Conn
	back   *backend.Backend
	// pending has the actions of the running statement. Each attempt and each command ends with
	// finish, which empties it.
	pending []audit.Entry
}

// begin notes an action of the running statement, which end records.
func (a *auditTrail) begin(action, object, detail string) {
	a.pending = append(a.pending, audit.Entry{Action: action, Object: object, Detail: detail})
}

// end records the noted actions with the statement's outcome, which is nil for success. It
// also records any other statement that was denied. It omits the messages of other errors, because
// they can quote data.
func (a *auditTrail) end(failure *wire.MySQLError) {
	result, reason := audit.OK, ""
	switch {
	case failure == nil:
	case slices.Contains(deniedErrnos, failure.Errno):
		result = audit.Denied
		reason = fmt.Sprint("; error ", failure.Errno, " ", failure.Message)
		// The statement's text is not recorded, because it can contain data.
		if a.pending == nil {
			a.begin("STATEMENT", a.back.Route.Scope.Database, "")
		}
	case a.pending != nil:
		result, reason = audit.Failed, fmt.Sprint("; error ", failure.Errno)
	}
	for _, e := range a.pending {
		e.Actor = actorName(a.user.account.Name)
		e.Peer, e.Result = a.socket.RemoteAddr().String(), result
		e.Detail = strings.Trim(e.Detail+reason, "; ")
		a.log.Record(e)
	}
	// Several paths end a statement, and only the first may record it.
	a.pending = nil
}

// auditForwarded is auditTrail.end for a response that was forwarded from a server.
func (s *Session) auditForwarded() {
	if s.buf.scan.IsErr {
		s.audit.end(&wire.MySQLError{Errno: s.buf.scan.Errno})
	} else if s.audit.pending != nil {
		s.audit.end(nil)
	}
}

// finish records the actions that no response has completed. err is the result of the
// statement's handler.
func (a *auditTrail) finish(err error) {
	switch {
	case a.pending == nil:
	case startsAgain(err): // the next attempt notes the actions again
		a.pending = nil
	case err != nil:
		a.end(&wire.MySQLError{Errno: errno.ConnectionLost}) // the statement may have taken effect
	default:
		a.end(nil)
	}
}

// beginDDL notes a statement that changes the schema or the vschema.
func (a *auditTrail) beginDDL(stmt parse.Statement, sql []byte) {
	scope := a.back.Route.Scope
	switch x := stmt.(type) {
	case *parse.SetStmt: // SET STATEMENT ... FOR can contain DDL
		a.beginDDL(x.Body, sql)
	case *parse.VSchemaStmt:
		a.begin("ALTER VSCHEMA", scope.Database, string(x.Text(sql)))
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
			a.begin(x.Verb+" "+x.Object, strings.Join(some, ", "), detail)
		}
	}
}

// beginStoredDDL notes a statement with which a server runs stored code that has DDL. The gateway
// cannot see which branches of that code run. Code that it runs itself has an entry for each step.
func (a *auditTrail) beginStoredDDL(st *statement) {
	effects := st.plan.Effects
	if effects == nil || len(effects.DDL) == 0 {
		return
	}
	detail := strings.Join(effects.DDL, ", ")
	if shape := st.digest.Recorded(); shape != nil {
		detail += " in " + shape.Text
	}
	a.begin("MAY RUN DDL", strings.Join(st.plan.Databases, ", "), detail)
}
