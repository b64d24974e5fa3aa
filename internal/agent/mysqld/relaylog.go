package mysqld

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog"
)

// RelayLogs returns the paths of the relay log files, oldest first. The error wraps fs.ErrNotExist
// if the index or a file that it lists is missing.
func (s *Server) RelayLogs() ([]string, error) {
	index := s.extraOption("relay-log-index", s.extraOption("relay-log", "relay")+".index")
	b, err := os.ReadFile(s.dataPath(index))
	if err != nil {
		return nil, fmt.Errorf("list the relay log files: %w", err)
	}
	var paths []string
	for line := range strings.Lines(string(b)) {
		path := s.dataPath(strings.TrimSpace(line))
		if _, err := os.Stat(path); err != nil {
			return nil, fmt.Errorf("list the relay log files: %w", err)
		}
		paths = append(paths, path)
	}
	return paths, nil
}

// RelayLogClosed reports whether the server is known to have flushed and closed its relay log, or
// has none.
func (s *Server) RelayLogClosed() bool {
	paths, err := s.RelayLogs()
	// Without an index, only the absence of all files shows that there is no relay log.
	if len(paths) == 0 {
		files, _ := filepath.Glob(s.dataPath(s.extraOption("relay-log", "relay")) + ".*")
		return errors.Is(err, fs.ErrNotExist) && len(files) == 0
	}
	f, err := os.Open(paths[len(paths)-1])
	if err != nil {
		return false
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return false
	}
	closed, err := binlog.EndsWithStop(f, st.Size())
	return err == nil && closed
}

// SyncsRelayLog reports whether Start configures the server to flush each relay log event, and so
// to flush a transaction before it sends the semi-sync ACK.
func (s *Server) SyncsRelayLog() bool { return s.extraOption("sync-relay-log", "") == "1" }

// IsMariaDBReplica reports whether the data directory belongs to a MariaDB server that has a
// replication source. The server need not be running.
func (s *Server) IsMariaDBReplica() bool {
	_, err := os.Stat(s.dataPath(s.extraOption("master-info-file", "master.info")))
	return s.Binary().FlavorName == FlavorMariaDB && err == nil
}

// Instance returns a text that identifies the running server process within one boot of the host.
// It returns ErrNotRunning if there is no such process. It is safe for concurrent use.
func (s *Server) Instance() (string, error) {
	p, err := s.Find()
	return fmt.Sprintf("%d/%d", p.Pid, p.start), err
}

// dataPath resolves a path against the data directory, as the server does.
func (s *Server) dataPath(path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(s.DataDir(), path)
}

// extraOption returns the last value of an option in Config.Extra, or fallback. The name is in
// lower case with hyphens.
func (s *Server) extraOption(name, fallback string) string {
	return optionValue(s.cfg.Extra, name, fallback)
}

// optionValue returns the last value that some lines give to an option, whose name has hyphens.
func optionValue(lines []string, name, fallback string) string {
	for _, line := range lines {
		key, value, _ := strings.Cut(line, "=")
		key = strings.ReplaceAll(strings.ToLower(strings.TrimSpace(key)), "_", "-")
		if strings.TrimPrefix(key, "loose-") == name {
			fallback = strings.Trim(value, " \t\"'")
		}
	}
	return fallback
}
