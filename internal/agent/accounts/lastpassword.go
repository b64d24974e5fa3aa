package accounts

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// LastPassword stores the DBA password that the agent last gave its server. The agent needs it to
// apply a credentials file that no longer has it. It is safe for concurrent use.
type LastPassword struct {
	path  string
	login credentials.Login
	last  atomic.Pointer[string]
}

// OpenLastPassword reads the file in the tablet's directory, if it exists.
func OpenLastPassword(dir string, login credentials.Login) (*LastPassword, error) {
	p := &LastPassword{path: filepath.Join(dir, "dba-password"), login: login}
	b, err := os.ReadFile(p.path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the last DBA password: %w", err)
	}
	p.last.Store(new(string(b)))
	return p, nil
}

// Candidates returns the passwords to try on the agent's own server.
func (p *LastPassword) Candidates() []string {
	list := p.login.Accepted()
	if last := *p.last.Load(); last != "" && !slices.Contains(list, last) {
		return append(list, last)
	}
	return list
}

// Save stores a password that the server accepts.
func (p *LastPassword) Save(password string) error {
	if *p.last.Load() == password {
		return nil
	}
	if err := atomicfile.Write(p.path, []byte(password), 0o600); err != nil {
		return fmt.Errorf("save the last DBA password: %w", err)
	}
	p.last.Store(&password)
	return nil
}
