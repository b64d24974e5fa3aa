package wire

import (
	"errors"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// Framing and codec errors. They are wrapped with context, so compare them with errors.Is. After
// any of them the connection is unusable.
var (
	// ErrPacketTooLarge indicates that a packet exceeds the connection's limit (MySQL error 1153).
	ErrPacketTooLarge = errors.New("packet is larger than max_allowed_packet")
	// ErrSequence indicates that a packet has the wrong sequence number (MySQL error 1156).
	ErrSequence = errors.New("packets out of order")
	// ErrMalformed indicates that a packet violates the protocol.
	ErrMalformed = errors.New("malformed packet")
	// ErrWindowFull indicates that Fill was called while the read window was full of unread bytes.
	ErrWindowFull = errors.New("read window is full of unread bytes")
	// ErrWriteTimeout indicates that the peer read no bytes for the whole write timeout.
	ErrWriteTimeout = errors.New("write timed out: the peer is not reading")
	// ErrUnexpectedData indicates that the peer sent unsolicited data on an idle connection.
	ErrUnexpectedData = errors.New("unexpected data on an idle connection")
)

// RefusedError indicates that the Meter denied the memory for a packet. The packet was read
// completely and discarded, so the connection remains usable.
type RefusedError struct {
	Command byte  // the first byte of the packet
	Err     error // the error from the Meter
}

// Error implements the error interface.
func (e *RefusedError) Error() string { return "no memory for a packet: " + e.Err.Error() }

// Unwrap returns the error from the Meter.
func (e *RefusedError) Unwrap() error { return e.Err }

// malformed wraps ErrMalformed with the name of the invalid packet or field.
func malformed(part string) error { return fmt.Errorf("%s: %w", part, ErrMalformed) }

// MySQLError is the content of an ERR packet.
type MySQLError struct {
	Errno   uint16
	State   string // SQLSTATE, 5 characters; empty if the peer sent none
	Message string
	// Conditions is not part of the packet. A caller that has run SHOW WARNINGS after the error can
	// store the result here.
	Conditions []Condition
}

// Condition is a row of SHOW WARNINGS.
type Condition struct {
	Level string
	Code  uint16
	Text  string
}

// Errorf returns an error as a server would send it, with the SQLSTATE that belongs to number.
func Errorf(number uint16, format string, args ...any) *MySQLError {
	return &MySQLError{Errno: number, State: errno.State(number), Message: fmt.Sprintf(format, args...)}
}

// ServerErrno implements errno.ServerError.
func (e *MySQLError) ServerErrno() uint16 { return e.Errno }

// ServerState implements errno.ServerError.
func (e *MySQLError) ServerState() string { return e.State }

// Error prints the error as the command line clients do, but hides a message that may quote rows.
func (e *MySQLError) Error() string { return e.Quote(rowdata.Hide) }

// Quote implements rowdata.Quoter.
func (e *MySQLError) Quote(style rowdata.Style) string {
	message := e.Text().Quote(style)
	if e.State == "" {
		return fmt.Sprintf("mysql error %d: %s", e.Errno, message)
	}
	return fmt.Sprintf("mysql error %d (%s): %s", e.Errno, e.State, message)
}

// Text returns the message. All of it counts as row data if errno.MayQuoteRows says so, because
// where the values are in it depends on the server's version and language.
func (e *MySQLError) Text() rowdata.Text {
	if errno.MayQuoteRows(uint32(e.Errno)) {
		return rowdata.Of(e.Message)
	}
	return rowdata.Sprintf("%s", e.Message)
}
