package prepared

import (
	"encoding/binary"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/budget"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/param"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// command returns a command payload that refers to statement id.
func command(id uint32) []byte {
	return binary.LittleEndian.AppendUint32([]byte{wire.ComStmtReset}, id)
}

func wantCode(t *testing.T, what string, err error, want errcode.Code) {
	t.Helper()
	if e, ok := errcode.Of(err); !ok || e.Code() != want {
		t.Errorf("%s: %v, want code %d", what, err, want)
	}
}

func TestSet(t *testing.T) {
	var a budget.Account
	table := NewTable()
	s := NewSet(&Config{Table: table, Max: 2, MaxLong: 100, MariaDB: true}, &a)
	first, second := statement(t, "SELECT ?"), statement(t, "SELECT ?, ?")
	first.Text = table.Retain("SELECT ?")
	for _, st := range []*Statement{first, second} {
		if err := s.CheckLimit(); err != nil {
			t.Fatal(err)
		}
		if err := s.Add(st); err != nil {
			t.Fatal(err)
		}
	}
	wantCode(t, "over the limit", s.CheckLimit(), errcode.TooManyStatements)
	for id, want := range map[uint32]*Statement{1: first, 2: second, 0xffffffff: second} {
		if st, err := s.Lookup(command(id)); st != want {
			t.Errorf("id %d: %v, %v", id, st, err)
		}
	}
	_, err := s.Lookup(command(3))
	wantCode(t, "an unknown id", err, errcode.UnknownStatement)
	_, err = s.Lookup([]byte{wire.ComStmtReset, 1})
	wantCode(t, "truncated id", err, errcode.UnknownStatement)
	s.Drop(first)
	if len(table.m) != 0 {
		t.Error("the shared text of a dropped statement is kept")
	}
	_, err = s.Lookup(command(1))
	wantCode(t, "a dropped statement", err, errcode.UnknownStatement)
	s.Clear()
	third := statement(t, "SELECT 3")
	if err := s.Add(third); err != nil || third.ID != 3 {
		t.Errorf("id %d is used again: %v", third.ID, err)
	}
}

func TestSetLongData(t *testing.T) {
	b := budget.New(2<<20, time.Second)
	a := b.Account()
	s := NewSet(&Config{Table: NewTable(), Max: 10, MaxLong: 1 << 20}, &a)
	st := statement(t, "SELECT ?")
	if err := s.Add(st); err != nil {
		t.Fatal(err)
	}
	s.AddLong(st, wire.LongData{Param: 0, Data: make([]byte, unreservedBytes)})
	if s.HasLongData() {
		t.Error("small long data reserved memory")
	}
	s.AddLong(st, wire.LongData{Param: 0, Data: []byte("x")})
	if !s.HasLongData() || st.LongDataErr() != nil {
		t.Errorf("large long data reserved no memory: %v", st.LongDataErr())
	}
	s.AddLong(st, wire.LongData{Param: 0, Data: make([]byte, 1<<20)})
	wantCode(t, "more than a packet", st.LongDataErr(), errcode.PacketTooLarge)
	if s.HasLongData() || a.Reserved() != 0 {
		t.Errorf("%d bytes are held for data that was refused", a.Reserved())
	}
	s.DropLong(st)
	s.AddLong(st, wire.LongData{Param: 1, Data: []byte("x")})
	wantCode(t, "nonexistent parameter", st.LongDataErr(), errcode.BadParameterCount)
}

func TestNamed(t *testing.T) {
	s := NewSet(&Config{Table: NewTable(), Max: 1}, &budget.Account{})
	if err := s.AddNamed("Q", Named{SQL: "SELECT 1"}); err != nil {
		t.Fatal(err)
	}
	if text, err := s.Named("q"); text.SQL != "SELECT 1" {
		t.Errorf("%q, %v", text.SQL, err)
	}
	wantCode(t, "over the limit", s.AddNamed("r", Named{SQL: "SELECT 2"}), errcode.TooManyStatements)
	if err := s.DropNamed("Q"); err != nil {
		t.Error(err)
	}
	wantCode(t, "DEALLOCATE again", s.DropNamed("q"), errcode.UnknownStatement)
}

func TestNamedMemory(t *testing.T) {
	a := budget.New(8<<20, time.Second).Account()
	s := NewSet(&Config{Table: NewTable(), Max: 1}, &a)
	for range 2 {
		if err := s.AddNamed("q", Named{SQL: "SELECT 1" + strings.Repeat(" ", 1<<20)}); err != nil ||
			a.Reserved() == 0 {
			t.Fatalf("reserved %d bytes: %v", a.Reserved(), err)
		}
	}
	s.Clear()
	if a.Reserved() != 0 {
		t.Errorf("%d bytes remain reserved", a.Reserved())
	}
}

func TestBind(t *testing.T) {
	for _, c := range []struct{ text, values, want string }{
		{"SELECT 1", "", "SELECT 1"},
		{"SELECT ?, '?'", "1", "SELECT 1 AS `?`, '?'"},
		{"SELECT ? + ?", "'it''s' NULL", "SELECT 'it''s' + NULL AS `? + ?`"},
		{"SELECT ?", "", "error"},
		{"SELECT ?", "a b", "error"},
	} {
		tree, err := parse.Parse([]byte(c.text), parse.Mode{})
		if err != nil {
			t.Fatal(err)
		}
		named := NewNamed(tree, []byte(c.text), nil, parse.Mode{})
		var values []param.Value
		for literal := range strings.FieldsSeq(c.values) {
			values = append(values, param.FromSQL(literal, parse.Mode{}))
		}
		got, err := named.Bind(parse.Mode{}, nil, values)
		if err != nil {
			wantCode(t, c.text, err, errcode.BadParameterCount)
			got = []byte("error")
		}
		if string(got) != c.want {
			t.Errorf("%s using %s: %s, want %s", c.text, c.values, got, c.want)
		}
	}
}
