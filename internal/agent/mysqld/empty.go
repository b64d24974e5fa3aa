package mysqld

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
)

// Purpose names an empty server. One of each purpose can run at a time.
type Purpose string

// Purposes of empty servers.
const (
	// Trial shows whether the binary and the options work without the tablet's data.
	Trial Purpose = "trial"
	// Recipient runs CLONE INSTANCE for a MySQL server that cannot start.
	Recipient Purpose = "recipient"
)

// locatesData matches the options that can place a server's own files outside its data directory.
// With them, an empty server would open and overwrite files of the tablet's server.
var locatesData = regexp.MustCompile(`(?i)^\s*(loose[-_])?(relay[-_]log([-_]index|[-_]info[-_]file)?|` +
	`master[-_]info[-_]file|log[-_]error|aria[-_]log[-_]dir[-_]path|` +
	`innodb[-_]\w+([-_]\w+)*[-_](dir|directory|file[-_]path)|innodb[-_]directories)\s*=`)

func (s *Server) empty(purpose Purpose) *Server {
	cfg := s.cfg
	cfg.Dir = filepath.Join(s.cfg.Dir, "empty-"+string(purpose))
	// A new data directory admits root without a password, so it must not be on the network.
	cfg.Extra = append(slices.DeleteFunc(slices.Clone(cfg.Extra), locatesData.MatchString), "skip-networking")
	empty := &Server{cfg: cfg}
	empty.binary.Store(s.binary.Load())
	return empty
}

// WithEmpty starts a fenced server with the same binary and options on a new data directory and
// calls use with it. It then kills that server and removes its files. The server has no TCP port.
func (s *Server) WithEmpty(ctx context.Context, purpose Purpose, use func(*Server) error) error {
	empty := s.empty(purpose)
	if err := empty.Discard(); err != nil {
		return err
	}
	err := empty.Initialize(ctx)
	if err == nil {
		_, err = empty.Start(ctx, StartOptions{})
	}
	if err != nil {
		err = fmt.Errorf("start a server on an empty data directory: %w", err)
	} else {
		err = use(empty)
	}
	return errors.Join(err, empty.Discard())
}

// DiscardEmpty removes the temporary servers that a killed agent has left running.
func (s *Server) DiscardEmpty() error {
	return errors.Join(s.empty(Trial).Discard(), s.empty(Recipient).Discard(), s.upgrader().Discard())
}

// Discard kills a temporary server and removes all its files, including its keyring.
func (s *Server) Discard() error {
	if _, err := os.Lstat(s.Dir()); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err := s.Kill(); err != nil {
		return err
	}
	if err := s.removeKeyring(); err != nil {
		return err
	}
	if err := os.RemoveAll(s.Dir()); err != nil {
		return fmt.Errorf("remove a temporary server: %w", err)
	}
	return nil
}
