package pool

import (
	"testing"
	"time"
)

func TestDefaultDatabase(t *testing.T) {
	f := newFake(t)
	p := newPool(f, 2, time.Minute)
	defer p.Close()
	text := &Statement{SQL: "SELECT * FROM t"}
	// use reports whether the connection has prepared text in db before.
	use := func(db Database) (isPrepared bool) {
		t.Helper()
		c, err := p.Acquire(t.Context(), Request{Database: db})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Release()
		if !c.IsIn(db) {
			t.Fatalf("asked for %v, got %v", db, c.Database())
		}
		_, isPrepared = c.Handle(text)
		if !isPrepared {
			c.CacheHandle(text, 1)
		}
		return isPrepared
	}
	a, b := Database{Name: "a", ID: 1}, Database{Name: "b", ID: 2}
	for i, db := range []Database{a, b, a, b, b, a} {
		if got := use(db); got != (i >= 2) {
			t.Errorf("use %d: prepared is %v", i, got)
		}
	}
	if n := f.seen("USE a") + f.seen("USE b"); n != 0 {
		t.Errorf("%d changes, although each database has its connection", n)
	}
	// The pool is full, so a database that was dropped and created again takes a connection over.
	if use(Database{Name: "a", ID: 3}) || f.seen("USE a") != 1 {
		t.Errorf("the new database has the old one's statement, or was selected %d times", f.seen("USE a"))
	}
	if s := p.Stats(); s.Dials != 2 || s.Resets != 0 {
		t.Errorf("%d dials and %d resets, want 2 and 0", s.Dials, s.Resets)
	}
}
