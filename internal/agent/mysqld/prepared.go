package mysqld

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

const (
	// rollbackStallLimit is how long a server that rolls back the prepared transactions of a backup
	// may make no progress.
	rollbackStallLimit = 10 * time.Minute
	// MariaDB prints rollbackDoneMessage before it exits from heuristic recovery, and
	// rollbackFailedMessage if the recovery failed.
	rollbackDoneMessage   = "Please restart without --tc-heuristic-recover"
	rollbackFailedMessage = "Heuristic crash recovery failed"
	// backupOptions is the option file in a backup that holds the settings needed to open it.
	backupOptions = "backup-my.cnf"
)

// RollBackPrepared rolls back the prepared but uncommitted transactions in a MariaDB backup. The
// backup has no binlog to resolve them, so a server would refuse to start on it. A parallel replica
// has such transactions whenever one waits to commit in order. They follow everything committed in
// the backup and are replicated again (MDEV-36025). Client XA transactions are not affected.
//
// dir is the prepared backup, and tmp is a private temporary directory. The call is idempotent.
func (s *Server) RollBackPrepared(ctx context.Context, dir, tmp string) error {
	if err := os.MkdirAll(tmp, 0o700); err != nil {
		return fmt.Errorf("create a temporary directory: %w", err)
	}
	defer os.RemoveAll(tmp)
	args := []string{
		"--defaults-file=" + filepath.Join(dir, backupOptions), "--datadir=" + dir, "--tmpdir=" + tmp,
		"--log-bin=" + filepath.Join(tmp, "binlog"),
		"--socket=" + filepath.Join(tmp, "socket"), "--pid-file=" + filepath.Join(tmp, "pid"), "--skip-networking",
		"--tc-heuristic-recover=ROLLBACK",
		"--innodb-buffer-pool-load-at-startup=OFF", "--innodb-buffer-pool-dump-at-shutdown=OFF",
	}
	if os.Geteuid() == 0 {
		args = append(args, "--user=root")
	}
	// The server exits with a nonzero status even on success.
	output, err := runWhileWorking(ctx, rollbackStallLimit, func(ctx context.Context) (*exec.Cmd, error) {
		return exec.CommandContext(ctx, s.Binary().Path, args...), nil
	})
	if !strings.Contains(output, rollbackDoneMessage) || strings.Contains(output, rollbackFailedMessage) {
		return fmt.Errorf("roll back prepared transactions with %s: %w: %s",
			s.Binary().Path, err, lastBytes(output, 600))
	}
	return nil
}
