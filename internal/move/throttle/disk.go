package throttle

import (
	"time"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

// minBacklogLag is the lag from which a replica's relay log counts as unapplied.
const minBacklogLag = 2 * time.Second

// TinyBytes is how much a copy may write to any disk, so that small tables never wait for space.
const TinyBytes = 1 << 20

// DiskReserve returns the bytes that bulk work leaves free on a disk of total bytes: a sixteenth,
// between 64 MiB and 2 GiB, or half a percent of a very large disk.
//
// That is more than the levels at which the orchestrator replaces a primary, and at which agents
// purge binlogs early. So bulk work pauses before it causes either.
func DiskReserve(total uint64) uint64 { return max(64<<20, min(total/16, 2<<30), total/200) }

// HasRoom reports whether a disk keeps its reserve if that many bytes are added.
func HasRoom(free, total, bytes uint64) bool { return free >= bytes+DiskReserve(total) }

// Room returns the bytes that bulk work may still add to a tablet's disk. known is false if the
// status, which may be nil, does not describe the disk.
func Room(s *tabletv1.FullStatus) (bytes uint64, known bool) {
	server := s.GetServer()
	if server == nil || server.DiskFreeBytes == nil || server.GetDiskTotalBytes() == 0 {
		return 0, false
	}
	taken := DiskReserve(server.GetDiskTotalBytes())
	// A replica goes on growing during a pause: each byte of its backlog becomes one in a table and
	// one in its own binlog.
	if ReplicaLag(s) >= minBacklogLag {
		taken += s.GetReplication().GetRelayLogBytes()
	}
	return server.GetDiskFreeBytes() - min(taken, server.GetDiskFreeBytes()), true
}

// LacksRoom reports whether that many more bytes are known to use up the Room of a tablet.
func LacksRoom(s *tabletv1.FullStatus, bytes uint64) bool {
	room, known := Room(s)
	return known && room <= bytes
}

// DiskReason completes "waiting for" in the status of work that a tablet's disk has paused.
func DiskReason(alias string) string { return "disk space on " + alias + ", which is nearly full" }
