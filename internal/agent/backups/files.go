package backups

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// MySQL's clone plugin copies the rows of InnoDB tables only, and stored code can create a table
// of another engine. A backup therefore copies the files of those tables itself, after the
// clone and under a read lock. A restore replays the binlog up to the position of that lock, and
// then puts the files in place. See docs/design/backups.md.

const (
	// filesDir is the directory of a backup that has these files. No database can have its name.
	filesDir = "#pelorus_files"
	// lockSeconds limits the wait for the lock on all tables, and probeSeconds that for one table.
	// Writers of the tables queue behind the wait.
	lockSeconds, probeSeconds = 5, 1
	// maxBusyTables is the number of failed probes after which a backup probes no further table.
	maxBusyTables = 30
	// maxIncompleteTables limits Base.IncompleteTables.
	maxIncompleteTables = 100
)

// fileTable is a table whose rows a clone lacks.
type fileTable struct{ database, name, engine string }

func (t fileTable) sql() string { return value.Ident(t.database) + "." + value.Ident(t.name) }

// hasKnownFiles reports whether isTableFile accepts all files of the table.
func (t fileTable) hasKnownFiles() bool {
	return slices.Contains([]string{"MyISAM", "MRG_MYISAM", "CSV", "ARCHIVE"}, t.engine)
}

func isTableFile(name string) bool {
	return slices.Contains([]string{".MYD", ".MYI", ".MRG", ".CSV", ".CSM", ".ARZ"}, path.Ext(name))
}

// fileKey pairs tables with their files, whose names have an encoding that MySQL offers no function
// for. It has the names of a database and a table, with U+FFFD for each character outside ASCII.
// Tables with equal keys are copied or left out together.
type fileKey [2]string

func (t fileTable) key() fileKey {
	blur := func(r rune) rune {
		if r >= utf8.RuneSelf {
			return utf8.RuneError
		}
		return r
	}
	return fileKey{strings.Map(blur, t.database), strings.Map(blur, t.name)}
}

// keyOfFileName returns one half of a fileKey, for the name of a directory or of a file without its
// extension. The server writes a letter outside ASCII as @ and two characters, and any other
// special character as @ and four hexadecimal digits. It appends @@@ to the name of a Windows
// device.
func keyOfFileName(name string) string {
	var key strings.Builder
	for rest := strings.TrimSuffix(name, "@@@"); ; {
		plain, escape, found := strings.Cut(rest, "@")
		key.WriteString(plain)
		if !found {
			return key.String()
		}
		r, length := utf8.RuneError, 2
		if code, err := strconv.ParseUint(escape[:min(4, len(escape))], 16, 16); err == nil && len(escape) >= 4 {
			length = 4
			if code < utf8.RuneSelf {
				r = rune(code)
			}
		}
		key.WriteRune(r)
		rest = escape[min(length, len(escape)):]
	}
}

// listFileTables leaves out MEMORY and BLACKHOLE, whose rows no restart keeps either.
func (s *Service) listFileTables(ctx context.Context) (tables []fileTable, _ error) {
	err := s.cfg.DB.EachRow(ctx, "SELECT TABLE_SCHEMA, TABLE_NAME, ENGINE"+userTables+
		" AND ENGINE NOT IN ('InnoDB', 'MEMORY', 'BLACKHOLE')",
		func(row []string) { tables = append(tables, fileTable{row[0], row[1], row[2]}) })
	if err != nil {
		return nil, fmt.Errorf("list the tables that do not use InnoDB: %w", err)
	}
	return tables, nil
}

// copyFileTables adds the files of these tables to the staged clone, and describes them in base.
// early is the result of listFileTables from before the clone. A table that cannot be copied is
// only named in base, so that it does not cost the other databases their backup.
func (s *Service) copyFileTables(ctx context.Context, early []fileTable, base *backupv1.Base) error {
	tables, err := s.listFileTables(ctx)
	if err != nil || len(early)+len(tables) == 0 {
		return err
	}
	var incomplete []fileTable
	err = s.cfg.DB.Session(ctx, func(c *dba.Conn) error {
		locked, err := lockTables(ctx, c, tables)
		if err != nil {
			return err
		}
		// A table may have been created or renamed before the lock was granted.
		if tables, err = s.listFileTables(ctx); err != nil {
			return err
		}
		position, _, err := s.position(ctx)
		if err != nil {
			return err
		}
		base.FilesPosition = new(position.String())
		copied, err := s.copyFiles(ctx, keysToCopy(tables, locked))
		if err != nil {
			return fmt.Errorf("copy the files of the tables that do not use InnoDB: %w", err)
		}
		incomplete = slices.DeleteFunc(slices.Clone(tables), func(t fileTable) bool { return copied[t.key()] })
		return c.Exec(ctx, "UNLOCK TABLES")
	})
	if err != nil {
		return err
	}
	converted, err := s.convertedTables(ctx, early, tables)
	for _, t := range slices.Concat(incomplete, converted) {
		s.cfg.Log.Warn("table_not_backed_up", "database", t.database, "table", t.name, "engine", t.engine)
		if len(base.IncompleteTables) < maxIncompleteTables {
			base.IncompleteTables = append(base.IncompleteTables, t.database+"."+t.name)
		}
	}
	return err
}

func setOf(tables []fileTable) map[fileTable]bool {
	set := map[fileTable]bool{}
	for _, t := range tables {
		set[t] = true
	}
	return set
}

// keysToCopy returns the keys all of whose tables are locked.
func keysToCopy(tables, locked []fileTable) map[fileKey]bool {
	keys, isLocked := map[fileKey]bool{}, setOf(locked)
	for _, t := range locked {
		keys[t.key()] = true
	}
	for _, t := range tables {
		if !isLocked[t] {
			delete(keys, t.key())
		}
	}
	return keys
}

// convertedTables returns the tables of early that are not among late, and use InnoDB now. If the
// clone has such a table with its old engine, a restore converts it without its rows.
func (s *Service) convertedTables(ctx context.Context, early, late []fileTable) (converted []fileTable, _ error) {
	isUnchanged := setOf(late)
	for _, t := range early {
		if isUnchanged[t] {
			continue
		}
		res, err := s.cfg.DB.Query(ctx, "SELECT 1"+userTables+" AND ENGINE = 'InnoDB' AND TABLE_SCHEMA = "+
			value.String(t.database)+" AND TABLE_NAME = "+value.String(t.name))
		if err != nil {
			return nil, err
		}
		if len(res.Rows) > 0 {
			converted = append(converted, t)
		}
	}
	return converted, nil
}

// lockTables flushes as many of the tables as it can and locks them for reading. It returns those.
func lockTables(ctx context.Context, c *dba.Conn, tables []fileTable) ([]fileTable, error) {
	tables = slices.DeleteFunc(slices.Clone(tables), func(t fileTable) bool { return !t.hasKnownFiles() })
	if isLocked, err := tryLock(ctx, c, tables, lockSeconds); isLocked || err != nil {
		return tables, err
	}
	// A table is damaged or gone, or a session holds a lock on it.
	var available []fileTable
	for i, t := range tables {
		if i-len(available) == maxBusyTables {
			break
		}
		isLocked, err := tryLock(ctx, c, []fileTable{t}, probeSeconds)
		if isLocked {
			available = append(available, t)
			err = c.Exec(ctx, "UNLOCK TABLES")
		}
		if err != nil {
			return nil, err
		}
	}
	if isLocked, err := tryLock(ctx, c, available, lockSeconds); !isLocked {
		return nil, err
	}
	return available, nil
}

// tryLock returns false without an error if the server refuses the lock.
func tryLock(ctx context.Context, c *dba.Conn, tables []fileTable, seconds int) (bool, error) {
	if len(tables) == 0 {
		return true, nil
	}
	var names []string
	for _, t := range tables {
		names = append(names, t.sql())
	}
	if err := c.Exec(ctx, fmt.Sprint("SET SESSION lock_wait_timeout = ", seconds)); err != nil {
		return false, err
	}
	err := c.Exec(ctx, "FLUSH TABLES "+strings.Join(names, ", ")+" WITH READ LOCK")
	if errno.Of(err) != 0 {
		return false, nil
	}
	return err == nil, err
}

// tableFiles returns the paths, relative to dir, of the files in its directories that isTableFile
// accepts.
func tableFiles(dir string) ([]string, error) {
	paths, err := fs.Glob(os.DirFS(dir), "*/*")
	return slices.DeleteFunc(paths, func(name string) bool { return !isTableFile(name) }), err
}

// copyFiles copies the files with the wanted keys, and returns the keys that it has found.
func (s *Service) copyFiles(ctx context.Context, wanted map[fileKey]bool) (map[fileKey]bool, error) {
	paths, err := tableFiles(s.cfg.Server.DataDir())
	if err != nil {
		return nil, err
	}
	copied := map[fileKey]bool{}
	for _, name := range paths {
		stem := strings.TrimSuffix(path.Base(name), path.Ext(name))
		key := fileKey{keyOfFileName(path.Dir(name)), keyOfFileName(stem)}
		if !wanted[key] {
			continue
		}
		if err := errors.Join(ctx.Err(), s.stageFile(name)); err != nil {
			return nil, err
		}
		copied[key] = true
	}
	return copied, nil
}

// stageFile copies a file of the data directory into filesDir.
func (s *Service) stageFile(name string) error {
	from, size, err := openWithSize(os.DirFS(s.cfg.Server.DataDir()), name)
	if err != nil {
		return err
	}
	defer from.Close()
	target := filepath.Join(s.stagingDir(), filesDir, name)
	if err := errors.Join(s.checkDiskSpace(uint64(size)), os.MkdirAll(filepath.Dir(target), 0o750)); err != nil {
		return err
	}
	to, err := os.OpenFile(target, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o640)
	if err != nil {
		return err
	}
	_, err = io.Copy(to, from)
	return errors.Join(err, to.Close())
}

// setFilesAside moves filesDir out of an unpacked backup, before a server starts on that.
func (s *scratchServer) setFilesAside() error {
	err := os.Rename(filepath.Join(s.DataDir(), filesDir), filepath.Join(s.Dir(), filesDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// installFiles replaces the server's files with those of filesDir. The applier must be stopped.
func (s *scratchServer) installFiles(ctx context.Context) error {
	// The server must not have the old files open.
	if err := s.db.Exec(ctx, "FLUSH NO_WRITE_TO_BINLOG TABLES"); err != nil {
		return err
	}
	saved := filepath.Join(s.Dir(), filesDir)
	paths, err := tableFiles(saved)
	for _, name := range paths {
		if err == nil {
			err = os.Rename(filepath.Join(saved, name), filepath.Join(s.DataDir(), name))
		}
	}
	if err != nil {
		return fmt.Errorf("restore the files of the tables that do not use InnoDB: %w", err)
	}
	return nil
}

// allowMissingRows sets whether the applier goes on after a change of a row that a table lacks. It
// must while a table is without its rows. A MEMORY table always is, because no backup has them.
func (s *scratchServer) allowMissingRows(ctx context.Context, lacksRows bool) error {
	res, err := s.db.Query(ctx, "SELECT MAX(ENGINE = 'MEMORY'), MAX(ENGINE = 'CSV')"+userTables)
	if err != nil {
		return err
	}
	hasMemory := res.Text(0, 0) == "1"
	// MariaDB's applier does not find the rows of a CSV table, and must not skip their changes.
	needsErrors := s.flavor.IsMariaDB() && res.Text(0, 1) == "1"
	mode := "STRICT"
	if lacksRows || hasMemory && !needsErrors {
		mode = "IDEMPOTENT"
	}
	return s.db.Exec(ctx, "SET GLOBAL "+s.flavor.Option("replica_exec_mode")+" = "+mode)
}
