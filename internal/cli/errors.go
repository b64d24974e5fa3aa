package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"connectrpc.com/connect"
)

// Exit codes. Scripts depend on these values.
const (
	ExitOK      = 0
	ExitFailed  = 1
	ExitUsage   = 2
	ExitRefused = 3 // refused because of the cluster's state
	ExitTimeout = 4
)

// CodedError is an error with an exit code.
type CodedError struct {
	Code int
	Err  error
}

func (e *CodedError) Error() string { return e.Err.Error() }
func (e *CodedError) Unwrap() error { return e.Err }

// Usagef returns a usage error.
func Usagef(format string, args ...any) error {
	return &CodedError{Code: ExitUsage, Err: fmt.Errorf(format, args...)}
}

// ExitCode returns the process exit code for err.
func ExitCode(err error) int {
	var coded *CodedError
	switch {
	case err == nil:
		return ExitOK
	case errors.As(err, &coded):
		return coded.Code
	case errors.Is(err, context.DeadlineExceeded):
		return ExitTimeout
	}
	var remote *connect.Error
	if !errors.As(err, &remote) {
		return ExitFailed
	}
	switch remote.Code() {
	case connect.CodeInvalidArgument:
		return ExitUsage
	case connect.CodeFailedPrecondition, connect.CodeAborted, connect.CodeAlreadyExists, connect.CodeNotFound:
		return ExitRefused
	case connect.CodeDeadlineExceeded:
		return ExitTimeout
	default:
		return ExitFailed
	}
}

// FormatError formats err for the user. The cause is on the first line, followed by any details
// from the server.
func FormatError(err error) string {
	var remote *connect.Error
	if errors.As(err, &remote) && err == error(remote) {
		text := remote.Message()
		if remote.Code() == connect.CodeUnavailable && !connect.IsWireError(err) {
			// A wire error means that the node responded.
			text = "cannot reach the control node: " + text +
				"; check that it is running and that --control or PELORUS_CONTROL is correct"
		}
		return "pelorus: " + strings.TrimSpace(text)
	}
	return "pelorus: " + strings.TrimSpace(err.Error())
}
