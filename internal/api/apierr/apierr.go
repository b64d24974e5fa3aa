// Package apierr carries errors between processes without losing their type. After a round trip,
// an error has the same text, and errcode.Of, errcode.Has, errno.Of and errno.Is give the same
// answers. Go sentinel values, such as context.Canceled, do not survive: an error that a receiver
// must recognize needs a PLR code.
package apierr

import (
	"math"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/errorv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// maxCodes limits the codes of one error, because the journal's records have a limited size.
const maxCodes = 4

// ToProto encodes err with its text. It returns nil for nil.
func ToProto(err error) *errorv1.Error {
	if err == nil {
		return nil
	}
	m := Detail(err)
	if m == nil {
		m = &errorv1.Error{}
	}
	// A server's message can quote binary data, which a protobuf string must not contain.
	m.Message = new(strings.ToValidUTF8(err.Error(), "?"))
	return m
}

// FromProto is the inverse of ToProto.
func FromProto(m *errorv1.Error) error {
	if m == nil {
		return nil
	}
	return Restore(m.GetMessage(), m)
}

// Detail encodes err without its text, for a message that has the text in another field. It returns
// nil if err has neither a PLR code nor a server's error number.
func Detail(err error) *errorv1.Error {
	m := &errorv1.Error{}
	if codes := errcode.Codes(err); len(codes) > 0 {
		m.Codes = &errorv1.Codes{}
		for _, code := range codes[:min(len(codes), maxCodes)] {
			m.Codes.List = append(m.Codes.List, uint32(code))
		}
	}
	if number := errno.Of(err); number != 0 {
		m.ServerErrno = new(uint32(number))
		m.SqlState = new(strings.ToValidUTF8(errno.StateOf(err), "?"))
	}
	if m.Codes == nil && m.ServerErrno == nil {
		return nil
	}
	return m
}

// Restore returns an error with the given text and the numbers in detail, which may be nil. It
// omits a PLR code that this release does not know.
func Restore(text string, detail *errorv1.Error) error {
	var cause error
	if number := detail.GetServerErrno(); number != 0 && number <= math.MaxUint16 {
		cause = &serverError{text: text, number: uint16(number), state: detail.GetSqlState()}
	}
	codes := detail.GetCodes().GetList()
	for _, code := range slices.Backward(codes[:min(len(codes), maxCodes)]) {
		if code > math.MaxUint16 {
			continue
		}
		if coded, known := errcode.Restore(errcode.Code(code), text, cause); known {
			cause = coded
		}
	}
	return &remoteError{text: text, cause: cause}
}

// Recorded is a message that has the text of an error in one field and its detail in another, such
// as an operation in the workflow journal or the status of a stream.
type Recorded interface {
	GetError() string
	GetErrorDetail() *errorv1.Error
}

// From returns the error that m records, or nil if it records none.
func From(m Recorded) error {
	if m.GetError() == "" {
		return nil
	}
	return Restore(m.GetError(), m.GetErrorDetail())
}

type remoteError struct {
	text  string
	cause error
}

func (e *remoteError) Error() string { return e.text }
func (e *remoteError) Unwrap() error { return e.cause }

// serverError is deliberately not a *wire.MySQLError. Code that finds that type concludes that its
// own connection is intact, or forwards the server's message without the context in text.
type serverError struct {
	text   string
	number uint16
	state  string
}

func (e *serverError) Error() string       { return e.text }
func (e *serverError) ServerErrno() uint16 { return e.number }
func (e *serverError) ServerState() string { return e.state }
