// Package memory is what an agent must not forget when it is restarted: the newest term, and what it was told to hold back.
//
// What closes something is in force at once, and told as done when it is written down; what opens something is written down before
// it is in force. It decides nothing, and knows of no server.
package memory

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

	"github.com/pelorusdb/pelorus/internal/durable"
	"github.com/pelorusdb/pelorus/internal/filelock"
)

// State is what is remembered. All of it but Debt, Start and Stopped concerns one term and means nothing once there is a newer one.
type State struct {
	// Term is the newest term that the agent has seen.
	Term uint64 `json:"term"`
	// Primary is who reigns in Term by the shard's record, as Lord names it; empty until that was read.
	Primary string `json:"primary,omitempty"`
	// DemotedTerm is the reign that this tablet was told to end.
	DemotedTerm uint64 `json:"demoted_term,omitempty"`
	// HeldTerm is the term in which the receiver was told to stay stopped, as HeldPlus1-1: term 0 is a term too.
	HeldPlus1 uint64 `json:"held_plus_1,omitempty"`
	// RevokedTerm is the newest reign that this tablet has helped to end, and so must not confirm unless it is certain that it goes on.
	RevokedTerm uint64 `json:"revoked_term,omitempty"`
	// Debt is what the server had received and may have lost, as package repl writes it; DebtTerm the newest term at that time.
	Debt     string `json:"debt,omitempty"`
	DebtTerm uint64 `json:"debt_term,omitempty"`
	// Emptied says that the debt comes from the loss of all data. It ends with the debt.
	Emptied bool `json:"emptied,omitempty"`
	// Start is when an adopted server was started, by its own clock, when it was last looked at.
	Start string `json:"start,omitempty"`
	// Stopped says that the server was told to stay down.
	Stopped bool `json:"stopped,omitempty"`
}

// Lord names a shard's primary for the memory, as KEYSPACE/SHARD/ALIAS: a tablet may come from another shard. It is empty if the alias is.
func Lord(keyspace, shard, alias string) string {
	if alias == "" {
		return ""
	}
	return keyspace + "/" + shard + "/" + alias
}

// PrimaryOf is the alias of who reigns in Term; nil if that is not known, or Term is one of another shard.
func (s State) PrimaryOf(keyspace, shard string) *string {
	alias, ok := strings.CutPrefix(s.Primary, keyspace+"/"+shard+"/")
	if !ok {
		return nil
	}
	return &alias
}

// See notes that there is a term, and who reigns in it as Lord names it, or an empty text if that is not known.
func (s *State) See(term uint64, primary string) {
	if term > s.Term || term == s.Term && primary != "" {
		s.Term, s.Primary = term, primary
	}
}

// Demoted says that the tablet was told to end its reign of a term.
func (s State) Demoted(term uint64) bool { return s.DemotedTerm != 0 && s.DemotedTerm >= term }

// Held says that the receiver was told to stay stopped in a term.
func (s State) Held(term uint64) bool { return s.HeldPlus1 != 0 && s.HeldPlus1 > term }

// Release forgets that the receiver is held in a term. What was held in an older one means nothing any more.
func (s *State) Release(term uint64) {
	if s.Held(term) {
		s.HeldPlus1 = 0
	}
}

func path(dir string) string { return filepath.Join(dir, "agent.json") }

// load reads the file; none is the state of a new tablet.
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
		return s, fmt.Errorf("read the agent's state: %s is damaged, look at the server's role before you remove it: %w", path(dir), err)
	}
	if s.HeldPlus1 > 0 { // agents of 0.1 stopped receivers to end a reign, and noted nothing else
		s.RevokedTerm = max(s.RevokedTerm, s.HeldPlus1-1)
	}
	return s, nil
}

// save returns when the state is on the disk: an agent that forgets a demotion may open a server that must stay closed.
func (s State) save(dir string) error {
	b, err := json.Marshal(s)
	if err == nil {
		err = durable.Write(path(dir), b, 0o640)
	}
	if err != nil {
		return fmt.Errorf("write the agent's state: %w", err)
	}
	return nil
}

// leaving is how long the last agent of a directory gets to be gone: a killed process keeps its locks for some 100 to 250 ms.
const leaving = 2 * time.Second

// Lock keeps two agents off one directory.
func Lock(ctx context.Context, dir string) (*filelock.Lock, error) {
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return nil, fmt.Errorf("make the tablet's directory: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, leaving)
	defer cancel()
	l, err := filelock.Take(ctx, filepath.Join(dir, "agent.lock"), 0o640)
	if errors.Is(err, filelock.ErrHeld) {
		return nil, fmt.Errorf("another agent works in %s: end it first, or give this one a directory of its own: %w", dir, err)
	}
	if err != nil {
		return nil, fmt.Errorf("lock the tablet's directory: %w", err)
	}
	return l, nil
}

// Memory is the memory of one agent. It is safe for concurrent use.
type Memory struct {
	// save writes a state down, in the tablet's directory; tests put a disk that stalls in its place.
	save func(State) error
	// saving is held while something is written down, which lasts as long as the disk pleases. mu is not held meanwhile.
	saving sync.Mutex
	mu     sync.Mutex
	// state is in force; unsaved says that it may not be written down yet.
	state   State
	unsaved bool
	endings uint64
	endedAt time.Time
}

// Open reads what an earlier agent has left in a tablet's directory.
func Open(dir string) (*Memory, error) {
	s, err := load(dir)
	if err != nil {
		return nil, err
	}
	return &Memory{save: func(s State) error { return s.save(dir) }, state: s, endedAt: time.Now()}, nil
}

// State is what is in force.
func (m *Memory) State() State {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.state
}

// Endings is how often something was ended by End, and when the last time was, or the agent's start.
func (m *Memory) Endings() (n uint64, last time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.endings, m.endedAt
}

// End edits the memory for the end of a reign: it is in force from now on, and written down when End returns without an error.
func (m *Memory) End(edit func(*State)) error {
	m.mu.Lock()
	m.endings, m.endedAt = m.endings+1, time.Now()
	edit(&m.state)
	m.unsaved = true
	m.mu.Unlock()
	return m.Change(func(*State) {})
}

// Learn remembers that there is a term, as State.See does: it is in force from now on, and written down when Learn returns without an error.
func (m *Memory) Learn(term uint64, primary string) error {
	m.mu.Lock()
	before := m.state
	m.state.See(term, primary)
	m.unsaved = m.unsaved || m.state != before
	m.mu.Unlock()
	return m.Change(func(*State) {})
}

// Remind is Learn for who looks again soon: a term that is in force already is left to who is writing just now, however long that takes.
func (m *Memory) Remind(term uint64, primary string) error {
	if m.State().Term >= term {
		if !m.saving.TryLock() {
			return nil
		}
		m.saving.Unlock()
	}
	return m.Learn(term, primary)
}

// ErrEnded says that something was ended since whoever wanted to take an ending back had decided to.
var ErrEnded = errors.New("this tablet was told to end a reign since")

// TakeBack is Change for an edit that takes endings back: it is not made, and fails with ErrEnded, if there were others since the
// number of them was asked for, by Endings. Whoever was told of those counts on them, and they may be of the same term.
func (m *Memory) TakeBack(endings uint64, edit func(*State)) error {
	ended := false
	err := m.Change(func(s *State) {
		if ended = m.endings != endings; !ended {
			edit(s)
		}
	})
	if err == nil && ended {
		return ErrEnded
	}
	return err
}

// Owed returns what the server had received and may have lost: see State.Debt.
func (m *Memory) Owed() (had string, term uint64) {
	s := m.State()
	return s.Debt, s.DebtTerm
}

// Owe remembers that; empty is nothing.
func (m *Memory) Owe(had string) error {
	if s := m.State(); s.Debt == had && (had == "" || s.DebtTerm == s.Term) {
		return nil // it need not wait for who is writing just now
	}
	return m.Change(func(s *State) { s.Debt, s.DebtTerm, s.Emptied = had, s.Term, s.Emptied && had != "" })
}

// Emptied returns State.Emptied.
func (m *Memory) Emptied() bool { return m.State().Emptied }

// Start returns State.Start.
func (m *Memory) Start() string { return m.State().Start }

// Started remembers it.
func (m *Memory) Started(at string) error { return m.Change(func(s *State) { s.Start = at }) }

// Resume takes back all endings, as TakeBack does.
func (m *Memory) Resume(endings uint64) error {
	return m.TakeBack(endings, func(s *State) { s.HeldPlus1, s.DemotedTerm, s.RevokedTerm = 0, 0, 0 })
}

// Change edits the memory and writes it down before it is in force. The edit may be made more than once.
func (m *Memory) Change(edit func(*State)) error {
	m.saving.Lock()
	defer m.saving.Unlock()
	for {
		before, next, endings, same := m.edited(edit)
		if same {
			return nil
		}
		if err := m.save(next); err != nil {
			return err
		}
		if m.saved(before, next, endings) {
			return nil
		}
	}
}

// edited returns what is in force, what an edit makes of it, after how many endings, and whether that is written down already.
func (m *Memory) edited(edit func(*State)) (before, next State, endings uint64, same bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	before, next = m.state, m.state
	edit(&next)
	return before, next, m.endings, next == before && !m.unsaved
}

// saved puts in force what was written down, unless something has ended in the meantime, if only what had ended before: then the edit is to
// be made anew.
func (m *Memory) saved(before, next State, endings uint64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.state != before || m.endings != endings {
		return false
	}
	m.state, m.unsaved = next, false
	return true
}
