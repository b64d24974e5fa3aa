// Package statefile stores the agent state that must survive a restart, such as the highest term
// seen, demotions and stopped receivers.
//
// A change that restricts the tablet takes effect immediately and is acknowledged once it is on
// disk. A change that lifts a restriction is written to disk before it takes effect.
package statefile

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/base/filelock"
)

// State is the agent's persistent state. A demotion, a stopped receiver and a revocation each apply
// to one term and are obsolete once a newer term exists.
type State struct {
	// Term is the newest term that the agent has seen.
	Term uint64 `json:"term"`
	// Primary is the PrimaryID of the primary in Term. It is empty until the shard record has been
	// read.
	Primary string `json:"primary,omitempty"`
	// DemotedTerm is the term in which this tablet was demoted.
	DemotedTerm uint64 `json:"demoted_term,omitempty"`
	// ReceiverStoppedPlus1 is one more than the term in which the receiver must stay stopped, or 0
	// for none. The offset is needed because 0 is a valid term.
	ReceiverStoppedPlus1 uint64 `json:"receiver_stopped_plus_1,omitempty"`
	// RevokedTerm is the highest term that this tablet has helped to end. The tablet refuses lease
	// grants for it unless the reparent is known to be abandoned.
	RevokedTerm uint64 `json:"revoked_term,omitempty"`
	// RequiredPosition is the position that the server received and may have lost, in the format of
	// package repl. RequiredPositionTerm is the highest known term when it was recorded.
	RequiredPosition     string `json:"required_position,omitempty"`
	RequiredPositionTerm uint64 `json:"required_position_term,omitempty"`
	// DataLost is true if the required position results from the loss of the whole data directory.
	// It is cleared with that position.
	DataLost bool `json:"data_lost,omitempty"`
	// ServerStartTime is the last observed start time of an adopted server, by the server's clock.
	// For a managed MariaDB server it identifies the last process whose relay log was recovered.
	ServerStartTime string `json:"server_start_time,omitempty"`
	// BootID identifies the boot of the host in which the server last ran. RelayLogSynced is true
	// if it ran with sync_relay_log=1.
	BootID         string `json:"boot_id,omitempty"`
	RelayLogSynced bool   `json:"relay_log_synced,omitempty"`
	// Stopped is true if the server was asked to stay down.
	Stopped bool `json:"stopped,omitempty"`
}

// PrimaryID returns KEYSPACE/SHARD/ALIAS, or "" if alias is empty. It includes the shard because a
// tablet may have been moved from another one.
func PrimaryID(keyspace, shard, alias string) string {
	if alias == "" {
		return ""
	}
	return keyspace + "/" + shard + "/" + alias
}

// PrimaryOf returns the alias of the primary in Term. It returns nil if that is unknown or Term
// belongs to another shard.
func (s State) PrimaryOf(keyspace, shard string) *string {
	alias, ok := strings.CutPrefix(s.Primary, keyspace+"/"+shard+"/")
	if !ok {
		return nil
	}
	return &alias
}

// ObserveTerm records a term unless a newer one is known. primary is the term's PrimaryID, or "" if
// unknown.
func (s *State) ObserveTerm(term uint64, primary string) {
	if term > s.Term || term == s.Term && primary != "" {
		s.Term, s.Primary = term, primary
	}
}

// Demoted reports whether the tablet was demoted in term or a later one.
func (s State) Demoted(term uint64) bool { return s.DemotedTerm != 0 && s.DemotedTerm >= term }

// KeepsReceiverStopped reports whether the receiver must stay stopped in term.
func (s State) KeepsReceiverStopped(term uint64) bool {
	return s.ReceiverStoppedPlus1 != 0 && s.ReceiverStoppedPlus1 > term
}

// ReleaseReceiver allows the receiver to run in term. A stop from an older term has no effect and
// is left as it is.
func (s *State) ReleaseReceiver(term uint64) {
	if s.KeepsReceiverStopped(term) {
		s.ReceiverStoppedPlus1 = 0
	}
}

func path(dir string) string { return filepath.Join(dir, "agent.json") }

// load reads the state file. It returns the zero State if the file does not exist.
func load(dir string) (State, error) {
	var s State
	b, err := os.ReadFile(path(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return s, nil
	}
	if err != nil {
		return s, fmt.Errorf("read the agent's state: %w", err)
	}
	if err := json.Unmarshal(b, &s); err != nil {
		return s,
			fmt.Errorf("read the agent's state: %s is corrupt; check the server's role before removing the file: %w",
				path(dir), err)
	}
	return s, nil
}

// save writes the state and syncs it to disk. An agent that lost a demotion could make a fenced
// server writable.
func (s State) save(dir string) error {
	b, err := json.Marshal(s)
	if err == nil {
		err = atomicfile.Write(path(dir), b, 0o640)
	}
	if isDiskFull(err) {
		if cause := writeToReserve(dir, b); cause == nil {
			return nil
		}
	}
	if err != nil {
		return fmt.Errorf("write the agent's state: %w", err)
	}
	ensureReserve(dir)
	return nil
}

// lockTimeout is how long to wait for the previous agent to exit. A killed process keeps its locks
// for about 100 to 250 ms.
const lockTimeout = 2 * time.Second

// Lock takes an exclusive lock on a tablet directory, so that only one agent uses it.
func Lock(ctx context.Context, dir string) (*filelock.Lock, error) {
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return nil, fmt.Errorf("create the tablet directory: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, lockTimeout)
	defer cancel()
	l, err := filelock.Acquire(ctx, filepath.Join(dir, "agent.lock"), 0o640)
	if errors.Is(err, filelock.ErrHeld) {
		return nil, fmt.Errorf("another agent is using %s; stop it first, or use a different directory: %w", dir, err)
	}
	if err != nil {
		return nil, fmt.Errorf("lock the tablet's directory: %w", err)
	}
	return l, nil
}

// Store holds the persistent state of one agent. It is safe for concurrent use.
type Store struct {
	// save writes the state file. Tests replace it to simulate a stalled disk.
	save func(State) error
	// saveMu is held during a write, which can block indefinitely. mu is not held during the write.
	saveMu sync.Mutex
	mu     sync.Mutex
	// state is the state in effect. dirty is true if it may not be on disk yet.
	state       State
	dirty       bool
	revocations uint64
	revokedAt   time.Time
}

// Open loads the state file in a tablet's directory.
func Open(dir string) (*Store, error) {
	s, err := load(dir)
	if err != nil {
		return nil, err
	}
	ensureReserve(dir)
	return &Store{save: func(s State) error { return s.save(dir) }, state: s, revokedAt: time.Now()}, nil
}

// State returns the state in effect.
func (m *Store) State() State {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.state
}

// Revocations returns the number of Revoke calls and the time of the last one, or the time of Open
// if there was none.
func (m *Store) Revocations() (n uint64, last time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.revocations, m.revokedAt
}

// Revoke applies an edit that helps to end a primary term, such as a demotion. The edit takes
// effect immediately, and is on disk when Revoke returns nil.
func (m *Store) Revoke(edit func(*State)) error {
	m.mu.Lock()
	m.revocations, m.revokedAt = m.revocations+1, time.Now()
	edit(&m.state)
	m.dirty = true
	m.mu.Unlock()
	return m.Update(func(*State) {})
}

// RecordTerm applies State.ObserveTerm. The change takes effect immediately, and is on disk when
// RecordTerm returns nil.
func (m *Store) RecordTerm(term uint64, primary string) error {
	m.mu.Lock()
	before := m.state
	m.state.ObserveTerm(term, primary)
	m.dirty = m.dirty || m.state != before
	m.mu.Unlock()
	return m.Update(func(*State) {})
}

// TryRecordTerm is like RecordTerm but is meant for callers that retry soon. If the term is already
// in effect and another write is in progress, it returns without waiting.
func (m *Store) TryRecordTerm(term uint64, primary string) error {
	if m.State().Term >= term {
		if !m.saveMu.TryLock() {
			return nil
		}
		m.saveMu.Unlock()
	}
	return m.RecordTerm(term, primary)
}

// ErrRevokedAgain means that Revoke was called again after the caller decided to undo an earlier
// revocation.
var ErrRevokedAgain = errors.New("a newer request has asked this tablet to end the primary term")

// UndoRevoke is like Update for an edit that undoes Revoke. The caller passes the count from
// Revocations. If Revoke has been called since, the edit is skipped and ErrRevokedAgain is
// returned, because another reparent, possibly in the same term, relies on that revocation.
func (m *Store) UndoRevoke(revocations uint64, edit func(*State)) error {
	revoked := false
	err := m.Update(func(s *State) {
		if revoked = m.revocations != revocations; !revoked {
			edit(s)
		}
	})
	if err == nil && revoked {
		return ErrRevokedAgain
	}
	return err
}

// RequiredPosition returns State.RequiredPosition and the term in which it was recorded.
func (m *Store) RequiredPosition() (position string, term uint64) {
	s := m.State()
	return s.RequiredPosition, s.RequiredPositionTerm
}

// SetRequiredPosition persists the required position. An empty position clears it.
func (m *Store) SetRequiredPosition(position string) error {
	if s := m.State(); s.RequiredPosition == position && (position == "" || s.RequiredPositionTerm == s.Term) {
		return nil // unchanged; do not wait for a concurrent write
	}
	return m.Update(func(s *State) {
		s.RequiredPosition, s.RequiredPositionTerm, s.DataLost = position, s.Term, s.DataLost && position != ""
	})
}

// DataLost returns State.DataLost.
func (m *Store) DataLost() bool { return m.State().DataLost }

// ServerStartTime returns State.ServerStartTime.
func (m *Store) ServerStartTime() string { return m.State().ServerStartTime }

// SetServerStartTime persists State.ServerStartTime.
func (m *Store) SetServerStartTime(at string) error {
	return m.Update(func(s *State) { s.ServerStartTime = at })
}

// Resume clears the demotion, the stopped receiver and the revoked term by calling UndoRevoke.
func (m *Store) Resume(revocations uint64) error {
	return m.UndoRevoke(revocations, func(s *State) { s.ReceiverStoppedPlus1, s.DemotedTerm, s.RevokedTerm = 0, 0, 0 })
}

// Update applies edit and writes the result to disk before it takes effect. edit may be called more
// than once.
func (m *Store) Update(edit func(*State)) error {
	m.saveMu.Lock()
	defer m.saveMu.Unlock()
	for {
		before, next, revocations, same := m.prepare(edit)
		if same {
			return nil
		}
		if err := m.save(next); err != nil {
			return err
		}
		if m.commit(before, next, revocations) {
			return nil
		}
	}
}

// prepare returns the current state, the edited state and the revocation count. same is true if
// there is nothing to write.
func (m *Store) prepare(edit func(*State)) (before, next State, revocations uint64, same bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	before, next = m.state, m.state
	edit(&next)
	return before, next, m.revocations, next == before && !m.dirty
}

// commit puts a written state into effect. It returns false if the state changed or Revoke was
// called during the write, even with no effect. The caller must then apply the edit again.
func (m *Store) commit(before, next State, revocations uint64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.state != before || m.revocations != revocations {
		return false
	}
	m.state, m.dirty = next, false
	return true
}
