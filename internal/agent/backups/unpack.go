package backups

import (
	"archive/tar"
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
)

// errUnsafe means that a backup names a file outside its directory, or is not in its format.
var errUnsafe = errors.New("the backup is malformed")

// copyBufferBytes is the size of the writes with which files are extracted.
const copyBufferBytes = 1 << 20

// countingWriter counts the bytes that pass through it.
type countingWriter struct {
	to    io.Writer
	bytes atomic.Uint64
	// report, if set, receives each new count.
	report func(uint64)
}

func (w *countingWriter) Write(p []byte) (int, error) {
	n, err := w.to.Write(p)
	total := w.bytes.Add(uint64(n))
	if w.report != nil {
		w.report(total)
	}
	return n, err
}

// pipe passes what produce writes to consume. It returns the error of the side that failed first.
func pipe(ctx context.Context, produce func(context.Context, io.Writer) error, consume func(io.Reader) error) error {
	r, w := io.Pipe()
	produced := make(chan error, 1)
	go func() {
		err := produce(ctx, w)
		w.CloseWithError(err)
		produced <- err
	}()
	err := consume(r)
	if err == nil {
		_, err = io.Copy(io.Discard, r) // every chunk is verified, also after the end marker
	}
	r.Close()
	if cause := <-produced; cause != nil && !errors.Is(cause, io.ErrClosedPipe) {
		return cause
	}
	return err
}

// checkName rejects a file that would be outside the data directory, or that points outside it.
func checkName(name string) error {
	if !filepath.IsLocal(name) || strings.ContainsRune(name, 0) || strings.HasSuffix(name, ".isl") {
		return fmt.Errorf("%w: it contains the path %q", errUnsafe, name)
	}
	return nil
}

// untar extracts regular files and directories into the directory dir. It omits option files,
// because they could make the server load or run something.
func untar(from io.Reader, dir string) error {
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	for r, buf := tar.NewReader(from), make([]byte, copyBufferBytes); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("%w: %w", errUnsafe, err)
		}
		switch err = checkName(h.Name); {
		case err != nil, strings.HasSuffix(filepath.Clean(h.Name), ".cnf"):
		case h.Typeflag == tar.TypeDir:
			err = root.MkdirAll(h.Name, 0o750)
		case h.Typeflag == tar.TypeReg:
			var f *os.File
			if f, err = root.OpenFile(h.Name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o640); err == nil {
				_, err = io.CopyBuffer(struct{ io.Writer }{f}, r, buf) // ReadFrom would ignore the buffer
				err = errors.Join(err, f.Close())
			}
		default:
			err = fmt.Errorf("%w: %q is neither a file nor a directory", errUnsafe, h.Name)
		}
		if err != nil {
			return err
		}
	}
}

// copyXbstream copies the output of mariadb-backup and checks each path before it passes on the
// chunk, because mbstream extracts any path. It calls startFile, unless that is nil, before each
// payload. Those of the redo log arrive between the others, so each counts as a file.
//
// A chunk is "XBSTCK01", a flags byte, a type byte and a path with a 4-byte length. A payload (P)
// continues with its length (8), offset (8), checksum (4) and data, a rename (R) with another path,
// and a seek (S) with an offset (8). A removal (D) and an end of file (E) have nothing more.
// Numbers are little-endian. See extra/mariabackup/xbstream.h in MariaDB.
func copyXbstream(to io.Writer, from io.Reader, startFile func(name string, size uint64)) error {
	const magic, maxPath = "XBSTCK01", 512
	r := bufio.NewReader(from)
	buf := make([]byte, copyBufferBytes)
	var header []byte
	var err error
	next := func(n int) []byte {
		header = append(header, make([]byte, n)...)
		if err == nil {
			_, err = io.ReadFull(r, header[len(header)-n:])
		}
		return header[len(header)-n:]
	}
	path := func() {
		name := next(int(min(binary.LittleEndian.Uint32(next(4)), maxPath)))
		if err == nil && len(name) == maxPath {
			err = errors.New("a path is too long")
		} else if err == nil {
			err = checkName(string(name))
		}
	}
	for {
		if _, err := r.Peek(1); errors.Is(err, io.EOF) {
			return nil
		}
		header = header[:0]
		start := string(next(len(magic) + 2))
		payload := uint64(0)
		path()
		switch kind := start[len(magic)+1]; {
		case err != nil:
		case !strings.HasPrefix(start, magic) || !strings.ContainsRune("PRSDE", rune(kind)):
			err = errors.New("it has an unknown chunk")
		case kind == 'P':
			name := string(header)
			fields := next(8 + 8 + 4)
			payload = binary.LittleEndian.Uint64(fields)
			if startFile != nil {
				startFile(name+string(fields[8:16]), payload)
			}
		case kind == 'R':
			path()
		case kind == 'S':
			next(8)
		}
		if err != nil {
			return errors.Join(errUnsafe, err)
		}
		if _, err := to.Write(header); err != nil {
			return err
		}
		n, err := io.CopyBuffer(struct{ io.Writer }{to}, io.LimitReader(r, int64(payload)), buf)
		if err != nil {
			return err
		}
		if uint64(n) != payload {
			return fmt.Errorf("%w: it is truncated", errUnsafe)
		}
	}
}

// backupOption matches the lines of a MariaDB backup's option file that are needed to open its
// data. None can name a program, or a plugin outside the server's plugin directory.
var backupOption = regexp.MustCompile(`^(\[mysqld\]|file_key_management\w*=.*|(plugin_load|innodb_(checksum_algorithm|` +
	`data_file_path|log_file_size|page_size|undo_tablespaces|compression_level|encrypt_\w+))=[\w:;=.]*)$`)

// restrictOptions removes all other lines from the option file of a MariaDB backup.
func restrictOptions(dir string) error {
	path := filepath.Join(dir, "backup-my.cnf")
	text, err := os.ReadFile(path)
	if err != nil {
		return fmt.Errorf("%w: %w", errUnsafe, err)
	}
	lines := slices.DeleteFunc(strings.Split(string(text), "\n"), func(line string) bool {
		return !backupOption.MatchString(line)
	})
	return os.WriteFile(path, []byte(strings.Join(lines, "\n")+"\n"), 0o640)
}
