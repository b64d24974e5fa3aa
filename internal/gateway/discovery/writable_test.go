package discovery

import "testing"

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// Exactly one waiter is the prober. Finding the primary writable wakes all current waiters, but not
// later ones.
func TestWritableSignal(t *testing.T) {
	e := &Endpoint{writable: newWritableSignal()}
	e.writable.markWritable() // no waiters yet
	first, isProber, leaveFirst := e.WatchWritable()
	second, secondIsProber, leaveSecond := e.WatchWritable()
	if !isProber || secondIsProber {
		t.Errorf("first is prober: %v, second is prober: %v", isProber, secondIsProber)
	}
	if isClosed(first) || isClosed(second) {
		t.Fatal("woken before the primary was found writable")
	}
	e.writable.markWritable()
	if !isClosed(first) || !isClosed(second) {
		t.Error("not woken")
	}
	leaveSecond()
	third, isProber, leaveThird := e.WatchWritable()
	if isProber || isClosed(third) {
		t.Errorf("third is prober: %v, woken: %v", isProber, isClosed(third))
	}
	leaveFirst()
	leaveThird()
	if _, isProber, leave := e.WatchWritable(); !isProber {
		t.Error("the only waiter is not the prober")
	} else {
		leave()
	}
	if opened, isProber, leave := (&Endpoint{}).WatchWritable(); opened != nil || isProber {
		t.Error("a non-primary endpoint returned a wait channel")
	} else {
		leave()
	}
}
