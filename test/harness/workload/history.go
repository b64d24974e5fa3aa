package workload

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"slices"
	"time"
)

// Stats summarizes the workload's history over a period.
type Stats struct {
	// Gap is the longest time without an acknowledged write in any one group.
	Gap time.Duration
	// Gaps holds the longest such time for each group.
	Gaps map[int]time.Duration
	// Acknowledged is the number of acknowledged rows.
	Acknowledged int
	// RolledBack is the number of transactions reported as rolled back and safe to retry.
	RolledBack int
	// Unknown is the number of writes with unknown outcome. MaxUnknown is the highest number on one
	// connection.
	Unknown, MaxUnknown int
	// UnknownErrors summarizes the errors for unknown outcomes, in the format of Errors.
	UnknownErrors []string
	// Errors summarizes all other errors of writers and readers. It has one line per message, with
	// the number of occurrences and clients.
	Errors []string
	// Stale summarizes the reads that missed a row acknowledged before they began.
	Stale []string
}

// StatsSince summarizes the history from the given time until now. A write is dated by when its
// client received the result.
func (w *Workload) StatsSince(from time.Time) Stats {
	if from.Before(w.began) {
		from = w.began
	}
	p := Stats{Gaps: map[int]time.Duration{}}
	acks := map[int][]time.Time{}
	for _, c := range w.writers() {
		n := 0
		for _, e := range c.history() {
			if e.outcome == acknowledged && !c.transactional {
				acks[c.group] = append(acks[c.group], e.at) // include earlier ones; the gap may start there
			}
			if e.at.Before(from) {
				continue
			}
			switch e.outcome {
			case acknowledged:
				p.Acknowledged += len(e.ids)
			case unknown:
				n++
			case rolledBack:
				p.RolledBack++
			}
		}
		p.Unknown += n
		p.MaxUnknown = max(p.MaxUnknown, n)
	}
	for _, c := range w.clients { // also covers groups with no acknowledged write
		if _, done := p.Gaps[c.group]; !done {
			p.Gaps[c.group] = longestGap(acks[c.group], from, time.Now())
		}
		p.Gap = max(p.Gap, p.Gaps[c.group])
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	p.Stale = summarize(w.stale, from, func(clientError) bool { return true })
	p.Errors = summarize(w.errors, from, func(e clientError) bool { return !e.expected })
	p.UnknownErrors = summarize(w.errors, from, func(e clientError) bool { return isUnknownOutcome(e.text) })
	return p
}

// longestGap returns the longest time without an acknowledged write between from and until.
func longestGap(acks []time.Time, from, until time.Time) time.Duration {
	slices.SortFunc(acks, time.Time.Compare)
	var longest time.Duration
	last := from
	for _, at := range append(acks, until) {
		if at.Before(from) || at.After(until) {
			continue
		}
		longest = max(longest, at.Sub(last))
		last = at
	}
	return longest
}

// summarize groups the selected errors since from by message, most frequent first.
func summarize(errs []clientError, from time.Time, include func(clientError) bool) []string {
	type count struct {
		kind    string
		n       int
		clients map[string]bool
		first   time.Time
	}
	byKind := map[string]*count{}
	for _, e := range errs {
		if e.at.Before(from) || !include(e) {
			continue
		}
		c := byKind[e.text]
		if c == nil {
			c = &count{kind: e.text, clients: map[string]bool{}, first: e.at}
			byKind[e.text] = c
		}
		c.n++
		c.clients[e.client] = true
	}
	list := make([]*count, 0, len(byKind))
	for _, c := range byKind {
		list = append(list, c)
	}
	slices.SortFunc(list, func(a, b *count) int { return cmp.Or(b.n-a.n, cmp.Compare(a.kind, b.kind)) })
	var out []string
	for _, c := range list {
		out = append(out, fmt.Sprintf("%d times to %d clients, first at %s: %s",
			c.n, len(c.clients), c.first.Format("15:04:05.000"), c.kind))
	}
	return out
}

// CheckResult is the result of comparing the history with the stored rows.
type CheckResult struct {
	// Lost rows were acknowledged but are missing. Unexpected rows exist although their write was
	// reported as failed.
	Lost, Unexpected []uint64
	// Torn holds the first row ID of each partially committed transaction with unknown outcome.
	Torn []uint64
	// Checked is the number of acknowledged rows checked.
	Checked int
}

// Check compares the history with the rows in db. It covers the writes that finished before the
// rows are read.
func (w *Workload) Check(ctx context.Context, db *sql.DB) (CheckResult, error) {
	var entries []entry
	for _, c := range w.writers() {
		entries = append(entries, c.history()...)
	}
	stored := map[uint64]bool{}
	rows, err := db.QueryContext(ctx, "SELECT id FROM "+Table)
	if err != nil {
		return CheckResult{}, fmt.Errorf("read all rows: %w", err)
	}
	defer rows.Close()
	for rows.Next() {
		var id uint64
		if err := rows.Scan(&id); err != nil {
			return CheckResult{}, fmt.Errorf("read all rows: %w", err)
		}
		stored[id] = true
	}
	if err := rows.Err(); err != nil {
		return CheckResult{}, fmt.Errorf("read all rows: %w", err)
	}
	var v CheckResult
	for _, e := range entries {
		v.add(e, stored)
	}
	return v, nil
}

// add checks one write against the stored rows.
func (v *CheckResult) add(e entry, stored map[uint64]bool) {
	var present, missing []uint64
	for _, id := range e.ids {
		if stored[id] {
			present = append(present, id)
		} else {
			missing = append(missing, id)
		}
	}
	switch e.outcome {
	case acknowledged:
		v.Checked += len(e.ids)
		v.Lost = append(v.Lost, missing...)
	case failed, rolledBack:
		v.Unexpected = append(v.Unexpected, present...)
	default:
		if len(present) > 0 && len(missing) > 0 {
			v.Torn = append(v.Torn, e.ids[0])
		}
	}
}
