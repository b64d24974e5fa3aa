package backend

import (
	"errors"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// ToMySQLError converts any error into a MySQL protocol error. It reveals row values, because they
// come from the client's statement or were read with the user's privileges.
func ToMySQLError(err error) *wire.MySQLError { return QuoteError(err, rowdata.Show) }

// QuoteError is ToMySQLError with the row values in a style.
func QuoteError(err error, style rowdata.Style) *wire.MySQLError {
	e, coded := errcode.Of(err)
	var my *wire.MySQLError
	if errors.As(err, &my) && (!coded || !errors.Is(e, my)) {
		// A gateway error takes precedence over the server error it wraps.
		return &wire.MySQLError{Errno: my.Errno, State: my.State, Message: my.Text().Quote(style)}
	}
	if stall := pool.StallCause(err); stall != nil && !coded { // an aborted client write has a code
		err = errcode.Wrap(errcode.ServerStalled, stall)
	}
	e = errcode.Force(err)
	return &wire.MySQLError{Errno: e.Errno(), State: e.State(), Message: rowdata.Message(e).Quote(style)}
}

// WarningOf returns an error of the gateway as a warning.
func WarningOf(err error) Warning {
	my := ToMySQLError(err)
	return Warning{Level: "Warning", Code: my.Errno, Text: my.Message}
}

// Conditions returns at most MaxWarnings errors as rows of SHOW WARNINGS. level is "Note" or
// "Warning".
func Conditions(level string, errs ...error) (list []Warning) {
	for _, err := range errs[:min(len(errs), MaxWarnings)] {
		my := ToMySQLError(err)
		list = append(list, Warning{Level: level, Code: my.Errno, Text: my.Message, State: my.State})
	}
	return list
}

// HideRowValues replaces the text of each warning that may quote a row.
func HideRowValues(warnings []Warning) {
	for i, w := range warnings {
		if errno.MayQuoteRows(uint32(w.Code)) {
			warnings[i].Text = rowdata.Hidden
		}
	}
}
