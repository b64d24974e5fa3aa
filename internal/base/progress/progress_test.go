package progress

import (
	"context"
	"errors"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

func TestWait(t *testing.T) {
	exited := errors.New("the process exited")
	for name, c := range map[string]struct {
		// The work advances until worksFor, and the check gives result from readyAt on.
		worksFor, readyAt, timeout time.Duration
		result                     error
		want                       string
	}{
		"slow work finishes": {worksFor: time.Hour, readyAt: time.Hour},
		"an exit is final":   {worksFor: time.Hour, readyAt: time.Minute, result: exited, want: exited.Error()},
		"a stall": {
			worksFor: 10 * time.Minute, readyAt: 12 * time.Minute,
			want: "timed out after 1m0s without progress waiting until it is ready (last check: recovering)",
		},
		"a timeout": {
			worksFor: time.Hour, readyAt: time.Hour, timeout: 5 * time.Minute,
			want: "timed out after 5m0s waiting until it is ready (last check: recovering)",
		},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				began := time.Now()
				ctx, cancel := WithTimeout(t.Context(), c.timeout)
				defer cancel()
				var reports []string
				wait := Wait{
					What: "it is ready", StallLimit: time.Minute,
					Sensor: func(context.Context) bool { return time.Since(began) < c.worksFor },
					Report: func(line string) { reports = append(reports, line) },
				}
				err := wait.Until(ctx, func(context.Context) error {
					if time.Since(began) < c.readyAt {
						return errors.New("recovering")
					}
					return Fatal(c.result)
				})
				got := ""
				if err != nil {
					got = err.Error()
				}
				if got != c.want || errors.Is(err, ErrTimeout) != strings.HasPrefix(c.want, "timed out") {
					t.Errorf("got %q, want %q", got, c.want)
				}
				if len(reports) < 5 || reports[1] != "for 20s, waiting until it is ready (last check: recovering)" {
					t.Errorf("reports %q", reports)
				}
			})
		})
	}
}

func TestBlockedSensorIsAStall(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx, cancel := WithStallLimit(t.Context(), time.Minute, func(ctx context.Context) bool {
			<-ctx.Done()
			return false
		})
		defer cancel()
		<-ctx.Done()
		if !errors.Is(context.Cause(ctx), ErrTimeout) {
			t.Error(context.Cause(ctx))
		}
	})
}

// TestProcesses watches a shell whose child does the work, and then freezes both.
func TestProcesses(t *testing.T) {
	cmd := exec.Command("sh", "-c", "sh -c 'while :; do :; done'; exit")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	group := -cmd.Process.Pid
	defer func() {
		_ = syscall.Kill(group, syscall.SIGKILL)
		_ = cmd.Wait() // it was killed
	}()
	sensor := Processes(func() []int { return []int{cmd.Process.Pid} })
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	for _, phase := range []struct {
		signal  syscall.Signal
		working bool
	}{{syscall.SIGCONT, true}, {syscall.SIGSTOP, false}, {syscall.SIGCONT, true}} {
		if err := syscall.Kill(group, phase.signal); err != nil {
			t.Fatal(err)
		}
		inARow := 0
		if err := retry.Poll(ctx, 30*time.Millisecond, func() (bool, error) {
			inARow++
			if sensor(ctx) != phase.working {
				inARow = 0
			}
			return inARow == 3, nil
		}); err != nil {
			t.Fatalf("after %s, the sensor never reports %t", phase.signal, phase.working)
		}
	}
}

func FuzzStatField(f *testing.F) {
	f.Add("7 (a) b) S 42 0")
	f.Fuzz(func(t *testing.T, name string) {
		statField(name, statSystemTime)
		if got := statField("7 ("+name+") S 42 0", statParent); got != 42 {
			t.Errorf("the parent of %q is %d", name, got)
		}
	})
}
