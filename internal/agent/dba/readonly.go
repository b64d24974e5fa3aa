package dba

import (
	"context"
	"errors"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// WithoutSuperReadOnly runs f with super_read_only off, so that the DBA account can write, and then
// restores it. read_only stays on, so applications still cannot write.
func WithoutSuperReadOnly(ctx context.Context, c *Conn, fl *flavor.Flavor, f func() error) error {
	if !fl.Has(flavor.SuperReadOnly) {
		return f()
	}
	r, err := c.Query(ctx, "SELECT @@GLOBAL.super_read_only", 1)
	if err != nil {
		return fmt.Errorf("read super_read_only: %w", err)
	}
	if r.Text(0, 0) != "1" {
		return f()
	}
	if err := c.Exec(ctx, "SET GLOBAL super_read_only=OFF"); err != nil {
		return fmt.Errorf("disable super_read_only: %w", err)
	}
	err = f()
	// The setting must be restored even if ctx has ended.
	restoreErr := c.Exec(context.WithoutCancel(ctx), "SET GLOBAL super_read_only=ON")
	if restoreErr != nil {
		restoreErr = fmt.Errorf("restore super_read_only: %w", restoreErr)
	}
	return errors.Join(err, restoreErr)
}
