package mysqld

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
)

// This file manages the keys of encryption at rest. Every data directory has a keyring of its own,
// which is a file in the keyring directory. The data directory holds only the name of that file, so
// the right keys follow it through every rename. See docs/design/encryption.md.

const (
	// keyringOption names the keyring directory among the extra options. No server has this option.
	keyringOption = "keyring-dir"
	// keyringNameFile is the file in a data directory that has the name of its keyring.
	keyringNameFile = "pelorus_keyring"
	// keysMagic starts a copy of a server that has keys. Their length follows in four big-endian
	// bytes, and then the contents of the keyring.
	keysMagic = "PELORUS KEYRING\n"
	// maxKeyringBytes is enough for thousands of keys.
	maxKeyringBytes = 1 << 20
	// mariaDBKeyBytes selects AES-256.
	mariaDBKeyBytes = 32
)

// keyringName matches the results of rand.Text, none of which can name another directory.
var keyringName = regexp.MustCompile(`^[A-Z2-7]{26,}$`)

// errNoKeyringDir means that data is encrypted, but that the server has no place for keys.
var errNoKeyringDir = errors.New("the data is encrypted; set keyring_dir in the server options")

// KeyringDir returns the keyring directory that a server's extra options name. It is "" if they do
// not turn on encryption at rest.
func KeyringDir(options []string) string { return optionValue(options, keyringOption, "") }

func setsKeyringDir(line string) bool { return KeyringDir([]string{line}) != "" }

// encryptsBinlog matches an option line that turns on the encryption of binlogs.
var encryptsBinlog = regexp.MustCompile(
	`(?i)^\s*(loose[-_])?(binlog[-_]encryption|encrypt[-_]binlog)\s*(=\s*["']?(on|1|true)["']?)?\s*(#.*)?$`)

// checkEncryptionOptions refuses extra options for encryption that the agent cannot work with.
func checkEncryptionOptions(options []string) error {
	// This also applies without keyring_dir, because other options can load a keyring plugin.
	if slices.ContainsFunc(options, encryptsBinlog.MatchString) {
		return errors.New("remove the option that encrypts binlogs: the agent reads their files to purge them, " +
			"to save errant transactions and for undo")
	}
	if dir := KeyringDir(options); dir != "" && !filepath.IsAbs(dir) {
		return fmt.Errorf("keyring_dir %q must be an absolute path", dir)
	}
	return nil
}

// Encrypts reports whether the server is configured for encryption at rest.
func (s *Server) Encrypts() bool { return KeyringDir(s.cfg.Extra) != "" }

// encryptionOptions returns the lines of the option file that turn on encryption. The tables in
// which Pelorus keeps the rows of other tables rely on its being the default.
func (s *Server) encryptionOptions() []string {
	if !s.Encrypts() {
		return nil
	}
	// The server ignores this line. With it, another directory counts as a changed option.
	lines := []string{"loose-" + keyringOption + " = " + KeyringDir(s.cfg.Extra)}
	if s.Binary().FlavorName == FlavorMySQL {
		return append(lines, "default-table-encryption = ON", "innodb-redo-log-encrypt = ON",
			"innodb-undo-log-encrypt = ON")
	}
	// Only a background thread encrypts the tablespaces that exist, which include the undo logs.
	threads := s.extraOption("innodb-encryption-threads", "1")
	return append(lines, "plugin-load-add = file_key_management", "innodb-encrypt-tables = ON",
		"innodb-encryption-threads = "+threads, "innodb-encrypt-log = ON", "innodb-encrypt-temporary-tables = ON",
		"encrypt-tmp-disk-tables = ON", "encrypt-tmp-files = ON")
}

// keyringOf returns the path of a data directory's keyring, or "" if it has never had one.
func (s *Server) keyringOf(dataDir string) (string, error) {
	path := filepath.Join(dataDir, keyringNameFile)
	text, err := os.ReadFile(path)
	name := strings.TrimSpace(string(text))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return "", nil
	case err != nil:
		return "", fmt.Errorf("read the name of the server's keyring: %w", err)
	case !keyringName.MatchString(name):
		return "", fmt.Errorf("read the name of the server's keyring: %s is damaged", path)
	case !s.Encrypts():
		return "", errNoKeyringDir
	}
	return filepath.Join(KeyringDir(s.cfg.Extra), name), nil
}

// Keys returns the contents of the server's keyring, or nil if it has none.
func (s *Server) Keys() ([]byte, error) {
	path, err := s.keyringOf(s.DataDir())
	if err != nil || path == "" {
		return nil, err
	}
	keys, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read the server's keyring: %w", err)
	}
	return keys, nil
}

// StoreKeys gives a data directory a new keyring with the given contents. It does nothing if keys
// is nil.
func (s *Server) StoreKeys(dataDir string, keys []byte) error {
	if keys == nil {
		return nil
	}
	if !s.Encrypts() {
		return errNoKeyringDir
	}
	// The directory is not created here. If its volume is not mounted, the keys must not end up on
	// another disk, where the mount would later hide them.
	name := rand.Text()
	if err := atomicfile.Write(filepath.Join(KeyringDir(s.cfg.Extra), name), keys, 0o600); err != nil {
		return fmt.Errorf("create a keyring in keyring_dir, which must exist and be writable: %w", err)
	}
	if err := atomicfile.Write(filepath.Join(dataDir, keyringNameFile), []byte(name+"\n"), 0o600); err != nil {
		return fmt.Errorf("record the name of a keyring: %w", err)
	}
	return nil
}

// removeKeyring deletes the keyring of a temporary server, unless its data has moved elsewhere.
func (s *Server) removeKeyring() error {
	path, err := s.keyringOf(s.DataDir())
	if err != nil || path == "" {
		return nil // a keyring that cannot be found must not keep the server's files in place
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove the keyring of a temporary server: %w", err)
	}
	return nil
}

// openKeyring returns the path of the keyring with which the server must start, or "" without
// encryption. It creates the keyring of data that has never had one.
func (s *Server) openKeyring() (string, error) {
	isMissing := false
	defer func() { s.lacksKeyring.Store(isMissing) }()
	dataDir := s.extraOption("datadir", s.DataDir()) // an upgrader runs on another server's data
	path, err := s.keyringOf(dataDir)
	if err != nil || !s.Encrypts() {
		return "", err
	}
	if path == "" {
		if err := s.StoreKeys(dataDir, s.newKeys()); err != nil {
			return "", err
		}
		return s.keyringOf(dataDir)
	}
	// MySQL would create an empty keyring in place of a missing one.
	if _, err := os.Stat(path); err != nil {
		isMissing = true
		return "", fmt.Errorf("the data is encrypted, and its keyring is missing; mount or restore keyring_dir, "+
			"or rebuild the tablet with \"pelorus tablet clone\": %w", err)
	}
	return path, nil
}

// LacksKeyring reports whether the last call of Start has not found the keyring that the data
// names. It does no disk I/O, and is safe for concurrent use.
func (s *Server) LacksKeyring() bool { return s.lacksKeyring.Load() }

// newKeys returns the contents of a new keyring. MySQL generates its own keys. MariaDB needs the
// key with number 1 for its logs, and uses it for tables too.
func (s *Server) newKeys() []byte {
	if s.Binary().FlavorName == FlavorMySQL {
		return []byte(`{"version":"1.0","elements":[]}`)
	}
	key := make([]byte, mariaDBKeyBytes)
	rand.Read(key)
	return fmt.Appendf(nil, "1;%x\n", key)
}

// useKeyring adds to the server's command what makes it load its keyring, if it has one.
func (s *Server) useKeyring(ctx context.Context, cmd *exec.Cmd) error {
	keyring, err := s.openKeyring()
	if err != nil || keyring == "" {
		return err
	}
	if s.Binary().FlavorName == FlavorMariaDB {
		cmd.Args = append(cmd.Args, "--file-key-management-filename="+keyring)
		return nil
	}
	// MySQL loads a keyring component only if a manifest beside its program names it, and reads the
	// component's settings from the plugin directory. Both places usually belong to root and serve
	// all servers of a host. The server is therefore told that its program is in a private
	// directory, and gets a plugin directory of links.
	baseDir, pluginDir, err := s.installation(ctx)
	if err != nil {
		return err
	}
	private := filepath.Join(s.cfg.Dir, "components")
	if err := writeComponentFiles(private, pluginDir, keyring); err != nil {
		return fmt.Errorf("configure the server's keyring component: %w", err)
	}
	cmd.Args[0] = filepath.Join(private, "mysqld")
	cmd.Args = append(cmd.Args, "--basedir="+baseDir, "--plugin-dir="+private)
	return nil
}

// writeComponentFiles fills dir with MySQL's manifest, the settings of its keyring component, and
// links to the plugins.
func writeComponentFiles(dir, pluginDir, keyring string) error {
	plugins, err := os.ReadDir(pluginDir)
	if err != nil {
		return err
	}
	settings, err := json.Marshal(map[string]any{"path": keyring, "read_only": false})
	if err != nil {
		return err
	}
	if err := errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700)); err != nil {
		return err
	}
	for _, plugin := range plugins {
		// The installation may have settings for the component too.
		if name := plugin.Name(); filepath.Ext(name) == ".so" {
			if err := os.Symlink(filepath.Join(pluginDir, name), filepath.Join(dir, name)); err != nil {
				return err
			}
		}
	}
	return errors.Join(
		os.WriteFile(filepath.Join(dir, "mysqld.my"), []byte(`{"components":"file://component_keyring_file"}`), 0o400),
		os.WriteFile(filepath.Join(dir, "component_keyring_file.cnf"), settings, 0o400))
}

// installation asks the binary for its base directory and for the directory of its plugins.
func (s *Server) installation(ctx context.Context) (baseDir, pluginDir string, _ error) {
	// MariaDB opens files in the data directory even for this.
	empty, err := os.MkdirTemp(s.cfg.Dir, "help-")
	if err != nil {
		return "", "", fmt.Errorf("create a temporary directory: %w", err)
	}
	defer os.RemoveAll(empty)
	ctx, cancel := context.WithTimeout(ctx, versionTimeout)
	defer cancel()
	path := s.Binary().Path
	out, err := exec.CommandContext(ctx, path, "--no-defaults", "--datadir="+empty, "--verbose", "--help").Output()
	if err != nil {
		return "", "", fmt.Errorf("run %s --verbose --help: %w", path, err)
	}
	values := map[string]string{}
	for line := range strings.Lines(string(out)) {
		name, value, _ := strings.Cut(line, " ")
		values[name] = strings.TrimSpace(value)
	}
	baseDir, pluginDir = values["basedir"], s.extraOption("plugin-dir", values["plugin-dir"])
	if baseDir == "" || pluginDir == "" {
		return "", "", fmt.Errorf("%s --verbose --help did not print basedir and plugin-dir", path)
	}
	return baseDir, pluginDir, nil
}

// PrepareOptions returns the first argument for "mariadb-backup --prepare" on the backup in dir. If
// the backup has a keyring, it first points the backup's option file there, because that file has
// the paths of the donor's host.
func (s *Server) PrepareOptions(ctx context.Context, dir string) (string, error) {
	keyring, err := s.keyringOf(dir)
	if err != nil || keyring == "" {
		return "--no-defaults", err
	}
	_, pluginDir, err := s.installation(ctx)
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, backupOptions)
	text, err := os.ReadFile(path)
	if err == nil {
		text = fmt.Appendf(text, "\nplugin_dir=%s\nfile_key_management_filename=%s\n", pluginDir, keyring)
		err = os.WriteFile(path, text, 0o640)
	}
	if err != nil {
		return "", fmt.Errorf("add the keyring to the options of the backup: %w", err)
	}
	return "--defaults-file=" + path, nil
}

// SendKeys writes the server's keys, if it has any, as the start of a physical copy. The stream
// must be encrypted on its way and in storage.
func (s *Server) SendKeys(to io.Writer) error {
	keys, err := s.Keys()
	if err != nil || keys == nil {
		return err
	}
	_, err = to.Write(append(binary.BigEndian.AppendUint32([]byte(keysMagic), uint32(len(keys))), keys...))
	return err
}

// ReceiveKeys runs fetch, which writes a physical copy. It returns the keys with which the copy
// starts, or nil, and passes the rest on. The keys thus never reach the disk that has the data.
func (s *Server) ReceiveKeys(
	ctx context.Context, fetch func(context.Context, io.Writer) error, to io.Writer,
) (keys []byte, _ error) {
	w := &keysWriter{to: to, acceptsKeys: s.Encrypts()}
	err := fetch(ctx, w)
	if err == nil && !w.isPastKeys {
		err = fmt.Errorf("the copy ends after %d bytes: %w", len(w.head), io.ErrUnexpectedEOF)
	}
	return w.keys, err
}

// keysWriter removes what SendKeys has written from the start of a stream.
type keysWriter struct {
	to          io.Writer
	acceptsKeys bool
	// head has the stream's first bytes, until they show where the keys end.
	head, keys []byte
	isPastKeys bool
}

func (w *keysWriter) Write(p []byte) (int, error) {
	if w.isPastKeys {
		return w.to.Write(p)
	}
	const keysAt = len(keysMagic) + 4
	if w.head = append(w.head, p...); len(w.head) < keysAt {
		return len(p), nil
	}
	rest := w.head
	if bytes.HasPrefix(rest, []byte(keysMagic)) {
		size := int(binary.BigEndian.Uint32(rest[len(keysMagic):]))
		switch {
		case !w.acceptsKeys:
			return 0, errNoKeyringDir
		case size > maxKeyringBytes:
			return 0, fmt.Errorf("the copy starts with a keyring of %d bytes, which is too large", size)
		case len(rest) < keysAt+size:
			return len(p), nil
		}
		w.keys, rest = bytes.Clone(rest[keysAt:keysAt+size]), rest[keysAt+size:]
	}
	w.head, w.isPastKeys = nil, true
	_, err := w.to.Write(rest)
	return len(p), err
}
