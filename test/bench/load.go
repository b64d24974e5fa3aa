package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// tick is the unit of CPU time in /proc: 1/100 s on every Linux that Go supports.
const tick = 10 * time.Millisecond

// sample is one measurement.
type sample struct {
	Round    int     `json:"round"`
	Target   string  `json:"target"`
	Workload string  `json:"workload"`
	Mode     string  `json:"mode"`
	Threads  int     `json:"threads"`
	QPS      float64 `json:"queries_per_second"`
	Queries  float64 `json:"queries"`
	P95      float64 `json:"p95_milliseconds"`
	// ProxyCPU and ServerCPU are CPU seconds per million queries, for Router or the gateway and for
	// all servers combined.
	ProxyCPU  float64 `json:"proxy_cpu_seconds_per_million"`
	ServerCPU float64 `json:"server_cpu_seconds_per_million"`
	// Others is the percentage of the machine's CPU used by unrelated processes.
	Others float64 `json:"others_cpu_percent"`
	// Ignored is the number of transactions that sysbench retried, for example after a deadlock.
	Ignored int `json:"ignored_errors"`
}

// prepare loads the sysbench table into each keyspace through the gateway and warms them up.
func (b *fixture) prepare(ctx context.Context, cfg *config) error {
	for _, name := range []string{targetPlain, targetShards, targetFour, targetEight} {
		if b.target(name) == nil {
			continue
		}
		if _, _, err := runSysbench(ctx, b.target(name), "point_select", "prepare", cfg.Rows, modeText, 1,
			0); err != nil {
			return err
		}
	}
	for _, name := range cfg.Targets {
		if _, _, err := runSysbench(ctx, b.target(name), "read_only", "run", cfg.Rows, modeText, 8, 1); err != nil {
			return err
		}
	}
	return nil
}

// sample measures up to maxAttempts times, until unrelated CPU usage is low enough. It returns the
// least disturbed sample.
func (b *fixture) sample(ctx context.Context, cfg *config, t *target, load, mode string, threads int) (*sample, error) {
	var best *sample
	for range maxAttempts {
		s, err := b.measure(ctx, cfg, t, load, mode, threads)
		if err != nil {
			return nil, err
		}
		if best == nil || s.Others < best.Others {
			best = s
		}
		if best.Others <= cfg.MaxOtherCPU {
			break
		}
	}
	return best, nil
}

// maxAttempts limits how often a disturbed measurement is taken.
const maxAttempts = 10

// measure takes a single measurement.
func (b *fixture) measure(
	ctx context.Context, cfg *config, t *target, load, mode string, threads int,
) (*sample, error) {
	before, err := b.usage(t)
	if err != nil {
		return nil, err
	}
	out, own, err := runSysbench(ctx, t, load, "run", cfg.Rows, mode, threads, cfg.Seconds)
	if err != nil {
		return nil, err
	}
	after, err := b.usage(t)
	if err != nil {
		return nil, err
	}
	s, err := parseSysbench(out)
	if err != nil {
		return nil, err
	}
	s.Target, s.Workload, s.Mode, s.Threads = t.name, load, mode, threads
	s.ProxyCPU = (after.proxy - before.proxy).Seconds() * 1e6 / s.Queries
	s.ServerCPU = (after.servers - before.servers).Seconds() * 1e6 / s.Queries
	s.Others = othersPercent(before, after, own)
	return s, nil
}

// othersPercent returns the share of the machine's CPU that unrelated processes have used. own is
// the CPU time of a load generator that is not among the fixture's processes.
func othersPercent(before, after usage, own time.Duration) float64 {
	others := (after.busy - before.busy) - (after.fixture - before.fixture) - own
	return max(0, 100*others.Seconds()/(after.all-before.all).Seconds())
}

// usage holds cumulative CPU times: of the proxy, the target's servers and managers, all benchmark
// processes, and the machine (busy and total).
type usage struct{ proxy, servers, managers, fixture, busy, all time.Duration }

func (b *fixture) usage(t *target) (u usage, err error) {
	if u.proxy, u.servers, err = t.cpu(); err != nil {
		return u, err
	}
	pids := []int{os.Getpid()}
	for _, p := range b.processes {
		pids = append(pids, *p.Pid)
	}
	if b.router != nil {
		pids = append(pids, b.router.Process.Pid)
	}
	if u.fixture, err = totalCPUTime(pids); err != nil {
		return u, err
	}
	if u.managers, err = totalCPUTime(t.managers); err != nil {
		return u, err
	}
	stat, err := os.ReadFile("/proc/stat")
	if err != nil {
		return u, fmt.Errorf("read the machine's processor time: %w", err)
	}
	u.busy, u.all, err = parseMachine(string(stat))
	return u, err
}

// parseMachine parses the first line of proc_stat(5), the CPU time since boot by category. Values 4
// and 5 are idle time. Guest time, from value 9 on, is already included in the first two.
func parseMachine(stat string) (busy, all time.Duration, err error) {
	line, _, _ := strings.Cut(stat, "\n")
	f := strings.Fields(line)
	if len(f) < 9 || f[0] != "cpu" {
		return 0, 0, errors.New("not /proc/stat: " + line)
	}
	for i, v := range f[1:9] {
		n, err := strconv.ParseInt(v, 10, 64)
		if err != nil {
			return 0, 0, fmt.Errorf("read /proc/stat: %w", err)
		}
		all += time.Duration(n) * tick
		if i != 3 && i != 4 {
			busy += time.Duration(n) * tick
		}
	}
	return busy, all, nil
}

// multiScript wraps one of sysbench's scripts, which has no option for a session setting.
const multiScript = `require("%s")
local init = thread_init
function thread_init(...)
  init(...)
  con:query("SET transaction_mode = 'multi'")
end
`

// runSysbench runs a sysbench script and returns its output and its own CPU time.
func runSysbench(
	ctx context.Context, t *target, load, command string, rows int, mode string, threads, seconds int,
) (string, time.Duration, error) {
	ps := "disable"
	if mode == modePrepared {
		ps = "auto"
	}
	script := "oltp_" + load
	if t.name == targetMulti {
		dir, err := os.MkdirTemp("", "pelorus-bench-")
		if err != nil {
			return "", 0, err
		}
		defer os.RemoveAll(dir)
		text := fmt.Appendf(nil, multiScript, script)
		if script = filepath.Join(dir, "multi.lua"); os.WriteFile(script, text, 0o600) != nil {
			return "", 0, fmt.Errorf("cannot write %s", script)
		}
	}
	cmd := exec.CommandContext(ctx, "sysbench", script, "--db-driver=mysql", "--mysql-host=127.0.0.1",
		"--mysql-port="+strconv.Itoa(t.port), "--mysql-user="+t.user, "--mysql-db="+t.db, "--db-ps-mode="+ps,
		"--tables=1", "--table-size="+strconv.Itoa(rows), "--auto_inc=off", "--threads="+strconv.Itoa(threads),
		"--time="+strconv.Itoa(seconds), command)
	if t.certs != "" {
		cmd.Dir, cmd.Args = t.certs, slices.Insert(cmd.Args, 2, "--mysql-ssl=on")
	}
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Run(); err != nil {
		return "", 0, fmt.Errorf("sysbench %s %s on %s: %w\n%s", load, command, t.name, err, out.Bytes())
	}
	return out.String(), cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime(), nil
}

// parseSysbench reads the figures from sysbench's report.
func parseSysbench(out string) (*sample, error) {
	s := &sample{}
	found := 0
	for line := range strings.Lines(out) {
		f := strings.Fields(line)
		if len(f) < 2 {
			continue
		}
		var err error
		switch {
		case f[0] == "queries:" && len(f) >= 3:
			if s.Queries, err = strconv.ParseFloat(f[1], 64); err == nil {
				s.QPS, err = strconv.ParseFloat(strings.TrimPrefix(f[2], "("), 64)
			}
			found++
		case f[0] == "95th":
			s.P95, err = strconv.ParseFloat(f[len(f)-1], 64)
			found++
		case f[0] == "ignored" && len(f) >= 3:
			s.Ignored, err = strconv.Atoi(f[2])
		}
		if err != nil {
			return nil, fmt.Errorf("read sysbench's line %q: %w", strings.TrimSpace(line), err)
		}
	}
	if found != 2 || s.Queries == 0 {
		return nil, fmt.Errorf("sysbench did not report its queries:\n%s", out)
	}
	return s, nil
}

// cpu returns the CPU time used so far by the proxy and by the servers.
func (t *target) cpu() (proxy, servers time.Duration, err error) {
	if t.proxy != 0 {
		if proxy, err = cpuTime(t.proxy); err != nil {
			return 0, 0, err
		}
	}
	servers, err = totalCPUTime(t.servers)
	return proxy, servers, err
}

func totalCPUTime(pids []int) (total time.Duration, _ error) {
	for _, pid := range pids {
		d, err := cpuTime(pid)
		if err != nil {
			return 0, err
		}
		total += d
	}
	return total, nil
}

func cpuTime(pid int) (time.Duration, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, fmt.Errorf("a measured process has exited: %w", err)
	}
	return parseStat(string(b))
}

// parseStat reads utime and stime, fields 14 and 15 of proc_pid_stat(5). The name in field 2 may
// contain spaces and parentheses.
func parseStat(stat string) (time.Duration, error) {
	_, rest, ok := strings.Cut(stat[max(0, strings.LastIndexByte(stat, ')')):], ")")
	f := strings.Fields(rest)
	if !ok || len(f) < 13 {
		return 0, errors.New("not a line of /proc/PID/stat: " + stat)
	}
	user, err1 := strconv.ParseInt(f[11], 10, 64)
	system, err2 := strconv.ParseInt(f[12], 10, 64)
	return time.Duration(user+system) * tick, errors.Join(err1, err2)
}

// memory returns the resident memory of every process in the fixture, in MiB.
func (b *fixture) memory() []memory {
	var out []memory
	add := func(name string, pid int) {
		if mb, err := residentMB(pid); err == nil {
			out = append(out, memory{Process: name, MB: mb})
		}
	}
	for _, p := range b.processes {
		add(p.Name, *p.Pid)
	}
	if b.router != nil {
		add("router", b.router.Process.Pid)
	}
	return out
}

// memory is the resident memory of a process at the end of the run.
type memory struct {
	Process string  `json:"process"`
	MB      float64 `json:"resident_mib"`
}

func residentMB(pid int) (float64, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(b)) {
		if kb, ok := strings.CutPrefix(line, "VmRSS:"); ok {
			n, err := strconv.ParseFloat(strings.TrimSpace(strings.TrimSuffix(strings.TrimSpace(kb), "kB")), 64)
			return n / 1024, err
		}
	}
	return 0, fmt.Errorf("process %d has no resident memory", pid)
}
