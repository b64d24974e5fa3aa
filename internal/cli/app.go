package cli

import (
	"io"
	"os"
	"os/user"
	"time"
)

// defaultTimeout limits a call to the control API. Reparents have an additional server-side limit.
const defaultTimeout = time.Minute

// app holds the I/O streams and global flags of one invocation.
type app struct {
	// Name is the name the binary was invoked with. It is used in suggested commands.
	Name     string
	In       io.Reader
	Out, Err io.Writer

	// ControlAddr is the HOST:PORT of a control node, and Token is its optional API token. Timeout
	// limits each call. JSON selects JSON output instead of text.
	ControlAddr string
	Token       string
	Timeout     time.Duration
	JSON        bool
	// CA verifies the control node. Cert and Key are an optional client certificate.
	CA, Cert, Key string

	connection controlConnection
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
