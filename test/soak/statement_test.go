package soak

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// This file lets an operation send statements to the gateways, as operator_test.go runs commands.

// errStatement marks the failure of a statement that only a fault can explain.
var errStatement = errors.New("the statement has failed")

// execute repeats a statement in a database until it succeeds. It must be safe to repeat.
func (s *soak) execute(database, statement string) {
	s.t.Helper()
	s.executeUntil(database, statement, func(err error) bool { return err == nil })
}

// executeUntil repeats a statement until isFinal accepts its result.
func (s *soak) executeUntil(database, statement string, isFinal func(error) bool) {
	s.t.Helper()
	s.logf("%s: %s", database, statement)
	pools := bank.GatewaysFor(s.t, s.Cluster, database)
	for _, db := range pools {
		defer db.Close()
	}
	attempts := s.rng.IntN(len(pools))
	s.insist(func() error {
		ctx, cancel := context.WithTimeout(s.ctx, stuckTimeout)
		defer cancel()
		attempts++
		began := time.Now()
		_, err := pools[attempts%len(pools)].ExecContext(ctx, statement)
		// A fault can leave DDL on only some shards until a control node finishes it, which the
		// next statement on the table waits for. A restore may show that difference.
		if s.followsFault(began) {
			s.avoidRestoring(began)()
		}
		switch {
		case isFinal(err):
			return nil
		case err == nil:
			s.t.Fatalf("%s has succeeded", statement)
		case isRefusal(err):
			return err
		}
		return fmt.Errorf("%w: %s: %w", errStatement, statement, err)
	})
}

func hasNumber(err error, numbers ...uint16) bool {
	answer, answered := errors.AsType[*mysql.MySQLError](err)
	return answered && slices.Contains(numbers, answer.Number)
}

var codeInMessage = regexp.MustCompile(`PLR([0-9]{4})`)

// codeIn returns the first error code in a message, or 0.
func codeIn(message string) errcode.Code {
	match := codeInMessage.FindStringSubmatch(message)
	if match == nil {
		return 0
	}
	number, _ := strconv.ParseUint(match[1], 10, 16) // it has four digits
	return errcode.Code(number)
}

// isRefusal reports whether another operation can explain the error of a statement.
func isRefusal(err error) bool {
	answer, answered := errors.AsType[*mysql.MySQLError](err)
	if !answered {
		return false
	}
	code := codeIn(answer.Message)
	if code == 0 { // a server's error
		return hasNumber(err, errno.LockWaitTimeout, errno.Deadlock)
	}
	conflicts := []errcode.Code{
		errcode.WorkflowConflict, errcode.RefusedByState, errcode.PlacementObstacles, errcode.DatabaseMoving,
		errcode.DatabaseInUse,
	}
	// Cutovers, planned reparents and a shortage of connections cause the errors that invite a
	// retry.
	info, _ := errcode.Lookup(code)
	return slices.Contains(conflicts, code) || info.Retry
}

func TestIsRefusal(t *testing.T) {
	coded := func(code errcode.Code) error { return &mysql.MySQLError{Message: code.String() + ": text"} }
	for _, tt := range []struct {
		err  error
		want bool
	}{
		{coded(errcode.WorkflowConflict), true},
		{coded(errcode.HeldByWorkflow), true},
		{&mysql.MySQLError{Number: errno.Deadlock}, true},
		{coded(errcode.RowsDoNotFit), false},
		{coded(errcode.DatabasePending), false},
		{&mysql.MySQLError{Number: errno.NoSuchTable}, false},
		{mysql.ErrInvalidConn, false},
	} {
		if got := isRefusal(tt.err); got != tt.want {
			t.Errorf("isRefusal(%v) = %t", tt.err, got)
		}
	}
}
