package credentials

import (
	"bytes"
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
)

// ReloadInterval is how often Watch reads the file.
const ReloadInterval = time.Second

// source yields the newest state of a login.
type source struct{ current func() Login }

// Current returns the login's newest state, which does not change any more.
func (l Login) Current() Login {
	if l.live == nil {
		return l
	}
	return l.live.current()
}

// Secret returns the password to log in with now.
func (l Login) Secret() string { return l.Current().Password }

// Accepted returns Secret, followed by the second password during a rotation.
func (l Login) Accepted() []string {
	l = l.Current()
	if other := cmp.Or(l.Next, l.Previous); other != "" && other != l.Password {
		return []string{l.Password, other}
	}
	return []string{l.Password}
}

// Derive returns the login of another account. Its passwords are keyed hashes of user and label.
// They follow the rotation of l and do not reveal its passwords.
func (l Login) Derive(user, label string) Login {
	derive := func(password string) string {
		m := hmac.New(sha256.New, []byte(password))
		m.Write([]byte(user + "\x00" + label))
		return fmt.Sprintf("%x-aA1", m.Sum(nil)[:20]) // the suffix satisfies password policies
	}
	return Login{User: user, live: &source{func() Login {
		from := l.Current()
		out := Login{User: user, Password: derive(from.Password)}
		if from.Next != "" {
			out.Next = derive(from.Next)
		}
		if from.Previous != "" {
			out.Previous = derive(from.Previous)
		}
		return out
	}}}
}

// Sealer returns the sealer of row values. Its keys derive from the app password, because all roles
// have it, and a process that has it can read all rows anyway.
func (c Credentials) Sealer() rowdata.Sealer { return rowdata.Sealer{Passwords: c.App.Accepted} }

func (c *Credentials) logins() [4]*Login { return [4]*Login{&c.App, &c.DBA, &c.Repl, &c.Stream} }

// Current returns the newest state of all logins.
func (c Credentials) Current() Credentials {
	for _, l := range c.logins() {
		*l = l.Current()
	}
	return c
}

// GatewayOnly reports whether c has no login other than App.
func (c Credentials) GatewayOnly() bool {
	c = c.Current()
	return c == Credentials{App: c.App}
}

// Fingerprint returns eight hexadecimal digits that change with any password.
func (c Credentials) Fingerprint() string {
	h := sha256.New()
	for _, l := range c.logins() {
		fmt.Fprintf(h, "%q", l.Accepted())
	}
	return fmt.Sprintf("%x", h.Sum(nil)[:4])
}

// ErrGatewayOnly means that a gateway's file was given where all logins are needed.
var ErrGatewayOnly = errors.New("the file has only the app login; use the file that also has dba, repl and stream")

// Watch loads the file and rereads it until ctx is done. The returned logins follow its passwords.
// A file that becomes invalid or names other accounts is logged and ignored.
func Watch(ctx context.Context, path string, log *slog.Logger) (Credentials, error) {
	first, err := Load(path)
	if err != nil {
		return Credentials{}, err
	}
	var latest atomic.Pointer[Credentials]
	latest.Store(&first)
	go func() {
		var parsed []byte
		for problem := ""; retry.Tick(ctx, ReloadInterval) == nil; {
			text, err := read(path)
			if err == nil && parsed != nil && bytes.Equal(text, parsed) {
				continue
			}
			parsed = text
			var next Credentials
			if err == nil {
				next, err = reload(path, text, first)
			}
			if err != nil {
				if problem != err.Error() {
					log.Error("cannot reload the credentials; keeping the previous passwords", "error", err)
				}
				problem = err.Error()
				continue
			}
			problem = ""
			if next != *latest.Swap(&next) {
				log.Info("credentials_reloaded", "fingerprint", next.Fingerprint())
			}
		}
	}()
	out := first
	for i, l := range out.logins() {
		l.live = &source{func() Login { return *latest.Load().logins()[i] }}
	}
	return out, nil
}

func reload(path string, text []byte, first Credentials) (Credentials, error) {
	next, err := parseFile(path, text)
	if err != nil {
		return next, err
	}
	for i, l := range next.logins() {
		if was := first.logins()[i]; l.User != was.User || l.Password == "" && was.Password != "" {
			return next, fmt.Errorf("credentials %s: account %q was renamed or lost its password, which needs a "+
				"restart", path, was.User)
		}
	}
	return next, nil
}
