package lan

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// serveEcho runs an echo server on port 1 of a host.
func serveEcho(t *testing.T, h *Host) {
	t.Helper()
	var l net.Listener
	err := h.inNetNS(func() (err error) {
		l, err = net.Listen("tcp4", netip.AddrPortFrom(h.Addr(), 1).String())
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() { _, _ = io.Copy(c, c); c.Close() }()
		}
	}()
}

// echo connects to a host's echo server and completes one round trip within limit. It returns the
// elapsed time.
func echo(from, to *Host, limit time.Duration) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	began := time.Now()
	c, err := from.Dial(ctx, netip.AddrPortFrom(to.Addr(), 1).String())
	if err != nil {
		return 0, err
	}
	defer c.Close()
	if err := c.SetDeadline(began.Add(limit)); err != nil {
		return 0, err
	}
	if _, err := c.Write([]byte("ping")); err != nil {
		return 0, err
	}
	buf := make([]byte, 4)
	if _, err := io.ReadFull(c, buf); err != nil {
		return 0, err
	}
	if string(buf) != "ping" {
		return 0, fmt.Errorf("unexpected echo %q", buf)
	}
	return time.Since(began), nil
}

const (
	longTimeout  = time.Minute
	shortTimeout = 300 * time.Millisecond
)

func TestLinkFaults(t *testing.T) {
	l := New(t)
	a, b, c := l.Host("a"), l.Host("b"), l.Host("c")
	for _, h := range []*Host{a, b, c} {
		serveEcho(t, h)
	}
	reaches := func(from, to *Host, want bool) time.Duration {
		t.Helper()
		limit := longTimeout
		if !want {
			limit = shortTimeout
		}
		took, err := echo(from, to, limit)
		if want != (err == nil) {
			t.Errorf("%s to %s: %v, want an answer: %v", from.Name(), to.Name(), err, want)
		}
		return took
	}
	reaches(a, b, true)
	reaches(a, a, true)

	l.Between([]*Host{a}, l.Others(a), Link{Down: true})
	reaches(a, b, false)
	reaches(c, a, false)
	reaches(b, c, true)
	reaches(a, a, true)
	l.ResetLinks()
	reaches(a, b, true)

	l.Set(b, a, Link{BlockedPorts: []uint16{2, 1}})
	reaches(b, a, false)
	reaches(a, b, true)
	l.Set(b, a, Link{BlockedPorts: []uint16{2}})
	reaches(b, a, true)

	const slow = 50 * time.Millisecond
	l.Set(a, b, Link{Delay: slow})
	if took := reaches(b, a, true); took < slow { // a lower bound, which load cannot violate
		t.Errorf("a response over a slow link took only %v", took)
	}
	l.Set(a, b, Link{Loss: 1})
	reaches(a, b, false)
	l.Set(a, b, Link{Loss: 0.2})
	// The TCP retransmission timeout doubles each time, so five consecutive losses take half a
	// minute.
	if _, err := echo(a, b, 5*time.Minute); err != nil {
		t.Errorf("a to b, with packets lost: %v", err)
	}
}

// TestOneWayPartition uses UDP, which needs no packets in the opposite direction.
func TestOneWayPartition(t *testing.T) {
	l := New(t)
	a, b := l.Host("a"), l.Host("b")
	l.Set(a, b, Link{Down: true})
	var atA, atB net.PacketConn
	for _, x := range []struct {
		host *Host
		conn *net.PacketConn
	}{{a, &atA}, {b, &atB}} {
		err := x.host.inNetNS(func() (err error) {
			*x.conn, err = net.ListenPacket("udp4", netip.AddrPortFrom(x.host.Addr(), 2).String())
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		defer (*x.conn).Close()
	}
	for _, x := range []struct {
		from, to net.PacketConn
		want     bool
	}{{atA, atB, false}, {atB, atA, true}} {
		if _, err := x.from.WriteTo([]byte("ping"), x.to.LocalAddr()); err != nil {
			t.Fatal(err)
		}
		limit := longTimeout
		if !x.want {
			limit = shortTimeout
		}
		if err := x.to.SetReadDeadline(time.Now().Add(limit)); err != nil {
			t.Fatal(err)
		}
		if _, _, err := x.to.ReadFrom(make([]byte, 10)); (err == nil) != x.want {
			t.Errorf("%v to %v: %v, want it to arrive: %v", x.from.LocalAddr(), x.to.LocalAddr(), err, x.want)
		}
	}
}

// TestSharedNetwork checks that hosts on a shared network reach each other at their own addresses,
// even without the first host, and have separate processes.
func TestSharedNetwork(t *testing.T) {
	l := NewShared(t)
	a, b, c := l.Host("a"), l.Host("b"), l.Host("c")
	serveEcho(t, b)
	for _, from := range []*Host{a, c} {
		if _, err := echo(from, b, longTimeout); err != nil {
			t.Errorf("%s to b: %v", from.Name(), err)
		}
		if _, err := echo(b, from, shortTimeout); err == nil {
			t.Errorf("the listener on b accepted a connection for %s", from.Name())
		}
	}
	sleep := exec.Command("sleep", "1000")
	if err := b.Start(sleep); err != nil {
		t.Fatal(err)
	}
	go func() { _ = sleep.Wait() }() // powering off the host waits until the process is reaped
	awaitOnlyProcess(t, b, "sleep 1000")
	a.PowerOff()
	if _, err := echo(c, b, longTimeout); err != nil {
		t.Errorf("the network stopped working without its first host: %v", err)
	}
	if list, err := c.Processes(); err != nil || len(list) != 0 {
		t.Errorf("the processes of c are %v, %v", list, err)
	}
	if list, err := b.Processes(); err != nil || len(list) != 1 {
		t.Errorf("the processes of b are %v, %v", list, err)
	}
}

// awaitOnlyProcess waits until command is the only process of h. Start returns in the middle of
// exec, when the kernel has closed the child's descriptors but has not yet set its command line.
func awaitOnlyProcess(t *testing.T, h *Host, command string) Process {
	t.Helper()
	limit := time.After(longTimeout)
	for {
		list, err := h.Processes()
		if err == nil && len(list) == 1 && strings.Join(list[0].Args, " ") == command {
			return list[0]
		}
		select {
		case <-limit:
			t.Fatalf("the processes of %s are %v, %v; want only %q", h.Name(), list, err, command)
		case <-time.After(10 * time.Millisecond):
		}
	}
}

func TestHost(t *testing.T) {
	l := New(t)
	h := l.Host("h")
	dir := t.TempDir()
	h.MountDisk(dir, 1<<20)
	var out strings.Builder
	cmd := exec.Command("sh", "-c", "echo $$; echo here > "+filepath.Join(dir, "file"))
	cmd.Stdout = &out
	if err := h.Run(cmd); err != nil {
		t.Fatal(err)
	}
	if pid := strings.TrimSpace(out.String()); len(pid) > 2 {
		t.Errorf("a command's pid on a new host is %s", pid)
	}
	if b, err := os.ReadFile(h.Path(filepath.Join(dir, "file"))); err != nil || string(b) != "here\n" {
		t.Errorf("the file on the host's disk has %q: %v", b, err)
	}
	if _, err := os.Stat(filepath.Join(dir, "file")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the host's disk is visible outside the host: %v", err)
	}
	if err := os.WriteFile(h.Path(filepath.Join(dir, "large")), make([]byte, 2<<20), 0o600); err == nil {
		t.Error("the disk accepted more data than its size")
	}

	// An orphaned background process must die with its host.
	if err := h.Run(exec.Command("sh", "-c", "sleep 1000 > /dev/null 2>&1 &")); err != nil {
		t.Fatal(err)
	}
	orphan := awaitOnlyProcess(t, h, "sleep 1000")
	// A paused process must die too.
	paused := exec.Command("sleep", "1000")
	if err := h.Start(paused); err != nil {
		t.Fatal(err)
	}
	if err := paused.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- paused.Wait() }()
	h.PowerOff()
	if err := <-ended; err == nil {
		t.Error("a process exited successfully although its host was powered off")
	}
	if _, err := os.Stat(fmt.Sprintf("/proc/%d", orphan.Pid)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a process has survived its host: %v", err)
	}
	h.PowerOff()
}

// crashChildEnv instructs the test binary to create a host, print its PIDs, and wait to be killed.
const crashChildEnv = "PELORUS_LAN_CRASHES"

// TestCrash kills a test process and checks that no process of its hosts survives.
func TestCrash(t *testing.T) {
	if os.Getenv(crashChildEnv) != "" {
		h := New(t).Host("h")
		if err := h.Run(exec.Command("sh", "-c", "sleep 1000 > /dev/null 2>&1 &")); err != nil {
			t.Fatal(err)
		}
		list, err := h.Processes()
		for end := time.Now().Add(longTimeout); err == nil && len(list) != 1 && time.Now().Before(end); {
			// The parent shell may still be exiting.
			list, err = h.Processes()
		}
		if err != nil || len(list) != 1 {
			t.Fatalf("%v: %v", list, err)
		}
		fmt.Println("pids", list[0].Pid, h.initCmd.Process.Pid)
		select {}
	}
	New(t) // skips the test if namespaces are unavailable
	cmd := exec.Command(os.Args[0], "-test.run=^TestCrash$")
	cmd.Env = append(os.Environ(), crashChildEnv+"=1")
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var pids [2]int
	if n, err := fmt.Fscanf(out, "pids %d %d\n", &pids[0], &pids[1]); n != 2 {
		t.Errorf("the child process did not start: %v", err)
	}
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait() // killed, so the exit status is irrelevant
	deadline := time.Now().Add(longTimeout)
	for _, pid := range pids {
		for gone := false; !gone; {
			_, err := os.Stat(fmt.Sprintf("/proc/%d", pid))
			gone = errors.Is(err, os.ErrNotExist)
			if !gone && time.Now().After(deadline) {
				t.Fatalf("process %d of a host is left after the crash of the test", pid)
			}
		}
	}
}
