package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// runAsCLI is the environment variable that makes the test binary act as the pelorus binary.
const runAsCLI = "PELORUS_TEST_RUN_AS_CLI"

func TestMain(m *testing.M) {
	if os.Getenv(runAsCLI) != "" {
		os.Exit(Main(os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
	}
	m.Run()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// fakeGateway records the statements it receives. Only the statement FAIL returns an error.
type fakeGateway struct {
	mu         sync.Mutex
	statements []string
}

// startGateway starts a fakeGateway and sets the environment of `pelorus sql`: the gateway's
// address and an empty home directory.
func startGateway(t *testing.T) *fakeGateway {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Setenv("PELORUS_GATEWAY", listener.Addr().String())
	t.Setenv("PELORUS_HISTFILE", "")
	t.Setenv("HOME", t.TempDir())
	g := new(fakeGateway)
	var wg sync.WaitGroup
	t.Cleanup(func() { listener.Close(); wg.Wait() })
	wg.Go(func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			g.serve(conn)
		}
	})
	return g
}

func (*fakeGateway) Account(string) (wire.Account, bool) { return wire.Account{}, true }

func (g *fakeGateway) serve(nc net.Conn) {
	login, conn, err := wire.ServerHandshake(wire.NewConn(nc, 1<<20), 1, &wire.ServerConfig{
		Version: "8.4.0", Caps: wire.ClientMySQL, Auth: g, HandshakeTimeout: time.Minute,
	})
	defer conn.Close()
	for err == nil {
		var command []byte
		if command, _, err = conn.ReadCommand(); err != nil || command[0] != wire.ComQuery {
			return
		}
		g.mu.Lock()
		g.statements = append(g.statements, string(command[1:]))
		g.mu.Unlock()
		response := wire.AppendOK(nil, wire.OK{}, login.Caps, false)
		if string(command[1:]) == "FAIL" {
			response = wire.AppendErr(nil, &wire.MySQLError{Errno: 1064, State: "42000", Message: "syntax error"})
		}
		err = errors.Join(conn.WritePacket(response), conn.Flush())
	}
}

// expect checks the statements received since the last call.
func (g *fakeGateway) expect(t *testing.T, want ...string) {
	t.Helper()
	g.mu.Lock()
	defer g.mu.Unlock()
	if !slices.Equal(g.statements, want) {
		t.Errorf("the gateway received %q, want %q", g.statements, want)
	}
	g.statements = nil
}

// sqlTerminal is a `pelorus sql` process on a pseudoterminal.
type sqlTerminal struct {
	t        *testing.T
	ctx      context.Context
	cmd      *exec.Cmd
	keyboard *os.File
	screen   *bufio.Reader
	tty      *os.File
	initial  unix.Termios
}

func startTerminal(t *testing.T, term string) *sqlTerminal {
	fd, err := unix.Open("/dev/ptmx", unix.O_RDWR|unix.O_NOCTTY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	must(t, err)
	ptmx := os.NewFile(uintptr(fd), "/dev/ptmx")
	t.Cleanup(func() { ptmx.Close() })
	must(t, ptmx.SetDeadline(time.Now().Add(2*time.Minute)))
	must(t, unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0))
	must(t, unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, &unix.Winsize{Row: 24, Col: 80}))
	number, err := unix.IoctlGetUint32(fd, unix.TIOCGPTN)
	must(t, err)
	tty, err := os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	must(t, err)
	t.Cleanup(func() { tty.Close() })

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, os.Args[0], "sql")
	cmd.Env = append(os.Environ(), runAsCLI+"=1", "TERM="+term)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = tty, tty, tty
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	s := &sqlTerminal{t: t, ctx: ctx, cmd: cmd, keyboard: ptmx, screen: bufio.NewReader(ptmx), tty: tty}
	s.initial = s.mode()
	must(t, cmd.Start())
	s.awaitOutput("pelorus> ")
	return s
}

func (s *sqlTerminal) mode() unix.Termios {
	mode, err := unix.IoctlGetTermios(int(s.tty.Fd()), unix.TCGETS)
	must(s.t, err)
	return *mode
}

func (s *sqlTerminal) awaitOutput(want string) {
	s.t.Helper()
	for got := ""; !strings.HasSuffix(got, want); {
		r, _, err := s.screen.ReadRune()
		if err != nil {
			s.t.Fatalf("wait for %q after %q: %v", want, got, err)
		}
		got += string(r)
	}
}

// awaitEditor waits until the editor reads Ctrl-C as a key, which begins just after its prompt.
func (s *sqlTerminal) awaitEditor() {
	must(s.t, retry.Poll(s.ctx, time.Millisecond, func() (bool, error) { return s.mode().Lflag&unix.ISIG == 0, nil }))
}

func (s *sqlTerminal) press(keys string) {
	_, err := s.keyboard.WriteString(keys)
	must(s.t, err)
}

// enter types keys into the editor and waits for the output and the prompt that follows it.
func (s *sqlTerminal) enter(keys, output string) {
	s.t.Helper()
	s.awaitEditor()
	s.press(keys)
	s.awaitOutput(output)
	s.awaitOutput("> ")
}

// expectExit checks the exit code and that the process restored the terminal.
func (s *sqlTerminal) expectExit(want int) {
	s.t.Helper()
	err := s.cmd.Wait()
	if s.cmd.ProcessState.ExitCode() != want {
		s.t.Errorf("the process ended with %v, want exit code %d", err, want)
	}
	if mode := s.mode(); mode != s.initial {
		s.t.Errorf("the terminal mode is %+v, want %+v", mode, s.initial)
	}
}

const (
	keyUp, keyLeft      = "\x1b[A", "\x1b[D"
	ctrlC, ctrlD, ctrlR = "\x03", "\x04", "\x12"
)

func TestSQLEditor(t *testing.T) {
	g := startGateway(t)
	s := startTerminal(t, "xterm")
	s.enter("DO 13;"+keyLeft+keyLeft+"2\r", "affected")
	g.expect(t, "DO 123")

	s.enter("DO\t4 -- note\r+ 5;\r", "affected")
	s.enter(keyUp+"\r", "affected")
	g.expect(t, "DO\t4 -- note\n+ 5", "DO 4 + 5")

	s.enter("DELETE FROM t\r", "\n")
	s.enter("WHERE"+ctrlC, "^C")
	s.enter("FAIL;\r", "syntax error")
	s.enter("SET PASSWORD =\r'secret';\r", "affected")
	s.enter("DELETE FROM t\r", "\n")
	s.press(ctrlD)
	s.expectExit(exitOK)
	g.expect(t, "FAIL", "SET PASSWORD =\n'secret'")

	history, err := os.ReadFile(filepath.Join(os.Getenv("HOME"), ".pelorus_history"))
	if want := "DO 123;\nDO 4 + 5;\nFAIL;\n"; err != nil || string(history) != want {
		t.Fatalf("history %q, %v; want %q", history, err, want)
	}

	s = startTerminal(t, "xterm")
	s.enter(ctrlR+"12\r", "affected")
	g.expect(t, "DO 123")
	s.awaitEditor()
	must(t, s.cmd.Process.Signal(syscall.SIGTERM))
	s.expectExit(exitFailed)
}

func TestSQLWithoutEditor(t *testing.T) {
	g := startGateway(t)
	const ok = "0 rows affected\n"
	for _, c := range []struct {
		in   string
		args []string
		code int
		out  string
		sent []string
	}{
		{"DO\n1;\nDO 2", []string{"sql"}, exitOK, ok + ok, []string{"DO\n1", "DO 2"}},
		{"FAIL;\nDO 1;\n", []string{"sql"}, exitFailed, "", []string{"FAIL"}},
		{"DO 3;\n", []string{"sql", "-e", "DO 1; DO 2"}, exitOK, ok + ok, []string{"DO 1", "DO 2"}},
	} {
		if code, out, errOut := run(t, c.in, c.args...); code != c.code || out != c.out {
			t.Errorf("%q with input %q: exit code %d, stdout %q, stderr %q", c.args, c.in, code, out, errOut)
		}
		g.expect(t, c.sent...)
	}

	s := startTerminal(t, "dumb")
	s.press("FAIL;\rDO 1;\r" + ctrlD)
	s.expectExit(exitOK)
	g.expect(t, "FAIL", "DO 1")

	if _, err := os.Stat(historyPath()); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got %v, want no history file", err)
	}
}
