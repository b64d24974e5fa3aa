package progress

import (
	"context"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// A hung server still runs timers and logs that it is waiting, so some activity is no progress.
const (
	// busyDivisor: a working process runs, or waits for a CPU, for a fiftieth of the time or more.
	busyDivisor = 50
	// minDiskBytes is the disk traffic between two samples that counts as work.
	minDiskBytes = 64 << 10
	// clockTick is the unit of the CPU times in /proc, which is fixed by the Linux ABI.
	clockTick = 10 * time.Millisecond
)

// usage is the work that a process has done since it started.
type usage struct {
	// busy includes the time in the run queue, because a starved process is slow, not hung.
	busy      time.Duration
	diskBytes int64
}

// Processes returns a Sensor that reports progress while the processes that pids returns, or their
// descendants, compute or use the disk. It reads only /proc, so a stalled disk cannot block it.
func Processes(pids func() []int) Sensor {
	var before map[int]usage
	sampled := time.Now()
	return func(context.Context) bool {
		now := map[int]usage{}
		var work usage
		for _, pid := range withDescendants(pids()) {
			now[pid] = readUsage(pid)
			// A process that is new since the last sample has no baseline. Its sum of run queue
			// times can also fall, when a thread exits.
			if old, seen := before[pid]; seen {
				work.busy += max(now[pid].busy-old.busy, 0)
				work.diskBytes += now[pid].diskBytes - old.diskBytes
			}
		}
		elapsed := time.Since(sampled)
		before = now
		sampled = time.Now()
		return work.busy > elapsed/busyDivisor || work.diskBytes >= minDiskBytes
	}
}

// Children returns the PIDs of the processes that pid has started.
func Children(pid int) []int { return childrenByParent()[pid] }

// withDescendants matters for tools such as mariadb-install-db, a script that waits for a server.
func withDescendants(pids []int) []int {
	children := childrenByParent()
	all := append([]int(nil), pids...)
	for i := 0; i < len(all); i++ {
		all = append(all, children[all[i]]...)
		delete(children, all[i])
	}
	return all
}

func childrenByParent() map[int][]int {
	children := map[int][]int{}
	entries, _ := os.ReadDir("/proc") // without /proc, no process shows progress
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil {
			parent := int(statField(readProc(pid, "stat"), statParent))
			children[parent] = append(children[parent], pid)
		}
	}
	return children
}

// Numbers of the fields of /proc/PID/stat, as in proc_pid_stat(5).
const statParent, statUserTime, statSystemTime = 4, 14, 15

func readUsage(pid int) (u usage) {
	stat := readProc(pid, "stat")
	u.busy = time.Duration(statField(stat, statUserTime)+statField(stat, statSystemTime)) * clockTick
	threads, _ := os.ReadDir(filepath.Join("/proc", strconv.Itoa(pid), "task")) // it may have exited
	for _, t := range threads {
		// The second field is the time in the run queue, in nanoseconds.
		u.busy += time.Duration(field(readProc(pid, "task/"+t.Name()+"/schedstat"), 1))
	}
	for line := range strings.Lines(readProc(pid, "io")) {
		if strings.HasPrefix(line, "read_bytes:") || strings.HasPrefix(line, "write_bytes:") {
			u.diskBytes += field(line, 1)
		}
	}
	return u
}

// readProc returns a file of a process, or "" if the process has exited or the kernel lacks it.
func readProc(pid int, name string) string {
	b, _ := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), name))
	return string(b)
}

// statField returns a numeric field of /proc/PID/stat. Field 2, the command name, may contain any
// character, so fields are counted from the parenthesis that ends it.
func statField(stat string, number int) int64 {
	return field(stat[strings.LastIndexByte(stat, ')')+1:], number-3)
}

// field returns the number at a zero-based position of a line, or 0 if there is none.
func field(line string, index int) int64 {
	fields := strings.Fields(line)
	if index >= len(fields) {
		return 0
	}
	n, _ := strconv.ParseInt(fields[index], 10, 64)
	return n
}
