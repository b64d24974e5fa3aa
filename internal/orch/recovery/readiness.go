package recovery

import (
	"cmp"
	"fmt"
	"maps"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
)

// diskSpace classifies a tablet's disk, from best to worst.
type diskSpace uint8

const (
	diskRoomy diskSpace = iota // also if the free space is unknown
	diskLow                    // it has the finding disk_low
	diskFull                   // as a primary it would soon have to be replaced again
)

func (t Tablet) diskSpace() diskSpace {
	server := t.Status.GetServer()
	switch {
	case server.GetDiskReadOnly():
		return diskFull
	case server == nil || server.DiskFreeBytes == nil:
		return diskRoomy
	case server.GetDiskFreeBytes() < analysis.MinCandidateFreeBytes:
		return diskFull
	case analysis.LowOnDisk(server.GetDiskFreeBytes(), server.GetDiskTotalBytes()):
		return diskLow
	}
	return diskRoomy
}

// significantBacklog is the difference in lag from which one replica opens noticeably later than
// another. Lag is measured with a heartbeat of one second.
const significantBacklog = 3 * time.Second

// trails reports whether a replica has significantly more left to apply than other. applied and
// otherApplied are their positions.
func (t Tablet) trails(other Tablet, applied, otherApplied gtid.Position) bool {
	lag := t.Status.GetLag().GetHeartbeatLag()
	otherLag := other.Status.GetLag().GetHeartbeatLag()
	if lag == nil || otherLag == nil {
		return false
	}
	// Only the difference counts, because the lag of all replicas grows once the primary is dead.
	// The positions must agree with it, because the hosts' clocks may not.
	return lag.AsDuration()-otherLag.AsDuration() > significantBacklog &&
		gtid.Compare(applied, otherApplied) == gtid.Behind
}

// compareReadiness returns a negative number if a could serve as the primary sooner or for longer
// than b, a positive one if b could, and 0 if they are alike. It outranks the promotion rule and
// the cell, which express a preference among replicas that work.
func compareReadiness(a, b Tablet, appliedA, appliedB gtid.Position) int {
	return cmp.Or(
		falseFirst(a.diskSpace() == diskFull, b.diskSpace() == diskFull),
		falseFirst(a.applierStalled(), b.applierStalled()),
		falseFirst(a.trails(b, appliedA, appliedB), b.trails(a, appliedB, appliedA)),
		cmp.Compare(a.diskSpace(), b.diskSpace()))
}

func falseFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	}
	return 1
}

// avoidFullDisk replaces the choice of next, and of the replica from which it catches up, if next
// is short of disk space and another candidate is not. That one first fetches what it lacks. The
// choice stands if the alternative could lose a transaction.
func (c *selection) avoidFullDisk(next, from string) (string, string) {
	chosen := c.shard.Tablets[next]
	// A replica passes on only what it has applied, and a catch-up has less time than a promotion.
	if chosen.diskSpace() == diskRoomy || chosen.applierStalled() {
		return next, from
	}
	other := *c
	other.excluded = maps.Clone(c.excluded)
	other.notes = nil
	for _, alias := range c.responders() {
		t := c.shard.Tablets[alias]
		// A replica that cannot catch up promptly would turn a risk into an outage.
		behind := t.applierStalled() || t.trails(chosen, c.applied[alias], c.applied[next])
		if t.diskSpace() >= chosen.diskSpace() || behind || c.incomplete[alias] != "" {
			other.excluded[alias] = cmp.Or(c.excluded[alias], "it has too little disk space or is behind")
		}
	}
	// This attempt is never forced, because the first choice remains available.
	roomier, source, err := other.choose("", false)
	if err != nil || covers(c.all[cmp.Or(source, roomier)], c.all[cmp.Or(from, next)]) != fact.True {
		return next, from
	}
	c.notes = append(c.notes, fmt.Sprintf("%s was passed over: its disk is nearly full", next))
	c.notes = append(c.notes, other.notes...)
	return roomier, source
}
