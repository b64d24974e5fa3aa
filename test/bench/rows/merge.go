package rows

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
)

// merges completes a split and then measures the copy back into one shard, once per round. It runs
// last, because it moves the table away from the source.
func (b *fixture) merges(ctx context.Context) error {
	for _, args := range []string{
		"create shop.split --source-shards=- --target-shards=-80,80-", "switch-traffic shop.split --no-verify",
		"complete shop.split",
	} {
		if _, err := b.pelorus(ctx, strings.Fields("reshard "+args+" --wait")...); err != nil {
			return err
		}
	}
	for round := range b.Rounds {
		name := fmt.Sprintf("shop.merge%d", round)
		if err := b.withWrites(ctx, round, Merge, func() error {
			return b.timeCopy(round, Merge, func() error {
				_, err := b.pelorus(ctx, "reshard", "create", name, "--source-shards=-80,80-", "--target-shards=-",
					"--wait")
				return err
			})
		}); err != nil {
			return err
		}
		if _, err := b.pelorus(ctx, "reshard", "cancel", name, "--wait"); err != nil {
			return err
		}
	}
	return nil
}

// timeCopy records how long it takes to write all rows, and prints the CPU time of each process
// that had a share in it.
func (b *fixture) timeCopy(round int, what string, do func() error) error {
	before := make([]time.Duration, len(b.processes))
	for i, p := range b.processes {
		before[i] = cpuTime(p)
	}
	began := time.Now()
	if err := do(); err != nil {
		return err
	}
	b.record(round, what, b.Rows, time.Since(began))
	var shares []string
	for i, p := range b.processes {
		if used := cpuTime(p) - before[i]; used >= 100*time.Millisecond {
			shares = append(shares, fmt.Sprintf("%s %s", strings.TrimSpace(string(p.Role)+" "+p.Shard), used))
		}
	}
	fmt.Fprintf(b.w, "    CPU: %s\n", strings.Join(shares, ", "))
	return nil
}

// cpuTime returns the user and system time of a process from /proc/PID/stat, or 0 if it is unknown.
func cpuTime(p devcluster.Process) (total time.Duration) {
	if p.Pid == nil {
		return 0
	}
	const tick, userTime = 10 * time.Millisecond, 11 // the field's index after the command name
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", *p.Pid))
	fields := strings.Fields(string(text[strings.LastIndexByte(string(text), ')')+1:]))
	for i := userTime; i < min(userTime+2, len(fields)); i++ {
		n, _ := strconv.Atoi(fields[i])
		total += time.Duration(n) * tick
	}
	return total
}
