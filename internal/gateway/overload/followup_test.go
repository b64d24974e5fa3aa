package overload

import (
	"sync/atomic"
	"testing"
	"time"
)

// TestFollowUpsHoldBackNewTransactions has transactions that begin on an idle server and then scan
// on a crowded one.
func TestFollowUpsHoldBackNewTransactions(t *testing.T) {
	statementOf := func(f Flow) *Statement {
		return &Statement{Flow: f, HasStarted: new(atomic.Bool), HasLocks: new(atomic.Bool)}
	}
	begin, scan := Flow{Digest: 1, InTransaction: true}, Flow{Digest: 2}.AsFollowUp()
	idle, crowded, now := New(), New(), time.Unix(1e9, 0)
	first, second := Sample{CPUs: 2}, Sample{CPUs: 2, Executing: 100}
	var begun []Ticket
	for range 200 {
		idle.Enqueue(statementOf(begin), now, func(ticket Ticket, isAdmitted bool) {
			if isAdmitted {
				begun = append(begun, ticket)
			}
		})
	}
	for end := now.Add(2 * longWait); now.Before(end); now = now.Add(TickInterval) {
		for _, transaction := range begun[len(first.Connections):] {
			first.Connections = append(first.Connections, Connection{Ticket: transaction})
			s := statementOf(scan)
			if ticket, isAdmitted := crowded.TryAdmit(s, now); isAdmitted {
				second.Connections = append(second.Connections, Connection{Ticket: ticket, IsExecuting: true})
				continue
			}
			idle.HoldUp(transaction, s, now)
			crowded.Enqueue(s, now, func(_ Ticket, isAdmitted bool) {
				t.Errorf("a follow-up has left the queue; admitted: %t", isAdmitted)
			})
		}
		idle.Observe(first, now)
		crowded.Observe(second, now)
		idle.Tick(now)
		crowded.Tick(now)
	}
	report := idle.Report(now)
	if len(begun) > 2*usualHeldUp || int(report.Shed) != 200-len(begun) {
		t.Errorf("%d transactions have begun, and %d were shed", len(begun), report.Shed)
	}
	if named := report.Flows[0].Digest; named != scan.Digest {
		t.Errorf("the report names digest %d", named)
	}
	begin.WasLight = true
	if _, isAdmitted := idle.TryAdmit(statementOf(begin), now); !isAdmitted {
		t.Error("a session with cheap transactions is held back too")
	}
}
