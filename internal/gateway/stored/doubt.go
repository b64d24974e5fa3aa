package stored

import (
	"errors"
	"regexp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
)

// MySQL converts some variables silently, but warns of or rejects the literals that replace them.
// No expression has the silent conversion: user variables and subqueries warn too. A condition is
// in doubt if such a literal may have caused it. Stored code must not act on that condition, so the
// gateway refuses to start a handler for it or to let GET DIAGNOSTICS read it.

// noteDoubts records which conditions of the running instruction may be due to the literal for d.
func (r *Runner) noteDoubts(d datum, c place) {
	hasValue := !d.isNull() && d.typ != nil
	// A column converts a variable as it converts a literal.
	if r.mariaDB || !hasValue || c.use == program.Stored {
		return
	}
	doubt := func(number uint16) {
		if !slices.Contains(r.doubts, number) {
			r.doubts = append(r.doubts, number)
		}
	}
	// MySQL rejects a constant that is no time, but only warns if it depends on a variable.
	doubt(errno.WrongValue)
	if isIrregularDate(d) || becomesNumberSilently(d) && r.mayBeReadAsNumber(c) {
		doubt(errno.TruncatedValue)
	}
}

var (
	shortInteger  = regexp.MustCompile(`^-?\d{1,18}$`)
	leadingNumber = regexp.MustCompile(`^\s*[-+]?\d*(\.\d*)?([eE][-+]?\d+)?`)
)

// becomesNumberSilently reports whether d may be a string that MySQL cuts down to a number without
// warning 1292. It does that for every TEXT and BLOB. By a bug, it also does it for a VARCHAR or
// VARBINARY whose number is followed by twice as many bytes as the type uses to store its length.
func becomesNumberSilently(d datum) bool {
	isString := d.typ.Kind == value.KindString || d.typ.Kind == value.KindBytes
	if !isString || shortInteger.Match(d.data) {
		return false
	}
	// The variable can have other bytes than d, which may be in another character set.
	hasOwnBytes := d.typ.Kind == value.KindBytes || isASCII(d.data) && extendsASCII(d.typ.Charset)
	if maxBytes(d.typ) >= 0 || !hasOwnBytes {
		return true
	}
	isSilentRest := func(bytes int) bool { return bytes == 2 || bytes == 4 }
	return isSilentRest(len(d.data)) || isSilentRest(len(d.data)-len(leadingNumber.Find(d.data)))
}

// mayBeReadAsNumber is false for the places of a string that are known not to convert it silently.
func (r *Runner) mayBeReadAsNumber(c place) bool {
	if c.use == program.Compared && c.column != nil {
		return takesNumber(c.column)
	}
	// Code often tests a string with these casts and a handler. They warn of a variable too.
	call, isCall := parentOf(c.sql.Tree, c.at).(*parse.FuncCall)
	if isCall && slices.Contains([]string{"SIGNED", "UNSIGNED", "DATE", "DATETIME"}, call.CastType) {
		return false
	}
	return !r.isReadAsString(c.sql, c.at, c.showsItems)
}

// doubtfulError is an error that is in doubt. It stays so for the handlers of the callers.
type doubtfulError struct{ error }

func (e *doubtfulError) Unwrap() error { return e.error }

func isErrorInDoubt(err error) bool {
	_, ok := errors.AsType[*doubtfulError](err)
	return ok
}

// runWithDoubts runs an instruction, and marks those of its conditions that are in doubt.
func (r *Runner) runWithDoubts(run func() error) error {
	outer := r.doubts
	r.doubts = nil
	defer func() { r.doubts = outer }()
	err := run()
	for i, w := range r.raised {
		r.raised[i].IsInDoubt = w.IsInDoubt || slices.Contains(r.doubts, w.Code)
	}
	_, isSignaled := errors.AsType[*signalError](err)
	if err != nil && !isSignaled && slices.Contains(r.doubts, numberOf(err)) {
		return &doubtfulError{err}
	}
	return err
}

func isConditionInDoubt(w backend.Warning) bool { return w.IsInDoubt }

// refuseDoubtful returns the refusal of a use, such as "a handler", of a condition in doubt.
func refuseDoubtful(use string, w backend.Warning) error {
	return refuse(use + " for a condition that MySQL may not raise for a variable (" + w.Text + ")")
}
