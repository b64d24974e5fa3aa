package deadlock

import (
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// Transaction n has the connection n on the servers a, b and c. Lower numbers are older.
func transactions(ids ...uint32) (waiters []waiter) {
	for _, id := range ids {
		conns := []Conn{{"a", id}, {"b", id}, {"c", id}}
		waiters = append(waiters, waiter{Began: int64(id), ID: uint64(id), Conns: conns})
	}
	return waiters
}

// waitsOf parses waits such as "a12", in which connection 1 waits for 2 on server a.
func waitsOf(text string) (waits []wait) {
	for w := range strings.FieldsSeq(text) {
		waits = append(waits, wait{from: Conn{w[:1], uint32(w[1] - '0')}, to: Conn{w[:1], uint32(w[2] - '0')}})
	}
	return waits
}

func TestVictims(t *testing.T) {
	for waits, want := range map[string][]uint64{
		"a12 b23":             nil,
		"a12 b21":             {2},
		"a12 b23 c31":         {3},
		"a19 a92 b21":         {2}, // 9 has only one connection
		"a19 b92 b21":         nil, // these are two connections
		"a12 a13 a32 b21":     {2}, // 3 is queued before 1, and needs no abort
		"a12 b21 a34 b43":     {2, 4},
		"a13 b31 a23 c32":     {3}, // one abort ends both cycles
		"a12 b21 a31 a32 c43": {2},
	} {
		if got := victims(transactions(4, 2, 1, 3), waitsOf(waits)); !slices.Equal(got, want) {
			t.Errorf("%s: victims %v, want %v", waits, got, want)
		}
	}
}

func TestCycleMustLast(t *testing.T) {
	round := func(waits string, number uint64, foreign ...uint32) observation {
		return observation{[]announcement{{Round: number, Waiters: transactions(foreign...)}}, waitsOf(waits)}
	}
	const cycle = "a12 b21"
	for name, c := range map[string]struct {
		first, second observation
		want          []uint64
	}{
		"lasting":             {round(cycle, 1, 1), round(cycle, 2, 1), []uint64{2}},
		"new wait":            {round("a12", 1, 1), round(cycle, 2, 1), nil},
		"ended wait":          {round(cycle, 1, 1), round("a12", 2, 1), nil},
		"new statement":       {round(cycle, 1), round(cycle, 2, 1), nil},
		"ended statement":     {round(cycle, 1, 1), round(cycle, 2), nil},
		"repeated announcing": {round(cycle, 1, 1), round(cycle, 1, 1), nil},
	} {
		var h history
		h.add(c.first, transactions(2))
		if got := victims(h.confirmed()); got != nil {
			t.Errorf("%s: victims %v after one round", name, got)
		}
		h.add(c.second, transactions(2))
		if got := victims(h.confirmed()); !slices.Equal(got, c.want) {
			t.Errorf("%s: victims %v, want %v", name, got, c.want)
		}
	}
}

func TestServersFollowWaits(t *testing.T) {
	own := []waiter{{ID: 1, Conns: []Conn{{"a", 1}, {"b", 1}}}}
	var h history
	h.add(observation{[]announcement{{Waiters: []waiter{
		{ID: 2, Conns: []Conn{{"b", 2}, {"c", 2}}}, {ID: 3, Conns: []Conn{{"b", 3}, {"d", 3}}},
	}}}, waitsOf("b12")}, own)
	if got := h.servers(own); !slices.Equal(got, []string{"a", "b", "c"}) {
		t.Errorf("servers %v", got)
	}
}

func TestOnlyBlockedWaitersNeedAllTheirServers(t *testing.T) {
	own := transactions(1)
	own[0].running = []Conn{{"b", 1}}
	var h history
	for _, step := range []struct{ waits, want string }{
		{"", "b"},
		{"b21", "b"}, // another transaction waits for it
		{"b12", "a b c"},
		{"", "a b c"}, // the round on b has failed
	} {
		h.add(observation{waits: waitsOf(step.waits)}, own)
		got := strings.Join(h.servers(own), " ")
		if got != step.want || h.anyBlocked() != (step.want != "b") {
			t.Errorf("after the waits %q: servers %q, want %q; blocked: %t", step.waits, got, step.want, h.anyBlocked())
		}
	}
}

func TestScanSkipsStatementsThatCannotBeInACycle(t *testing.T) {
	two := []Conn{{"a", 1}, {"b", 1}}
	for name, c := range map[string]struct {
		conns, running []Conn
		mayWait        bool
		want           int
	}{
		"write":                    {two, two[1:], true, 1},
		"plain read":               {two, two[1:], false, 0},
		"waiting for a connection": {two, nil, true, 0},
		"outside the transaction":  {two, []Conn{{"c", 1}}, true, 0},
		"locks on one server":      {two[1:], two[1:], true, 0},
	} {
		d := New(Config{})
		s := &Session{Running: func() []Conn { return slices.Clone(c.running) }}
		s.MayWait() // of the previous command
		s.Begin()
		if c.mayWait {
			s.MayWait()
		}
		d.Track(s, c.conns)
		d.scan()
		if got := len(d.scan()); got != c.want {
			t.Errorf("%s: %d slow statements, want %d", name, got, c.want)
		}
	}
}

func TestAbortSparesTheNextCommand(t *testing.T) {
	d, aborts := New(Config{}), 0
	s := &Session{Abort: func() { aborts++ }, Running: func() []Conn { return []Conn{{"b", 1}} }}
	s.Begin()
	s.MayWait()
	d.Track(s, []Conn{{"a", 1}, {"b", 1}})
	if slow := d.scan(); len(slow) != 0 {
		t.Fatalf("a new statement is slow: %v", slow)
	}
	first := d.scan()[0].ID
	s.End()
	s.Begin()
	s.MayWait()
	d.abort([]uint64{first})
	d.scan()
	d.abort([]uint64{first})
	if aborts != 0 {
		t.Fatal("the next command was aborted")
	}
	d.abort([]uint64{d.scan()[0].ID})
	if aborts != 1 {
		t.Errorf("%d aborts, want 1", aborts)
	}
}

func TestParseWaits(t *testing.T) {
	parse := func(lines ...string) ([]wait, error) {
		var rows [][]client.Value
		for _, line := range lines {
			var row []client.Value
			for field := range strings.SplitSeq(line, ",") {
				row = append(row, client.Value(field))
			}
			rows = append(rows, row)
		}
		return parseWaits(rows, "a", 9, "now")
	}
	const self, requester, reader = "trx,0,9,,0,now", "trx,24,1,L,1,", "trx,0,2,,1,"
	const sharedWait = "wait,24,0,L,0,"
	if waits, err := parse(self, requester, reader, sharedWait); err != nil ||
		!slices.Equal(waits, []wait{{Conn{"a", 1}, Conn{"a", 2}, "L 0"}}) {
		t.Errorf("one reader: %v, %v", waits, err)
	}
	if waits, _ := parse(self, requester, reader, "trx,0,3,,1,", sharedWait); len(waits) != 0 {
		t.Errorf("one of two readers: %v", waits)
	}
	if waits, _ := parse(self, requester, reader, "trx,0,3,,1,", sharedWait, sharedWait); len(waits) != 2 {
		t.Errorf("both readers: %v", waits)
	}
	if _, err := parse("trx,0,9,,0,earlier", requester, reader, sharedWait); !errors.Is(err, errStale) {
		t.Errorf("an old copy: %v", err)
	}
}

func FuzzAnnouncement(f *testing.F) {
	a := announcement{Gateway: 1, Round: 2, Waiters: transactions(1, 2)}
	if got, ok := parseAnnouncement(a.comment() + "DO 0"); !ok || !reflect.DeepEqual(got, a) {
		f.Fatalf("%+v, %t", got, ok)
	}
	f.Add(a.comment())
	f.Add(announcement{Waiters: []waiter{{}}}.comment())
	f.Fuzz(func(_ *testing.T, statement string) {
		if a, ok := parseAnnouncement(statement); ok {
			victims(a.Waiters, waitsOf("a12 b21"))
		}
	})
}
