package mysqld

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pelorusdb/pelorus/internal/base/progress"
)

// Process identifies an operating system process. The start time distinguishes it from a later
// process with the same PID.
type Process struct {
	Pid   int
	start uint64
}

// ProcessOf returns the process that currently has the given PID.
func ProcessOf(pid int) (Process, error) {
	start, _, err := procStat(pid)
	return Process{Pid: pid, start: start}, err
}

// Alive reports whether any thread of the process still exists. Ports and locks are released by the
// last thread, which may exit 250 ms after the process becomes a zombie.
func (p Process) Alive() bool {
	start, ended, err := procStat(p.Pid)
	return err == nil && start == p.start && !ended
}

// Wait blocks until the process has exited or ctx is done.
func (p Process) Wait(ctx context.Context) error {
	fd, err := unix.PidfdOpen(p.Pid, 0)
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("watch process %d: %w", p.Pid, err)
	}
	// A nonblocking descriptor is watched by the runtime's poller. A thread that blocks in poll
	// would keep the runtime's monitor thread busy, at a large cost to an idle agent.
	if err := unix.SetNonblock(fd, true); err != nil {
		return errors.Join(fmt.Errorf("watch process %d: %w", p.Pid, err), unix.Close(fd))
	}
	f := os.NewFile(uintptr(fd), "pidfd")
	defer f.Close()
	defer context.AfterFunc(ctx, func() { _ = f.SetReadDeadline(time.Now()) })()
	raw, err := f.SyscallConn()
	if err == nil {
		// Alive is also called before the first wait, because the PID may have been reused before
		// the pidfd was opened.
		err = raw.Read(func(uintptr) bool { return !p.Alive() || hasExited(fd) })
	}
	switch {
	case err == nil || !p.Alive():
		return nil
	case ctx.Err() != nil:
		return ctx.Err()
	}
	return fmt.Errorf("watch process %d: %w", p.Pid, err)
}

// hasExited reports whether a pidfd is readable, which it becomes when its process has exited.
func hasExited(pidfd int) bool {
	n, err := unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, 0)
	return err == nil && n > 0
}

// Find returns the server's running process, or ErrNotRunning. It checks the previously found
// process first. It reads only /proc, so a stalled disk cannot block it. It is safe for concurrent
// use.
func (s *Server) Find() (Process, error) {
	if p := s.found.Load(); p != nil && p.Alive() {
		return *p, nil
	}
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return Process{}, fmt.Errorf("list processes to find the server: %w", err)
	}
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil {
			if p, ok := s.matchProcess(pid); ok {
				s.found.Store(&p)
				return p, nil
			}
		}
	}
	return Process{}, ErrNotRunning
}

// WhileWorking returns a context that ends when the server has neither computed nor used the disk
// for idleLimit. While the server is not running, the tools that prepare its data count instead.
// The caller must call cancel. It is safe for concurrent use.
func (s *Server) WhileWorking(ctx context.Context, idleLimit time.Duration) (_ context.Context, cancel func()) {
	return progress.WithStallLimit(ctx, idleLimit, progress.Processes(func() []int {
		if p, err := s.Find(); err == nil {
			return []int{p.Pid}
		}
		return progress.Children(os.Getpid())
	}))
}

// runWhileWorking runs the command that build returns and collects its output. It kills the command
// when that has been idle for idleLimit.
func runWhileWorking(
	ctx context.Context, idleLimit time.Duration, build func(context.Context) (*exec.Cmd, error),
) (output string, _ error) {
	var pid atomic.Int64
	ctx, cancel := progress.WithStallLimit(ctx, idleLimit,
		progress.Processes(func() []int { return []int{int(pid.Load())} }))
	defer cancel()
	cmd, err := build(ctx)
	if err != nil {
		return "", err
	}
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Start(); err != nil {
		return "", err
	}
	pid.Store(int64(cmd.Process.Pid))
	if err = cmd.Wait(); err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return out.String(), err
}

// matchProcess reports whether pid is this server. Its command line must name both a server binary
// and this server's option file, because backup tools use the same file. A wrapper script also
// matches, since it becomes the server under the same PID.
func (s *Server) matchProcess(pid int) (Process, bool) {
	start, ended, err := procStat(pid)
	if err != nil || ended {
		return Process{}, false
	}
	cmdline, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "cmdline"))
	if err != nil {
		return Process{}, false
	}
	want := []byte("--defaults-file=" + s.optionsFile())
	ours, isServer := false, false
	for arg := range bytes.SplitSeq(cmdline, []byte{0}) {
		program := filepath.Base(string(arg))
		ours = ours || bytes.Equal(arg, want)
		usualName := strings.HasPrefix(program, "mysqld") || strings.HasPrefix(program, "mariadbd")
		isServer = isServer || usualName || program == filepath.Base(s.Binary().Path)
	}
	return Process{Pid: pid, start: start}, ours && isServer
}

// procStat reads when a process was started (in clock ticks since boot), and whether it has ended
// with all of its threads.
func procStat(pid int) (start uint64, ended bool, err error) {
	b, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "stat"))
	if err != nil {
		return 0, false, err
	}
	return parseStat(string(b))
}

// parseStat extracts fields 3 (state), 20 (thread count) and 22 (start time) from /proc/PID/stat.
// The command name before them may contain any character, so fields are counted from the last
// parenthesis. A process is a zombie as soon as its main thread exits.
func parseStat(line string) (start uint64, ended bool, err error) {
	i := strings.LastIndexByte(line, ')')
	if i < 0 {
		return 0, false, errors.New("parse process stat: no command name")
	}
	f := strings.Fields(line[i+1:])
	if len(f) < 20 {
		return 0, false, fmt.Errorf("parse process stat: only %d fields", len(f))
	}
	threads, err := strconv.ParseUint(f[17], 10, 32)
	if err != nil {
		return 0, false, fmt.Errorf("parse process thread count: %w", err)
	}
	start, err = strconv.ParseUint(f[19], 10, 64)
	if err != nil {
		return 0, false, fmt.Errorf("parse process start time: %w", err)
	}
	return start, (f[0] == "Z" || f[0] == "X") && threads <= 1, nil
}

// removeStaleLock removes the socket lock file of a dead server. mysqld refuses to start while any
// process has the PID in that file.
func (s *Server) removeStaleLock() error {
	lock := s.Socket() + ".lock"
	b, err := os.ReadFile(lock)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read the socket's lock file: %w", err)
	}
	if pid, err := strconv.Atoi(strings.TrimSpace(string(b))); err == nil {
		if _, ok := s.matchProcess(pid); ok {
			return fmt.Errorf("process %d still holds the socket %s", pid, s.Socket())
		}
	}
	if err := os.Remove(lock); err != nil {
		return fmt.Errorf("remove the stale socket lock file: %w", err)
	}
	return nil
}
