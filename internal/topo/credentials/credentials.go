// Package credentials stores the passwords of the MySQL accounts that Pelorus uses, in a file that
// only its owner can read, and derives those of each shard. It never prints a password and does
// not create the accounts.
package credentials

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync/atomic"

	"go.yaml.in/yaml/v4"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// maxFileSize limits the file size. The logins need a few hundred bytes.
const maxFileSize = 64 << 10

// Login is one account.
type Login struct {
	User string `yaml:"user" json:"user"`
	// Password is the value at load time. Log in with Secret, which follows reloads.
	Password string `yaml:"password" json:"-"`
	// Next and Previous are a second password that servers accept during a rotation. At most one is
	// set.
	Next     string `yaml:"next_password,omitempty" json:"-"`
	Previous string `yaml:"previous_password,omitempty" json:"-"`
	// PerShard means that no server accepts these passwords. Each accepts those of On.
	PerShard bool `yaml:"per_shard,omitempty" json:"-"`

	live *source // nil if the login never changes
}

// String keeps the password out of logs.
func (l Login) String() string { return l.User + ":(hidden)" }

// Credentials holds the MySQL login for each role.
type Credentials struct {
	// App is used by gateways, DBA by agents, Repl by replicas, and Stream by change streams.
	App    Login `yaml:"app"`
	DBA    Login `yaml:"dba,omitempty"`
	Repl   Login `yaml:"repl,omitempty"`
	Stream Login `yaml:"stream,omitempty"`

	// The remaining fields are set only by ForShard. Shard is KEYSPACE/SHARD, and
	// ClusterFingerprint is the Fingerprint of the credentials from which these derive.
	Shard              string `yaml:"shard,omitempty"`
	ClusterFingerprint string `yaml:"cluster_fingerprint,omitempty"`
	// These are the results of ClusterPeerOf and KeyspacePeerOf.
	ClusterPeer  Login `yaml:"cluster_peer,omitempty"`
	KeyspacePeer Login `yaml:"keyspace_peer,omitempty"`

	file *atomic.Pointer[Credentials] // the newest state; nil unless Watch has returned the value
}

// Generate returns the default accounts with random passwords of 26 letters and digits (130 bits).
// That is long enough for any password policy and within the 32-character limit for replication
// passwords.
func Generate() Credentials {
	login := func(user string) Login { return Login{User: user, Password: rand.Text(), PerShard: true} }
	return Credentials{
		App: login("pelorus_app"), DBA: login("pelorus_dba"), Repl: login("pelorus_repl"),
		Stream: login("pelorus_stream"),
	}
}

// Validate returns an error for each missing or invalid login. A gateway's file has only App.
func (c Credentials) Validate() error {
	var errs []error
	for _, a := range []struct {
		name  string
		login Login
	}{{"app", c.App}, {"dba", c.DBA}, {"repl", c.Repl}, {"stream", c.Stream}} {
		switch {
		case a.name != "app" && c.GatewayOnly():
		case a.login.Next != "" && a.login.Previous != "":
			errs = append(errs, fmt.Errorf("%s: next_password and previous_password exclude each other", a.name))
		case strings.HasPrefix(a.login.User, flavor.AccountPrefix):
			errs = append(errs, fmt.Errorf("%s: the prefix %s is reserved", a.name, flavor.AccountPrefix))
		case a.login.User == "" || len(a.login.User) > 32:
			errs = append(errs, fmt.Errorf("%s: the user must have 1 to 32 characters", a.name))
		case strings.ContainsAny(a.login.User+a.login.Password+a.login.Next+a.login.Previous, "\x00\r\n"):
			errs = append(errs, fmt.Errorf("%s: control characters are not allowed", a.name))
		case a.name == "repl" && max(len(a.login.Password), len(a.login.Next)) > 32:
			errs = append(errs, fmt.Errorf("repl: a replication password must not exceed 32 characters"))
		}
	}
	lacksPeers := c.ClusterPeer.Password == "" || c.KeyspacePeer.Password == ""
	if c.Shard != "" && lacksPeers {
		errs = append(errs, errors.New("the file of a shard needs cluster_peer and keyspace_peer; write it with "+
			"`pelorus security credentials shard`"))
	}
	return errors.Join(errs...)
}

// Load reads the file.
func Load(path string) (Credentials, error) {
	b, err := read(path)
	if err != nil {
		return Credentials{}, err
	}
	return parseFile(path, b)
}

func read(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open the credentials: %w", err)
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxFileSize+1))
	if err != nil {
		return nil, fmt.Errorf("read the credentials %s: %w", path, err)
	}
	return b, nil
}

func parseFile(path string, b []byte) (Credentials, error) {
	c, err := Parse(b)
	if err != nil {
		return Credentials{}, fmt.Errorf("credentials %s: %w", path, err)
	}
	return c, nil
}

// Parse parses a credentials file. It rejects unknown fields, because a misspelled field would
// silently leave a password empty.
func Parse(b []byte) (Credentials, error) {
	if len(b) > maxFileSize {
		return Credentials{}, fmt.Errorf("longer than %d bytes", maxFileSize)
	}
	var c Credentials
	dec := yaml.NewDecoder(bytes.NewReader(b))
	dec.KnownFields(true)
	if err := dec.Decode(&c); err != nil {
		return Credentials{}, fmt.Errorf("expected the keys app, dba, repl and stream, each with user and password: %w",
			err)
	}
	return c, c.Validate()
}

// Save writes the file atomically and durably with mode 0600.
func (c Credentials) Save(path string) error {
	if err := c.Validate(); err != nil {
		return err
	}
	b, err := yaml.Marshal(c)
	if err != nil {
		return fmt.Errorf("encode the credentials: %w", err)
	}
	if err := atomicfile.Write(path, b, 0o600); err != nil {
		return fmt.Errorf("save the credentials: %w", err)
	}
	return nil
}
