package backend

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/gateway/overload"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// TestCommandIsNotShedAfterAWrite checks the statements of one command, whose client would repeat
// them all.
func TestCommandIsNotShedAfterAWrite(t *testing.T) {
	read, callsWriter := &plan.Plan{Class: plan.Read}, &plan.Plan{Class: plan.Read}
	callsWriter.CallsWriter = true
	for _, write := range []*plan.Plan{{Class: plan.Write}, {Class: plan.Other}, callsWriter} {
		b := &Backend{Tx: Txn{Autocommit: true}}
		for i, p := range []*plan.Plan{read, write, write, read} {
			b.BeginWork(overload.Flow{}, "", p)
			if b.work.IsProtected != (i >= 2) || b.work.MayLock != (p == write) {
				t.Errorf("statement %d: protected: %t; may lock: %t", i, b.work.IsProtected, b.work.MayLock)
			}
			b.EndWork()
			b.EndPart(b.ChangeOf(p))
		}
	}
}

func TestChangeInTransaction(t *testing.T) {
	callsWriter := &plan.Plan{Class: plan.Read}
	callsWriter.CallsWriter = true
	b := &Backend{Tx: Txn{Autocommit: false}}
	for p, want := range map[*plan.Plan]Change{
		{Class: plan.Read}: Unchanged, {Class: plan.Write}: Uncommitted, callsWriter: Permanent,
	} {
		if got := b.ChangeOf(p); got != want {
			t.Errorf("a %v that calls a writer (%t): got %v, want %v", p.Class, p.CallsWriter, got, want)
		}
	}
}
