package mysqld

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/timezones"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// versionTimeout bounds a run of "mysqld --version", which takes milliseconds on a healthy machine.
const versionTimeout = 20 * time.Second

// Binary describes a server executable.
type Binary struct {
	Path string
	// FlavorName is FlavorMySQL or FlavorMariaDB.
	FlavorName string
	// Flavor describes the capabilities of this server version.
	Flavor *flavor.Flavor
	// Version is the version as the server would announce it, such as "8.4.3" or
	// "10.11.19-MariaDB-0+deb12u1".
	Version string
	// key is unique to each build and names its data directory template.
	key string
}

// Inspect runs the binary with --version.
func Inspect(ctx context.Context, path string) (Binary, error) {
	ctx, cancel := context.WithTimeout(ctx, versionTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, path, "--version").Output()
	if err != nil {
		return Binary{}, fmt.Errorf("run %s --version: %w", path, err)
	}
	b := Binary{Path: path, Version: parseVersion(string(out))}
	if b.Version == "" {
		return Binary{}, fmt.Errorf("%s did not print a server version: %q", path, strings.TrimSpace(string(out)))
	}
	if b.Flavor, _, err = flavor.Detect(b.Version); err != nil {
		return Binary{}, fmt.Errorf("use the server binary %s: %w", path, err)
	}
	if b.Flavor.IsMigrationOnly() {
		return Binary{}, fmt.Errorf("use the server binary %s: %w",
			path, errcode.New(errcode.ServerVersion, strconv.Quote(b.Version),
				"servers of this version can be adopted but not started by Pelorus"))
	}
	b.FlavorName = b.Flavor.Name()
	real, err := filepath.EvalSymlinks(path)
	if err != nil {
		return Binary{}, fmt.Errorf("find server binary: %w", err)
	}
	// The size and modification time make a rebuilt binary of the same version get a new template.
	st, err := os.Stat(real)
	if err != nil {
		return Binary{}, fmt.Errorf("find server binary: %w", err)
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%d|%s|%s|%d|%d|%s",
		templateFormat, timezones.Version, real, st.Size(), st.ModTime().UnixNano(), out))
	b.key = b.FlavorName + "-" + hex.EncodeToString(sum[:8])
	return b, nil
}

// parseVersion finds VERSION in "... Ver VERSION for Linux on ...".
func parseVersion(out string) string {
	f := strings.Fields(out)
	for i := 1; i < len(f); i++ {
		if f[i-1] == "Ver" && f[i][0] >= '0' && f[i][0] <= '9' {
			return f[i]
		}
	}
	return ""
}

// Tool returns the path of the first of the named executables that it finds in the server's
// installation, or else in PATH.
func (b Binary) Tool(names ...string) (string, error) {
	server := b.Path
	if real, err := filepath.EvalSymlinks(server); err == nil {
		server = real
	}
	base := filepath.Dir(filepath.Dir(server))
	for _, dir := range []string{"bin", "scripts", "sbin"} {
		for _, name := range names {
			if p := filepath.Join(base, dir, name); isExecutable(p) {
				return p, nil
			}
		}
	}
	for _, name := range names {
		if p, err := exec.LookPath(name); err == nil {
			return p, nil
		}
	}
	return "", fmt.Errorf("no %s for %s is installed", names[0], server)
}

// Locate finds a server binary of the given flavor. It uses PELORUS_MYSQLD or PELORUS_MARIADBD if
// set, and otherwise searches the usual locations. It returns "" if there is none.
func Locate(flavorKind string) string {
	env, candidates, name := "PELORUS_MYSQLD", []string{"/opt/pelorus-mysql/bin/mysqld", "/usr/sbin/mysqld"}, "mysqld"
	if flavorKind == FlavorMariaDB {
		env, candidates, name = "PELORUS_MARIADBD", []string{"/usr/sbin/mariadbd", "/usr/libexec/mariadbd"}, "mariadbd"
	}
	if p := os.Getenv(env); p != "" {
		return p
	}
	if cache, err := os.UserCacheDir(); err == nil && flavorKind == FlavorMySQL {
		candidates = append(candidates, filepath.Join(cache, "pelorus", "mysql", "bin", "mysqld"))
	}
	for _, p := range candidates {
		// Debian's mariadb-server installs mysqld as a link to mariadbd.
		if real, err := filepath.EvalSymlinks(p); err == nil &&
			(flavorKind == FlavorMariaDB) == strings.Contains(filepath.Base(real), "mariadb") {
			return p
		}
	}
	if p, err := exec.LookPath(name); err == nil {
		if real, err := filepath.EvalSymlinks(p); err == nil &&
			(flavorKind == FlavorMariaDB) == strings.Contains(filepath.Base(real), "mariadb") {
			return real
		}
	}
	return ""
}
