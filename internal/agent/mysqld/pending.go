package mysqld

import (
	"os"
	"slices"
	"strings"
)

// PendingOptions returns the sorted names of the options that have changed since the server was
// last started. It returns nil if the option file cannot be read. It is safe for concurrent use.
func (s *Server) PendingOptions() []string {
	text, err := os.ReadFile(s.optionsFile())
	if err != nil {
		return nil
	}
	started, wanted := strings.Split(string(text), "\n"), s.optionLines(os.Geteuid())
	var names []string
	for _, line := range slices.Concat(started, wanted) {
		name, _, _ := strings.Cut(line, "=")
		name = strings.TrimSpace(name)
		isOption := name != "" && name[0] != '#'
		differs := slices.Contains(started, line) != slices.Contains(wanted, line)
		// The agent changes the server ID at run time.
		if isOption && differs && name != "server-id" {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
