package support

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"sync"
	"time"
)

const (
	// A stream has one Entry in JSON on each line, and then endLine.
	endLine      = "{}"
	maxLineBytes = 64 << 20
	// For flushTime after Limits.Time, a control node can still list what is missing.
	flushTime   = 5 * time.Second
	maxTime     = 30 * time.Minute
	minLogBytes = 16 << 10
)

// Limits bounds a bundle.
type Limits struct {
	Time time.Duration
	// Bytes is the total size of the files before compression.
	Bytes int64
}

// ParseLimits reads the parameters that Download sends. It fails unless both are positive.
func ParseLimits(query url.Values) (Limits, error) {
	duration, timeErr := time.ParseDuration(query.Get("time"))
	size, sizeErr := strconv.ParseInt(query.Get("bytes"), 10, 64)
	if errors.Join(timeErr, sizeErr) != nil || duration <= 0 || size <= 0 {
		return Limits{}, errors.New("the parameters time and bytes must be positive, as in time=60s&bytes=1000000")
	}
	return Limits{Time: min(duration, maxTime), Bytes: size}, nil
}

// LogBytes returns the length of each log in a cluster of that many processes. Logs get half of the
// bundle, and a tablet has two.
func (l Limits) LogBytes(processes int) int {
	return int(min(max(l.Bytes/4/int64(max(processes, 1)), minLogBytes), MaxLogBytes))
}

// Stream sends entries to Download. It is safe for concurrent use. It ignores write errors, because
// they also cancel the request's context.
type Stream struct {
	mu sync.Mutex
	w  http.ResponseWriter
}

// NewStream starts a response.
func NewStream(w http.ResponseWriter, limits Limits) *Stream {
	w.Header().Set("Content-Type", "application/x-ndjson")
	// A client that stops reading must not hold the reports in memory forever.
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(limits.Time + flushTime))
	return &Stream{w: w}
}

// Send sends one entry at once, so that the client has it even if this process dies.
func (s *Stream) Send(e Entry) {
	line, _ := json.Marshal(e) // strings always encode
	if len(line) >= maxLineBytes {
		line, _ = json.Marshal(Entry{Name: e.Name, Missing: "the file exceeds 64 MiB"})
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	_, _ = s.w.Write(append(line, '\n'))
	_ = http.NewResponseController(s.w).Flush()
}

// End marks the stream as complete. It must follow all calls of Send.
func (s *Stream) End() { _, _ = io.WriteString(s.w, endLine+"\n") }

// Download passes each entry from the control node at a base URL to add. It fails if the node
// refuses the request or does not complete the stream.
func Download(ctx context.Context, client Client, control string, limits Limits, add func(Entry)) error {
	ctx, cancel := context.WithTimeout(ctx, limits.Time+flushTime)
	defer cancel()
	query := url.Values{"time": {limits.Time.String()}, "bytes": {strconv.FormatInt(limits.Bytes, 10)}}
	body, err := get(ctx, client, control+"/support-bundle?"+query.Encode(), nil)
	if err != nil {
		return err
	}
	defer body.Close()
	return readStream(body, add)
}

func readStream(r io.Reader, add func(Entry)) error {
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxLineBytes)
	for lines.Scan() {
		if string(lines.Bytes()) == endLine {
			return nil
		}
		var e Entry
		if err := json.Unmarshal(lines.Bytes(), &e); err != nil {
			return fmt.Errorf("read the response: %w", errors.Join(lines.Err(), err))
		}
		add(e)
	}
	if err := lines.Err(); err != nil {
		return fmt.Errorf("read the response: %w", err)
	}
	return fmt.Errorf("read the response: %w", io.ErrUnexpectedEOF)
}
