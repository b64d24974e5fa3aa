package process

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/base/version"
)

const versionTimeout = time.Minute

// Server is an installed server binary. Flavor and Series are those of specv1.Server.
type Server struct {
	Path   string `json:"path"`
	Flavor string `json:"flavor"`
	Series string `json:"series"`
}

// Proto returns the server as a report lists it.
func (s Server) Proto() *specv1.Server { return &specv1.Server{Flavor: &s.Flavor, Series: &s.Series} }

// InspectServer runs a server binary to learn its version. It fails if an agent cannot use it.
func InspectServer(ctx context.Context, path string) (Server, error) {
	binary, err := mysqld.Inspect(ctx, path)
	if err != nil {
		return Server{}, err
	}
	_, series, _ := strings.Cut(binary.Flavor.Series(), " ")
	return Server{Path: path, Flavor: binary.FlavorName, Series: series}, nil
}

// InstalledServers returns one usable binary for each installed series of a flavor: that of
// mysqld.Locate, then those of scripts/server.sh and of the system.
func InstalledServers(ctx context.Context, flavor string) []Server {
	program := "mysqld"
	if flavor == mysqld.FlavorMariaDB {
		program = "mariadbd"
	}
	patterns := []string{"/opt/pelorus-" + flavor + "*/bin"}
	if cache, err := os.UserCacheDir(); err == nil {
		patterns = append(patterns, filepath.Join(cache, "pelorus", flavor+"*", "bin"))
	}
	paths := []string{mysqld.Locate(flavor)}
	for _, pattern := range append(patterns, "/usr/sbin", "/usr/libexec") {
		matches, _ := filepath.Glob(filepath.Join(pattern, program)) // an invalid pattern matches nothing
		paths = append(paths, matches...)
	}
	var servers []Server
	for i, path := range paths {
		if path == "" || slices.Contains(paths[:i], path) {
			continue
		}
		server, err := InspectServer(ctx, path)
		isListed := slices.ContainsFunc(servers, func(s Server) bool { return s.Series == server.Series })
		if err == nil && server.Flavor == flavor && !isListed {
			servers = append(servers, server)
		}
	}
	return servers
}

// ReleaseOf runs a pelorus binary and returns its version, such as "0.4.0".
func ReleaseOf(ctx context.Context, path string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, versionTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, path, "version", "--json").Output()
	if err != nil {
		return "", fmt.Errorf("run %s version: %w", path, err)
	}
	var info version.Info
	if json.Unmarshal(out, &info) != nil || info.Version == "" {
		return "", fmt.Errorf("%s is not a pelorus binary: it printed no version", path)
	}
	return info.Version, nil
}
