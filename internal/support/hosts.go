package support

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"
)

const (
	// UploadInterval is how often a host's daemon sends its Outbox.
	UploadInterval = 30 * time.Second
	// An upload has the daemon's log and those of up to maxExits processes.
	hostLogBytes   = 16 << 10
	maxExits       = 4
	maxUploadBytes = 160 << 10
	maxInboxBytes  = 32 << 20
)

// Outbox holds the logs that the daemon of a joined host sends to a control node. They cannot be
// fetched, because neither the daemon nor a process that has crashed has a port. The zero Outbox is
// empty, and is safe for concurrent use.
type Outbox struct {
	mu    sync.Mutex
	exits []Entry
}

// RecordExit keeps the end of the log file of a process that has just exited.
func (o *Outbox) RecordExit(process, logFile string) {
	text, err := ReadTail(logFile, hostLogBytes)
	entry := NewEntry("exited-"+process+".log", RedactLog(text), err)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.exits = slices.DeleteFunc(o.exits, func(e Entry) bool { return e.Name == entry.Name })
	o.exits = append(o.exits, entry)
	o.exits = o.exits[max(0, len(o.exits)-maxExits):]
}

// Send sends the recorded logs and the end of log to the control node at a base URL.
func (o *Outbox) Send(ctx context.Context, client Client, control string, log *slog.Logger) error {
	o.mu.Lock()
	entries := slices.Clone(o.exits)
	o.mu.Unlock()
	body, err := json.Marshal(append(entries, recentLog(log, hostLogBytes)))
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, UploadInterval)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, control+"/host-logs", bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	res, err := client.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("the control node answers %s", res.Status)
	}
	return nil
}

// Inbox holds the latest upload of each host in memory. When it is full, it drops the oldest. The
// zero Inbox is empty, and is safe for concurrent use.
type Inbox struct {
	mu      sync.Mutex
	uploads []upload // oldest first
}

type upload struct {
	host    string
	size    int64
	entries []Entry
}

// Receive stores the body that Outbox.Send has sent. It fails if that is malformed or too long.
func (in *Inbox) Receive(host string, body io.Reader) error {
	var entries []Entry
	decoder := json.NewDecoder(io.LimitReader(body, maxUploadBytes))
	if err := decoder.Decode(&entries); err != nil {
		return fmt.Errorf("read the logs of host %s: %w", host, err)
	}
	if len(entries) > maxExits+1 {
		return fmt.Errorf("host %s has sent %d logs, but the limit is %d", host, len(entries), maxExits+1)
	}
	entries = append(entries, Entry{Name: "received.txt", Text: time.Now().UTC().Format(time.RFC3339) + "\n"})
	in.mu.Lock()
	defer in.mu.Unlock()
	in.uploads = slices.DeleteFunc(in.uploads, func(u upload) bool { return u.host == host })
	in.uploads = append(in.uploads, upload{host, decoder.InputOffset(), entries})
	var total int64
	for i, u := range slices.Backward(in.uploads) {
		total += u.size
		if total > maxInboxBytes {
			in.uploads = slices.Delete(in.uploads, 0, i+1)
			break
		}
	}
	return nil
}

// Entries returns the stored logs, named hosts/HOST/FILE.
func (in *Inbox) Entries() (entries []Entry) {
	in.mu.Lock()
	defer in.mu.Unlock()
	for _, u := range in.uploads {
		for _, e := range u.entries {
			e.Name = "hosts/" + u.host + "/" + e.Name
			entries = append(entries, e)
		}
	}
	return entries
}
