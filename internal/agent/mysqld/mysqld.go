// Package mysqld manages the lifecycle of one local database server. It initializes the data
// directory, writes the option file, starts mysqld or mariadbd detached from the agent, finds the
// process again after an agent restart, and stops it. All files of a server,
// including temporary ones, are in one directory.
//
// The package runs no SQL, so it knows whether a server accepts connections but not its role. A
// server starts read-only unless the caller requests otherwise. Signals are sent only to a process
// verified to be this server.
package mysqld

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
)

// Server flavor names.
const (
	FlavorMySQL   = "mysql"
	FlavorMariaDB = "mariadb"
)

// maxSocketPath leaves room below the 107 bytes that the kernel allows for a Unix socket's path,
// because mysqld adds ".lock" to it.
const maxSocketPath = 100

// ErrNotRunning means that no process of this server was found.
var ErrNotRunning = errors.New("the server is not running")

// Config describes one server. Paths must be absolute; sizes are in bytes.
type Config struct {
	// Dir holds the server's data, temporary files, option file, socket and error log.
	Dir string
	// Binary is mysqld or mariadbd.
	Binary string
	// Series, such as "8.4", is the release series that Binary must have. Empty allows any.
	Series string
	// Port and Bind are where it listens for TCP.
	Port int
	Bind string
	// ServerID must be nonzero and unique within the shard. See Server.Renumber.
	ServerID uint32
	// ReportHost is the server's advertised host name (report_host).
	ReportHost string
	// BufferPoolBytes is the InnoDB buffer pool; 0 means 128 MiB.
	BufferPoolBytes int64
	// RedoLogBytes is the InnoDB redo log; 0 derives it from the buffer pool and the disk.
	RedoLogBytes int64
	// MaxBinlogBytes is the size at which the server starts a new binlog file; 0 means its default.
	MaxBinlogBytes int64
	// MaxConnections is the server's limit; 0 means 1000.
	MaxConnections int
	// PerformanceSchema enables the instrumentation, which uses about 100 MB of memory on MySQL.
	PerformanceSchema bool
	// RelaxedSync trades durability across host crashes for speed. Use it only for disposable
	// servers.
	RelaxedSync bool
	// Extra lines are appended to the option file and override earlier settings.
	Extra []string
	// CacheDir holds data directory templates. Empty means CacheDefault, and "off" disables the
	// cache.
	CacheDir string
	// OnlyInnoDB has MariaDB create every table with InnoDB, whichever engine a statement names.
	OnlyInnoDB bool
}

// Validate returns the first problem found in the configuration.
func (c *Config) Validate() error {
	switch {
	case !filepath.IsAbs(c.Dir):
		return fmt.Errorf("server directory %q must be an absolute path", c.Dir)
	case !filepath.IsAbs(c.Binary):
		return fmt.Errorf("server binary %q must be an absolute path", c.Binary)
	case c.Port < 1 || c.Port > 65535:
		return fmt.Errorf("server port %d is not between 1 and 65535", c.Port)
	case net.ParseIP(c.Bind) == nil:
		return fmt.Errorf("bind address %q is not an IP address", c.Bind)
	case c.ServerID == 0:
		return errors.New("server id must not be 0")
	case c.BufferPoolBytes < 0:
		return fmt.Errorf("the buffer pool size (--buffer-pool-bytes) is %d and must not be negative",
			c.BufferPoolBytes)
	case c.RedoLogBytes < 0:
		return fmt.Errorf("the redo log size is %d and must not be negative", c.RedoLogBytes)
	case c.MaxConnections < 0:
		return fmt.Errorf("the server's max_connections is %d and must not be negative", c.MaxConnections)
	}
	if err := checkEncryptionOptions(c.Extra); err != nil {
		return err
	}
	for _, line := range c.Extra {
		if strings.ContainsAny(line, "\r\n") {
			return fmt.Errorf("extra option %q must be one line", line)
		}
		name, _, _ := strings.Cut(line, "=")
		// The server accepts hyphens, underscores and the prefix "loose" for the same option.
		switch name = strings.ReplaceAll(strings.ToLower(strings.TrimSpace(name)), "_",
			"-"); strings.TrimPrefix(name, "loose-") {
		case "datadir", "log-bin", "log-bin-basename", "log-bin-index", "socket", "pid-file":
			return fmt.Errorf("extra option %q is not allowed: the server's data, binlogs and socket must be in the "+
				"tablet directory; mount a disk there instead", line)
		}
	}
	return nil
}

// inspect examines the binary and checks its series.
func (c *Config) inspect(ctx context.Context) (Binary, error) {
	b, err := Inspect(ctx, c.Binary)
	if err == nil && c.Series != "" && b.Flavor.SeriesNumber() != c.Series {
		err = fmt.Errorf("%s is %s, but --server-series requires %s; install that series or change the setting",
			b.Path, b.Flavor.Series(), c.Series)
	}
	return b, err
}

// Server is one local database server. Only Find, Binary, ID, Starts and the methods that stop the
// server are safe for concurrent use.
type Server struct {
	cfg Config
	// socket replaces the usual path of the socket unless it is empty.
	socket string
	// binary is the latest result of Inspect.
	binary atomic.Pointer[Binary]
	// found is the process that was found last; nil before the first.
	found atomic.Pointer[Process]
	// child is the process that Start launched last; nil before the first.
	child atomic.Pointer[child]
	// aborted is the last process that Abort signaled successfully, or nil.
	aborted atomic.Pointer[Process]
	// terminated is the last process that was sent SIGTERM, and killed is the last that was sent
	// SIGKILL. Both are initially nil.
	terminated, killed atomic.Pointer[Process]
	id                 atomic.Uint32
	starts             atomic.Uint64
	// lacksKeyring is the result of LacksKeyring.
	lacksKeyring atomic.Bool
}

// New validates the configuration and inspects the binary. It changes nothing on disk.
func New(ctx context.Context, cfg Config) (*Server, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	b, err := cfg.inspect(ctx)
	if err != nil {
		return nil, err
	}
	s := &Server{cfg: cfg}
	s.binary.Store(&b)
	if err := s.readID(); err != nil {
		return nil, err
	}
	return s, nil
}

// Binary returns the latest result of inspecting the server binary. It is safe for concurrent use.
func (s *Server) Binary() Binary { return *s.binary.Load() }

// RefreshBinary inspects the binary again, so that an upgraded server starts with the options for
// its version. changed reports whether the version differs. It fails if the flavor differs, because
// that binary could not read the data.
func (s *Server) RefreshBinary(ctx context.Context) (changed bool, err error) {
	b, err := s.cfg.inspect(ctx)
	if err != nil {
		return false, err
	}
	before := s.Binary()
	if b.FlavorName != before.FlavorName {
		return false,
			fmt.Errorf("%s is now a %s binary, but the data directory belongs to %s; reinstall the original flavor",
				b.Path, b.FlavorName, before.FlavorName)
	}
	s.binary.Store(&b)
	return b.Version != before.Version, nil
}

// Addr is host:port for TCP clients of this machine.
func (s *Server) Addr() string {
	return net.JoinHostPort(s.cfg.Bind, strconv.Itoa(s.cfg.Port))
}

// Dir returns the directory that holds all files of this server.
func (s *Server) Dir() string { return s.cfg.Dir }

// DataDir is the server's data directory.
func (s *Server) DataDir() string { return filepath.Join(s.cfg.Dir, "data") }

// WritableDirs returns the directories in which the server reads and writes its files.
func (s *Server) WritableDirs() []string {
	dirs := []string{s.DataDir(), s.tmpDir()}
	if relay := s.extraOption("relay-log", ""); filepath.IsAbs(relay) {
		dirs = append(dirs, filepath.Dir(relay))
	}
	return dirs
}

// Initialized reports whether the data directory exists. An inaccessible directory counts as
// existing.
func (s *Server) Initialized() bool {
	_, err := os.Stat(s.DataDir())
	return !errors.Is(err, fs.ErrNotExist)
}

// ErrorLog is the path of the server's error log.
func (s *Server) ErrorLog() string { return filepath.Join(s.cfg.Dir, "error.log") }

// Socket returns the path of the Unix socket. It is in the server's directory unless that path
// would be too long.
func (s *Server) Socket() string {
	if s.socket != "" {
		return s.socket
	}
	path := filepath.Join(s.cfg.Dir, "mysqld.sock")
	if len(path) <= maxSocketPath {
		return path
	}
	sum := sha256.Sum256([]byte(s.cfg.Dir))
	return filepath.Join(os.TempDir(), "pelorus-"+hex.EncodeToString(sum[:6])+".sock")
}

func (s *Server) optionsFile() string { return filepath.Join(s.cfg.Dir, "my.cnf") }
func (s *Server) pidFile() string     { return filepath.Join(s.cfg.Dir, "mysqld.pid") }
func (s *Server) tmpDir() string      { return filepath.Join(s.cfg.Dir, "tmp") }

// crashScanBytes bounds the part of the error log in which LogTail looks for a crash report.
const crashScanBytes = 64 << 10

// rowLines matches the entries of an error log that quote rows: the errors of an applier, the
// statement in a crash report, and InnoDB's dumps of records. The log has no types to tell them by.
var rowLines = regexp.MustCompile(`(Slave SQL|Replica SQL|Slave:|Replica:|Query \(\w+\):|; hex |TUPLE|RECORD).*`)

// LogTail returns up to n bytes from the end of the error log, for use in error messages. If the
// log ends with a longer crash report, it returns the start of the report and the lines before it,
// which give the cause.
func (s *Server) LogTail(n int64) string {
	f, err := os.Open(s.ErrorLog())
	if err != nil {
		return ""
	}
	defer f.Close()
	if st, err := f.Stat(); err == nil && st.Size() > crashScanBytes {
		if _, err := f.Seek(-crashScanBytes, io.SeekEnd); err != nil {
			return ""
		}
	}
	buf, err := io.ReadAll(io.LimitReader(f, crashScanBytes))
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(logExcerpt(rowLines.ReplaceAll(buf, []byte("$1 "+rowdata.Hidden)), int(n))))
}

// logExcerpt returns the most informative n bytes, at most, of the end of an error log.
func logExcerpt(end []byte, n int) []byte {
	begin := max(0, len(end)-n)
	crash := bytes.LastIndex(end, []byte(" got signal "))
	// A crash report is of interest only if the server has not been started since.
	if crash >= 0 && crash < begin && crash > bytes.LastIndex(end, []byte(" starting as process ")) {
		begin = max(0, crash-n*2/3)
	}
	return end[begin:min(begin+n, len(end))]
}
