package stored

import "github.com/pelorusdb/pelorus/internal/errcode"

// growingText accounts for a statement while it is built, before the session can reserve memory for
// it. A short text can name a large variable thousands of times. It must be released.
type growingText struct {
	runner *Runner
	bytes  int
}

// add counts n more bytes. It fails if no packet could hold the statement, or memory is short.
func (g *growingText) add(n int) error {
	if g.bytes+n > g.runner.maxPacket {
		return g.runner.errTooLarge()
	}
	if err := g.runner.memory.Add(n); err != nil {
		return err
	}
	g.bytes += n
	return nil
}

func (g *growingText) release() { g.runner.memory.Remove(g.bytes) }

func (r *Runner) errTooLarge() error {
	return errcode.New(errcode.StatementLimit, "bytes in the values of its stored code", r.maxPacket)
}

// writtenBytes returns the size of the values that the statement for the row must have.
func (r *row) writtenBytes() (n int) {
	for column, isWritten := range r.isWritten {
		if isWritten {
			n += r.after[column].size()
		}
	}
	return n
}
