package mysqld

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/filelock"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

const (
	// templateFormat changes when templates made by older releases must not be used any more.
	templateFormat = 2
	// initTime bounds the initialisation of a data directory: 3 s on an idle machine of 2 cores.
	initTime = 3 * time.Minute
)

// CacheDefault is the directory for initialised data directories of this user, or "off" if the user has no cache.
func CacheDefault() string {
	dir, err := os.UserCacheDir()
	if err != nil {
		return "off"
	}
	return filepath.Join(dir, "pelorus", "datadir")
}

// Initialise makes the data directory if there is none, as a copy of one that this binary has initialised before. On 2 cores
// and an ordinary disk MySQL 9.7 takes 3.3 s to initialise and 0.3 s to be copied, MariaDB 10.11 0.6 s and 0.3 s. It appears whole or not at all. A data directory that exists is
// left as it is.
func (s *Server) Initialise(ctx context.Context) error {
	if s.Initialised() {
		return nil
	}
	for _, dir := range []string{s.cfg.Dir, s.tmpDir()} {
		if err := os.MkdirAll(dir, 0o750); err != nil {
			return fmt.Errorf("make directory of the server: %w", err)
		}
	}
	building := s.DataDir() + ".building"
	if err := os.RemoveAll(building); err != nil {
		return fmt.Errorf("remove an unfinished data directory: %w", err)
	}
	cache := s.cfg.CacheDir
	if cache == "" {
		cache = CacheDefault()
	}
	if cache == "off" {
		if err := s.initialiseInto(ctx, building); err != nil {
			return err
		}
	} else {
		tmpl, err := s.template(ctx, cache)
		if err != nil {
			return err
		}
		if err := copyTree(tmpl, building); err != nil {
			return fmt.Errorf("copy the initialised data directory %s: %w", tmpl, err)
		}
		if s.Binary().Flavor.Has(flavor.FindsKeys) {
			if err := makeKeys(building); err != nil {
				return fmt.Errorf("make the server's keys: %w", err)
			}
		}
	}
	if err := os.Rename(building, s.DataDir()); err != nil {
		return fmt.Errorf("put the data directory in place: %w", err)
	}
	return nil
}

// template returns the initialised data directory of this binary, made by whoever comes first.
func (s *Server) template(ctx context.Context, cache string) (string, error) {
	dir := filepath.Join(cache, s.Binary().key)
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	if err := os.MkdirAll(cache, 0o700); err != nil {
		return "", fmt.Errorf("make the cache of data directories: %w", err)
	}
	lock, err := filelock.Take(ctx, dir+".lock", 0o600) // somebody else may be making it
	if err != nil {
		return "", fmt.Errorf("lock the cache of data directories: %w", err)
	}
	defer lock.Unlock()
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	building := dir + ".building"
	if err := os.RemoveAll(building); err != nil {
		return "", fmt.Errorf("remove an unfinished template: %w", err)
	}
	if err := s.initialiseInto(ctx, building); err != nil {
		return "", err
	}
	if err := dropIdentity(building); err != nil {
		return "", err
	}
	if err := hollowTree(building); err != nil {
		return "", fmt.Errorf("leave the zeroes out of the template: %w", err)
	}
	if err := os.Rename(building, dir); err != nil {
		return "", fmt.Errorf("put the template in place: %w", err)
	}
	return dir, nil
}

// dropIdentity removes what must differ between servers: the server's uuid, keys and certificates. Each copy gets
// its own, by makeKeys or when the server starts.
func dropIdentity(dir string) error {
	pems, err := filepath.Glob(filepath.Join(dir, "*.pem"))
	if err != nil {
		return fmt.Errorf("look for keys in the template: %w", err)
	}
	for _, f := range append(pems, filepath.Join(dir, "auto.cnf")) {
		if err := os.Remove(f); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("remove the identity of the template: %w", err)
		}
	}
	return nil
}

// initialiseInto runs the server's own initialisation. Nothing of it is worth a disk flush: a crash leaves a directory
// under a name that nobody uses.
func (s *Server) initialiseInto(ctx context.Context, dir string) error {
	ctx, cancel := context.WithTimeout(ctx, initTime)
	defer cancel()
	tmp := dir + ".tmp"
	if err := os.MkdirAll(tmp, 0o700); err != nil {
		return fmt.Errorf("make a temporary directory: %w", err)
	}
	defer os.RemoveAll(tmp)
	cmd, err := s.initCommand(ctx, dir, tmp)
	if err != nil {
		return err
	}
	out, err := cmd.CombinedOutput()
	if err != nil {
		os.RemoveAll(dir)
		return fmt.Errorf("initialise a data directory with %s: %w: %s", cmd.Path, err, lastBytes(string(out), 600))
	}
	return nil
}

func (s *Server) initCommand(ctx context.Context, dir, tmp string) (*exec.Cmd, error) {
	args := []string{"--no-defaults", "--datadir=" + dir, "--tmpdir=" + tmp, "--innodb-flush-log-at-trx-commit=0"}
	if os.Geteuid() == 0 {
		args = append(args, "--user=root")
	}
	if s.Binary().Family == FamilyMySQL {
		args = append(args, "--initialize-insecure", "--skip-log-bin", "--loose-innodb-redo-log-capacity=33554432")
		return exec.CommandContext(ctx, s.Binary().Path, args...), nil
	}
	tool, err := s.Binary().Tool("mariadb-install-db", "mysql_install_db")
	if err != nil {
		return nil, err
	}
	args = append(args, "--auth-root-authentication-method=normal", "--skip-test-db", "--skip-name-resolve", "--force",
		"--innodb-log-file-size=8388608")
	return exec.CommandContext(ctx, tool, args...), nil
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
