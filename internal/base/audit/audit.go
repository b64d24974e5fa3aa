// Package audit records who did what to which object, and with what result. Each process keeps its
// own log: JSON lines in a file or entries in the process log, and the latest entries in memory.
//
// Callers must not pass passwords, hashes, tokens or row data.
package audit

import (
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"gopkg.in/natefinch/lumberjack.v2"
)

// Result is the outcome of an action.
type Result string

// The results.
const (
	OK     Result = "ok"
	Denied Result = "denied" // authentication or authorization failed
	Failed Result = "failed" // the action was allowed but returned an error
)

const (
	maxRecent = 1000
	maxField  = 1024 // bytes
	fileMB    = 100
	oldFiles  = 10
)

// Entry is one audited action.
type Entry struct {
	Time   time.Time `json:"time"`           // set by Record
	Actor  string    `json:"actor"`          // the identity, or the claimed one if it was denied
	Peer   string    `json:"peer,omitempty"` // the actor's network address
	Action string    `json:"action"`         // such as LOGIN, GRANT or DeleteUser
	Object string    `json:"object"`         // such as an account, a table or a shard
	Result Result    `json:"result"`
	Detail string    `json:"detail,omitempty"` // such as the privileges or the reason for a denial
}

// Log is an audit log. It is safe for concurrent use. A nil *Log discards entries.
type Log struct {
	log *slog.Logger

	mu     sync.Mutex
	file   io.WriteCloser // nil if entries go to log
	recent []Entry
}

// New returns a Log that writes to the process log, with the message "audit".
func New(log *slog.Logger) *Log { return &Log{log: log} }

// Open returns a Log that appends JSON lines to a file with mode 0600, or New(log) if path is
// empty. The file is rotated at 100 MB, and ten old files are kept. An entry that cannot be written
// to the file goes to the process log. Recent begins with the last entries of the files.
func Open(path string, log *slog.Logger) (*Log, error) {
	l := New(log)
	if path == "" {
		return l, nil
	}
	l.file = &lumberjack.Logger{Filename: path, MaxSize: fileMB, MaxBackups: oldFiles}
	if _, err := l.file.Write(nil); err != nil {
		return nil, fmt.Errorf("open audit log %s: %w", path, err)
	}
	var err error
	if l.recent, err = readRecent(path); err != nil {
		log.Warn("cannot read the audit log, so only new entries will be listed", "error", err)
	}
	return l, nil
}

// Record adds an entry. It truncates each field to 1,024 bytes.
func (l *Log) Record(e Entry) {
	if l == nil {
		return
	}
	for _, f := range []*string{&e.Actor, &e.Peer, &e.Action, &e.Object, &e.Detail} {
		if len(*f) > maxField {
			*f = (*f)[:maxField] + "..."
		}
		*f = strings.ToValidUTF8(*f, "?")
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	e.Time = time.Now().UTC()
	l.recent = append(l.recent[max(0, len(l.recent)-maxRecent+1):], e)
	if l.file != nil {
		err := json.NewEncoder(l.file).Encode(e)
		if err == nil {
			return
		}
		l.log.Error("cannot write the audit log", "error", err)
	}
	l.log.Info("audit", "actor", e.Actor, "peer", e.Peer, "action", e.Action, "object", e.Object,
		"result", string(e.Result), "detail", e.Detail)
}

// Recent returns up to 1,000 entries, newest first.
func (l *Log) Recent() []Entry {
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	entries := slices.Clone(l.recent)
	slices.Reverse(entries)
	return entries
}

// Close closes the file, if there is one.
func (l *Log) Close() error {
	if l == nil || l.file == nil {
		return nil
	}
	return l.file.Close()
}
