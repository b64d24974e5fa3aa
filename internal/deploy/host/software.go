package host

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
)

// keptReleases is the number of most recently installed releases that stay for a rollback.
const keptReleases = 3

var releasePattern = regexp.MustCompile(`^\d[\w.+-]{0,63}$`)

func (h Host) releaseBinary(release string) string { return h.path(releasesDir, release, "pelorus") }

// keepRelease copies the installed binary, unless its release has a copy. Instances run only such
// copies, so that a crash or a reboot after a package upgrade does not change their release.
func (h Host) keepRelease(ctx context.Context) error {
	release, err := process.ReleaseOf(ctx, h.Binary)
	if err != nil {
		return err
	}
	if !releasePattern.MatchString(release) {
		return fmt.Errorf("%s has the invalid version %q", h.Binary, release)
	}
	if _, err := os.Stat(h.releaseBinary(release)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	const staging = ".new"
	defer os.RemoveAll(h.path(releasesDir, staging))
	content, err := os.ReadFile(h.Binary)
	if err != nil {
		return err
	}
	if err := makeDir(h.path(releasesDir, staging), 0o755, nil); err != nil {
		return err
	}
	if err := writeFile(h.releaseBinary(staging), content, 0o755, nil); err != nil {
		return err
	}
	if copied, err := process.ReleaseOf(ctx, h.releaseBinary(staging)); copied != release {
		return errors.Join(fmt.Errorf("%s has changed during the copy, or %s is mounted noexec", h.Binary, h.Dir), err)
	}
	if err := os.Rename(h.path(releasesDir, staging), h.path(releasesDir, release)); err != nil {
		return err
	}
	return atomicfile.SyncDir(h.path(releasesDir))
}

// releases lists the copies, the most recently installed first.
func (h Host) releases() ([]string, error) {
	entries, err := os.ReadDir(h.path(releasesDir))
	var releases []string
	installedAt := map[string]time.Time{}
	for _, e := range entries {
		if info, err := os.Stat(h.releaseBinary(e.Name())); err == nil && releasePattern.MatchString(e.Name()) {
			releases = append(releases, e.Name())
			installedAt[e.Name()] = info.ModTime()
		}
	}
	slices.SortFunc(releases, func(a, b string) int { return installedAt[b].Compare(installedAt[a]) })
	return releases, err
}

// findServers returns the usable servers, and an error for each unusable one in the settings.
func findServers(ctx context.Context, s Settings) ([]process.Server, error) {
	if len(s.ServerBinaries) == 0 {
		return append(process.InstalledServers(ctx, mysqld.FlavorMySQL),
			process.InstalledServers(ctx, mysqld.FlavorMariaDB)...), nil
	}
	var servers []process.Server
	var errs []error
	for _, path := range s.ServerBinaries {
		if server, err := process.InspectServer(ctx, path); err != nil {
			errs = append(errs, err)
		} else {
			servers = append(servers, server)
		}
	}
	return servers, errors.Join(errs...)
}
