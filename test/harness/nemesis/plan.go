package nemesis

import (
	"math/rand/v2"
	"time"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
)

// Target selects the tablet of a fault. It is resolved when the fault is injected.
type Target string

// Targets of a fault.
const (
	// Primary is the tablet that the shard record names.
	Primary Target = "primary"
	// NextPrimary is the successor of the primary that was hit last, as soon as the shard record
	// names it. If none is elected within electionWait, it is the current primary.
	NextPrimary Target = "next primary"
	// Replica is any other tablet.
	Replica Target = "replica"
)

// Fault is a kill or a pause.
type Fault struct {
	// Delay is the time since the previous fault was injected.
	Delay time.Duration
	// Duration is the time until the processes are resumed or restarted. A killed server is
	// restarted by its agent, regardless of Duration.
	Duration time.Duration
	// Pause selects SIGSTOP instead of SIGKILL.
	Pause bool
	// Roles lists the devcluster roles to hit: a gateway, a control node, or a tablet's agent, its
	// server or both.
	Roles []string
	// Target is empty for gateways and control nodes.
	Target Target
	// Shard selects a shard, and Choice one of the matching processes, modulo their number.
	Shard, Choice int
}

// PlanRound returns two to four faults, each of which begins before the previous one ends. The
// first hits a primary, and most others hit the same shard. Durations lie on both sides of the
// lease.
func PlanRound(rng *rand.Rand) []Fault {
	const choices = 60 // divisible by any likely number of candidates
	millis := func(lo, hi int) time.Duration { return time.Duration(lo+rng.IntN(hi-lo)) * time.Millisecond }
	server, agent := []string{devcluster.RoleMysqld}, []string{devcluster.RoleTablet}
	both := []string{devcluster.RoleTablet, devcluster.RoleMysqld}
	shard := rng.IntN(choices)
	faults := make([]Fault, 2+rng.IntN(3))
	for i := range faults {
		f := Fault{
			Delay: millis(0, 1000), Duration: millis(1000, 4000), Pause: rng.IntN(3) == 0, Target: Primary,
			Roles: [][]string{server, server, both, both, agent}[rng.IntN(5)], Shard: shard, Choice: rng.IntN(choices),
		}
		if f.Pause {
			f.Duration = millis(1000, 9000)
		}
		switch roll := rng.IntN(20); {
		case i == 0:
			f.Delay = millis(500, 2500) // let some transfers through between rounds
		case roll < 7:
			f.Target, f.Delay = NextPrimary, 0
		case roll < 11:
			f.Target = Replica
		case roll < 14:
			f.Shard++
		case roll < 17:
			f.Target, f.Roles = "", []string{devcluster.RoleGateway}
		default:
			f.Target, f.Roles = "", []string{devcluster.RoleControl}
		}
		faults[i] = f
	}
	return faults
}
