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
// the old primary's cell, which express a preference among replicas that work. The primary cells
// outrank only a low disk, which does not keep a replica from serving.
func (s Shard) compareReadiness(a, b Tablet, appliedA, appliedB gtid.Position) int {
	return cmp.Or(
		falseFirst(a.diskSpace() == diskFull, b.diskSpace() == diskFull),
		falseFirst(a.applierStalled(), b.applierStalled()),
		falseFirst(a.trails(b, appliedA, appliedB), b.trails(a, appliedB, appliedA)),
		falseFirst(s.isOutside(a), s.isOutside(b)),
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
	roomier, source, notes := c.alternative(next, from, func(t Tablet) bool {
		// A disk that is merely low is no reason to leave the primary cells.
		leavesCells := c.shard.isOutside(t) && !c.shard.isOutside(chosen)
		return t.diskSpace() < chosen.diskSpace() && (!leavesCells || chosen.diskSpace() == diskFull)
	})
	if roomier == "" {
		return next, from
	}
	c.notes = append(c.notes, fmt.Sprintf("%s was passed over: its disk is nearly full", next))
	c.notes = append(c.notes, notes...)
	return roomier, source
}

// alternative selects again among the candidates that accepts allows. It returns the best one, the
// replica from which that must catch up, and the notes on this choice. other is "" unless it would
// start its term with every transaction of the first choice, which is next and from.
func (c *selection) alternative(next, from string, accepts func(Tablet) bool) (other, source string, notes []string) {
	rest := *c
	rest.excluded = maps.Clone(c.excluded)
	rest.notes = nil
	for _, alias := range c.responders() {
		t := c.shard.Tablets[alias]
		// A replica that cannot catch up promptly would turn a preference into an outage.
		behind := t.applierStalled() || t.trails(c.shard.Tablets[next], c.applied[alias], c.applied[next])
		if !accepts(t) || behind || c.incomplete[alias] != "" {
			rest.excluded[alias] = cmp.Or(c.excluded[alias], "it is no alternative to "+next)
		}
	}
	// This attempt is never forced, because the first choice remains available.
	other, source, err := rest.choose("", false)
	if err != nil || covers(c.all[cmp.Or(source, other)], c.all[cmp.Or(from, next)]) != fact.True {
		return "", "", nil
	}
	return other, source, rest.notes
}
