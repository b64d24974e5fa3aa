// Package errant finds and saves errant transactions, which exist on a server but not on its
// shard's primary. Before the server's data is rewound or replaced, they are decoded from its
// binlogs into an SQL file that an operator can read and replay.
//
// The package never modifies a server and never deletes a saved file. It reports transactions that
// have been purged from the binlogs. A file counts as saved only when it is synced to disk and
// contains every expected GTID.
package errant

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/timestamppb"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

const (
	// maxFileBytes limits the size of one saved file. A former primary has at most one
	// unacknowledged commit per client, so a larger file indicates deliberate writes that an
	// operator must review.
	maxFileBytes = 1 << 30
	// maxListed bounds a list of files.
	maxListed = 100
	// ReadChunkSize is how much of a file is read at once, in bytes.
	ReadChunkSize = 1 << 20
	// decodeTimeout bounds the reading of the binary logs.
	decodeTimeout = 10 * time.Minute
)

// ErrNotFound means that the saved file does not exist.
var ErrNotFound = errors.New("errant transaction file not found")

// Store is the directory of saved files. It is safe for concurrent use, except that calls to Save
// and SaveTruncated must be serialized.
type Store struct {
	dir string
	// free returns the free disk space in bytes.
	free func() (int64, error)

	mu sync.Mutex
	// summary and summaryErr cache the result of the last directory listing.
	summary    Summary
	summaryErr error
}

// Summary holds the number of saved files and the name of the newest, or "" if there is none.
type Summary struct {
	Files  int
	Newest string
}

// Open returns the store in a tablet's directory and lists its files. It creates nothing. It
// removes incomplete binlog copies left by a crashed agent.
func Open(dir string) *Store {
	s := &Store{dir: filepath.Join(dir, "errant")}
	s.free = func() (int64, error) { return freeBytes(s.dir) }
	s.removeIncomplete()
	_, _ = s.Names() // Summary reports any error
	return s
}

// Summary returns the cached result of the last listing by Open, Save, Files or Names. It does no
// disk I/O.
func (s *Store) Summary() (Summary, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.summary, s.summaryErr
}

func (s *Store) cacheSummary(names []string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.summary, s.summaryErr = Summary{Files: len(names)}, err
	if len(names) > 0 {
		s.summary.Newest = names[0]
	}
}

// Cause records in which term and for what reason transactions are saved.
type Cause struct {
	Term   uint64
	Reason string
}

// Save writes the found transactions to a file, unless a file already holds them. Transactions
// purged from the binlogs are omitted; see Found.Unsaved.
func (s *Store) Save(ctx context.Context, logs Binlogs, found Found, cause Cause) (*tabletv1.ErrantFile, error) {
	if found.Saveable() == "" {
		return nil, errors.New("there is nothing to save")
	}
	// A retried step must not write the same transactions again.
	if f, err := s.find(found.Saveable()); f != nil || err != nil {
		return f, err
	}
	if err := s.createDir(); err != nil {
		return nil, err
	}
	now := time.Now().UTC()
	name := fmt.Sprintf("%s-term%d", now.Format("20060102T150405.000000"), cause.Term)
	ctx, cancel := context.WithTimeout(ctx, decodeTimeout)
	defer cancel()
	path := s.path(name, ".sql")
	count, err := logs.write(ctx, found, path)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("save the transactions %s: %w", found.Saveable(), err), remove(path))
	}
	f := &tabletv1.ErrantFile{
		Name: &name, Path: &path, SavedAt: timestamppb.New(now), Reason: &cause.Reason, Term: &cause.Term,
		Gtids:        new(found.Saveable()),
		Transactions: new(uint64(len(count.seen))), Bytes: new(uint64(count.bytes)),
		Tables: count.list(),
	}
	// The metadata is written last, because only a file that has it counts as saved.
	if err := s.writeMetadata(f); err != nil {
		return f, err
	}
	_, _ = s.Names() // Summary reports any error
	return f, nil
}

// createDir creates the store's directory. It flushes the parent, because flushing a file does not
// save the name of its directory.
func (s *Store) createDir() error {
	if err := cmp.Or(os.MkdirAll(s.dir, 0o700), atomicfile.SyncDir(filepath.Dir(s.dir))); err != nil {
		return fmt.Errorf("create the errant transaction directory: %w", err)
	}
	return nil
}

// writeMetadata writes the JSON file that marks a saved file as complete.
func (s *Store) writeMetadata(f *tabletv1.ErrantFile) error {
	b, err := protojson.MarshalOptions{Multiline: true, UseProtoNames: true}.Marshal(f)
	if err != nil {
		return fmt.Errorf("encode errant transaction metadata: %w", err)
	}
	if err := atomicfile.Write(s.path(f.GetName(), ".json"), b, 0o600); err != nil {
		return fmt.Errorf("write errant transaction metadata: %w", err)
	}
	return nil
}

// Files returns up to 100 saved files, newest first.
func (s *Store) Files() ([]*tabletv1.ErrantFile, error) {
	names, err := s.Names()
	if err != nil {
		return nil, err
	}
	out := make([]*tabletv1.ErrantFile, 0, len(names))
	for _, name := range names[:min(len(names), maxListed)] {
		b, err := os.ReadFile(s.path(name, ".json"))
		if err != nil {
			return nil, fmt.Errorf("list saved transactions: %w", err)
		}
		f := &tabletv1.ErrantFile{}
		if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(b, f); err != nil {
			return nil, fmt.Errorf("parse the metadata of errant transaction file %s: %w", name, err)
		}
		out = append(out, f)
	}
	return out, nil
}

// Names returns the names of the saved files, newest first.
func (s *Store) Names() (names []string, err error) {
	defer func() { s.cacheSummary(names, err) }()
	entries, err := os.ReadDir(s.dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("list saved transactions: %w", err)
	}
	for _, e := range entries {
		if name, ok := strings.CutSuffix(e.Name(), ".json"); ok && validName(name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	slices.Reverse(names)
	return names, nil
}

// Has reports whether a saved file holds the GTIDs of Found.Saveable. On MySQL it may hold more: a
// replica can apply a transaction for which the primary still awaits an ACK, and until then that
// transaction looks errant too. MariaDB adds it to gtid_binlog_state before it sends it.
func (s *Store) Has(gtids string) (bool, error) {
	files, err := s.Files()
	return slices.ContainsFunc(files, func(f *tabletv1.ErrantFile) bool { return includes(f.GetGtids(), gtids) }), err
}

// includes reports whether two lists of GTIDs are equal, or the first is a larger MySQL GTID set.
func includes(saved, wanted string) bool {
	savedSet, savedErr := gtid.ParseSet(saved)
	wantedSet, wantedErr := gtid.ParseSet(wanted)
	if savedErr != nil || wantedErr != nil {
		return saved == wanted
	}
	return savedSet.Contains(wantedSet)
}

func (s *Store) find(gtids string) (*tabletv1.ErrantFile, error) {
	files, err := s.Files()
	if err != nil {
		return nil, err
	}
	for _, f := range files {
		if f.GetGtids() == gtids {
			return f, nil
		}
	}
	return nil, nil
}

// Read returns up to ReadChunkSize bytes of a file from offset. The result is empty at the end of
// the file.
func (s *Store) Read(name string, offset int64) ([]byte, error) {
	// The name comes from an RPC, and the pattern keeps it inside the directory.
	if !validName(name) || offset < 0 {
		return nil, fmt.Errorf("%q: %w", name, ErrNotFound)
	}
	if _, err := os.Stat(s.path(name, ".json")); err != nil {
		return nil, fmt.Errorf("%q: %w", name, ErrNotFound)
	}
	f, err := os.Open(s.path(name, ".sql"))
	if err != nil {
		return nil, fmt.Errorf("read saved transactions: %w", err)
	}
	defer f.Close()
	buf := make([]byte, ReadChunkSize)
	n, err := f.ReadAt(buf, offset)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("read saved transactions: %w", err)
	}
	return buf[:n], nil
}

func (s *Store) path(name, suffix string) string { return filepath.Join(s.dir, name+suffix) }

// namePattern matches the file names that Save generates.
const namePattern = `^[0-9]{8}T[0-9]{6}\.[0-9]{6}-term[0-9]+$`

func validName(name string) bool {
	ok, err := regexp.MatchString(namePattern, name)
	return ok && err == nil
}

func remove(path string) error {
	if err := os.RemoveAll(path); err != nil {
		return fmt.Errorf("remove an unfinished file: %w", err)
	}
	return nil
}
