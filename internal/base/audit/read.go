package audit

import (
	"bytes"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

const (
	// maxTail exceeds the size of maxRecent entries whose fields are full.
	maxTail = 8 << 20
	// rotatedAt is the layout of the time that lumberjack puts into the name of an old file.
	rotatedAt = "2006-01-02T15-04-05.000"
)

// readRecent returns the last entries of an audit log, oldest first.
func readRecent(path string) ([]Entry, error) {
	entries, err := readTail(path, maxRecent)
	if err != nil || len(entries) == maxRecent {
		return entries, err
	}
	// The file may just have been rotated.
	dir, name := filepath.Split(path)
	extension := filepath.Ext(name)
	prefix := strings.TrimSuffix(name, extension) + "-"
	files, err := os.ReadDir(filepath.Clean(dir))
	for _, f := range slices.Backward(files) {
		at, hasPrefix := strings.CutPrefix(strings.TrimSuffix(f.Name(), extension), prefix)
		if _, err := time.Parse(rotatedAt, at); hasPrefix && err == nil {
			earlier, err := readTail(dir+f.Name(), maxRecent-len(entries))
			return append(earlier, entries...), err
		}
	}
	return entries, err
}

// readTail returns up to limit entries from the end of a file, oldest first.
func readTail(path string, limit int) (entries []Entry, _ error) {
	// Reading a terminal or a pipe, such as /dev/stdout, would block or take another reader's data.
	info, err := os.Stat(path)
	if err != nil || !info.Mode().IsRegular() {
		return nil, err
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	tail, err := io.ReadAll(io.NewSectionReader(f, max(0, info.Size()-maxTail), maxTail))
	for len(tail) > 0 && len(entries) < limit {
		start := bytes.LastIndexByte(tail[:len(tail)-1], '\n') + 1
		// A line is incomplete at the start of the tail, or where a full disk has cut it.
		var e Entry
		if json.Unmarshal(tail[start:], &e) == nil && e.Result != "" {
			entries = append(entries, e)
		}
		tail = tail[:start]
	}
	slices.Reverse(entries)
	return entries, err
}
