package history

import (
	"fmt"
	"slices"
	"time"
)

// Keys is the number of registers. Few keys make conflicts likely.
const Keys = 8

// Versions has a version for each register.
type Versions [Keys]int

// Write is a transaction that read some registers and stored the next version in each.
type Write struct {
	ID string
	// Stored has the new versions, and 0 for the registers that it did not write.
	Stored Versions
	// Acknowledged is when the client learned that it had committed, or zero.
	Acknowledged time.Time
	// Committed is true if it was acknowledged or its effects were found.
	Committed bool
}

// Read is a read of all registers.
type Read struct {
	Began  time.Time
	Seen   Versions
	Method Method
}

// Method is the way in which a client reads the registers.
type Method int

// The methods.
const (
	// Scan reads all registers in one statement.
	Scan Method = iota
	// Snapshot reads each register with its own statement, in a transaction with one snapshot.
	Snapshot
	// Separate reads each register with its own autocommit statement. It may see a part of a
	// transaction. It is the only method that does not wait for the commits in progress, so only it
	// shows whether a commit was acknowledged too early.
	Separate
)

// Anomaly is a kind of violation.
type Anomaly string

// The anomalies.
const (
	// LostUpdate means that two committed transactions replaced the same version of a register.
	LostUpdate Anomaly = "lost update"
	// StaleRead means that a read missed a transaction that was acknowledged before it began.
	StaleRead Anomaly = "stale read"
	// FracturedRead means that a read has only a part of a transaction.
	FracturedRead Anomaly = "fractured read"
)

// Check returns a description of each violation in a history.
func Check(writes []Write, reads []Read) map[Anomaly][]string {
	found := map[Anomaly][]string{}
	report := func(a Anomaly, format string, args ...any) { found[a] = append(found[a], fmt.Sprintf(format, args...)) }
	writes = slices.DeleteFunc(slices.Clone(writes), func(w Write) bool { return !w.Committed })

	// implied[k][v] has the versions that a snapshot with version v of register k must have.
	var implied [Keys][]Versions
	writer := map[[2]int]string{}
	for _, w := range writes {
		for k, v := range w.Stored {
			if v == 0 {
				continue
			}
			if other, taken := writer[[2]int{k, v}]; taken {
				report(LostUpdate, "%s and %s both stored version %d of register %d", other, w.ID, v, k)
			}
			writer[[2]int{k, v}] = w.ID
			implied[k] = append(implied[k], make([]Versions, max(0, v+1-len(implied[k])))...)
			implied[k][v].raise(w.Stored)
		}
	}
	for _, list := range implied {
		for v := 1; v < len(list); v++ {
			list[v].raise(list[v-1])
		}
	}

	writes = slices.DeleteFunc(writes, func(w Write) bool { return w.Acknowledged.IsZero() })
	slices.SortFunc(writes, func(a, b Write) int { return a.Acknowledged.Compare(b.Acknowledged) })
	var acknowledged Versions
	for _, r := range slices.SortedFunc(slices.Values(reads), func(a, b Read) int { return a.Began.Compare(b.Began) }) {
		for ; len(writes) > 0 && writes[0].Acknowledged.Before(r.Began); writes = writes[1:] {
			acknowledged.raise(writes[0].Stored)
		}
		at := r.Began.Format(time.StampMicro)
		if !r.Seen.covers(acknowledged) {
			report(StaleRead, "a read at %s saw %v after %v was acknowledged", at, r.Seen, acknowledged)
		}
		if r.Method == Separate {
			continue
		}
		for k, list := range implied {
			if len(list) > 0 && !r.Seen.covers(list[min(r.Seen[k], len(list)-1)]) {
				report(FracturedRead, "a read at %s saw %v, but register %d implies %v", at, r.Seen, k,
					list[min(r.Seen[k], len(list)-1)])
				break
			}
		}
	}
	return found
}

func (v *Versions) raise(to Versions) {
	for k := range v {
		v[k] = max(v[k], to[k])
	}
}

func (v *Versions) covers(other Versions) bool {
	return slices.EqualFunc(v[:], other[:], func(a, b int) bool { return a >= b })
}
