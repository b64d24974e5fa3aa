package applier

import "time"

// SetCommitOrderTimer replaces the commit order timer. A waiting group holds its locks until it
// receives from c.
func (w *Writer) SetCommitOrderTimer(c <-chan time.Time) {
	w.after = func(time.Duration) <-chan time.Time { return c }
}
