// Package cut chooses one position in each shard's log such that no cross-shard transaction is
// half restored. The package is pure. See docs/design/backups.md.
//
// A transaction saves a redo record on each participant, commits its decision on the coordinator,
// and then commits on the participants. A cut is consistent if it obeys two rules:
//
//  1. A decision requires the saved record on every participant, so that a replay can finish it.
//  2. A participant's commit requires the decision.
//
// Every real instant obeys both, so a cut by time needs only small corrections for clock skew.
package cut

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
)

const (
	// MaxSkew is the largest tolerated difference between the primaries' clocks.
	MaxSkew = 10 * time.Second
	// maxPrepared exceeds the time from a saved record to the decision. Agents abort a transaction
	// after 30 s.
	maxPrepared = 35 * time.Second
	// Window is the length of log before the target that Consistent normally needs.
	Window = maxPrepared + 2*MaxSkew
)

// Txn holds the times of backupv1.Transaction, in Unix microseconds.
type Txn struct{ Time, NotBefore int64 }

// Mark is a backupv1.Mark of the transaction Log.Txns[At].
type Mark struct {
	At      int
	Kind    backupv1.MarkKind
	TxnID   string
	Shards  []string
	SavedAt int64
}

// Log is a part of one shard's log.
type Log struct {
	// Txns must not be empty. Marks is sorted by At.
	Txns  []Txn
	Marks []Mark
	// End is the cut: the number of Txns that are restored.
	End int
}

// Smooth makes the estimated times ascending. An estimate is never too early, so each one is
// lowered to the next.
func (l *Log) Smooth() {
	for i := len(l.Txns) - 2; i >= 0; i-- {
		l.Txns[i].Time = min(l.Txns[i].Time, l.Txns[i+1].Time)
	}
}

// CutAt sets End after the last transaction that committed by t. It requires Smooth.
func (l *Log) CutAt(t int64) {
	l.End, _ = slices.BinarySearchFunc(l.Txns, t+1, func(x Txn, t int64) int { return cmp.Compare(x.Time, t) })
}

// Point returns a time such that the cut has every commit that was acknowledged before it.
func (l *Log) Point() int64 { return l.Txns[min(l.End, len(l.Txns)-1)].NotBefore }

type event struct {
	shard, txnID string
	kind         backupv1.MarkKind
}

// Consistent moves the cuts back until they obey the rules and omit the decisions in excluded. logs
// is keyed by KEYSPACE/SHARD, and a shard without a log imposes no rule.
//
// It returns the time from which the logs must be complete for the result to be the latest
// consistent cut. With shorter logs, a cut may have moved back needlessly.
func Consistent(logs map[string]*Log, excluded ...string) (needed int64) {
	at := map[event]int{}
	for shard, l := range logs {
		for _, m := range l.Marks {
			at[event{shard, m.TxnID, m.Kind}] = m.At
		}
	}
	needed = math.MaxInt64
	// lacks reports whether a cut lacks an event that happened between from and to.
	lacks := func(e event, from, to int64) bool {
		l, ok := logs[e.shard]
		if !ok {
			return false
		}
		if i, found := at[e]; found {
			return i >= l.End
		}
		if l.Point() > to+MaxSkew.Microseconds() { // the event precedes the available part of the log
			return false
		}
		needed = min(needed, from-MaxSkew.Microseconds())
		return true
	}
	violates := func(m Mark, t int64) bool {
		switch {
		case len(m.Shards) == 0:
			return false
		case m.Kind == backupv1.MarkKind_MARK_KIND_DECIDE:
			return slices.Contains(excluded, m.TxnID) || slices.ContainsFunc(m.Shards[1:], func(shard string) bool {
				return lacks(event{shard, m.TxnID, backupv1.MarkKind_MARK_KIND_SAVE}, t-maxPrepared.Microseconds(), t)
			})
		case m.Kind == backupv1.MarkKind_MARK_KIND_COMMIT:
			return lacks(event{m.Shards[0], m.TxnID, backupv1.MarkKind_MARK_KIND_DECIDE}, m.SavedAt, t)
		}
		return false
	}
	for moved := true; moved; {
		moved = false
		for _, shard := range slices.Sorted(maps.Keys(logs)) {
			l := logs[shard]
			for _, m := range l.Marks {
				if m.At < l.End && violates(m, l.Txns[m.At].Time) {
					l.End = m.At
					moved = true
				}
			}
		}
	}
	for _, l := range logs {
		needed = min(needed, l.Point()-MaxSkew.Microseconds())
	}
	return needed
}
