package binlogs

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

const (
	// The agent purges binlogs before they expire to keep reservedBytes free, or one part in
	// reservedShare of a small disk. Both are well below the threshold of disk_low, so that an
	// operator is warned before a change feed loses its history.
	reservedBytes = 1 << 30
	reservedShare = 20
	// keptFiles is the number of newest files that are never purged for space. A stream that is
	// just reconnecting continues in one of them.
	keptFiles = 4
)

// missingSpace returns how many bytes a server's disk has less free than it should. It returns 0 if
// the free space is unknown, as it is for an adopted server.
func missingSpace(server *tabletv1.ServerStatus) int64 {
	if server.DiskFreeBytes == nil || server.DiskTotalBytes == nil {
		return 0
	}
	reserve := min(reservedBytes, server.GetDiskTotalBytes()/reservedShare)
	return int64(reserve - min(reserve, server.GetDiskFreeBytes()))
}

// IsDiskShort reports whether a server's disk is known to have less free space than it should.
func IsDiskShort(server *tabletv1.ServerStatus) bool {
	return server != nil && missingSpace(server) > 0
}

// FreeSpace purges the oldest binlogs until their sizes add up to missing bytes. It purges only
// what every position of Config.Copies contains, and returns an error if that is not enough.
func (m *Manager) FreeSpace(ctx context.Context, missing int64) error {
	files, err := List(ctx, m.cfg.DB)
	if err != nil {
		return err
	}
	copies, err := m.cfg.Copies(ctx)
	if err != nil {
		return err
	}
	// A MariaDB position cannot show that it contains the transactions of an earlier primary. A
	// copy that has reached the newest file has followed this server's history, so it has them all.
	var newest gtid.Position
	if len(files.Paths) > 0 {
		// The position stays unknown if the file's header is still being written.
		newest, _ = startOf(files.Paths[len(files.Paths)-1], files.mariaDB)
	}
	// The last of these files is the oldest one that stays.
	files.Paths = files.Paths[:max(0, len(files.Paths)-keptFiles+1)]
	var chosen int64
	obstacle := "only the newest binlogs are left"
	freed, err := files.Purge(ctx, m.cfg.DB, func(file fs.FileInfo, end gtid.Position) (bool, error) {
		if chosen >= missing {
			return false, nil
		}
		for _, name := range slices.Sorted(maps.Keys(copies)) {
			hasFile := copies[name].Contains(end).IsTrue() || copies[name].Contains(newest).IsTrue()
			if !hasFile {
				obstacle = name + " may still need the oldest binlog"
				return false, nil
			}
		}
		chosen += file.Size()
		return true, nil
	})
	if err != nil {
		return err
	}
	if freed > 0 {
		m.cfg.Log.Warn("binlogs_purged_early", "bytes", freed, "reason", "the disk is nearly full",
			"effect", "a paused workflow or a change feed that is behind may have to start over")
	}
	if freed < chosen {
		obstacle = "the server is still using the oldest binlog"
	}
	if freed < missing {
		return fmt.Errorf("the disk is nearly full, and %s; enlarge the volume or free space", obstacle)
	}
	return nil
}

// Files lists the binlog files of a local server.
type Files struct {
	// Paths are absolute, and ordered from the oldest file on.
	Paths   []string
	mariaDB bool
}

// List reads a local server's binlog index. SHOW BINARY LOGS would open each of what may be many
// thousands of files.
func List(ctx context.Context, db *dba.DB) (Files, error) {
	index, err := Locate(ctx, db)
	if err != nil {
		return Files{}, err
	}
	return index.Read()
}

// Index is the file in which a local server lists its binlog files.
type Index struct {
	path, dataDir string
	mariaDB       bool
}

// Locate asks a local server for its binlog index.
func Locate(ctx context.Context, db *dba.DB) (*Index, error) {
	res, err := db.Query(ctx, "SELECT @@GLOBAL.log_bin_index, @@GLOBAL.datadir, VERSION()")
	if err != nil {
		return nil, fmt.Errorf("locate the binlog index: %w", err)
	}
	fl, _, err := flavor.Detect(res.Text(0, 2))
	if err != nil {
		return nil, err
	}
	return &Index{path: res.Text(0, 0), dataDir: res.Text(0, 1), mariaDB: fl.IsMariaDB()}, nil
}

// Read lists the files without a statement.
func (x *Index) Read() (Files, error) {
	resolve := func(path string) string {
		if filepath.IsAbs(path) {
			return path
		}
		return filepath.Join(x.dataDir, path)
	}
	index, err := os.ReadFile(resolve(x.path))
	if err != nil {
		return Files{}, fmt.Errorf("list the binlogs: %w", err)
	}
	files := Files{mariaDB: x.mariaDB}
	for line := range strings.Lines(string(index)) {
		// A line without an end is still being written.
		if name, complete := strings.CutSuffix(line, "\n"); complete {
			files.Paths = append(files.Paths, resolve(name))
		}
	}
	return files, nil
}

// Purge deletes the files from the oldest on, for as long as expendable returns true. end is the
// GTID position after the file. The last file always stays, and the server silently keeps those
// that a dump thread or crash recovery needs. Purge returns the total size of the files that are
// gone.
func (f Files) Purge(
	ctx context.Context, db *dba.DB, expendable func(file fs.FileInfo, end gtid.Position) (bool, error),
) (freed int64, _ error) {
	keep := ""
	var sizes []int64
	for i := 1; i < len(f.Paths); i++ {
		info, err := os.Stat(f.Paths[i-1])
		if err != nil {
			return 0, fmt.Errorf("purge binlogs: %w", err)
		}
		// A file ends at the position with which the next one begins.
		end, err := startOf(f.Paths[i], f.mariaDB)
		if err != nil {
			return 0, fmt.Errorf("purge binlogs: %w", err)
		}
		ok, err := expendable(info, end)
		if err != nil {
			return 0, err
		}
		if !ok {
			break
		}
		keep = filepath.Base(f.Paths[i])
		sizes = append(sizes, info.Size())
	}
	if keep == "" {
		return 0, nil
	}
	if err := db.Exec(ctx, "PURGE BINARY LOGS TO "+value.String(keep)); err != nil {
		return 0, fmt.Errorf("purge the binlogs before %s: %w", keep, err)
	}
	for i, size := range sizes {
		if _, err := os.Stat(f.Paths[i]); errors.Is(err, fs.ErrNotExist) {
			freed += size
		}
	}
	return freed, nil
}

// startOf returns the GTID position before a binlog file.
func startOf(path string, mariaDB bool) (gtid.Position, error) {
	f, err := os.Open(path)
	if err != nil {
		return gtid.Position{}, err
	}
	defer f.Close()
	head, err := binlog.ReadHead(f)
	if err != nil {
		return gtid.Position{}, fmt.Errorf("read %s: %w", path, err)
	}
	if !mariaDB {
		return gtid.FromSet(head.Before), nil
	}
	var domains gtid.Domains
	for _, t := range head.State { // the newest of each domain is last
		domains = domains.Add(t)
	}
	return gtid.FromDomains(domains), nil
}
