package session

import (
	"cmp"
	"errors"
	"math"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/prepared"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// bulkResponse collects the responses to the executions of COM_STMT_BULK_EXECUTE, for which the
// client expects a single one. Only the rows of RETURNING are sent as they come.
type bulkResponse struct {
	isAtomic   bool             // a failure undoes the earlier executions
	hasColumns bool             // the result set has begun
	latest     wire.OK          // of the last execution that succeeded
	failure    *wire.MySQLError // of the execution that failed, for the client
	cause      error            // from which failure was derived

	total       wire.OK
	generatedID uint64 // the first one
	warnings    []backend.Warning
}

// errSessionEnds fails a bulk execution after which the session cannot go on.
var errSessionEnds = errors.New("the session ended during a bulk execution")

// comBulkExecute handles MariaDB's COM_STMT_BULK_EXECUTE. As on a server, the executions of an
// INSERT are one statement. Those of other writes are separate statements, and end at an error.
func (s *Session) comBulkExecute(payload []byte) error {
	if !s.shared.MariaDB {
		return s.fail(errcode.New(errcode.UnknownCommand, payload[0]))
	}
	ps, err := s.prepared.Lookup(payload)
	if err != nil {
		return s.fail(err)
	}
	defer s.prepared.DropLong(ps) // the command has all values
	s.cursors.Close(ps)
	bulk, err := ps.ParseBulk(payload)
	if err != nil {
		return s.fail(errcode.New(errcode.MalformedPacket, err.Error()))
	}
	isAtomic, err := s.checkBulk(ps, &bulk)
	if err != nil {
		return s.fail(err)
	}
	// The statement runs in the database in which it was prepared.
	current := s.back.Route.Scope
	s.back.Route.Scope = ps.Scope
	defer func() { s.back.Route.Scope = current }()

	out := new(bulkResponse)
	var fatal error
	status := s.status(false)
	run := func() error {
		*out = bulkResponse{isAtomic: isAtomic, hasColumns: out.hasColumns}
		s.resp.bulk = out
		// The columns of RETURNING end with status flags, which must not show the gateway's own
		// transaction.
		s.resp.Status = func(bool) uint16 { return status }
		defer func() {
			s.resp.bulk = nil
			s.resp.Status = s.status
		}()
		if fatal = s.runExecutions(ps, &bulk, isAtomic); fatal != nil {
			return errSessionEnds
		}
		return out.cause
	}
	if isAtomic && bulk.Count > 1 {
		err = s.runAtomically(steps{run: run, mayRepeat: func() bool { return !out.hasColumns }})
	} else {
		err = run()
	}

	switch {
	// The client must still learn of a write whose outcome is unknown.
	case fatal != nil && out.failure != nil:
		return errors.Join(fatal, s.resp.Err(out.failure), s.resp.Conn.Flush())
	case fatal != nil:
		return fatal
	case err == nil:
		return s.respondToBulk(out)
	// sendErr has recorded the error of an execution, unless a rollback has replaced it.
	case out.failure != nil && errors.Is(out.cause, err):
		return cmp.Or(s.resp.Err(out.failure), s.resp.Conn.Flush())
	}
	if e, ok := errcode.Of(err); ok && e.Closes() {
		return errors.Join(err, s.flushErr(err))
	}
	return s.flushErr(err)
}

// checkBulk refuses what cannot be executed in bulk, with the error at which drivers fall back to
// single executions. It reports whether the executions form one statement.
func (s *Session) checkBulk(ps *prepared.Statement, bulk *wire.Bulk) (isAtomic bool, _ error) {
	const refusal = "This command is not supported in the prepared statement protocol yet"
	if bulk.OmitsValues {
		return false, wire.Errorf(errno.NotPreparable, refusal+": the indicators DEFAULT and IGNORE")
	}
	t := &text{sql: ps.SQL, slots: ps.Slots}
	if err := s.reserveForParse(t); err != nil {
		return false, err
	}
	if err := s.parse(t); err != nil {
		return false, err
	}
	switch x := props.Body(t.tree).(type) {
	case *parse.UpdateStmt, *parse.DeleteStmt:
		return false, nil
	case *parse.InsertStmt:
		if x.Query == nil {
			return !x.Replace, nil
		}
	}
	return false, wire.Errorf(errno.NotPreparable, refusal)
}

// runExecutions runs the executions as text until one fails, and adds up their responses in
// s.resp.bulk. An error ends the session.
func (s *Session) runExecutions(ps *prepared.Statement, bulk *wire.Bulk, isAtomic bool) error {
	out, earlierID := s.resp.bulk, s.last.insertID
	for _, params := range bulk.Rows() {
		st := s.begin()
		st.binary = true // so its response is not forwarded
		sql, err := ps.WithParams(&wire.Execute{Params: params}, s.back.Mode, s.back.Settings)
		// A KILL that arrives between two executions finds no query to end.
		if err = cmp.Or(err, s.back.Interrupted()); err != nil {
			return s.flushErr(err)
		}
		st.source.sql = sql
		if err := s.runStatement(st); err != nil || st.failed {
			return err
		}

		ok := out.latest
		out.total.Affected += ok.Affected
		out.total.InsertID = cmp.Or(ok.InsertID, out.total.InsertID)
		out.total.Warnings += min(ok.Warnings, math.MaxUint16-out.total.Warnings)
		room := backend.MaxWarnings - len(out.warnings)
		out.warnings = append(out.warnings, s.last.warnings[:min(len(s.last.warnings), room)]...)
		// Within one statement, LAST_INSERT_ID() has the value from before it.
		if isAtomic && s.last.insertID != earlierID {
			out.generatedID = cmp.Or(out.generatedID, s.last.insertID)
			s.last.insertID = earlierID
		}
	}
	return nil
}

func (s *Session) respondToBulk(out *bulkResponse) error {
	s.last.setWarnings(out.warnings...)
	s.last.insertID = cmp.Or(out.generatedID, s.last.insertID)
	if out.hasColumns {
		return s.resp.Rows(true, false).Finish(out.total, false)
	}
	// An INSERT reports the first key that it has generated, or else the last one that it was
	// given.
	out.total.InsertID = cmp.Or(out.generatedID, out.total.InsertID)
	s.last.rowCount = int64(out.total.Affected)
	return s.resp.OK(out.total, false)
}
