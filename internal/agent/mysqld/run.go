package mysqld

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"syscall"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/base/retry"
)

const (
	// killTimeout is how long a process may take to exit after SIGKILL. It may be dumping core or
	// blocked on disk I/O.
	killTimeout = 10 * time.Second
	// handshakeTimeout bounds one attempt to read the handshake packet from the local socket.
	handshakeTimeout = 2 * time.Second
	pollInterval     = 10 * time.Millisecond
)

// Role is the role that a server will have after it starts. It determines how MariaDB performs
// crash recovery. A former primary that starts as a replica truncates from its binlog the
// transactions that the engine had not committed. A primary must keep them.
type Role int

// Roles of a starting server.
const (
	RoleReplica Role = iota
	RolePrimary
)

// StartOptions controls how a server starts. The zero value is safe: it starts a fenced replica.
type StartOptions struct {
	Role Role
	// KeepBinlog makes a former MariaDB primary commit its whole binlog although it starts as a
	// replica.
	KeepBinlog bool
	// Open starts the server writable. Use it only for disposable servers that have no agent.
	Open bool
}

// Start starts the server as a detached process unless it is already running, and waits until it
// responds or ctx is done. started reports whether this call launched it.
func (s *Server) Start(ctx context.Context, o StartOptions) (started bool, err error) {
	p, err := s.Find()
	switch {
	case err == nil:
		return false, s.waitResponding(ctx, p)
	case !errors.Is(err, ErrNotRunning):
		return false, err
	}
	if _, err := os.Stat(s.DataDir()); err != nil {
		return false, fmt.Errorf("start the server: it has no data directory: %w", err)
	}
	if err := os.MkdirAll(s.tmpDir(), 0o750); err != nil {
		return false, fmt.Errorf("create the server's temporary directory: %w", err)
	}
	if err := s.removeStaleLock(); err != nil {
		return false, err
	}
	cmd := exec.Command(s.Binary().Path, append([]string{"--defaults-file=" + s.optionsFile()}, s.startArgs(o)...)...)
	if err := s.useKeyring(ctx, cmd); err != nil {
		return false, fmt.Errorf("start the server: %w", err)
	}
	if err := s.writeOptions(); err != nil {
		return false, err
	}
	// The count rises before the launch, so that nothing verified for the previous process is
	// trusted for this one.
	s.starts.Add(1)
	p, err = s.launch(cmd, o)
	if err != nil {
		return false, err
	}
	if err := s.waitResponding(ctx, p); err != nil {
		return true, err
	}
	s.child.Load().respondedAt.Store(new(time.Now()))
	return true, nil
}

// launch runs the server in its own session, so that it outlives the agent and receives no signals
// from the agent's terminal or process group. While the agent runs it must reap the server, which
// would otherwise remain a zombie.
func (s *Server) launch(cmd *exec.Cmd, o StartOptions) (Process, error) {
	log, err := os.OpenFile(s.ErrorLog(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o640)
	if err != nil {
		return Process{}, fmt.Errorf("open the server's error log: %w", err)
	}
	defer log.Close()
	c := &child{start: s.Starts(), mayTruncate: s.mayTruncate(o), reaped: make(chan struct{})}
	if st, err := log.Stat(); err == nil {
		c.logOffset = st.Size()
	}
	cmd.Dir = s.cfg.Dir
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return Process{}, fmt.Errorf("start %s: %w", s.Binary().Path, err)
	}
	pid := cmd.Process.Pid
	// The start time is read before the process can be reaped and its PID reused.
	p, err := ProcessOf(pid)
	s.child.Store(c)
	go func() {
		_ = cmd.Wait() // the state has the exit status
		c.state = cmd.ProcessState
		c.exitedAt = time.Now()
		close(c.reaped)
	}()
	if err != nil {
		return Process{}, fmt.Errorf("%s exited immediately: %s", s.Binary().Path, s.LogTail(800))
	}
	return p, nil
}

// startArgs returns the options that vary per start and are therefore not in the option file.
// Unacknowledged rows may be visible right after crash recovery, so the server stays fenced until
// it has its role.
func (s *Server) startArgs(o StartOptions) []string {
	if o.Open {
		return nil
	}
	var args []string
	for _, option := range s.Binary().Flavor.FencedStart(s.mayTruncate(o)) {
		args = append(args, "--"+option)
	}
	return args
}

// mayTruncate reports whether crash recovery may remove uncommitted transactions from the binlog.
// A server that was already a replica may have acknowledged its last commits and purged them from
// its relay log, so it must not.
func (s *Server) mayTruncate(o StartOptions) bool {
	return o.Role == RoleReplica && !o.KeepBinlog && !s.IsMariaDBReplica()
}

// waitResponding waits until the server responds on its socket, the process exits or ctx is done.
func (s *Server) waitResponding(ctx context.Context, p Process) error {
	err := retry.Poll(ctx, pollInterval, func() (bool, error) {
		if !p.Alive() {
			return false, fmt.Errorf("the server exited during startup; its error log ends with: %s", s.LogTail(1200))
		}
		return s.Responds(ctx), nil
	})
	timedOut := errors.Is(err, context.DeadlineExceeded)
	stalled := errors.Is(err, context.Canceled) && errors.Is(context.Cause(ctx), progress.ErrTimeout)
	if timedOut || stalled {
		return fmt.Errorf("the server did not become ready in time; its error log ends with: %s: %w",
			s.LogTail(600), context.Cause(ctx))
	}
	return err
}

// Responds reports whether the server sends a handshake or an error packet, such as "too many
// connections", on the local socket. It does not log in.
func (s *Server) Responds(ctx context.Context) bool {
	d := net.Dialer{Timeout: handshakeTimeout}
	c, err := d.DialContext(ctx, "unix", s.Socket())
	if err != nil {
		return false
	}
	defer c.Close()
	if err := c.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return false
	}
	var head [5]byte
	n, err := c.Read(head[:])
	if err != nil || n != len(head) {
		return false
	}
	// The payload follows a header of four bytes.
	const protocolVersion, errorPacket = 10, 0xff
	return head[4] == protocolVersion || head[4] == errorPacket
}

// Terminate sends SIGTERM to the server without waiting for it to exit, or returns ErrNotRunning.
// The caller must disconnect clients first, because during shutdown the server may report success
// for commits that are waiting for a semi-sync ACK.
func (s *Server) Terminate() (Process, error) {
	p, err := s.Find()
	if err != nil {
		return p, err
	}
	s.terminated.Store(&p)
	return p, signal(p, syscall.SIGTERM)
}

// ShuttingDown reports whether the running server has been asked to shut down.
func (s *Server) ShuttingDown() bool {
	p := s.terminated.Load()
	return p != nil && p.Alive()
}

// Stop calls Terminate and waits for the server to exit. It kills the server if ctx is done first.
// killed reports whether this or a concurrent call killed it. Stopping a server that is not running
// succeeds.
func (s *Server) Stop(ctx context.Context) (killed bool, err error) {
	p, err := s.Terminate()
	if errors.Is(err, ErrNotRunning) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	if retry.Poll(ctx, pollInterval, func() (bool, error) { return !p.Alive(), nil }) != nil {
		err = s.kill(p)
	}
	last := s.killed.Load()
	return last != nil && *last == p, err
}

// Kill sends SIGKILL to the server and waits for the process to exit.
func (s *Server) Kill() error {
	p, err := s.Find()
	if errors.Is(err, ErrNotRunning) {
		return nil
	}
	if err != nil {
		return err
	}
	return s.kill(p)
}

// Abort sends SIGKILL to the server, if it is running, without waiting for the process to exit.
func (s *Server) Abort() error {
	p, err := s.Find()
	if errors.Is(err, ErrNotRunning) {
		return nil
	}
	if err == nil {
		err = signal(p, syscall.SIGKILL)
	}
	if err == nil {
		s.aborted.Store(&p)
	}
	return err
}

// Dying reports whether the process still exists after Abort. A stalled disk or the cgroup v1
// freezer can delay its exit indefinitely, but it executes no more server code.
func (s *Server) Dying() bool {
	p := s.aborted.Load()
	return p != nil && p.Alive()
}

func (s *Server) kill(p Process) error {
	if !p.Alive() {
		return nil
	}
	s.killed.Store(&p)
	if err := signal(p, syscall.SIGKILL); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), killTimeout)
	defer cancel()
	if err := retry.Poll(ctx, pollInterval, func() (bool, error) { return !p.Alive(), nil }); err != nil {
		return fmt.Errorf("server process %d did not exit after SIGKILL: %w", p.Pid, err)
	}
	return nil
}

func signal(p Process, sig syscall.Signal) error {
	// The PID may belong to another process by now.
	if !p.Alive() {
		return nil
	}
	err := syscall.Kill(p.Pid, sig)
	if err != nil && !errors.Is(err, syscall.ESRCH) {
		return fmt.Errorf("send %s to server process %d: %w", sig, p.Pid, err)
	}
	return nil
}
