package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/security/transport"
)

// Exit codes. Scripts depend on these values.
const (
	exitOK      = 0
	exitFailed  = 1
	exitUsage   = 2
	exitRefused = 3 // refused because of the cluster's state
	exitTimeout = 4
)

// codedError is an error with an exit code.
type codedError struct {
	Code int
	Err  error
}

func (e *codedError) Error() string { return e.Err.Error() }
func (e *codedError) Unwrap() error { return e.Err }

// usagef returns a usage error.
func usagef(format string, args ...any) error {
	return &codedError{Code: exitUsage, Err: fmt.Errorf(format, args...)}
}

// exitCode returns the process exit code for err.
func exitCode(err error) int {
	var coded *codedError
	switch {
	case err == nil:
		return exitOK
	case errors.As(err, &coded):
		return coded.Code
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, progress.ErrTimeout):
		return exitTimeout
	}
	var remote *connect.Error
	if !errors.As(err, &remote) {
		return exitFailed
	}
	switch remote.Code() {
	case connect.CodeInvalidArgument:
		return exitUsage
	case connect.CodeFailedPrecondition, connect.CodeAborted, connect.CodeAlreadyExists, connect.CodeNotFound:
		return exitRefused
	case connect.CodeDeadlineExceeded:
		return exitTimeout
	default:
		return exitFailed
	}
}

// formatError formats err for the user. The cause is on the first line, followed by any details
// from the server.
func formatError(err error) string {
	// A command that wraps the error has added its own advice.
	remote, ok := errors.AsType[*connect.Error](err)
	if !ok || err != error(remote) {
		return "pelorus: " + strings.TrimSpace(rowdata.Reveal(err))
	}
	text := remote.Message()
	responded := connect.IsWireError(err)
	switch {
	case remote.Code() == connect.CodeUnauthenticated:
		text = "the control node refused the credentials: " + text +
			"; pass a valid token with --token or PELORUS_TOKEN, and the CA with --control-ca or PELORUS_CA " +
			"(`pelorus local env` prints both for a local cluster)"
	case errors.Is(err, transport.ErrHandshake):
		text += "; check --control and --control-ca or PELORUS_CA"
	case remote.Code() == connect.CodeUnavailable && !responded:
		text = "cannot reach the control node: " + text +
			"; check that it is running and that --control or PELORUS_CONTROL is correct"
	}
	return "pelorus: " + strings.TrimSpace(text)
}
