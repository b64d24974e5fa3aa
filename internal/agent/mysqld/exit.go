package mysqld

import (
	"bufio"
	"io"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

// reapTimeout is how long LastExit waits for the exit status of a process that has just ended.
const reapTimeout = time.Second

// Exit describes how a process that Start launched has ended.
type Exit struct {
	// Start is the value of Starts when the process was launched.
	Start uint64
	// MayTruncate is true if MariaDB's crash recovery was allowed to truncate the binlog.
	MayTruncate bool
	// Status is the exit status or the signal, for display.
	Status string
	// Failed is true if the server gave up or crashed by itself. It is false after a clean
	// shutdown, and after a signal that only another process or the OOM killer sends.
	Failed bool
	// Responded is true if the server had completed its startup. Uptime is the time from then
	// until the exit.
	Responded bool
	Uptime    time.Duration
	// FirstError is the first error that the server logged, or "" if it logged none or had
	// completed its startup. It is for display only.
	FirstError string
}

// child is a server process that this agent launched, and whose exit status it therefore gets.
type child struct {
	start       uint64
	mayTruncate bool
	// logOffset is the size of the error log before the launch.
	logOffset   int64
	respondedAt atomic.Pointer[time.Time]
	// reaped is closed once state and exitedAt are set. state is nil if the wait failed.
	reaped   chan struct{}
	state    *os.ProcessState
	exitedAt time.Time
}

// LastExit returns how the process that Start launched last has ended. ok is false if there is no
// such process or it is still running. Call it only when Find has found no process.
func (s *Server) LastExit() (exit Exit, ok bool) {
	c := s.child.Load()
	if c == nil {
		return Exit{}, false
	}
	select {
	case <-c.reaped:
	case <-time.After(reapTimeout):
		return Exit{}, false
	}
	if c.state == nil {
		return Exit{}, false
	}
	status, _ := c.state.Sys().(syscall.WaitStatus)
	exit = Exit{Start: c.start, MayTruncate: c.mayTruncate, Status: c.state.String(), Failed: failedByItself(status)}
	if at := c.respondedAt.Load(); at != nil {
		exit.Responded = true
		exit.Uptime = c.exitedAt.Sub(*at)
	} else {
		exit.FirstError = s.firstError(c.logOffset)
	}
	return exit, true
}

// failedByItself reports whether a process exited with an error, or from a signal that results
// from its own fault or assertion.
func failedByItself(status syscall.WaitStatus) bool {
	if !status.Signaled() {
		return status.ExitStatus() != 0
	}
	switch status.Signal() {
	case syscall.SIGABRT, syscall.SIGSEGV, syscall.SIGBUS, syscall.SIGFPE, syscall.SIGILL, syscall.SIGTRAP:
		return true
	}
	return false
}

// firstError returns the message of the first error line at or after an offset of the error log.
// The lines after it usually report only that the server is aborting.
func (s *Server) firstError(offset int64) string {
	f, err := os.Open(s.ErrorLog())
	if err != nil {
		return ""
	}
	defer f.Close()
	for lines := bufio.NewScanner(io.NewSectionReader(f, offset, crashScanBytes)); lines.Scan(); {
		if _, message, ok := strings.Cut(lines.Text(), "[ERROR] "); ok {
			return strings.TrimSpace(message)
		}
	}
	return ""
}
