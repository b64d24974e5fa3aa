package process

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/base/retry"
)

const (
	logTailBytes = 2 << 10
	// A started process is looked for every appearInterval, for at most appearTimeout.
	appearInterval = 2 * time.Millisecond
	appearTimeout  = 2 * time.Second
)

// Command describes a process to start.
type Command struct {
	Name string
	// Binary is the path of pelorus. The default is the running binary.
	Binary string
	// Args begins with the command, as provider.Args does. Env is added to the caller's
	// environment.
	Args, Env []string
}

// Child is a process that the caller has started.
type Child struct {
	Pid int
	// Exited is closed when the process has exited.
	Exited <-chan struct{}
}

// Alive reports whether the process has not yet exited.
func (c Child) Alive() bool {
	select {
	case <-c.Exited:
		return false
	default:
		return true
	}
}

// Start starts a process that outlives the caller, and appends its output to its log.
func (g Group) Start(c Command) (_ Child, err error) {
	if c.Binary == "" {
		if c.Binary, err = os.Executable(); err != nil {
			return Child{}, fmt.Errorf("locate the pelorus binary: %w", err)
		}
	}
	if err := os.Mkdir(filepath.Join(g.Dir, LogsDir), 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return Child{}, fmt.Errorf("create the log directory: %w", err)
	}
	logFile, err := os.OpenFile(g.Log(c.Name), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return Child{}, fmt.Errorf("open the log of %s: %w", c.Name, err)
	}
	defer logFile.Close()
	cmd := exec.Command(c.Binary, c.Args...)
	cmd.Env = append(append(os.Environ(), c.Env...), tagVariable+"="+g.Dir+":"+c.Name)
	cmd.Stdout, cmd.Stderr = logFile, logFile
	cmd.Dir = g.Dir
	// Use a new session so that Ctrl-C in the terminal does not reach the process.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Credential: g.User}
	if err := cmd.Start(); err != nil {
		return Child{}, fmt.Errorf("start %s: %w", c.Name, err)
	}
	exited := make(chan struct{})
	child := Child{Pid: cmd.Process.Pid, Exited: exited}
	go func() {
		defer close(exited)
		_ = cmd.Wait() // reap the child; its log shows why it exited
	}()
	// The kernel publishes the command line shortly after exec, and a wrapper script has another
	// one. Until then, Find would take the process for dead. A slower wrapper is not an error.
	ctx, cancel := context.WithTimeout(context.Background(), appearTimeout)
	defer cancel()
	_ = retry.Poll(ctx, appearInterval, func() (bool, error) {
		return !child.Alive() || g.Identify(child.Pid) == c.Name, nil
	})
	return child, nil
}

// Replace starts a gateway, waits until it listens on port, and then stops its predecessors, so
// that no client is refused. All of them need --reuse-port. If the successor does not come up, the
// predecessors keep running.
func (g Group) Replace(ctx context.Context, c Command, port int) (Child, error) {
	predecessors, err := g.PIDs(c.Name)
	if err != nil {
		return Child{}, err
	}
	successor, err := g.Start(c)
	if err != nil || len(predecessors) == 0 {
		return successor, err
	}
	wait := progress.Wait{What: "the successor of " + c.Name + " listens", StallLimit: DataStallLimit, Report: g.Report}
	err = wait.Until(ctx, func(context.Context) error {
		if !successor.Alive() {
			return progress.Fatal(g.ExitError(c.Name))
		}
		if listenerAmong(strconv.Itoa(successor.Pid), port) == 0 {
			return errors.New("it is starting")
		}
		return nil
	})
	if err != nil {
		return Child{}, errors.Join(err, g.Stop(context.WithoutCancel(ctx), c.Name, successor.Pid, StallLimit))
	}
	for _, pid := range predecessors {
		// A draining gateway is idle while it waits for statements, and limits that wait itself.
		if err := g.Stop(ctx, c.Name, pid, DataStallLimit); err != nil {
			return Child{}, err
		}
	}
	return successor, nil
}

// Log returns the path of a process's log.
func (g Group) Log(name string) string { return filepath.Join(g.Dir, LogsDir, name+".log") }

// ExitError describes a process that has exited unexpectedly, with the end of its log.
func (g Group) ExitError(name string) error {
	return fmt.Errorf("%s has exited; the last lines of its log %s are:\n%s", name, g.Log(name), g.Tail(name))
}

// Tail returns the end of a process's log, or "" if that cannot be read.
func (g Group) Tail(name string) string {
	f, err := os.Open(g.Log(name))
	if err != nil {
		return ""
	}
	defer f.Close()
	_, _ = f.Seek(-logTailBytes, io.SeekEnd) // fails for a shorter log, which is then read whole
	tail, _ := io.ReadAll(io.LimitReader(f, logTailBytes))
	// The cut can split a character, and a protobuf string must be valid.
	return strings.TrimSpace(strings.ToValidUTF8(string(tail), ""))
}
