package hooks

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/version"
)

const (
	// exitVeto and statusVeto are the exit status and the HTTP status with which a hook vetoes a
	// recovery.
	exitVeto, statusVeto = 3, http.StatusConflict
	// A failed webhook is retried after 1, 2 and 4 seconds.
	maxAttempts       = 4
	initialRetryDelay = time.Second
	maxRetryDelay     = 4 * time.Second
	// maxOutputBytes limits how much of a command's output or an HTTP response is read.
	maxOutputBytes = 4096
	// outputWaitDelay limits the wait for output after a command has exited. Its children may keep
	// the pipes open.
	outputWaitDelay = 500 * time.Millisecond
	// signatureHeader carries the request time and signature as t=SECONDS,v1=HEX, where HEX is the
	// HMAC-SHA256 of "SECONDS.BODY".
	signatureHeader = "Pelorus-Signature"
)

// vetoError indicates that a hook vetoed a recovery.
type vetoError struct{ reason string }

func (e *vetoError) Error() string { return "vetoed: " + e.reason }

// permanentError marks an error that must not be retried.
type permanentError struct{ error }

func (e *permanentError) Unwrap() error { return e.error }

// deliver calls a hook. Webhooks are retried on failure, but commands are not.
func (c *caller) deliver(ctx context.Context, e Event) error {
	limit := 1
	if c.URL != "" {
		limit = maxAttempts
	}
	backoff := retry.Backoff{Min: initialRetryDelay, Max: maxRetryDelay}
	for n := 1; ; n++ {
		err := c.attemptWithTimeout(ctx, e)
		permanent, veto := new(permanentError), new(vetoError)
		final := errors.As(err, &permanent) || errors.As(err, &veto)
		if err == nil || final || n == limit {
			return err
		}
		if retry.Sleep(ctx, backoff.Delay(n)) != nil {
			return fmt.Errorf("canceled before retry: %w", err)
		}
	}
}

func (c *caller) attemptWithTimeout(ctx context.Context, e Event) error {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	return c.attempt(ctx, e)
}

// attempt calls the hook once, within ctx.
func (c *caller) attempt(ctx context.Context, e Event) error {
	body, err := json.Marshal(e)
	if err != nil {
		return &permanentError{fmt.Errorf("encode the event: %w", err)}
	}
	if c.URL != "" {
		return c.post.send(ctx, e, body)
	}
	return c.execute(ctx, e, body)
}

// execute runs the command in its own process group, which is killed when ctx is done.
func (c *caller) execute(ctx context.Context, e Event, body []byte) error {
	// The Go runtime stalls while exec opens the executable, which never finishes on a hung file
	// system. Start a shell instead and let it exec the command.
	cmd := exec.CommandContext(ctx, "/bin/sh", append([]string{"-c", `exec "$@"`, "hook"}, c.Command...)...)
	// The node's environment may contain secrets, so pass only the basic variables.
	for _, name := range []string{"PATH", "HOME", "LANG", "TZ"} {
		if v, ok := os.LookupEnv(name); ok {
			cmd.Env = append(cmd.Env, name+"="+v)
		}
	}
	cmd.Env = append(cmd.Env, append(e.environment(), "PELORUS_HOOK="+c.Name)...)
	cmd.Dir, cmd.Stdin = "/", bytes.NewReader(body)
	out, errOut := new(limitedBuffer), new(limitedBuffer)
	cmd.Stdout, cmd.Stderr = out, errOut
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = outputWaitDelay
	err := cmd.Run()
	exit, exited := errors.AsType[*exec.ExitError](err)
	switch {
	case ctx.Err() != nil && err != nil:
		return fmt.Errorf("%s was killed: %w", c.Command[0], ctx.Err())
	case exited && exit.ExitCode() == exitVeto:
		return &vetoError{firstLine(out.String(), errOut.String(), "no reason given")}
	case exited:
		return fmt.Errorf("%s: %w: %s", c.Command[0], err, firstLine(errOut.String(), out.String(), "no output"))
	case errors.Is(err, exec.ErrWaitDelay):
		return nil // it succeeded, but a child still holds its output open
	case err != nil:
		return fmt.Errorf("cannot run %s: %w", c.Command[0], err)
	}
	return nil
}

// limitedBuffer keeps the first maxOutputBytes written to it and discards the rest. It must not
// embed bytes.Buffer, because io.Copy would then call ReadFrom and bypass the limit.
type limitedBuffer struct{ buf bytes.Buffer }

func (h *limitedBuffer) String() string { return h.buf.String() }

func (h *limitedBuffer) Write(p []byte) (int, error) {
	if room := maxOutputBytes - h.buf.Len(); room > 0 {
		h.buf.Write(p[:min(room, len(p))])
	}
	return len(p), nil
}

// firstLine returns the first nonblank line in texts.
func firstLine(texts ...string) string {
	for _, t := range texts {
		for line := range strings.Lines(t) {
			if line = strings.TrimSpace(line); line != "" {
				return strings.ToValidUTF8(line, "?")
			}
		}
	}
	return ""
}

// webhook posts events to one URL.
type webhook struct {
	url    string
	secret []byte
	http   *http.Client
}

func newWebhook(h Hook) *webhook {
	return &webhook{url: h.URL, secret: h.secret, http: &http.Client{
		// Never send a signed event to a URL other than the configured one.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
}

func (p *webhook) send(ctx context.Context, e Event, body []byte) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, p.url, bytes.NewReader(body))
	if err != nil {
		return &permanentError{err}
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("User-Agent", "pelorus/"+version.Version)
	req.Header.Set("Pelorus-Moment", string(e.Moment))
	req.Header.Set("Pelorus-Delivery", e.ID)
	if len(p.secret) > 0 {
		req.Header.Set(signatureHeader, sign(p.secret, time.Now(), body))
	}
	resp, err := p.http.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	respBody, err := io.ReadAll(io.LimitReader(resp.Body, maxOutputBytes))
	if err != nil {
		return fmt.Errorf("read the response: %w", err)
	}
	failure := fmt.Errorf("webhook returned %s: %s", resp.Status, firstLine(string(respBody), "empty body"))
	switch s := resp.StatusCode; {
	case s >= 200 && s < 300:
		return nil
	case s == statusVeto && e.Moment == Before:
		return &vetoError{firstLine(string(respBody), "no reason given")}
	case s >= 500, s == http.StatusTooManyRequests, s == http.StatusRequestTimeout:
		return failure
	}
	return &permanentError{failure}
}

// sign returns the signature header for body. The signature covers the time so that the receiver
// can reject replays.
func sign(secret []byte, at time.Time, body []byte) string {
	seconds := strconv.FormatInt(at.Unix(), 10)
	mac := hmac.New(sha256.New, secret)
	mac.Write([]byte(seconds + "."))
	mac.Write(body)
	return "t=" + seconds + ",v1=" + hex.EncodeToString(mac.Sum(nil))
}
