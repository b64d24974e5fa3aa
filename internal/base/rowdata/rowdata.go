// Package rowdata keeps the values of rows out of errors and messages, except for readers who may
// see those rows. See docs/design/row-data.md.
//
// A value is marked where it enters a text, and prints as Hidden from then on:
//
//	err := rowdata.Errorf("row (%s) is locked", rowdata.Of(key))
//	err.Error()  // row (<hidden>) is locked
//	Reveal(err)  // row (7) is locked
//	s.Seal(err)  // row (<sealed:...>) is locked
//
// Code that knows nothing of this package, such as a logger, therefore gets no values. A Sealer
// lets them pass through other processes and etcd.
package rowdata

import (
	"errors"
	"fmt"
	"strings"
)

// Hidden stands for a value that the reader may not see.
const Hidden = "<hidden>"

// Style turns a value into the text that a reader gets.
type Style func(value string) string

// Hide is the Style for readers who may not see rows.
func Hide(string) string { return Hidden }

// Show is the Style for readers who may.
func Show(value string) string { return value }

// Quoter is an error whose text has values. Error must return Quote(Hide).
type Quoter interface {
	error
	// Quote returns the text with the error's own values in a style. Those of its causes stay
	// hidden.
	Quote(Style) string
}

// Text is text that has values. Package fmt prints it with the values hidden. The zero Text is
// empty.
type Text struct{ quote func(Style) string }

// Of marks all of a string as a value.
func Of(value string) Text {
	return Text{func(style Style) string { return style(value) }}
}

// Valuef marks all of a formatted string as a value.
func Valuef(format string, args ...any) Text { return Of(fmt.Sprintf(format, args...)) }

// Sprintf formats like fmt.Sprintf. Only arguments of type Text contribute values.
func Sprintf(format string, args ...any) Text {
	return Text{func(style Style) string { return fmt.Sprintf(format, Styled(args, style)...) }}
}

// Statement returns the first n bytes of a statement that writes rows. All from the first character
// that may begin a literal counts as a value, which leaves the verb and usually the table.
func Statement(sql string, n int) Text {
	sql = strings.ToValidUTF8(sql[:min(len(sql), n)], "?")
	end := strings.IndexAny(sql, `'"(=0123456789`)
	if end < 0 {
		return Sprintf("%s", sql)
	}
	return Sprintf("%s%s", sql[:end], Of(sql[end:]))
}

// Message returns the text of err with the values of all its causes. Use it to quote an error
// without wrapping it.
func Message(err error) Text {
	return Text{func(style Style) string { return render(err, style) }}
}

// Quote returns the text with its values in a style.
func (t Text) Quote(style Style) string {
	if t.quote == nil {
		return ""
	}
	return t.quote(style)
}

// String returns the text with its values hidden.
func (t Text) String() string { return t.Quote(Hide) }

// Styled returns a copy of formatting arguments in which each Text has become a string.
func Styled(args []any, style Style) []any {
	out := make([]any, len(args))
	for i, arg := range args {
		out[i] = arg
		if text, ok := arg.(Text); ok {
			out[i] = text.Quote(style)
		}
	}
	return out
}

// Errorf is fmt.Errorf for arguments of type Text. fmt.Errorf would lose their values for all
// readers.
func Errorf(format string, args ...any) error {
	return &quotingError{fmt.Errorf(format, args...), format, args}
}

type quotingError struct {
	hidden error
	format string
	args   []any
}

func (e *quotingError) Error() string   { return e.hidden.Error() }
func (e *quotingError) Unwrap() []error { return causesOf(e.hidden) }

func (e *quotingError) Quote(style Style) string {
	return fmt.Errorf(e.format, Styled(e.args, style)...).Error()
}

// Reveal returns the text of err with all its values. The caller must know that its reader may see
// the rows.
func Reveal(err error) string { return render(err, Show) }

func render(err error, style Style) string {
	text := err.Error()
	if quoter, ok := err.(Quoter); ok {
		text = quoter.Quote(style)
	}
	// A wrapper such as fmt.Errorf has copied the hidden form of each cause into its own text. If
	// it has altered that form, nothing matches, and the values stay hidden.
	for _, cause := range causesOf(err) {
		text = strings.Replace(text, cause.Error(), render(cause, style), 1)
	}
	return text
}

func causesOf(err error) []error {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		return joined.Unwrap()
	}
	if cause := errors.Unwrap(err); cause != nil {
		return []error{cause}
	}
	return nil
}
