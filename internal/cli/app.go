package cli

import (
	"io"
	"os"
	"os/user"
	"sync"
	"sync/atomic"
	"time"
)

// app holds the I/O streams and global flags of one invocation.
type app struct {
	// Name is the name the binary was invoked with. It is used in suggested commands.
	Name     string
	In       io.Reader
	Out, Err io.Writer

	// ControlAddr is the HOST:PORT of a control node, and Token is its optional API token. Timeout
	// limits each call and each wait, unless it is zero. JSON selects JSON output instead of text.
	ControlAddr string
	Token       string
	Timeout     time.Duration
	JSON        bool
	// CA verifies the control node. Cert and Key are an optional client certificate.
	CA, Cert, Key string

	// RequestID is the flag --request-id.
	RequestID string
	// Verbose makes a long command print its steps.
	Verbose bool

	connection controlConnection
	// waits is true if the command has --wait, and reached once a control node has answered it.
	waits   bool
	reached atomic.Bool
	// generatedID replaces a missing RequestID. calls counts the calls that change something.
	generatedID string
	generateID  sync.Once
	calls       atomic.Int64
	// reporting guards stderr's progress output and the fields below. lineDrawn is set while a
	// terminal shows a progressLine. warnings holds those that are not printed yet.
	reporting sync.Mutex
	lineDrawn bool
	warnings  []string
}

// envOr returns the value of an environment variable, or fallback if it is unset or empty.
func envOr(name, fallback string) string {
	if v := os.Getenv(name); v != "" {
		return v
	}
	return fallback
}

// currentUser returns $USER, or else the account name. It is recorded with operator actions.
func currentUser() string {
	if u, err := user.Current(); err == nil {
		return envOr("USER", u.Username)
	}
	return envOr("USER", "unknown")
}
