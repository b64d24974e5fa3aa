package move

// Session runs statements in the open transaction of a stream on its target.
type Session interface {
	// Exec returns the number of affected rows.
	Exec(sql string) (uint64, error)
	// Query calls row for each row, whose values are valid only during the call.
	Query(sql string, row func(values [][]byte) error) error
}

// NewTask returns a batch that runs f, for changes that depend on the rows of the target. f is
// called again if its transaction is rolled back. The batch cannot be applied concurrently with
// others.
func (t *Table) NewTask(f func(Session) error) *Batch { return &Batch{table: t, task: f} }

// Task returns the function that was passed to NewTask, or nil.
func (b *Batch) Task() func(Session) error { return b.task }

// HasChanges reports whether AddChange has added any rows.
func (b *Batch) HasChanges() bool { return len(b.rows)+len(b.counts) > 0 }
