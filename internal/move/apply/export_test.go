package apply

import "time"

// GiveUpAt lets a run that waits for its turn keep its locks until something comes, however long that takes.
func (w *Writer) GiveUpAt(c <-chan time.Time) {
	w.after = func(time.Duration) <-chan time.Time { return c }
}
