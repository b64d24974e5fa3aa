package watchdog

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Zero-based field positions, from proc_pid_stat(5), proc_pid_io(5) and the kernel's
// Documentation/block/stat.rst. Those of a stat file count from the end of the command name.
const (
	statState       = 0
	statMajorFaults = 9
	ioBytesWritten  = 3
	deviceWrites    = 4
)

// counters holds the kernel's cumulative counters for a process and its block device. A counter
// that cannot be read stays zero.
type counters struct {
	pid                                int
	majorFaults, written, deviceWrites uint64
}

// readActivity returns the activity of a process since last, and the new counters. device is the
// result of deviceStatPath. It reads only /proc and /sys, so a stalled disk cannot block it.
func readActivity(pid int, device string, last counters) (activity, counters) {
	dir := "/proc/" + strconv.Itoa(pid)
	threads, err := os.ReadDir(dir + "/task")
	if err != nil {
		return activity{}, counters{}
	}
	a := activity{known: true}
	for _, thread := range threads {
		state := readField(dir+"/task/"+thread.Name()+"/stat", statState)
		a.runnable, a.inIO = a.runnable || state == "R", a.inIO || state == "D"
	}
	now := counters{
		pid: pid, majorFaults: readCounter(dir+"/stat", statMajorFaults),
		written: readCounter(dir+"/io", ioBytesWritten), deviceWrites: readCounter(device, deviceWrites),
	}
	// The counters of another process, or of none, are no baseline.
	if last.pid == pid {
		a.pagedIn, a.deviceWrote = now.majorFaults > last.majorFaults, now.deviceWrites > last.deviceWrites
		a.written = now.written - min(now.written, last.written)
	}
	return a, now
}

// deviceStatPath returns the path of the statistics of the block device that holds dir. The file
// does not exist for file systems without a single device, such as NFS.
func deviceStatPath(dir string) string {
	var st unix.Stat_t
	if unix.Stat(dir, &st) != nil {
		return ""
	}
	return fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(st.Dev), unix.Minor(st.Dev))
}

func readCounter(path string, index int) uint64 {
	n, err := strconv.ParseUint(readField(path, index), 10, 64)
	if err != nil {
		return 0
	}
	return n
}

func readField(path string, index int) string {
	b, err := os.ReadFile(path)
	if err != nil {
		return ""
	}
	return field(string(b), index)
}

// field returns a whitespace-separated field of text, or "" if there is none. Counting starts after
// the last closing parenthesis, because a command name may contain any character.
func field(text string, index int) string {
	fields := strings.Fields(text[strings.LastIndexByte(text, ')')+1:])
	if index >= len(fields) {
		return ""
	}
	return fields[index]
}
