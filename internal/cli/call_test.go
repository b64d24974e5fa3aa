package cli

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/request"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// unreliableControl is a control node that crashes during the first CreateBackup, or is slow.
type unreliableControl struct {
	// downFor, if not zero, is how long it refuses connections after the crash.
	downFor time.Duration
	// takes is the duration of CreateBackup. frozen makes every other call block.
	takes  time.Duration
	frozen bool

	mu       sync.Mutex
	backAt   time.Time
	attempts []http.Header
}

func (c *unreliableControl) RoundTrip(r *http.Request) (*http.Response, error) {
	isBackup := strings.HasSuffix(r.URL.Path, "/CreateBackup")
	c.mu.Lock()
	isDown := time.Now().Before(c.backAt)
	crashes := isBackup && c.downFor > 0 && len(c.attempts) == 0
	if crashes {
		c.backAt = time.Now().Add(c.downFor)
	}
	if isBackup && !isDown {
		c.attempts = append(c.attempts, r.Header.Clone())
	}
	c.mu.Unlock()
	switch {
	case isDown:
		return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	case crashes:
		return nil, io.EOF
	case isBackup || c.frozen:
		if err := retry.Sleep(r.Context(), c.takes); err != nil {
			return nil, err
		}
	}
	res := httptest.NewRecorder()
	res.Header().Set("Content-Type", "application/proto")
	return res.Result(), nil
}

func TestCallOutlastsTheControlNode(t *testing.T) {
	for name, c := range map[string]struct {
		control        *unreliableControl
		waits          bool
		timeout        time.Duration
		code, attempts int
	}{
		"a restart": {control: &unreliableControl{downFor: 10 * time.Second}, attempts: 2},
		"no restart": {control: &unreliableControl{downFor: time.Hour}, code: 1,
			attempts: 1},
		"a long outage, --wait": {
			control: &unreliableControl{downFor: time.Hour}, waits: true, attempts: 2,
		},
		"a slow call": {control: &unreliableControl{takes: time.Hour}, attempts: 1},
		"--timeout": {control: &unreliableControl{takes: time.Hour}, timeout: time.Minute, code: 4,
			attempts: 1},
		"a frozen node": {control: &unreliableControl{takes: time.Hour, frozen: true}, code: 4, attempts: 1},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				var stderr bytes.Buffer
				a := &app{ControlAddr: "control:1", Err: &stderr, Timeout: c.timeout, waits: c.waits}
				a.connection.client = &http.Client{Transport: c.control}
				began := time.Now()
				_, err := call(t.Context(), a, a.control().Backups.CreateBackup, &controlv1.CreateBackupRequest{})
				attempts := c.control.attempts
				if exitCode(err) != c.code || len(attempts) != c.attempts {
					t.Fatalf("%v after %d attempts; want exit code %d after %d", err, len(attempts), c.code, c.attempts)
				}
				for i, h := range attempts {
					if h.Get(request.IDHeader) != a.requestID()+".1" || (h.Get(request.RetryHeader) != "") != (i > 0) {
						t.Errorf("attempt %d has the headers %v", i+1, h)
					}
				}
				if err != nil && !strings.Contains(err.Error(), "--request-id "+a.requestID()) {
					t.Errorf("the error names no next step: %v", err)
				}
				if time.Since(began) > 15*time.Second && !strings.Contains(stderr.String(), "waiting until") {
					t.Error("the command has waited in silence")
				}
			})
		})
	}
}

func TestUnreachableControlNodeFailsAtOnce(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		a := &app{ControlAddr: "control:1", Err: io.Discard, waits: true}
		a.connection.client = &http.Client{Transport: &unreliableControl{backAt: time.Now().Add(time.Second)}}
		_, err := call(context.Background(), a, a.control().Backups.CreateBackup, &controlv1.CreateBackupRequest{})
		if !errors.Is(err, syscall.ECONNREFUSED) || !strings.Contains(formatError(err), "cannot reach") {
			t.Errorf("got %v", err)
		}
	})
}

func TestRequestIDRepeatsEachCall(t *testing.T) {
	control := new(unreliableControl)
	for range 2 {
		a := &app{ControlAddr: "control:1", Err: io.Discard, RequestID: "job"}
		a.connection.client = &http.Client{Transport: control}
		for range 2 {
			_, err := call(t.Context(), a, a.control().Backups.CreateBackup, &controlv1.CreateBackupRequest{})
			must(t, err)
		}
	}
	var got []string
	for _, h := range control.attempts {
		got = append(got, h.Get(request.IDHeader)+" "+h.Get(request.RetryHeader))
	}
	if want := []string{"job.1 0", "job.2 0", "job.1 0", "job.2 0"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
