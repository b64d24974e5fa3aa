// Package replicaread selects replicas by their lag and their cell. It serves read/write splitting,
// and sessions that name a tablet type.
//
// A Monitor samples the GTID position of a shard's primary. A replica that has applied the sample
// taken at time t has every transaction committed before t. The latest such time is the replica's
// watermark. It determines both the replica's lag and whether it has a session's writes. All times
// come from the gateway's monotonic clock.
package replicaread

import (
	"cmp"
	"fmt"
	"strings"
	"time"
)

// Mode is the consistency of a session's reads.
type Mode uint8

// Values of Mode.
const (
	Off            Mode = iota // all reads use the primary
	Eventual                   // any replica within the lag limit
	ReadYourWrites             // the replica must also have the session's writes
)

// String returns the value of the read_splitting variable.
func (m Mode) String() string { return [...]string{"off", "eventual", "read_your_writes"}[m] }

// ParseMode is the inverse of Mode.String. It ignores case and accepts hyphens for underscores. It
// returns Off with any error.
func ParseMode(text string) (Mode, error) {
	for m := range ReadYourWrites + 1 {
		if strings.EqualFold(strings.ReplaceAll(text, "-", "_"), m.String()) {
			return m, nil
		}
	}
	return Off, fmt.Errorf("read splitting mode %.64q is unknown; use off, eventual or read_your_writes", text)
}

// DefaultMaxLag applies if neither the user nor the session has a lag limit.
const DefaultMaxLag = 10 * time.Second

// CheckMaxLag returns an error unless d is a valid lag limit.
func CheckMaxLag(d time.Duration) error {
	if d < time.Second || d > 24*time.Hour || d%time.Second != 0 {
		return fmt.Errorf("replica lag limit %s is invalid; use whole seconds from 1s to 24h", d)
	}
	return nil
}

// Policy holds the splitting options of a user or session.
type Policy struct {
	Mode   Mode
	MaxLag time.Duration
}

// UserPolicy returns the policy for the fields of a user record, which may be empty.
func UserPolicy(mode string, maxLagSeconds uint32) Policy {
	m, _ := ParseMode(mode) // a mode from a newer release means Off
	return Policy{Mode: m, MaxLag: cmp.Or(time.Duration(maxLagSeconds)*time.Second, DefaultMaxLag)}
}
