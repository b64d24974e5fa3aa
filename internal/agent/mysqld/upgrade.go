package mysqld

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// These files are in the data directory, so that they disappear when a clone replaces it. Each
// holds a server version.
const (
	// versionFile names the last server that has run on the data.
	versionFile = "pelorus_version"
	// upgradeFile exists while the data is being converted for the server that it names.
	upgradeFile = "pelorus_upgrade"
)

// toolOutputBytes limits the output of mariadb-upgrade in an error.
const toolOutputBytes = 600

// dataState is what the files of a stopped server say about its version. A nil version is unknown.
type dataState struct {
	lastRun *flavor.Flavor
	// systemTables is the version that created or last upgraded MariaDB's system tables.
	systemTables *flavor.Flavor
	// upgradingTo is the target of an unfinished upgrade.
	upgradingTo *flavor.Flavor
	crashed     bool
}

// needsUpgrade decides whether the data must be upgraded for binary. It fails if binary must not
// open the data at all.
func (d dataState) needsUpgrade(binary *flavor.Flavor) (bool, error) {
	// MySQL rolls back an upgrade whose checks fail, and the old server knows whether it has.
	if d.upgradingTo != nil && !binary.IsMariaDB() && binary.OlderSeries(d.upgradingTo) {
		d.upgradingTo = nil
	}
	for _, written := range []*flavor.Flavor{d.upgradingTo, d.lastRun, d.systemTables} {
		if written != nil && (written.Kind() != binary.Kind() || binary.OlderSeries(written)) {
			return false, fmt.Errorf("the data belongs to %s, and %s cannot read it; start the agent with %[1]s, "+
				"or replace the tablet", written.Series(), binary.Series())
		}
	}
	switch {
	case d.upgradingTo != nil: // the crash, if any, was that of the new server
		return true, nil
	case d.lastRun != nil && d.lastRun.OlderSeries(binary):
		if d.crashed {
			return false, fmt.Errorf("%s was not shut down cleanly, and %s may not be able to recover its data; "+
				"run the tablet with %[1]s once more, and stop it before the upgrade",
				d.lastRun.Series(), binary.Series())
		}
		err := flavor.CheckSeriesChange(binary.Name(), d.lastRun.SeriesNumber(), binary.SeriesNumber())
		return err == nil, err
	}
	// The binary was replaced without an agent's help. Crash recovery needs the binlog, which is
	// off during an upgrade, so the tables wait for a clean restart.
	return d.systemTables != nil && d.systemTables.OlderSeries(binary) && !d.crashed, nil
}

func (s *Server) dataState() dataState {
	// Both flavors remove their PID file at the end of a clean shutdown.
	_, err := os.Stat(s.pidFile())
	return dataState{
		lastRun: s.readVersion(versionFile), systemTables: s.systemTables(),
		upgradingTo: s.readVersion(upgradeFile), crashed: err == nil,
	}
}

func (s *Server) systemTables() *flavor.Flavor {
	// The file was renamed in MariaDB 11.0.
	for _, name := range []string{"mariadb_upgrade_info", "mysql_upgrade_info"} {
		if version := s.readVersion(name); version != nil && version.IsMariaDB() {
			return version
		}
	}
	return nil
}

// readVersion returns the version in a file of the data directory, or nil if it has none.
func (s *Server) readVersion(name string) *flavor.Flavor {
	text, err := os.ReadFile(filepath.Join(s.DataDir(), name))
	if err != nil {
		return nil
	}
	version, _, _ := flavor.Detect(string(text)) // nil on failure
	return version
}

func (s *Server) writeVersion(name string, version *flavor.Flavor) error {
	text := version.Version().String() + "-" + version.Name() + "\n"
	if err := atomicfile.Write(filepath.Join(s.DataDir(), name), []byte(text), 0o600); err != nil {
		return fmt.Errorf("record the version of the server's data: %w", err)
	}
	return nil
}

// RecordVersion notes that a server of this version runs on the data, which ends an upgrade.
func (s *Server) RecordVersion(running *flavor.Flavor) error {
	if recorded := s.readVersion(versionFile); recorded == nil || *recorded != *running {
		if err := s.writeVersion(versionFile, running); err != nil {
			return err
		}
	}
	err := os.Remove(filepath.Join(s.DataDir(), upgradeFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("record the end of the server's upgrade: %w", err)
	}
	return nil
}

// OldSystemTables returns the series of the system tables, such as "10.11", if it is known to be
// older than that of the running server. Otherwise it returns "".
func (s *Server) OldSystemTables(running *flavor.Flavor) string {
	if tables := s.systemTables(); tables != nil && tables.OlderSeries(running) {
		return tables.SeriesNumber()
	}
	return ""
}

// UpgradeUnfinished reports whether no server has run on the data since an upgrade began.
func (s *Server) UpgradeUnfinished() bool { return s.readVersion(upgradeFile) != nil }

// NeedsUpgrade reports whether Upgrade must run before the stopped server is started. It fails for
// a downgrade, and for an upgrade after a crash. The server must then not be started.
func (s *Server) NeedsUpgrade() (bool, error) { return s.dataState().needsUpgrade(s.Binary().Flavor) }

// Upgrade prepares the data of a stopped server for the binary's release series. It writes nothing
// to the binlog, and can be repeated after an interruption at any point. MySQL does the conversion
// itself during the next start.
func (s *Server) Upgrade(ctx context.Context) error {
	binary := s.Binary()
	var tool string
	if binary.Flavor.IsMariaDB() {
		var err error
		if tool, err = binary.upgradeTool(ctx); err != nil {
			return err
		}
	}
	if !s.UpgradeUnfinished() {
		// A server rejects an option that its series has removed only after it has converted the
		// data, when the old binary can no longer be used.
		if err := s.WithEmpty(ctx, Trial, func(*Server) error { return nil }); err != nil {
			return fmt.Errorf("the data is unchanged; correct the server options or return to the old binary: %w", err)
		}
		if err := s.writeVersion(upgradeFile, binary.Flavor); err != nil {
			return err
		}
	}
	if tool == "" {
		return nil
	}
	if err := s.upgradeTables(ctx, tool); err != nil {
		return err
	}
	return s.RecordVersion(binary.Flavor)
}

// upgradeTool finds the mariadb-upgrade of the binary's series. PATH may have that of another.
func (b Binary) upgradeTool(ctx context.Context) (string, error) {
	tool, err := b.Tool("mariadb-upgrade")
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, versionTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, tool, "--no-defaults", "--version").Output()
	if err != nil && len(out) == 0 { // it exits with status 1 after printing its version
		return "", fmt.Errorf("run %s --version: %w", tool, err)
	}
	if !strings.Contains(string(out), " "+b.Flavor.SeriesNumber()+".") {
		return "", fmt.Errorf("%s belongs to another series; install the one of %s", tool, b.Flavor.Series())
	}
	return tool, nil
}

// upgrader returns a private server on the same data. It has its own socket and no port, so neither
// clients nor the agent's other tasks see half-converted system tables.
func (s *Server) upgrader() *Server {
	cfg := s.cfg
	cfg.Dir = filepath.Join(s.cfg.Dir, "upgrade")
	cfg.Extra = append(slices.Clone(cfg.Extra), "datadir = "+s.DataDir(),
		"skip-networking", "skip-log-bin", "skip-slave-start", "skip-grant-tables",
		"innodb-buffer-pool-load-at-startup = OFF", "innodb-buffer-pool-dump-at-shutdown = OFF")
	private := &Server{cfg: cfg}
	private.binary.Store(s.binary.Load())
	return private
}

func (s *Server) upgradeTables(ctx context.Context, tool string) (err error) {
	private := s.upgrader()
	if err := private.Discard(); err != nil {
		return err
	}
	// The server checks no passwords, so only this user may reach its socket.
	socketDir, err := os.MkdirTemp("", "pelorus-")
	if err != nil {
		return err
	}
	private.socket = filepath.Join(socketDir, "upgrade.sock")
	defer func() { err = errors.Join(err, private.Discard(), os.RemoveAll(socketDir)) }()
	if err := os.MkdirAll(private.DataDir(), 0o750); err != nil { // it stays empty, but Start expects it
		return err
	}
	if _, err := private.Start(ctx, StartOptions{Open: true}); err != nil {
		return err
	}
	// Without --force, the tool trusts a version file that an interrupted run may have written.
	cmd := exec.CommandContext(ctx, tool, "--no-defaults", "--socket="+private.Socket(), "--user=root",
		"--force", "--silent", "--tmpdir="+private.tmpDir())
	cmd.WaitDelay = time.Second // its child processes keep the output open
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", tool, err, out[max(0, len(out)-toolOutputBytes):])
	}
	killed, err := private.Stop(ctx)
	if killed {
		return fmt.Errorf("stop the server after %s: %w", tool, context.Cause(ctx))
	}
	return err
}
