package support

import (
	"bytes"
	"io"
	"log/slog"
	"os"
	"sync"

	"github.com/pelorusdb/pelorus/internal/base/obs"
)

// MaxLogBytes is how much of one log a bundle can have.
const MaxLogBytes = 1 << 20

// NewLogger is obs.NewLogger for a process that reports its log. The logger keeps its last lines in
// memory, because a process cannot read them back from journald or a container runtime.
func NewLogger(w io.Writer, c obs.LogConfig, attrs ...slog.Attr) (*slog.Logger, error) {
	recent := new(logBuffer)
	// The buffer comes first, so that it also gets the lines that a full disk refuses.
	log, err := obs.NewLogger(io.MultiWriter(recent, w), c, attrs...)
	if err != nil {
		return nil, err
	}
	return slog.New(bufferedHandler{log.Handler(), recent}), nil
}

// bufferedHandler lets recentLog find the buffer from any derived logger.
type bufferedHandler struct {
	slog.Handler
	recent *logBuffer
}

// WithAttrs implements slog.Handler.
func (h bufferedHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return bufferedHandler{h.Handler.WithAttrs(attrs), h.recent}
}

// WithGroup implements slog.Handler.
func (h bufferedHandler) WithGroup(name string) slog.Handler {
	return bufferedHandler{h.Handler.WithGroup(name), h.recent}
}

type logBuffer struct {
	mu    sync.Mutex
	lines []byte
}

// Write implements io.Writer for whole lines.
func (b *logBuffer) Write(line []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.lines = append(b.lines, line...)
	if len(b.lines) > MaxLogBytes*3/2 { // the slack makes the copy rare
		b.lines = bytes.Clone(lastLines(b.lines, MaxLogBytes))
	}
	return len(line), nil
}

func recentLog(log *slog.Logger, n int) Entry {
	const name = "process.log"
	h, ok := log.Handler().(bufferedHandler)
	if !ok {
		return Entry{Name: name, Missing: "the process does not keep its log"}
	}
	h.recent.mu.Lock()
	text := string(lastLines(h.recent.lines, n))
	h.recent.mu.Unlock()
	return Entry{Name: name, Text: RedactLog(text)}
}

// lastLines returns the whole lines in the last n bytes. A partial line could have lost the word by
// which redaction recognizes a secret.
func lastLines(text []byte, n int) []byte {
	if len(text) <= n {
		return text
	}
	_, whole, _ := bytes.Cut(text[len(text)-n-1:], []byte("\n"))
	return whole
}

// ReadTail returns the whole lines in the last n bytes of a file. They are not redacted.
func ReadTail(path string, n int) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return "", err
	}
	length := int64(n) + 1 // one more byte tells whether the first line is whole
	text, err := io.ReadAll(io.NewSectionReader(f, max(0, info.Size()-length), length))
	return string(lastLines(text, n)), err
}
