package hotrows

import (
	"cmp"
	"slices"
	"time"
)

// maxReportedRows limits Report.Rows.
const maxReportedRows = 20

// Statement describes a waiter to an operator. It has no key values.
type Statement struct {
	Database, Table, User string
	Digest                uint64
	Text                  string // normalized
}

// Report is the state of a gateway's queues.
type Report struct {
	// These count the statements since the gateway's start that have waited, that have waited until
	// their timeout, and that have found a queue full.
	Queued, TimedOut, Refused uint64
	// Waiting is the number of statements in all queues.
	Waiting int
	// Rows has up to 20 rows with waiters, the longest queue first. The statements that have
	// bypassed the queue of a row have an entry of their own.
	Rows []RowReport
}

// RowReport is the state of one row's queue.
type RowReport struct {
	Statement   // of the oldest waiter
	Waiting     int
	LongestWait time.Duration
	// TimedOut and Refused count from when the queue was last empty.
	TimedOut, Refused uint64
}

// crowdsOnServers returns the rows that would have a queue if their statements had not bypassed it.
// The caller must hold s.mu.
func (s *stripe) crowdsOnServers() (crowds []RowReport) {
	rows := map[Key]RowReport{}
	now := time.Now()
	for _, b := range s.bypasses {
		row := rows[b.key]
		row.Waiting++
		if wait := now.Sub(b.since); wait >= row.LongestWait {
			row.Statement = b.Statement
			row.LongestWait = wait
		}
		rows[b.key] = row
	}
	for key, row := range rows {
		if row.Waiting > key.turns {
			crowds = append(crowds, row)
		}
	}
	return crowds
}

// Report returns the current state.
func (q *Queues) Report() Report {
	r := Report{Queued: q.queued.Load(), TimedOut: q.timedOut.Load(), Refused: q.refused.Load()}
	for i := range q.stripes {
		s := &q.stripes[i]
		s.mu.Lock()
		for _, row := range s.waiting {
			oldest := row.waiters.Front().Value.(*waiter)
			r.Waiting += row.waiters.Len()
			r.Rows = append(r.Rows, RowReport{
				Statement: oldest.Statement, Waiting: row.waiters.Len(), LongestWait: time.Since(oldest.since),
				TimedOut: row.timedOut, Refused: row.refused,
			})
		}
		r.Rows = append(r.Rows, s.crowdsOnServers()...)
		s.mu.Unlock()
	}
	slices.SortFunc(r.Rows, func(a, b RowReport) int { return cmp.Compare(b.Waiting, a.Waiting) })
	r.Rows = r.Rows[:min(len(r.Rows), maxReportedRows)]
	return r
}
