// Package reload keeps a value in step with the files that it is parsed from.
package reload

import (
	"bytes"
	"log/slog"
	"os"
	"slices"
	"sync"
	"time"
)

const (
	// Interval is how long a value is used before its files are read again.
	Interval = time.Second
	// maxWait limits how long a caller waits for the files, so that a stalled disk cannot block it.
	maxWait = 100 * time.Millisecond
)

// Value is a value that is reloaded on use. It is safe for concurrent use and need not be closed.
type Value[T any] struct {
	paths []string
	parse func(files [][]byte) (T, error)
	log   *slog.Logger

	mu      sync.Mutex
	files   [][]byte
	value   T
	err     error
	readAt  time.Time
	reading bool
}

// New loads a value. parse receives the content of each path, or nil for an empty path.
func New[T any](log *slog.Logger, parse func(files [][]byte) (T, error), paths ...string) (*Value[T], error) {
	v := &Value[T]{paths: paths, parse: parse, log: log, readAt: time.Now()}
	var err error
	if v.files, err = v.read(); err == nil {
		v.value, err = parse(v.files)
	}
	return v, err
}

// Current returns the last value that could be loaded. If the files are unusable now, it also
// returns the reason.
func (v *Value[T]) Current() (T, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	// Only one caller starts a read and waits for it. The others get the previous value at once.
	// The margin lets a caller that comes exactly once per Interval read each time, although readAt
	// is the end of its last read.
	if !v.reading && time.Since(v.readAt) >= Interval-maxWait {
		v.reading = true
		v.mu.Unlock()
		done := make(chan struct{})
		go func() {
			defer close(done)
			v.reload()
		}()
		select {
		case <-done:
		case <-time.After(maxWait):
		}
		v.mu.Lock()
	}
	return v.value, v.err
}

func (v *Value[T]) read() (files [][]byte, err error) {
	files = make([][]byte, len(v.paths))
	for i, path := range v.paths {
		if path != "" && err == nil {
			files[i], err = os.ReadFile(path)
		}
	}
	return files, err
}

// reload is the only writer of files, value and err, so it reads them without the lock.
func (v *Value[T]) reload() {
	value := v.value
	files, err := v.read()
	if err == nil && !slices.EqualFunc(files, v.files, bytes.Equal) {
		if value, err = v.parse(files); err == nil {
			v.log.Info("reloaded changed files", "files", v.paths)
		}
	}
	if err != nil && v.err == nil {
		v.log.Warn("cannot reload changed files", "files", v.paths, "error", err)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if err == nil {
		v.files, v.value = files, value
	}
	v.err = err
	v.readAt = time.Now()
	v.reading = false
}
