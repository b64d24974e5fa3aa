package mysqld

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// ScratchDir is the name of a scratch server's directory, inside that of the tablet's server.
const ScratchDir = "scratch"

// scratchID is the server_id of a scratch server. No server that logs transactions has it, so its
// applier skips none.
const scratchID = 1<<32 - 2

// changesReplay matches the options that filter replicated changes, or that start something.
var changesReplay = regexp.MustCompile(
	`(?i)^\s*(loose[-_])?(replicate[-_]|(slave|replica)[-_](skip|exec)|relay[-_]log|init[-_]|(super[-_])?read[-_]only)`)

// Scratch returns a private server with the same binary and options, for preparing or checking
// restored data. It has no TCP port and no binlog, and it does not flush at commit. It runs the
// statements in initFile at startup. bufferPool is in bytes; 0 keeps the configured size.
func (s *Server) Scratch(initFile string, bufferPool int64) *Server {
	cfg := s.cfg
	cfg.Dir, cfg.ServerID, cfg.RelaxedSync = filepath.Join(s.cfg.Dir, ScratchDir), scratchID, true
	cfg.Extra = append(slices.DeleteFunc(slices.Clone(cfg.Extra), changesReplay.MatchString),
		"skip-networking", "skip-log-bin", "performance-schema = OFF", "innodb-flush-log-at-trx-commit = 0",
		"innodb-buffer-pool-load-at-startup = OFF", "init-file = "+initFile,
		"relay-log-space-limit = 0") // it has no receiver to pause
	if bufferPool > 0 {
		cfg.Extra = append(cfg.Extra, "innodb-buffer-pool-size = "+strconv.FormatInt(bufferPool, 10))
	}
	scratch := &Server{cfg: cfg}
	scratch.binary.Store(s.binary.Load())
	return scratch
}

// SwitchToClone kills a scratch server, and replaces its data with a clone that it has received
// into dir. The clone takes over the keyring, because the server has encrypted it with its own key.
func (s *Server) SwitchToClone(dir string) error {
	if err := s.Kill(); err != nil {
		return err
	}
	if s.Encrypts() {
		err := os.Rename(filepath.Join(s.DataDir(), keyringNameFile), filepath.Join(dir, keyringNameFile))
		if err != nil {
			return err
		}
	}
	if err := os.RemoveAll(s.DataDir()); err != nil {
		return err
	}
	return os.Rename(dir, s.DataDir())
}

// KeepBinlogs is the option that stops a server from expiring its binlogs.
const KeepBinlogs = "binlog-expire-logs-seconds = 0"

// BinlogRetention returns the expiry time of binlogs under the given extra options. 0 means never.
func BinlogRetention(options []string) time.Duration {
	retention := binlogExpireSeconds * time.Second
	for _, line := range options {
		name, text, _ := strings.Cut(strings.ReplaceAll(strings.ToLower(line), "_", "-"), "=")
		n, err := strconv.ParseFloat(strings.Trim(text, " \t\"'"), 64)
		switch name = strings.TrimPrefix(strings.TrimSpace(name), "loose-"); {
		case err != nil:
		case name == "binlog-expire-logs-seconds":
			retention = time.Duration(n * float64(time.Second))
		case name == "expire-logs-days":
			retention = time.Duration(n * float64(24*time.Hour))
		}
	}
	return retention
}
