package mysqld

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// PendingOptions returns the sorted names of the options that have changed since the server was
// last started. It returns nil if the option file cannot be read. It is safe for concurrent use.
func (s *Server) PendingOptions() []string {
	text, err := s.StartedOptions()
	if err != nil {
		return nil
	}
	return s.changedOptions(text)
}

// StartedOptions returns the text of the option file with which the server was last started.
func (s *Server) StartedOptions() (string, error) {
	text, err := os.ReadFile(s.optionsFile())
	if err != nil {
		return "", fmt.Errorf("read the server's option file: %w", err)
	}
	return string(text), nil
}

// ChangedExtraOptions is like PendingOptions for the text of an earlier option file, but omits the
// options that only Pelorus sets. Those change between releases, and suit any data.
func (s *Server) ChangedExtraOptions(text string) []string {
	cfg := s.cfg
	cfg.Extra = nil
	plain := &Server{cfg: cfg}
	plain.binary.Store(s.binary.Load())
	own := plain.optionLines(os.Geteuid())
	return slices.DeleteFunc(s.changedOptions(text), func(name string) bool {
		sets := func(line string) bool { return optionName(line) == name }
		return slices.ContainsFunc(own, sets) && !slices.ContainsFunc(s.cfg.Extra, sets)
	})
}

func optionName(line string) string {
	name, _, _ := strings.Cut(line, "=")
	return strings.TrimSpace(name)
}

// changedOptions returns the sorted names of the options in which the next start differs from the
// text of an earlier option file.
func (s *Server) changedOptions(text string) []string {
	started := withoutDerivedLimit(strings.Split(text, "\n"))
	wanted := withoutDerivedLimit(s.optionLines(os.Geteuid()))
	// The agent changes these without a restart.
	changedAtRunTime := []string{"server-id"}
	for _, setting := range s.Binary().Flavor.RequiredSettings() {
		if setting.Change != flavor.AtRestart {
			changedAtRunTime = append(changedAtRunTime, setting.Name)
		}
	}
	var names []string
	for _, line := range slices.Concat(started, wanted) {
		name := optionName(line)
		isOption := name != "" && name[0] != '#'
		differs := slices.Contains(started, line) != slices.Contains(wanted, line)
		if isOption && differs && !slices.Contains(changedAtRunTime, name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// withoutDerivedLimit removes the relay log limit that follows the disk's free space, because a
// restart would always be pending for it. An operator's own limit comes later in the file, and
// stays.
func withoutDerivedLimit(lines []string) []string {
	i := slices.IndexFunc(lines, func(line string) bool { return optionName(line) == "relay-log-space-limit" })
	if i < 0 {
		return lines
	}
	return slices.Delete(lines, i, i+1)
}
