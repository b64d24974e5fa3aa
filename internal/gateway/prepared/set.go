package prepared

import (
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/budget"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/param"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Config is shared by all sessions of a gateway. It is immutable.
type Config struct {
	Table   *Table
	Max     int // statements per session; binary and named are counted separately
	MaxLong int // long data bytes per statement, like max_allowed_packet
	MariaDB bool
}

// unreservedBytes is the amount of SQL text, and separately of long data, that a session may keep
// without a memory reservation.
const unreservedBytes = 256 << 10

// Set holds one session's prepared statements: binary protocol statements by ID, and PREPARE
// statements by name. It is not safe for concurrent use.
type Set struct {
	cfg   *Config
	byID  map[uint32]*Statement
	last  uint32
	named map[string]Named // by lower-case name
	texts budget.Retained
	long  budget.Retained
}

// NewSet creates an empty set that reserves memory from a.
func NewSet(cfg *Config, a *budget.Account) *Set {
	return &Set{cfg: cfg, texts: budget.NewRetained(a, unreservedBytes), long: budget.NewRetained(a, unreservedBytes)}
}

// CheckLimit returns an error if the session cannot prepare another statement.
func (s *Set) CheckLimit() error {
	if len(s.byID) >= s.cfg.Max {
		return errcode.New(errcode.TooManyStatements, s.cfg.Max)
	}
	return nil
}

// Add stores a statement and assigns its ID. The set takes ownership of the reference to st.Text,
// even on error.
func (s *Set) Add(st *Statement) error {
	if err := s.texts.Add(st.size()); err != nil {
		s.dropText(st)
		return err
	}
	s.last++
	st.ID = s.last
	if s.byID == nil {
		s.byID = map[uint32]*Statement{}
	}
	s.byID[st.ID] = st
	return nil
}

// Lookup returns the statement whose ID is in a command's payload. It fails with
// errcode.UnknownStatement.
func (s *Set) Lookup(payload []byte) (*Statement, error) {
	id, err := wire.StmtID(payload)
	if err != nil {
		return nil, errcode.New(errcode.UnknownStatement, "?")
	}
	sent := id
	if id == 0xffffffff && s.cfg.MariaDB {
		id = s.last // MariaDB: the statement that was prepared last
	}
	if st := s.byID[id]; st != nil {
		return st, nil
	}
	return nil, errcode.New(errcode.UnknownStatement, fmt.Sprint(sent))
}

// Drop removes a statement.
func (s *Set) Drop(st *Statement) {
	s.DropLong(st)
	s.texts.Remove(st.size())
	s.dropText(st)
	delete(s.byID, st.ID)
}

func (s *Set) dropText(st *Statement) {
	if st.Text != nil {
		s.cfg.Table.Release(st.Text)
	}
}

// Clear removes all statements. IDs are not reused.
func (s *Set) Clear() {
	for _, st := range s.byID {
		s.Drop(st)
	}
	for name, st := range s.named {
		s.texts.Remove(len(name) + len(st.SQL))
	}
	s.named = nil
}

// AddLong buffers a chunk of long data. COM_STMT_SEND_LONG_DATA has no response, so the next
// EXECUTE reports any error.
func (s *Set) AddLong(st *Statement, d wire.LongData) {
	if int(d.Param) >= st.Params {
		st.SetLongDataErr(errcode.New(errcode.BadParameterCount, st.Params, int(d.Param)+1))
		return
	}
	err := st.AddLong(d, func(total, more int) error {
		if total+more > s.cfg.MaxLong {
			return errcode.New(errcode.PacketTooLarge, s.cfg.MaxLong)
		}
		return s.long.Add(more)
	})
	if err != nil {
		s.DropLong(st)
		st.SetLongDataErr(err)
	}
}

// DropLong discards a statement's long data.
func (s *Set) DropLong(st *Statement) {
	if n := st.DropLong(); n > 0 {
		s.long.Remove(n)
	}
}

// HasLongData reports whether long data holds a memory reservation that other sessions may be
// waiting for.
func (s *Set) HasLongData() bool { return s.long.Reserved() > 0 }

// AddNamed stores a statement under a name, in place of any other.
func (s *Set) AddNamed(name string, st Named) error {
	name = strings.ToLower(name)
	_ = s.DropNamed(name) // there may be none
	if len(s.named) >= s.cfg.Max {
		return errcode.New(errcode.TooManyStatements, s.cfg.Max)
	}
	if s.named == nil {
		s.named = map[string]Named{}
	}
	if err := s.texts.Add(len(name) + len(st.SQL)); err != nil {
		return err
	}
	s.named[name] = st
	return nil
}

// Named is a statement created by SQL PREPARE.
type Named struct {
	SQL   string       // with aliases that keep the names of result columns once values are inlined
	Scope *route.Scope // at prepare time
	// Contexts is shared by the copies of the statement. The first EXECUTE fills it.
	Contexts *Contexts
	// Author describes the stored code that has prepared the statement. It is empty for a client.
	Author string

	mode   parse.Mode // at prepare time
	isCall bool
}

// NewNamed creates a statement from its text and its tree, which may be nil if there are no
// placeholders.
func NewNamed(tree parse.Statement, sql []byte, scope *route.Scope, mode parse.Mode) Named {
	if tree != nil {
		sql = rewrite.NameParams(tree, sql, mode)
	}
	_, isCall := tree.(*parse.CallStmt)
	return Named{SQL: string(sql), Scope: scope, Contexts: &Contexts{}, mode: mode, isCall: isCall}
}

// Named returns a named statement. It fails with errcode.UnknownStatement.
func (s *Set) Named(name string) (Named, error) {
	st, ok := s.named[strings.ToLower(name)]
	if !ok {
		return st, errcode.New(errcode.UnknownStatement, name)
	}
	return st, nil
}

// DropNamed removes a named statement. It fails with errcode.UnknownStatement.
func (s *Set) DropNamed(name string) error {
	if _, err := s.Named(name); err != nil {
		return err
	}
	name = strings.ToLower(name)
	s.texts.Remove(len(name) + len(s.named[name].SQL))
	delete(s.named, name)
	return nil
}

// CheckNotNested returns an error for PREPARE, EXECUTE and DEALLOCATE, which cannot themselves be
// prepared.
func CheckNotNested(stmt parse.Statement) error {
	switch stmt.(type) {
	case *parse.PrepareStmt, *parse.ExecuteStmt, *parse.DeallocateStmt:
		return wire.Errorf(errno.NotPreparable, "This command is not supported in the prepared statement protocol yet")
	}
	return nil
}

// Bind replaces the placeholders with constants, as EXECUTE ... USING does. using contains the
// expressions from which the values came.
func (st Named) Bind(mode parse.Mode, using []parse.Expr, values []param.Value) ([]byte, error) {
	if err := checkSameMeaning([]byte(st.SQL), st.mode, mode); err != nil {
		return nil, err
	}
	if st.isCall { // a variable may be an OUT parameter, so it must stay a variable
		for i, e := range using {
			if v, ok := e.(*parse.Variable); ok && !v.System {
				values[i] = param.FromSQL("@"+value.Ident(v.Name), mode)
			}
		}
	}
	slots, ok := parse.Slots([]byte(st.SQL), mode)
	if !ok {
		return nil, errcode.New(errcode.SyntaxError, "cannot tokenize the prepared statement")
	}
	return st.Contexts.inline([]byte(st.SQL), slots, values, param.Session{Mode: mode, InSQL: true})
}
