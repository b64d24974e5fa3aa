package doctor

import (
	"fmt"

	"github.com/dustin/go-humanize"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
)

const (
	// fillingHours is how long before a disk is full that doctor warns of it.
	fillingHours = 48
	// maxPurgeLag is far above the few thousand transactions of a busy server, and well below the
	// millions at which its reads become slow. The alert PelorusPurgeLag has the same limit.
	maxPurgeLag = 100_000
)

// checkGrowth warns of what will stop a server later if it goes on growing.
func (f *Findings) checkGrowth(alias string, server *tabletv1.ServerStatus) {
	if growth := server.GetDiskGrowthPerHour(); growth > 0 && server.DiskFreeBytes != nil {
		if hours := server.GetDiskFreeBytes() / growth; hours < fillingHours {
			f.Add(Warning, "disk_filling", alias,
				fmt.Sprintf("the disk has %s free and fills by %s an hour, so it will be full within %s",
					humanize.IBytes(server.GetDiskFreeBytes()), humanize.IBytes(growth),
					prose.Count(int(hours)+1, "hour")),
				"enlarge the volume, add a shard, or keep binlogs for a shorter time")
		}
	}
	if lag := server.GetPurgeLag(); lag > maxPurgeLag {
		f.Add(Warning, "purge_lag", alias,
			fmt.Sprintf("InnoDB has not purged the old row versions of %s transactions, which slows reads and "+
				"fills the disk", humanize.Comma(int64(lag))),
			"end the oldest open transaction; find it with pelorus queries activity")
	}
}
