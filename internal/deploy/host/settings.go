package host

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"

	"github.com/dustin/go-humanize"
	"go.yaml.in/yaml/v4"
	"golang.org/x/sys/unix"

	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// defaultTablets lets three hosts split two shards into four, for which each runs all six.
	defaultTablets = 6
	// maxSlots limits the running and stopped tablets, each of which has its own ports.
	maxSlots           = 200
	minBufferPoolBytes = 32 << 20
	// minGatewayBytes is the least that a gateway accepts with its default --max-packet.
	minGatewayBytes = 512 << 20
)

// Settings is the file in which an operator says what a host offers.
type Settings struct {
	Cell       string `yaml:"cell"`
	MaxTablets int    `yaml:"max_tablets"`
	// Memory is a size such as "64GiB". The buffer pools of MaxTablets share half of it.
	Memory string `yaml:"memory"`
	// ServerBinaries replaces the search in the usual places. The first is the default.
	ServerBinaries []string `yaml:"server_binaries,omitempty"`
	// Flags maps a role to further flags, which override those of the daemon.
	Flags map[certs.Role]map[string]string `yaml:"flags,omitempty"`
	// Restart is any text. Changing it has the host's processes restarted.
	Restart string `yaml:"restart,omitempty"`
}

// DefaultSettings returns settings that use all memory of this machine.
func DefaultSettings() Settings {
	var info unix.Sysinfo_t
	_ = unix.Sysinfo(&info) // Validate rejects a size of zero
	mebibytes := uint64(info.Totalram) * uint64(info.Unit) >> 20
	return Settings{Cell: spec.DefaultCell, MaxTablets: defaultTablets, Memory: fmt.Sprintf("%dMiB", mebibytes)}
}

func parseSettings(text []byte) (Settings, error) {
	var s Settings
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	decoder.KnownFields(true)
	if err := decoder.Decode(&s); err != nil {
		return s, err
	}
	return s, s.Validate()
}

// Validate returns an error if the settings are invalid.
func (s Settings) Validate() error {
	if s.MaxTablets < 1 || s.MaxTablets > maxSlots/2 {
		return fmt.Errorf("the number of tablets must be between 1 and %d", maxSlots/2)
	}
	if s.bufferPoolBytes() < minBufferPoolBytes {
		return fmt.Errorf("memory %q must be a size with at least %s for each tablet",
			s.Memory, humanize.IBytes(2*minBufferPoolBytes))
	}
	if slices.ContainsFunc(s.ServerBinaries, func(path string) bool { return !filepath.IsAbs(path) }) {
		return errors.New("the path of a server binary must be absolute")
	}
	for role := range s.Flags {
		if !slices.Contains(certs.ProcessRoles(), role) {
			return fmt.Errorf("flags: %q is not one of %v", role, certs.ProcessRoles())
		}
	}
	return topo.ValidateCellName(s.Cell)
}

func (s Settings) memoryBytes() uint64 {
	size, _ := humanize.ParseBytes(s.Memory) // Validate rejects a size of zero
	return size
}

func (s Settings) bufferPoolBytes() uint64 {
	share := s.memoryBytes() / 2 / uint64(s.MaxTablets)
	return share - share%humanize.MiByte
}

// flags returns the flags that the settings give a role.
func (s Settings) flags(role certs.Role) []string {
	var flags []string
	switch role {
	case certs.Tablet:
		flags = append(flags, fmt.Sprint("--buffer-pool-bytes=", s.bufferPoolBytes()))
	case certs.Gateway:
		flags = append(flags, fmt.Sprint("--memory=", max(s.memoryBytes()/4, minGatewayBytes)))
	}
	for _, name := range slices.Sorted(maps.Keys(s.Flags[role])) {
		flags = append(flags, "--"+name+"="+s.Flags[role][name])
	}
	return flags
}

// revision changes with the settings that need a restart. It must not depend on the daemon's
// release, because installing a package would then restart the cluster.
func (s Settings) revision() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %d %q %q", s.MaxTablets, s.memoryBytes(), s.Flags, s.Restart))
	return fmt.Sprintf("%x", sum[:4])
}
