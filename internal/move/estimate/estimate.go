package estimate

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/move/throttle"
)

// Tablet is a tablet of a shard that the work uses. Status is nil if it is unknown.
type Tablet struct {
	Alias  string
	Status *tabletv1.FullStatus
}

// Disk is one file system that the work writes to.
type Disk struct {
	// Users names the tablets on it, or stands for those of a shard that has none yet.
	Users []string
	Need  Need
	// Free and Total are in bytes. Total is 0 if both are unknown.
	Free, Total uint64

	written, restored float64
}

// IsShort reports whether the work is known not to fit.
func (d *Disk) IsShort() bool {
	isTiny := d.Need.Total() <= tinyBytes*uint64(len(d.Users))
	return d.Total > 0 && !isTiny && !throttle.HasRoom(d.Free, d.Total, d.Need.Total())
}

func (d *Disk) String() string {
	text := humanize.IBytes(d.Need.Total()) + " on the disk of " + prose.List(d.Users, 3)
	if d.Total == 0 {
		return text + ", whose free space is unknown"
	}
	return fmt.Sprintf("%s, which has %s free and keeps %s in reserve", text, humanize.IBytes(d.Free),
		humanize.IBytes(throttle.DiskReserve(d.Total)))
}

// Estimate is the prediction for a Work.
type Estimate struct {
	// Disks is sorted: first those that are short, and then by falling need.
	Disks    []*Disk
	Duration time.Duration

	work *Work
	// bases says from which rates Duration was computed.
	bases []string
}

// On returns the estimate for the given tablets of each shard.
func (w *Work) On(tablets map[Shard][]Tablet) *Estimate {
	e := &Estimate{work: w}
	// Volumes with quotas share a device but not its free space, and then usually differ in size.
	type identity struct {
		id    string
		total uint64
	}
	disks := map[identity]*Disk{}
	for _, shard := range w.Shards() {
		l := w.loads[shard]
		if l.need.Total() == 0 {
			continue
		}
		members := tablets[shard]
		if len(members) == 0 {
			members = slices.Repeat([]Tablet{{Alias: "each tablet of " + shard.String()}}, max(1, w.NewTablets))
		}
		for _, t := range members {
			server := t.Status.GetServer()
			key := identity{server.GetDiskId(), server.GetDiskTotalBytes()}
			d := disks[key]
			if d == nil || key.id == "" {
				d = new(Disk)
				disks[key] = d
				e.Disks = append(e.Disks, d)
			}
			if _, known := throttle.Room(t.Status); known {
				d.Free, d.Total = server.GetDiskFreeBytes(), server.GetDiskTotalBytes()
			}
			d.Users = append(d.Users, t.Alias)
			d.Need.add(l.need)
			if t.Status.GetOwnType() != topov1.TabletType_TABLET_TYPE_PRIMARY {
				d.Need.RelayLogs += min(l.need.Binlogs, maxRelayBytes)
			}
			d.written += l.written
			d.restored += l.restored
		}
	}
	slices.SortStableFunc(e.Disks, func(a, b *Disk) int {
		switch {
		case a.IsShort() == b.IsShort():
			return cmp.Compare(b.Need.Total(), a.Need.Total())
		case a.IsShort():
			return -1
		}
		return 1
	})
	e.addCopyTime(tablets)
	e.addRestoreTime()
	e.addTime(float64(w.entries)/assumedEntryRate,
		"assuming "+humanize.Comma(assumedEntryRate)+" global index entries a second")
	return e
}

func (e *Estimate) addTime(seconds float64, basis string) {
	if seconds > 0 {
		e.Duration += time.Duration(seconds * float64(time.Second))
		e.bases = append(e.bases, basis)
	}
}

func perSecond(bytes float64) string { return humanize.IBytes(uint64(bytes)) + "/s" }

// addCopyTime adds the time of the source that has the most to read, since all copy at once.
func (e *Estimate) addCopyTime(tablets map[Shard][]Tablet) {
	var cost, slowest float64
	var measuredBy string
	for _, shard := range e.work.Shards() {
		cost = max(cost, e.work.loads[shard].read)
		for _, t := range tablets[shard] {
			if rate := t.Status.GetCopyRate(); rate > 0 && (slowest == 0 || rate < slowest) {
				slowest, measuredBy = rate, t.Alias
			}
		}
	}
	if slowest > 0 {
		e.addTime(cost/slowest, "at the "+perSecond(slowest)+" measured in the last copy of "+measuredBy)
		return
	}
	for _, d := range e.Disks {
		cost = max(cost, d.written)
	}
	e.addTime(cost/assumedCopyRate, "assuming "+perSecond(assumedCopyRate)+" per disk and no throttling")
}

func (e *Estimate) addRestoreTime() {
	var bytes, slowest float64
	for _, l := range e.work.loads {
		if l.restoreRate > 0 && (slowest == 0 || l.restoreRate < slowest) {
			slowest = l.restoreRate
		}
	}
	for _, d := range e.Disks {
		bytes = max(bytes, d.restored)
	}
	basis := "assuming " + perSecond(assumedRestoreRate) + " per disk"
	if slowest > 0 {
		basis = "at the " + perSecond(slowest) + " measured for the backup"
	}
	e.addTime(bytes/cmp.Or(slowest, assumedRestoreRate), basis+", plus the replay of the binlog")
}

// Shortage describes the disks on which the work does not fit, or returns "".
func (e *Estimate) Shortage() string {
	short := slices.DeleteFunc(slices.Clone(e.Disks), func(d *Disk) bool { return !d.IsShort() })
	if len(short) == 0 {
		return ""
	}
	text := "not enough disk space: the work needs " + short[0].String()
	if len(short) > 1 {
		text += "; it also does not fit on " + prose.Count(len(short)-1, "other disk")
	}
	return text
}

// The topics of a Line.
const TopicRows, TopicDisk, TopicTime = "rows", "peak disk", "time"

// Line is one statement of an estimate.
type Line struct{ Topic, Text string }

// maxListedDisks limits the disks that Lines describes.
const maxListedDisks = 4

// Lines describes the estimate to an operator.
func (e *Estimate) Lines() []Line {
	rows := "about " + humanize.Comma(int64(e.work.Rows)) + " rows"
	if e.work.LacksRows {
		rows = "unknown"
	}
	var all Need
	for _, d := range e.Disks {
		all.add(d.Need)
	}
	var parts []string
	addPart := func(name string, bytes uint64) {
		if bytes > 0 {
			parts = append(parts, name+" "+humanize.IBytes(bytes))
		}
	}
	addPart("copy", all.Copy)
	addPart("sort files", all.Sort)
	addPart("global indexes", all.GlobalIndexes)
	addPart("binlogs", all.Binlogs)
	addPart("relay logs", all.RelayLogs)
	disk := "no further space"
	if len(parts) > 0 {
		disk = fmt.Sprintf("%s more on %s: %s", humanize.IBytes(all.Total()), prose.Count(len(e.Disks), "disk"),
			strings.Join(parts, ", "))
	}

	lines := []Line{{TopicRows, rows}, {TopicDisk, disk}}
	// The future tablets of a shard are alike.
	listed := slices.CompactFunc(slices.Clone(e.Disks), func(a, b *Disk) bool { return a.Users[0] == b.Users[0] })
	for _, d := range listed[:min(len(listed), maxListedDisks)] {
		lines = append(lines, Line{TopicDisk, d.String()})
	}
	duration := max(e.Duration.Round(time.Second), time.Second).String()
	if e.Duration >= 10*time.Minute {
		duration = strings.TrimSuffix(e.Duration.Round(time.Minute).String(), "0s")
	}
	return append(lines, Line{TopicTime, strings.Join(append([]string{"about " + duration}, e.bases...), ", ")})
}
