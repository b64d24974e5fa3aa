// Package errcode is the registry of errors raised by Pelorus. Each entry has a code (such as
// PLR1203), the MySQL errno and SQLSTATE for gateway clients, the status code for API clients, a
// retryable flag, a cause and a hint. docs/errors.md is generated from the registry.
//
// Errors from MySQL and MariaDB servers are not registered here. They reach the client unchanged.
//
// To add an error, add a constant and an entry to the file for its area (statement.go, name.go,
// ...). Then run "go test ./internal/errcode -rewrite" to regenerate the documentation. Never reuse
// a code for a different error.
package errcode

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
)

// Code identifies a Pelorus error. Valid codes are 1000 to 9999; zero means the error is not from
// Pelorus.
type Code uint16

// String returns the code as users see it: PLR followed by four digits.
func (c Code) String() string {
	return "PLR" + strconv.FormatUint(uint64(c)+10000, 10)[1:]
}

// RPC is the status code that an API client (gRPC or Connect) receives. The values match those of
// gRPC, so they convert directly to a transport's code type.
type RPC uint32

// The gRPC status codes that Pelorus uses.
const (
	Canceled           RPC = 1
	Unknown            RPC = 2
	InvalidArgument    RPC = 3
	DeadlineExceeded   RPC = 4
	NotFound           RPC = 5
	AlreadyExists      RPC = 6
	PermissionDenied   RPC = 7
	ResourceExhausted  RPC = 8
	FailedPrecondition RPC = 9
	Aborted            RPC = 10
	OutOfRange         RPC = 11
	Unimplemented      RPC = 12
	Internal           RPC = 13
	Unavailable        RPC = 14
	DataLoss           RPC = 15
	Unauthenticated    RPC = 16
)

// Info is an entry in the registry.
type Info struct {
	Code  Code
	Errno uint16 // MySQL error number
	State string // SQLSTATE, five characters; an entry that omits it gets that of Errno
	RPC   RPC
	// Retry is true if the statement had no effect and a retry may succeed. Inside a transaction,
	// the client must retry the whole transaction.
	Retry bool
	// Closes is true if the gateway closes the connection after sending the error.
	Closes bool
	// Text is a format string with one %v, %s, %d or %q for each element of Args.
	Text string
	// Args names the arguments of Text for the documentation.
	Args  []string
	Cause string
	Hint  string
}

// Error is an error with a code. It is immutable.
type Error struct {
	info        *Info
	text        string
	args        []any
	err         error
	causeInText bool // text already includes err's message
	restored    bool // text is the whole message of another process
}

// New creates an error with the given code, formatting the registered text with args. An
// unregistered code yields PLR1900.
func New(code Code, args ...any) error { return build(code, nil, args) }

// Wrap is like New but records a cause for errors.Is and errors.As. The cause's message is used as
// the last argument if the caller omits that argument, and is appended otherwise. With a nil err,
// Wrap is equivalent to New.
func Wrap(code Code, err error, args ...any) error { return build(code, err, args) }

// Refused returns RefusedByState with a formatted reason.
func Refused(format string, args ...any) error {
	return New(RefusedByState, fmt.Sprintf(format, args...))
}

// Restore rebuilds an error that another process has raised. text is its whole message, including
// the code and the cause. It returns false if the code is not registered.
func Restore(code Code, text string, cause error) (*Error, bool) {
	info, ok := Lookup(code)
	if !ok {
		return nil, false
	}
	return &Error{info: info, text: text, err: cause, restored: true}, true
}

func build(code Code, err error, args []any) *Error {
	info, ok := Lookup(code)
	if !ok {
		info, _ = Lookup(InternalFault)
		args = []any{fmt.Sprintf("error %v is not registered", code)}
	}
	e := &Error{info: info, text: info.Text, args: args, err: err}
	if err != nil && len(args) == len(info.Args)-1 {
		args = append(args[:len(args):len(args)], err.Error())
		e.causeInText = true
	}
	if len(args) > 0 || len(info.Args) > 0 {
		e.text = fmt.Sprintf(info.Text, args...)
	}
	return e
}

// Error returns the full message that a client sees: "PLR1001: ...", followed by the cause.
// Arguments of type rowdata.Text have their values hidden.
func (e *Error) Error() string { return e.message(e.text) }

// Quote implements rowdata.Quoter.
func (e *Error) Quote(style rowdata.Style) string {
	if e.restored || len(e.args) == 0 {
		return e.Error()
	}
	args := rowdata.Styled(e.args, style)
	if e.causeInText {
		args = append(args, e.err.Error())
	}
	return e.message(fmt.Sprintf(e.info.Text, args...))
}

func (e *Error) message(text string) string {
	if e.restored {
		return text
	}
	var b strings.Builder
	b.WriteString(e.info.Code.String())
	b.WriteString(": ")
	b.WriteString(text)
	if e.err != nil && !e.causeInText {
		b.WriteString(": ")
		b.WriteString(e.err.Error())
	}
	return b.String()
}

// Unwrap returns the cause, or nil.
func (e *Error) Unwrap() error { return e.err }

// Code returns the error's number.
func (e *Error) Code() Code { return e.info.Code }

// Errno returns the MySQL error number.
func (e *Error) Errno() uint16 { return e.info.Errno }

// State returns the SQLSTATE, five characters.
func (e *Error) State() string { return e.info.State }

// RPC returns the code for API clients.
func (e *Error) RPC() RPC { return e.info.RPC }

// Retry reports whether the request had no effect and a retry may succeed.
func (e *Error) Retry() bool { return e.info.Retry }

// Closes reports whether the gateway closes the connection after this error.
func (e *Error) Closes() bool { return e.info.Closes }

// Text returns the message without the code. It includes the cause only if the cause was used as a
// format argument.
func (e *Error) Text() string { return e.text }

// Is makes errors.Is(err, errcode.New(code)) compare by code alone.
func (e *Error) Is(target error) bool {
	t, ok := target.(*Error)
	return ok && t.info.Code == e.info.Code
}

// Of returns the outermost *Error in err's chain.
func Of(err error) (*Error, bool) {
	var e *Error
	ok := errors.As(err, &e)
	return e, ok
}

// Codes returns the distinct codes of err and of its causes, outermost first. It includes those of
// all errors that errors.Join has combined.
func Codes(err error) []Code {
	var codes []Code
	var visit func(error)
	visit = func(err error) {
		if e, ok := err.(*Error); ok && !slices.Contains(codes, e.Code()) {
			codes = append(codes, e.Code())
		}
		switch wrapper := err.(type) {
		case interface{ Unwrap() error }:
			visit(wrapper.Unwrap())
		case interface{ Unwrap() []error }:
			for _, cause := range wrapper.Unwrap() {
				visit(cause)
			}
		}
	}
	visit(err)
	return codes
}

// Arg returns the argument with the given name (see Info.Args) of the outermost error with the code
// in err's chain. It returns "" if there is none, or if the error came from another process.
func Arg(err error, code Code, name string) string {
	for e, ok := Of(err); ok; e, ok = Of(e.err) {
		if i := slices.Index(e.info.Args, name); e.info.Code == code && 0 <= i && i < len(e.args) {
			return fmt.Sprint(e.args[i])
		}
	}
	return ""
}

// Has reports whether err's chain contains an error with the given code.
func Has(err error, code Code) bool {
	for e, ok := Of(err); ok; e, ok = Of(e.err) {
		if e.info.Code == code {
			return true
		}
	}
	return false
}

// Force returns the *Error in err's chain, or wraps err in PLR1900 if there is none, so that the
// caller always has a code to send to the client. Force(nil) returns nil.
func Force(err error) *Error {
	if err == nil {
		return nil
	}
	if e, ok := Of(err); ok {
		return e
	}
	return build(InternalFault, err, []any{"unexpected error"})
}
