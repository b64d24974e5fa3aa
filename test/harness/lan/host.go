package lan

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// commandTimeout limits the mount command in MountDisk.
const commandTimeout = 10 * time.Second

// Host has its own network, PID and mount namespaces. It shares the machine's files.
type Host struct {
	lan   *Lan
	name  string
	octet byte
	// initCmd is PID 1 of the host; all other processes die with it. It exits when initStdin is
	// closed.
	initCmd   *exec.Cmd
	initStdin io.Closer
	// net, pids and mounts are the host's namespaces. pidsName identifies the PID namespace and is
	// used to find the host's processes.
	net, pids, mounts *os.File
	pidsName          string
	tun               *os.File
	off               sync.Once
}

// Name returns the host's name.
func (h *Host) Name() string { return h.name }

// Addr returns the address at which other hosts reach this one.
func (h *Host) Addr() netip.Addr { return address(h.octet) }

// initScript mounts the host's /proc, reports readiness, and runs until its standard input is
// closed. It ignores SIGCHLD so that the kernel reaps orphaned processes.
const initScript = "mount -t proc proc /proc && trap '' CHLD && echo up && exec cat > /dev/null"

// Host adds a host.
func (l *Lan) Host(name string) *Host {
	l.t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.hosts) == maxHosts {
		l.t.Fatalf("a network has at most %d hosts", maxHosts)
	}
	h := &Host{lan: l, name: name, octet: byte(len(l.hosts) + 1)}
	if err := h.powerOn(); err != nil {
		l.t.Fatalf("create host %s: %v", name, err)
	}
	l.hosts = append(l.hosts, h)
	if h.tun != nil {
		l.done.Go(h.forwardPackets)
	}
	return h
}

func (h *Host) powerOn() error {
	initCmd, stdin, err := startInit()
	if err != nil {
		return err
	}
	h.initCmd, h.initStdin = initCmd, stdin
	for _, ns := range []struct {
		name string
		file **os.File
	}{{"net", &h.net}, {"pid", &h.pids}, {"mnt", &h.mounts}} {
		if *ns.file, err = os.Open(fmt.Sprintf("/proc/%d/ns/%s", initCmd.Process.Pid, ns.name)); err != nil {
			return errors.Join(fmt.Errorf("open a namespace: %w", err), h.close())
		}
	}
	if h.pidsName, err = os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", initCmd.Process.Pid)); err != nil {
		return errors.Join(fmt.Errorf("read the name of a namespace: %w", err), h.close())
	}
	if err = h.connect(); err != nil {
		return errors.Join(err, h.close())
	}
	return nil
}

// connect assigns the host's address, either on its own TUN device or in the first host's network
// namespace.
func (h *Host) connect() (err error) {
	if !h.lan.sharedNetwork {
		return h.inNetNS(func() (err error) { h.tun, err = openTun(h.Addr()); return err })
	}
	if len(h.lan.hosts) > 0 {
		own := h.net
		if h.net, err = os.Open(fmt.Sprintf("/proc/%d/ns/net", h.lan.hosts[0].initCmd.Process.Pid)); err != nil {
			h.net = own
			return fmt.Errorf("open the network of the first host: %w", err)
		}
		if err := own.Close(); err != nil {
			return err
		}
	}
	return h.inNetNS(func() error { return addLoopbackAddr(h.octet) })
}

// close kills all processes of the host and closes its files.
func (h *Host) close() error {
	err := killInit(h.initCmd, h.initStdin)
	for _, f := range []*os.File{h.net, h.pids, h.mounts, h.tun} {
		if f != nil {
			err = errors.Join(err, f.Close())
		}
	}
	return err
}

// startInit starts an init process in new namespaces and waits until it has mounted /proc.
func startInit() (*exec.Cmd, io.Closer, error) {
	cmd := exec.Command("sh", "-c", initScript)
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWPID, Unshareflags: syscall.CLONE_NEWNS, Setsid: true,
	}
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, nil, err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, nil, err
	}
	var stderr strings.Builder
	cmd.Stderr = &stderr
	if err := cmd.Start(); err != nil {
		return nil, nil, fmt.Errorf("create namespaces: %w", err)
	}
	if line, err := bufio.NewReader(stdout).ReadString('\n'); line != "up\n" {
		return nil, nil, errors.Join(fmt.Errorf("mount /proc: %w", err), killInit(cmd, stdin),
			errors.New(stderr.String()))
	}
	return cmd, stdin, nil
}

// killInit kills an init process, and thereby all processes of its host.
func killInit(initCmd *exec.Cmd, stdin io.Closer) error {
	err := errors.Join(stdin.Close(), initCmd.Process.Kill())
	_ = initCmd.Wait() // killed, so the exit status is irrelevant
	return err
}

// checkSupported returns an error if hosts cannot be created on this machine.
func checkSupported() error {
	if _, err := os.Stat(tunDevice); err != nil {
		return fmt.Errorf("the kernel has no TUN devices: %w", err)
	}
	cmd, stdin, err := startInit()
	if err != nil {
		return err
	}
	return killInit(cmd, stdin)
}

// PowerOff kills all processes of the host at once, like a power failure. The host cannot be
// restarted. Further calls do nothing.
func (h *Host) PowerOff() {
	h.off.Do(func() {
		if err := h.close(); err != nil {
			h.lan.t.Errorf("power off host %s: %v", h.name, err)
		}
	})
}

// forwardPackets routes the host's outgoing packets until its TUN device is closed.
func (h *Host) forwardPackets() {
	packet := make([]byte, mtu+1)
	for {
		n, err := h.tun.Read(packet)
		if err != nil {
			return
		}
		h.lan.route(h, packet[:n])
	}
}

// receive delivers a packet to the host. The packet is dropped if the write fails.
func (h *Host) receive(packet []byte) { _, _ = h.tun.Write(packet) }

// inNetNS calls f on a thread in the host's network namespace. Sockets and devices that f creates
// stay in that namespace.
func (h *Host) inNetNS(f func() error) error {
	errs := make(chan error, 1)
	go func() { errs <- h.enterNetNS(f) }()
	return <-errs
}

// enterNetNS needs a dedicated goroutine. If the thread cannot return to its original namespace, it
// must exit with that goroutine.
func (h *Host) enterNetNS(f func() error) error {
	runtime.LockOSThread()
	originalNS, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		runtime.UnlockOSThread()
		return fmt.Errorf("find this thread's network: %w", err)
	}
	defer originalNS.Close()
	if err := unix.Setns(int(h.net.Fd()), unix.CLONE_NEWNET); err != nil {
		runtime.UnlockOSThread()
		return fmt.Errorf("enter the network of %s: %w", h.name, err)
	}
	err = f()
	if restoreErr := unix.Setns(int(originalNS.Fd()), unix.CLONE_NEWNET); restoreErr != nil {
		// Still locked, so the thread exits.
		return errors.Join(err, fmt.Errorf("leave the network of %s: %w", h.name, restoreErr))
	}
	runtime.UnlockOSThread()
	return err
}

// Dial connects from this host to addr, which must be IP:PORT.
func (h *Host) Dial(ctx context.Context, addr string) (conn net.Conn, err error) {
	if _, err := netip.ParseAddrPort(addr); err != nil {
		return nil, fmt.Errorf("dial from %s: %w", h.name, err)
	}
	err = h.inNetNS(func() error {
		var d net.Dialer
		conn, err = d.DialContext(ctx, "tcp4", addr)
		return err
	})
	return conn, err
}

// Start starts a command on this host. cmd.Process is the command itself, not a wrapper. The
// default working directory is /.
func (h *Host) Start(cmd *exec.Cmd) error {
	errs := make(chan error, 1)
	go func() {
		// Never unlock: the thread changes namespaces, so it must exit with this goroutine instead
		// of being reused.
		runtime.LockOSThread()
		errs <- h.startInNamespaces(cmd)
	}()
	return <-errs
}

func (h *Host) startInNamespaces(cmd *exec.Cmd) error {
	if err := unix.Unshare(unix.CLONE_FS); err != nil { // a thread cannot change a root that it shares
		return fmt.Errorf("unshare filesystem attributes: %w", err)
	}
	for _, ns := range []struct {
		file *os.File
		kind int
	}{{h.net, unix.CLONE_NEWNET}, {h.pids, unix.CLONE_NEWPID}, {h.mounts, unix.CLONE_NEWNS}} {
		if err := unix.Setns(int(ns.file.Fd()), ns.kind); err != nil {
			return fmt.Errorf("enter %s: %w", h.name, err)
		}
	}
	return cmd.Start()
}

// Run starts a command on this host and waits for it to exit.
func (h *Host) Run(cmd *exec.Cmd) error {
	if err := h.Start(cmd); err != nil {
		return err
	}
	return cmd.Wait()
}

// Process is a process running on a host.
type Process struct {
	// Pid is the PID in the machine's namespace, not the host's.
	Pid  int
	Args []string
}

// Processes returns all processes of the host except init.
func (h *Host) Processes() ([]Process, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, fmt.Errorf("list the processes of %s: %w", h.name, err)
	}
	var out []Process
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil || pid == h.initCmd.Process.Pid {
			continue
		}
		proc := filepath.Join("/proc", e.Name())
		if ns, err := os.Readlink(filepath.Join(proc, "ns/pid")); err != nil || ns != h.pidsName {
			continue // on another host, or exited
		}
		cmdline, err := os.ReadFile(filepath.Join(proc, "cmdline"))
		if err != nil || len(cmdline) == 0 {
			continue // exited, or a zombie
		}
		out = append(out, Process{Pid: pid, Args: strings.Split(strings.TrimSuffix(string(cmdline), "\x00"), "\x00")})
	}
	return out, nil
}

// Path returns the path through which the test can access a file in the host's mount namespace.
func (h *Host) Path(file string) string {
	return filepath.Join("/proc", strconv.Itoa(h.initCmd.Process.Pid), "root", file)
}

// MountDisk mounts a tmpfs of the given size on an empty directory. It is removed with the host.
func (h *Host) MountDisk(dir string, bytes int64) {
	h.lan.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	if err := h.Run(exec.CommandContext(ctx, "mount", "-t", "tmpfs", "-o", fmt.Sprintf("size=%d", bytes), "disk",
		dir)); err != nil {
		h.lan.t.Fatalf("mount a disk on %s: %v", h.name, err)
	}
}
