package mysqld

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/timezones"
	"github.com/pelorusdb/pelorus/internal/base/filelock"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

const (
	// templateFormat is incremented to invalidate cached templates when their contents change.
	templateFormat = 3
	// initStallLimit is how long the initialization of a data directory may make no progress.
	initStallLimit = 3 * time.Minute
)

// CacheDefault returns the user's cache directory for data directory templates, or "off" if there
// is none.
func CacheDefault() string {
	dir, err := os.UserCacheDir()
	if err != nil {
		return "off"
	}
	return filepath.Join(dir, "pelorus", "datadir")
}

// Initialize atomically creates the data directory unless it exists, by copying a template that was
// initialized with the same binary. On 2 cores a copy takes 0.3 s, while initialization takes 3.3 s
// for MySQL 9.7 and 0.6 s for MariaDB 10.11.
func (s *Server) Initialize(ctx context.Context) error {
	if s.Initialized() {
		return nil
	}
	for _, dir := range []string{s.cfg.Dir, s.tmpDir()} {
		if err := os.MkdirAll(dir, 0o750); err != nil {
			return fmt.Errorf("create the server directory: %w", err)
		}
	}
	// The directory gets its name only when it is complete, because its existence means
	// initialized.
	building := s.DataDir() + ".building"
	if err := os.RemoveAll(building); err != nil {
		return fmt.Errorf("remove an unfinished data directory: %w", err)
	}
	cache := s.cfg.CacheDir
	if cache == "" {
		cache = CacheDefault()
	}
	if cache == "off" {
		if err := s.initializeInto(ctx, building); err != nil {
			return err
		}
	} else {
		tmpl, err := s.template(ctx, cache)
		if err != nil {
			return err
		}
		if err := copyTree(tmpl, building); err != nil {
			return fmt.Errorf("copy data directory template %s: %w", tmpl, err)
		}
		if s.Binary().Flavor.Has(flavor.FindsKeys) {
			if err := generateKeys(building); err != nil {
				return fmt.Errorf("generate the server's keys: %w", err)
			}
		}
	}
	if err := installDir(building, s.DataDir()); err != nil {
		return fmt.Errorf("install the data directory: %w", err)
	}
	return nil
}

// template returns the template directory for this binary, creating it on first use.
func (s *Server) template(ctx context.Context, cache string) (string, error) {
	dir := filepath.Join(cache, s.Binary().key)
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	if err := os.MkdirAll(cache, 0o700); err != nil {
		return "", fmt.Errorf("create the template cache: %w", err)
	}
	lock, err := filelock.Acquire(ctx, dir+".lock", 0o600) // another process may be creating the template
	if err != nil {
		return "", fmt.Errorf("lock the template cache: %w", err)
	}
	defer lock.Unlock()
	// Another process may have created the template while this one waited for the lock.
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	building := dir + ".building"
	if err := os.RemoveAll(building); err != nil {
		return "", fmt.Errorf("remove an unfinished template: %w", err)
	}
	if err := s.initializeInto(ctx, building); err != nil {
		return "", err
	}
	if err := dropIdentity(building); err != nil {
		return "", err
	}
	if err := sparsifyTree(building); err != nil {
		return "", fmt.Errorf("make the template sparse: %w", err)
	}
	if err := installDir(building, dir); err != nil {
		return "", fmt.Errorf("install the template: %w", err)
	}
	return dir, nil
}

// dropIdentity removes the files that must be unique to each server: the server UUID, keys and
// certificates. Each copy gets new ones from generateKeys or at its first start.
func dropIdentity(dir string) error {
	pems, err := filepath.Glob(filepath.Join(dir, "*.pem"))
	if err != nil {
		return fmt.Errorf("list keys in the template: %w", err)
	}
	for _, f := range append(pems, filepath.Join(dir, "auto.cnf")) {
		if err := os.Remove(f); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("remove the UUID and keys from the template: %w", err)
		}
	}
	return nil
}

// initializeInto runs the server's initialization commands. It skips disk flushes, because a crash
// leaves only a temporary directory, and installDir flushes the result.
func (s *Server) initializeInto(ctx context.Context, dir string) error {
	// MariaDB deletes all temporary tables in its tmpdir when it starts, so it must not be shared.
	tmp := dir + ".tmp"
	if err := os.MkdirAll(tmp, 0o700); err != nil {
		return fmt.Errorf("create a temporary directory: %w", err)
	}
	defer os.RemoveAll(tmp)
	commands, err := s.initCommands(dir, tmp)
	if err != nil {
		return err
	}
	for _, c := range commands {
		out, err := runWhileWorking(ctx, initStallLimit, func(ctx context.Context) (*exec.Cmd, error) {
			cmd := exec.CommandContext(ctx, c.program, c.args...)
			cmd.Stdin = strings.NewReader(c.input)
			return cmd, nil
		})
		if err != nil {
			os.RemoveAll(dir)
			return fmt.Errorf("initialize a data directory for %s: %w: %s", s.Binary().Path, err, lastBytes(out, 600))
		}
	}
	return nil
}

type initCommand struct {
	program string
	args    []string
	input   string
}

// initCommands returns the commands that create the system tables in dir. They also fill the time
// zone tables, so that the agent of a new server does not have to load them before it can serve.
func (s *Server) initCommands(dir, tmp string) ([]initCommand, error) {
	zones, err := timezones.Script()
	if err != nil {
		return nil, err
	}
	args := []string{"--no-defaults", "--datadir=" + dir, "--tmpdir=" + tmp, "--innodb-flush-log-at-trx-commit=0"}
	if os.Geteuid() == 0 {
		args = append(args, "--user=root")
	}
	if s.Binary().FlavorName == FlavorMySQL {
		script := filepath.Join(tmp, "timezones.sql")
		if err := os.WriteFile(script, []byte(zones), 0o600); err != nil {
			return nil, fmt.Errorf("write the time zone script: %w", err)
		}
		args = append(args, "--initialize-insecure", "--skip-log-bin", "--loose-innodb-redo-log-capacity=33554432",
			"--init-file="+script)
		return []initCommand{{program: s.Binary().Path, args: args}}, nil
	}
	tool, err := s.Binary().Tool("mariadb-install-db", "mysql_install_db")
	if err != nil {
		return nil, err
	}
	args = append(args, "--innodb-log-file-size=8388608")
	installArgs := []string{"--auth-root-authentication-method=normal", "--skip-test-db", "--skip-name-resolve",
		"--force"}
	return []initCommand{
		{program: tool, args: slices.Concat(args, installArgs)},
		{program: s.Binary().Path, args: slices.Concat(args, []string{"--bootstrap"}), input: zones},
	}, nil
}

func isExecutable(path string) bool {
	st, err := os.Stat(path)
	return err == nil && st.Mode().IsRegular() && st.Mode().Perm()&0o111 != 0
}

func lastBytes(s string, n int) string {
	s = strings.TrimSpace(s)
	if len(s) > n {
		s = "..." + s[len(s)-n:]
	}
	return s
}
