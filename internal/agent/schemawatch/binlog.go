package schemawatch

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/pelorusdb/pelorus/internal/agent/binlogs"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
)

// binlogTail follows the binlog files of a local server. Reading them from the page cache takes no
// statement and no lock. It may miss statements, which the server's counters then reveal.
type binlogTail struct {
	index *binlogs.Index
	path  string // empty before the first read
	tail  binlog.Tail
	// unreadable is true if the rest of the current file is skipped, such as an encrypted one.
	unreadable bool
}

// read passes the statements that were logged since the last call to visit. The first call only
// finds the end of the log.
func (b *binlogTail) read(visit func(*event.Query)) error {
	// The list comes first. All files but its last are then complete.
	files, err := b.index.Read()
	if err != nil || len(files.Paths) == 0 {
		return err
	}
	at := slices.Index(files.Paths, b.path)
	var errs []error
	if at < 0 { // this is the first call, or the file was purged
		if b.path != "" {
			errs = append(errs, fmt.Errorf("%s was purged before it had been read", b.path))
		}
		at = len(files.Paths) - 1
		// The size of a file need not be the end of an event, so the reading starts at its
		// beginning.
		visit = func(*event.Query) {}
	}
	for _, path := range files.Paths[at:] {
		if path != b.path {
			*b = binlogTail{index: b.index, path: path}
		}
		if b.unreadable {
			continue
		}
		if err := b.readFile(visit); err != nil {
			b.unreadable = true
			errs = append(errs, fmt.Errorf("read %s: %w", path, err))
		}
	}
	return errors.Join(errs...)
}

func (b *binlogTail) readFile(visit func(*event.Query)) error {
	file, err := os.Open(b.path)
	if err != nil {
		return err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return err
	}
	if info.Size() < b.tail.Offset() { // the binlog was reset, and has this name again
		b.tail = binlog.Tail{}
	}
	return b.tail.Read(file, info.Size(), visit)
}
