package devcluster

import (
	"bytes"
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

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/progress"
)

// tagVariable is the environment variable that marks each started process, with the value
// DIRECTORY:NAME. It stays readable in /proc while the process lives, so processes are identified
// without relying on PIDs, which can be reused. MySQL servers inherit it from their agents, so the
// role on the command line must match as well.
const tagVariable = "PELORUS_LOCAL"

const (
	// termStallLimit is how long a role may be idle after SIGTERM before it is killed. Servers and
	// etcd have data to flush, and get stallLimit. killTimeout is the limit after SIGKILL.
	termStallLimit = 10 * time.Second
	killTimeout    = 10 * time.Second
	logTailBytes   = 2 << 10
)

// pidMap maps the names of a cluster's running processes to their PIDs. MySQL servers are named
// "mysqld-ALIAS".
type pidMap map[string]int

// findProcesses scans /proc for the cluster's running processes.
func (d *directory) findProcesses() (pidMap, error) { return findProcesses(d.path) }

func findProcesses(dir string) (pidMap, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, fmt.Errorf("list the cluster's processes: %w", err)
	}
	out := pidMap{}
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil {
			if name := identify(pid, dir); name != "" {
				out[name] = pid
			}
		}
	}
	return out, nil
}

// identify returns the name of the process in the cluster at dir, or "" if pid does not belong to
// it.
func identify(pid int, dir string) string {
	proc := filepath.Join("/proc", strconv.Itoa(pid))
	cmdline, err := os.ReadFile(filepath.Join(proc, "cmdline"))
	if err != nil || len(cmdline) == 0 { // exited, a zombie, or a kernel thread
		return ""
	}
	args := bytes.Split(bytes.TrimSuffix(cmdline, []byte{0}), []byte{0})
	if alias := serverOf(args, dir); alias != "" {
		return RoleMysqld + "-" + alias
	}
	environ, err := os.ReadFile(filepath.Join(proc, "environ"))
	if err != nil {
		return ""
	}
	tag := []byte(tagVariable + "=" + dir + ":")
	for _, v := range bytes.Split(environ, []byte{0}) {
		if name, ok := bytes.CutPrefix(v, tag); ok && len(args) > 1 && roleOf(string(name)) == string(args[1]) {
			return string(name)
		}
	}
	return ""
}

// clusterOf returns the cluster directory and name of a process, or empty strings if it belongs to
// no cluster.
func clusterOf(pid int) (dir, name string) {
	environ, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "environ"))
	if err != nil {
		return "", ""
	}
	for _, v := range bytes.Split(environ, []byte{0}) {
		if tag, ok := bytes.CutPrefix(v, []byte(tagVariable+"=")); ok {
			dir := string(tag[:max(0, bytes.LastIndexByte(tag, ':'))])
			return dir, identify(pid, dir)
		}
	}
	return "", ""
}

// serverOf returns the alias of the tablet whose server has this command line, or "". It matches
// mysqld or mariadbd, possibly run through a dynamic loader, with an option file or data directory
// under the tablet's directory.
func serverOf(args [][]byte, dir string) string {
	server := false
	for _, a := range args {
		switch base := filepath.Base(string(a)); base {
		case "mysqld", "mariadbd", "mysqld-debug":
			server = true
		}
		for _, option := range []string{"--defaults-file=", "--datadir="} {
			rest, ok := bytes.CutPrefix(a, []byte(option+filepath.Join(dir, tabletsDir)+"/"))
			if ok && server {
				alias, path, _ := strings.Cut(string(rest), "/")
				// A scratch server runs beside the tablet's own, so it needs another name.
				if strings.Contains(path, "/"+mysqld.ScratchDir+"/") {
					alias += "-" + mysqld.ScratchDir
				}
				return alias
			}
		}
	}
	return ""
}

// roleOf returns the part of a process name before the first hyphen.
func roleOf(name string) string {
	role, _, _ := strings.Cut(name, "-")
	return role
}

// start starts a detached process and appends its output to its log file. The returned channel is
// closed when the process exits.
func (d *directory) start(p *process, args []string) (exited <-chan struct{}, err error) {
	bin := p.Binary
	if bin == "" {
		if bin, err = os.Executable(); err != nil {
			return nil, fmt.Errorf("locate the pelorus binary: %w", err)
		}
	}
	logFile, err := os.OpenFile(d.log(p), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open the log of %s: %w", p.Name, err)
	}
	defer logFile.Close()
	cmd := exec.Command(bin, append([]string{p.Role}, args...)...)
	cmd.Env = append(append(os.Environ(), tagVariable+"="+d.path+":"+p.Name), d.environment(p)...)
	cmd.Stdout, cmd.Stderr = logFile, logFile
	cmd.Dir = d.path
	// Use a new session so that Ctrl-C in the terminal does not reach the process.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", p.Name, err)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = cmd.Wait() // reap the child; its log shows why it exited
	}()
	return done, nil
}

// signal sends sig to pid if that is still the named process, and otherwise does nothing.
// FindProcess returns a pidfd, which stays bound to one process. Identifying the process after
// taking the handle therefore rules out PID reuse.
func (d *directory) signal(name string, pid int, sig syscall.Signal) error {
	h, err := os.FindProcess(pid)
	if err != nil {
		return nil // already exited
	}
	defer func() { _ = h.Release() }() // frees the handle only
	if identify(pid, d.path) != name {
		return nil
	}
	if err := h.Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("signal %s (pid %d): %w", name, pid, err)
	}
	return nil
}

// stop sends SIGTERM to a process and waits until it has exited. It kills the process only if that
// has been idle for idleLimit, and never because ctx has ended. When it returns nil, the process's
// ports are free. It cannot wait with identify, which stops matching earlier, as soon as the
// process's memory is released.
func (d *directory) stop(
	ctx context.Context, name string, pid int, idleLimit time.Duration, report func(string),
) error {
	p, err := mysqld.ProcessOf(pid)
	if err != nil || identify(pid, d.path) != name {
		return nil // already exited
	}
	if err := d.signal(name, pid, syscall.SIGTERM); err != nil {
		return err
	}
	exit := progress.Wait{
		What: name + " has exited", StallLimit: idleLimit, Report: report,
		Sensor: progress.Processes(func() []int { return []int{pid} }),
	}
	if err := exit.Until(ctx, p.Wait); err == nil || ctx.Err() != nil {
		return err
	}
	report(fmt.Sprintf("%s has made no progress for %s and is killed", name, idleLimit))
	if err := d.signal(name, pid, syscall.SIGKILL); err != nil {
		return err
	}
	exit.StallLimit = killTimeout
	return exit.Until(ctx, p.Wait)
}

// tail returns the end of a process's log, for reporting an unexpected exit.
func (d *directory) tail(p *process) string {
	f, err := os.Open(d.log(p))
	if err != nil {
		return ""
	}
	defer f.Close()
	if st, err := f.Stat(); err == nil && st.Size() > logTailBytes {
		if _, err := f.Seek(-logTailBytes, io.SeekEnd); err != nil {
			return ""
		}
	}
	b, err := io.ReadAll(io.LimitReader(f, logTailBytes))
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(b))
}
