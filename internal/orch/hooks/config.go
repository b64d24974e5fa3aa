package hooks

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"

	"go.yaml.in/yaml/v4"
)

// Moment is a point in the life cycle of a recovery at which hooks are called.
type Moment string

// Hook moments.
const (
	Detected Moment = "detected" // a finding appeared or its status changed
	Before   Moment = "before"   // a recovery is about to be recorded
	After    Moment = "after"    // a recovery succeeded
	Failed   Moment = "failed"   // a recovery was rolled back or needs manual intervention
)

const (
	// maxHooks limits the hooks per node. It also limits concurrent commands, because each hook
	// runs one at a time apart from Before calls.
	maxHooks = 32
	// Size limits for the configuration file and for a secret.
	maxConfigBytes, maxSecretBytes = 256 << 10, 4096
	// Before hooks have short timeouts because the recovery waits for them, possibly while the
	// shard has no primary.
	defaultBeforeTimeout, maxBeforeTimeout = time.Second, 3 * time.Second
	// Other hooks get enough time for a slow service without stalling their queue for long.
	defaultTimeout, maxTimeout = 10 * time.Second, time.Minute
)

// Hook is a command or webhook that receives events.
type Hook struct {
	// Name identifies the hook in logs and metrics. It must be unique.
	Name string `yaml:"name"`
	// On lists the moments at which the hook is called.
	On []Moment `yaml:"on"`
	// Keyspaces restricts the hook to these keyspaces. Empty means all keyspaces.
	Keyspaces []string `yaml:"keyspaces"`
	// Command is the absolute path of an executable followed by its arguments, which are not
	// subject to shell expansion. URL is the address to which events are posted. Exactly one of
	// them must be set.
	Command []string `yaml:"command"`
	URL     string   `yaml:"url"`
	// SecretFile names the file with the key for signing requests. If it is empty, requests are not
	// signed.
	SecretFile string `yaml:"secret_file"`
	// Timeout limits one attempt. The default is 1 s (maximum 3 s) for Before hooks and 10 s
	// (maximum one minute) for others.
	Timeout time.Duration `yaml:"timeout"`
	// Veto allows a Before hook to block a recovery by returning exit status 3 or HTTP status 409.
	// Any other failure does not block it.
	Veto bool `yaml:"veto"`

	secret []byte
}

// Config lists the hooks of a control node. The zero value has none.
type Config struct {
	Hooks []Hook `yaml:"hooks"`
}

// Load reads and validates a hook configuration file and the secrets that it refers to.
func Load(path string) (Config, error) {
	var c Config
	b, err := readFileLimited(path, maxConfigBytes)
	if err != nil {
		return c, errcode.Wrap(errcode.BadConfig, err, "cannot read the hook configuration")
	}
	dec := yaml.NewDecoder(bytes.NewReader(b))
	dec.KnownFields(true)
	if err := dec.Decode(&c); err != nil && !errors.Is(err, io.EOF) {
		return c, errcode.Wrap(errcode.BadConfig, err, path+" is not a valid hook configuration")
	}
	if err := c.complete(); err != nil {
		return c, errcode.Wrap(errcode.BadConfig, err, path)
	}
	return c, nil
}

func readFileLimited(path string, limit int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, limit+1))
	if err == nil && int64(len(b)) > limit {
		err = fmt.Errorf("%s has more than %d bytes", path, limit)
	}
	return b, err
}

// complete checks the hooks, fills in their defaults and reads their secrets.
func (c *Config) complete() error {
	if len(c.Hooks) > maxHooks {
		return fmt.Errorf("%d hooks are configured, but the limit is %d", len(c.Hooks), maxHooks)
	}
	seen := map[string]bool{}
	for i := range c.Hooks {
		h := &c.Hooks[i]
		if seen[h.Name] {
			return fmt.Errorf("two hooks are named %q", h.Name)
		}
		seen[h.Name] = true
		if err := h.complete(); err != nil {
			return fmt.Errorf("hook %d, %q: %w", i+1, h.Name, err)
		}
	}
	return nil
}

// hookName matches names that are usable as metric labels.
var hookName = regexp.MustCompile(`^[a-z0-9][a-z0-9_-]{0,47}$`)

func (h *Hook) complete() error {
	if !hookName.MatchString(h.Name) {
		return errors.New("the name must have 1 to 48 characters from a-z, 0-9, hyphen and underscore")
	}
	if len(h.On) == 0 {
		return errors.New("\"on\" must list at least one of detected, before, after, failed")
	}
	for _, m := range h.On {
		if !slices.Contains([]Moment{Detected, Before, After, Failed}, m) {
			return fmt.Errorf("on: %q is not one of detected, before, after, failed", m)
		}
	}
	if h.Veto && !h.on(Before) {
		return errors.New("veto requires \"on\" to include before")
	}
	if err := h.completeTarget(); err != nil {
		return err
	}
	fallback, limit := defaultTimeout, maxTimeout
	if h.on(Before) {
		fallback, limit = defaultBeforeTimeout, maxBeforeTimeout
	}
	if h.Timeout == 0 {
		h.Timeout = fallback
	}
	if h.Timeout < 0 || h.Timeout > limit {
		return fmt.Errorf("timeout %s must be positive and at most %s (before hooks have a lower limit because they "+
			"delay the recovery)", h.Timeout, limit)
	}
	return nil
}

func (h *Hook) completeTarget() error {
	hasCommand := len(h.Command) > 0
	hasURL := h.URL != ""
	switch {
	case hasCommand == hasURL:
		return errors.New("set either a command or a url")
	case hasCommand:
		if !filepath.IsAbs(h.Command[0]) {
			return fmt.Errorf("the command %q must be an absolute path", h.Command[0])
		}
		if h.SecretFile != "" {
			return errors.New("secret_file requires a url, because only webhooks are signed")
		}
		return nil
	}
	u, err := url.Parse(h.URL)
	isHTTP := err == nil && (u.Scheme == "http" || u.Scheme == "https")
	if !isHTTP || u.Host == "" {
		return fmt.Errorf("the url %q is not of the form https://HOST/PATH", h.URL)
	}
	if h.SecretFile == "" {
		return nil
	}
	b, err := readFileLimited(h.SecretFile, maxSecretBytes)
	if err != nil {
		return fmt.Errorf("read the secret: %w", err)
	}
	h.secret = bytes.TrimSpace(b)
	if len(h.secret) < 16 {
		return fmt.Errorf("the secret in %s must have 16 bytes or more", h.SecretFile)
	}
	return nil
}

func (h *Hook) on(m Moment) bool { return slices.Contains(h.On, m) }

// wants reports whether the hook subscribes to e.
func (h *Hook) wants(e Event) bool {
	return h.on(e.Moment) && (len(h.Keyspaces) == 0 || slices.Contains(h.Keyspaces, e.Keyspace))
}
