package supervisor

import (
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

const (
	// CheckInterval is how often a provider calls Restarter.Check for each of its processes.
	CheckInterval = 500 * time.Millisecond
	// A process that exits within stableAfter has failed to start. Its restarts then slow down.
	stableAfter     = 10 * time.Second
	maxRestartDelay = 10 * time.Second
)

// Processes is the part of process.Group that a Restarter needs.
type Processes interface {
	Identify(pid int) string
	PIDs(name string) ([]int, error)
	ExitError(name string) error
}

// Restarter starts processes again that have exited, with a growing delay if they keep failing. It
// is safe for concurrent use with different names.
type Restarter struct {
	// OnExit is called once for each exit of a process that was started or seen running.
	OnExit func(name string)

	mu     sync.Mutex
	starts map[string]start
}

// start is the latest start of a process.
type start struct {
	// isUp is true until the exit has been noticed. pid is 0 until the process has been found.
	isUp bool
	pid  int
	at   time.Time
	// failures counts the consecutive starts that have failed, and err describes the last.
	failures  int
	err       error
	notBefore time.Time
}

func (s *start) fail(err error) {
	s.failures++
	s.err = err
	s.notBefore = time.Now().Add(retry.Backoff{Min: CheckInterval, Max: maxRestartDelay}.Delay(s.failures))
}

// Check calls launch if the named process is not running and its delay has passed. It returns the
// error of launch, or of the search for the process.
func (r *Restarter) Check(group Processes, name string, launch func() error) error {
	last := r.load(name)
	defer func() { r.store(name, last) }()

	isStable := time.Since(last.at) > stableAfter
	// Looking at one process is much cheaper than the search below.
	if last.pid != 0 && group.Identify(last.pid) == name {
		if isStable {
			last = start{isUp: true, pid: last.pid}
		}
		return nil
	}
	pids, err := group.PIDs(name)
	if err != nil {
		return err
	}
	if len(pids) > 0 {
		last.isUp = true
		last.pid = pids[0]
		return nil
	}
	if last.isUp {
		r.OnExit(name)
		last.isUp = false
		last.pid = 0
		if !isStable {
			last.fail(group.ExitError(name))
		}
	}
	if time.Now().Before(last.notBefore) {
		return nil
	}
	if err := launch(); err != nil {
		last.fail(err)
		return err
	}
	last.isUp = true
	last.at = time.Now()
	return nil
}

// Err returns why a process has last failed to start, or nil once it has kept running.
func (r *Restarter) Err(name string) error { return r.load(name).err }

// Reset forgets a process that was stopped on purpose, so that its next start has no delay.
func (r *Restarter) Reset(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.starts, name)
}

func (r *Restarter) load(name string) start {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.starts[name]
}

func (r *Restarter) store(name string, s start) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.starts == nil {
		r.starts = map[string]start{}
	}
	r.starts[name] = s
}
