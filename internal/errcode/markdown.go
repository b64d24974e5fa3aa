package errcode

import (
	"fmt"
	"strings"
)

// Markdown renders the registry as the content of docs/errors.md.
func Markdown() string {
	var b strings.Builder
	b.WriteString("# Pelorus errors\n\n")
	b.WriteString("MySQL and MariaDB errors reach the client unchanged. Errors raised by Pelorus begin with `PLR` " +
		"and a number. \"Retryable\" means that\n")
	b.WriteString("the statement had no effect and can be retried (inside a transaction, retry the whole " +
		"transaction). \"Closes the connection\" means that the\n")
	b.WriteString("gateway disconnects the client after sending the error. This file is generated from the registry " +
		"in `internal/errcode`\n")
	b.WriteString("(`go test ./internal/errcode -rewrite`).\n")
	for _, a := range areas() {
		fmt.Fprintf(&b, "\n## %s\n", a.title)
		for i := range a.entries {
			a.entries[i].markdown(&b)
		}
	}
	return b.String()
}

func (in *Info) markdown(b *strings.Builder) {
	args := make([]any, len(in.Args))
	for i, name := range in.Args {
		args[i] = "<" + name + ">"
	}
	text := in.Text
	if len(args) > 0 {
		text = fmt.Sprintf(strings.ReplaceAll(text, "%d", "%v"), args...)
	}
	fmt.Fprintf(b, "\n### %v\n`%s`\n\n", in.Code, text)
	fmt.Fprintf(b, "MySQL %d, SQLSTATE %s, API `%s`", in.Errno, in.State, in.RPC)
	if in.Retry {
		b.WriteString(", retryable")
	}
	if in.Closes {
		b.WriteString(", closes the connection")
	}
	fmt.Fprintf(b, ". %s *Hint*: %s\n", in.Cause, in.Hint)
}

// String returns the name of the code as Connect and gRPC spell it.
func (c RPC) String() string {
	switch c {
	case Canceled:
		return "canceled"
	case Unknown:
		return "unknown"
	case InvalidArgument:
		return "invalid_argument"
	case DeadlineExceeded:
		return "deadline_exceeded"
	case NotFound:
		return "not_found"
	case AlreadyExists:
		return "already_exists"
	case PermissionDenied:
		return "permission_denied"
	case ResourceExhausted:
		return "resource_exhausted"
	case FailedPrecondition:
		return "failed_precondition"
	case Aborted:
		return "aborted"
	case OutOfRange:
		return "out_of_range"
	case Unimplemented:
		return "unimplemented"
	case Internal:
		return "internal"
	case Unavailable:
		return "unavailable"
	case DataLoss:
		return "data_loss"
	case Unauthenticated:
		return "unauthenticated"
	}
	return fmt.Sprintf("code_%d", uint32(c))
}
