package clone

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

const (
	// measureInterval is how often an incoming clone is measured.
	measureInterval = time.Second
	// StallTimeout is how long an incoming clone may leave its files unchanged before it fails.
	StallTimeout = 2 * time.Minute
	// sendTimeout is how long a donor waits for the recipient to accept more data. It is short
	// because mariadb-backup blocks the donor's commits during its last stage.
	sendTimeout = 30 * time.Second
)

// errStalled is the cause of a clone that was canceled for lack of progress.
var errStalled = errors.New("no progress")

// treeState summarizes a directory tree. The size alone does not show progress, because both
// flavors also overwrite pages that they have already copied.
type treeState struct {
	bytes uint64
	// modified is the latest modification time in nanoseconds since the Unix epoch.
	modified int64
}

// scanTree ignores errors, because files are created and removed concurrently.
func scanTree(dir string) (s treeState) {
	_ = filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			if info, err := d.Info(); err == nil {
				s.bytes, s.modified = s.bytes+uint64(info.Size()), max(s.modified, info.ModTime().UnixNano())
			}
		}
		return nil
	})
	return s
}

// whileProgressing runs transfer, which writes to dir, and passes the size of dir in bytes to
// report once a second. It cancels a transfer that changes nothing for StallTimeout, and then
// returns an error that wraps errStalled.
func whileProgressing(
	ctx context.Context, dir string, report func(bytes uint64), transfer func(context.Context) error,
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		var last treeState
		// Count measurements instead of reading the clock, so that a pause of this process is no
		// stall.
		for idle := time.Duration(0); retry.Sleep(ctx, measureInterval) == nil; {
			if now := scanTree(dir); now != last {
				last, idle = now, 0
				report(now.bytes)
				continue
			}
			idle += measureInterval
			if idle >= StallTimeout {
				cancel(fmt.Errorf("the clone made %w for %s after %d bytes; look for blocked commits, DDL or a backup "+
					"lock in SHOW PROCESSLIST on the donor", errStalled, StallTimeout, last.bytes))
			}
		}
	}()
	err := transfer(ctx)
	if cause := context.Cause(ctx); err != nil && errors.Is(cause, errStalled) {
		return cause
	}
	return err
}

// watchedWriter calls onStall if a write blocks for sendTimeout.
type watchedWriter struct {
	to      io.Writer
	onStall func()
}

func (w watchedWriter) Write(b []byte) (int, error) {
	defer time.AfterFunc(sendTimeout, w.onStall).Stop()
	return w.to.Write(b)
}

// Measure returns the size of a directory tree in bytes and its latest modification time in Unix
// nanoseconds.
func Measure(dir string) (bytes uint64, modified int64) {
	s := scanTree(dir)
	return s.bytes, s.modified
}
