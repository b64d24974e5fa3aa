package statefile

import (
	"errors"
	"runtime"
	"sync"
	"testing"
	"time"
)

func TestState(t *testing.T) {
	dir := t.TempDir()
	if s, err := load(dir); err != nil || s != (State{}) {
		t.Fatalf("a new tablet: %+v, %v", s, err)
	}
	want := State{Term: 7, DemotedTerm: 7, ReceiverStoppedPlus1: 8, RevokedTerm: 7, Stopped: true}
	if err := want.save(dir); err != nil {
		t.Fatal(err)
	}
	if got, err := load(dir); err != nil || got != want {
		t.Fatalf("got %+v, %v", got, err)
	}
	if !want.Demoted(7) || want.Demoted(8) || !want.KeepsReceiverStopped(7) || want.KeepsReceiverStopped(8) ||
		(State{}).Demoted(0) || (State{}).KeepsReceiverStopped(0) {
		t.Error("a demotion or stopped receiver must apply in its term and not in later ones")
	}
}

// TestRevokeDuringStalledWrite verifies that a demotion takes effect immediately on a stalled disk,
// does not block reads, and is eventually persisted together with concurrent changes.
func TestRevokeDuringStalledWrite(t *testing.T) {
	dir := t.TempDir()
	m, err := Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	if err := m.Update(func(s *State) { s.Term = 3 }); err != nil {
		t.Fatal(err)
	}
	stalled, unblock := make(chan struct{}), make(chan struct{})
	save, stall := m.save, sync.OnceFunc(func() { close(stalled); <-unblock })
	m.save = func(s State) error { stall(); return save(s) }
	seen, ended := make(chan error, 1), make(chan error, 1)
	go func() { seen <- m.Update(func(st *State) { st.Term = 4 }) }()
	<-stalled
	go func() { ended <- m.Revoke(func(st *State) { st.DemotedTerm = 3 }) }()
	for deadline := time.Now().Add(time.Minute); !m.State().Demoted(3); runtime.Gosched() {
		if time.Now().After(deadline) {
			t.Fatal("the demotion did not take effect while the disk was stalled")
		}
	}
	select {
	case err := <-ended:
		t.Fatalf("Revoke returned before the state was persisted: %v", err)
	default:
	}
	close(unblock)
	if err := errors.Join(<-seen, <-ended); err != nil {
		t.Fatal(err)
	}
	if st, err := load(dir); err != nil || st != (State{Term: 4, DemotedTerm: 3}) {
		t.Errorf("persisted state: %+v, %v", st, err)
	}
}

// TestResume verifies that Resume undoes revocations unless a newer one has occurred.
func TestResume(t *testing.T) {
	m, err := Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	if n, last := m.Revocations(); n != 0 || last.IsZero() {
		t.Errorf("at the start: %d revocations, the last at %v", n, last)
	}
	ended := State{Term: 3, ReceiverStoppedPlus1: 4, RevokedTerm: 3}
	if err := m.Revoke(func(s *State) { *s = ended }); err != nil {
		t.Fatal(err)
	}
	if err := m.Resume(0); !errors.Is(err, ErrRevokedAgain) || m.State() != ended {
		t.Errorf("after a newer revocation: %v, %+v", err, m.State())
	}
	if err := m.Resume(1); err != nil || m.State() != (State{Term: 3}) {
		t.Errorf("%v, %+v", err, m.State())
	}
}

// TestRepeatedRevokeBlocksUndo verifies that a Revoke call that changes nothing still cancels a
// concurrent undo.
func TestRepeatedRevokeBlocksUndo(t *testing.T) {
	m, err := Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	end := func() {
		t.Helper()
		if err := m.Revoke(func(s *State) { s.Term, s.DemotedTerm = 3, 3 }); err != nil {
			t.Fatal(err)
		}
	}
	end()
	seen, _ := m.Revocations()
	before, next, revocations, _ := m.prepare(func(s *State) { s.DemotedTerm = 0 })
	end() // while the undo is being written
	if m.commit(before, next, revocations) || !m.State().Demoted(3) {
		t.Errorf("the undo took effect: %+v", m.State())
	}
	if err := m.UndoRevoke(seen, func(s *State) { s.DemotedTerm = 0 }); !errors.Is(err, ErrRevokedAgain) ||
		!m.State().Demoted(3) {
		t.Errorf("%v, %+v", err, m.State())
	}
}

// TestTryRecordTermDoesNotWait verifies that recording a known term does not block on a stalled
// disk.
func TestTryRecordTermDoesNotWait(t *testing.T) {
	m, err := Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	if err := m.RecordTerm(3, ""); err != nil {
		t.Fatal(err)
	}
	m.saveMu.Lock() // simulate a write in progress
	defer m.saveMu.Unlock()
	if err := m.TryRecordTerm(3, "shop/0/zone1-1"); err != nil {
		t.Error(err)
	}
}

// TestPersistsPrimary verifies that a term can be recorded before its primary, that older terms are
// ignored, and that another shard's primary is not returned.
func TestPersistsPrimary(t *testing.T) {
	dir := t.TempDir()
	m, err := Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct {
		term          uint64
		primary, want string
	}{{2, "a", "a"}, {2, "", "a"}, {1, "b", "a"}, {3, "", ""}, {3, "c", "c"}} {
		if err := m.RecordTerm(step.term, PrimaryID("shop", "0", step.primary)); err != nil {
			t.Fatal(err)
		}
		again, err := Open(dir)
		if err != nil {
			t.Fatal(err)
		}
		got := again.State().PrimaryOf("shop", "0")
		if (got == nil) != (step.want == "") || got != nil && *got != step.want {
			t.Errorf("after %+v: %v", step, again.State())
		}
	}
	if got := m.State().PrimaryOf("shop", "1"); got != nil {
		t.Errorf("another shard's primary is %s", *got)
	}
}

// TestRequiredPositionTermAdvances verifies that setting the same required position in a later term
// updates its term, so that the start of that term does not clear it.
func TestRequiredPositionTermAdvances(t *testing.T) {
	m, err := Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	for term := range uint64(3) {
		if err := errors.Join(m.RecordTerm(term, ""), m.SetRequiredPosition("?")); err != nil {
			t.Fatal(err)
		}
		if position, recordedTerm := m.RequiredPosition(); position != "?" || recordedTerm != term {
			t.Errorf("in term %d the required position is %q from term %d", term, position, recordedTerm)
		}
	}
}
