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
	return l.follow(user, func(password string) string {
		// The suffix satisfies password policies.
		return fmt.Sprintf("%x-aA1", keyedHash(password, user+"\x00"+label)[:20])
	})
}

func keyedHash(password, message string) []byte {
	m := hmac.New(sha256.New, []byte(password))
	m.Write([]byte(message))
	return m.Sum(nil)
}

// follow returns a login whose passwords are always the results of derive for those of l.
func (l Login) follow(user string, derive func(password string) string) Login {
	// Every cross-shard commit asks for a password, so the last result is kept.
	type derivation struct{ from, to Login }
	var last atomic.Pointer[derivation]
	return Login{User: user, live: &source{func() Login {
		from := l.Current()
		if known := last.Load(); known != nil && known.from == from {
			return known.to
		}
		to := Login{User: user, Password: derive(from.Password)}
		if from.Next != "" {
			to.Next = derive(from.Next)
		}
		if from.Previous != "" {
			to.Previous = derive(from.Previous)
		}
		last.Store(&derivation{from, to})
		return to
	}}}
}

// logins returns the logins that have passwords of their own, and thus rotate.
func (c *Credentials) logins() [4]*Login { return [4]*Login{&c.App, &c.DBA, &c.Repl, &c.Stream} }

func (c *Credentials) allLogins() [6]*Login {
	return [6]*Login{&c.App, &c.DBA, &c.Repl, &c.Stream, &c.ClusterPeer, &c.KeyspacePeer}
}

// Current returns the newest state of all logins.
func (c Credentials) Current() Credentials {
	if c.file != nil {
		return *c.file.Load()
	}
	for _, l := range c.allLogins() {
		*l = l.Current()
	}
	return c
}

// GatewayOnly reports whether c has no login other than App.
func (c Credentials) GatewayOnly() bool {
	c = c.Current()
	return c == Credentials{App: c.App}
}

// Fingerprint returns eight hexadecimal digits that change with any password of the cluster. They
// are the same for the credentials of each shard.
func (c Credentials) Fingerprint() string {
	if c.Shard != "" {
		return c.Current().ClusterFingerprint
	}
	h := sha256.New()
	for _, l := range c.logins() {
		fmt.Fprintf(h, "%q", l.Accepted())
	}
	return fmt.Sprintf("%x", h.Sum(nil)[:4])
}

// ErrGatewayOnly means that a gateway's file was given where all logins are needed.
var ErrGatewayOnly = errors.New("the file has only the app login; use the file that also has dba, repl and stream")

// ErrShardOnly means that a shard's file was given where the cluster's passwords are needed.
var ErrShardOnly = errors.New("the file has only the passwords of one shard, which are for its agents; use the " +
	"cluster's file")

// Watch loads the file of a gateway or a control node, and rereads it until ctx is done. The
// returned logins follow its passwords. A file that becomes invalid or names other accounts is
// logged and ignored.
func Watch(ctx context.Context, path string, log *slog.Logger) (Credentials, error) {
	return watch(ctx, path, log, func(c Credentials) (Credentials, error) {
		if c.Shard != "" {
			return c, ErrShardOnly
		}
		return c, nil
	})
}

// WatchShard is Watch for an agent. The file can be that of the shard or that of the cluster. In
// both cases the result is that of ForShard.
func WatchShard(ctx context.Context, path, keyspace, shard string, log *slog.Logger) (Credentials, error) {
	return watch(ctx, path, log, func(c Credentials) (Credentials, error) { return c.ForShard(keyspace, shard) })
}

// watch follows the results of adapt for the contents of a file.
func watch(
	ctx context.Context, path string, log *slog.Logger, adapt func(Credentials) (Credentials, error),
) (Credentials, error) {
	parse := func(text []byte) (Credentials, error) {
		c, err := parseFile(path, text)
		if err != nil {
			return c, err
		}
		if c, err = adapt(c); err != nil {
			return c, fmt.Errorf("credentials %s: %w", path, err)
		}
		return c, nil
	}
	text, err := read(path)
	if err != nil {
		return Credentials{}, err
	}
	first, err := parse(text)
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
				next, err = parse(text)
			}
			if err == nil {
				err = checkSameAccounts(path, first, next)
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
	out.file = &latest
	for i, l := range out.allLogins() {
		l.live = &source{func() Login { return *latest.Load().allLogins()[i] }}
	}
	return out, nil
}

func checkSameAccounts(path string, first, next Credentials) error {
	for i, l := range next.logins() {
		was := first.logins()[i]
		hasLostPassword := l.Password == "" && was.Password != ""
		if l.User != was.User || l.PerShard != was.PerShard || hasLostPassword {
			return fmt.Errorf("credentials %s: account %q was renamed, lost its password or changed per_shard, "+
				"which needs a restart", path, was.User)
		}
	}
	return nil
}
