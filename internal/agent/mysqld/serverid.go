package mysqld

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
)

// Renumber picks one of randomIDCount IDs starting at minRandomID. The range is above the UIDs that
// operators give tablets and below the IDs of binlog readers.
const minRandomID, randomIDCount = 3_000_000_000, 1_000_000_000

func (s *Server) idFile() string { return filepath.Join(s.cfg.Dir, "server-id") }

// ID returns the server_id that the server should have: the configured one, unless Renumber has
// replaced it.
func (s *Server) ID() uint32 { return cmp.Or(s.id.Load(), s.cfg.ServerID) }

// Starts returns how many times Start has launched the server.
func (s *Server) Starts() uint64 { return s.starts.Load() }

// Renumber picks a random server_id and persists it for future starts. It does not change a running
// server.
func (s *Server) Renumber() (uint32, error) {
	id := minRandomID + rand.Uint32N(randomIDCount)
	if err := atomicfile.Write(s.idFile(), fmt.Appendf(nil, "%d %d\n", s.cfg.ServerID, id), 0o640); err != nil {
		return 0, fmt.Errorf("persist the new server_id: %w", err)
	}
	s.id.Store(id)
	return id, nil
}

// readID loads the ID persisted by Renumber. The file also holds the configured ID that was
// replaced, so a tablet created from a copy of another tablet's directory ignores it.
func (s *Server) readID() error {
	b, err := os.ReadFile(s.idFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read the server_id file: %w", err)
	}
	replaced, assigned, _ := strings.Cut(strings.TrimSpace(string(b)), " ")
	id, err := strconv.ParseUint(assigned, 10, 32)
	if err != nil || id == 0 {
		return fmt.Errorf("%s is corrupt; replace its contents with %d, a space and the server-id from %s",
			s.idFile(), s.cfg.ServerID, s.optionsFile())
	}
	if replaced == fmt.Sprint(s.cfg.ServerID) {
		s.id.Store(uint32(id))
	}
	return nil
}
