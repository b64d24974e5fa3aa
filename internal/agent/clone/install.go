package clone

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"

	"golang.org/x/sys/unix"
)

// Install records that a ready clone is to replace the server's data. Advance performs the swap. If
// discard is true, Config.Release is skipped.
func (c *Cloner) Install(id string, discard bool) error {
	c.opMu.Lock()
	defer c.opMu.Unlock()
	if !c.hasID(id) {
		return ErrNotReady
	}
	switch c.currentPhase() {
	case ready:
		return c.updateRecord(func(r *record) { r.Phase, r.Discard = swapping, discard })
	case swapping, adopting, joining, done:
		return nil
	}
	return ErrNotReady
}

// Pending reports whether Advance and Adopt must be called before the server is started or used.
func (c *Cloner) Pending() bool {
	switch c.currentPhase() {
	case swapping, adopting, reverting:
		return true
	}
	return false
}

// Replacing reports whether an install is recorded but the old data is still in place, so that
// Advance will stop the server and move it.
func (c *Cloner) Replacing() bool {
	r := c.current()
	return r.Phase == swapping && exists(c.cfg.Server.DataDir()) && exists(c.siblingPath(r.Dir))
}

// Withdraw cancels an install that has not touched the server's data yet. Once the swap has started
// it must be completed, and Withdraw returns an error.
func (c *Cloner) Withdraw() error {
	if c.Replacing() {
		return c.failAndRemove("the tablet has become its shard's primary")
	}
	return errors.New("cannot promote this tablet while a clone is replacing its data; wait until it replicates from " +
		"another primary")
}

// failAndRemove aborts a clone that has not touched the server's data. It records the failure
// first, so that a partly removed clone is never installed.
func (c *Cloner) failAndRemove(reason string) error {
	if err := c.updateRecord(func(r *record) { r.Phase, r.Error = failed, reason }); err != nil {
		return err
	}
	return c.removeCopies()
}

// Advance stops the server and renames the directories for a pending install or rollback. The
// caller must start the server afterward. It can be retried after an interruption at any point.
// changed reports whether the server's data was replaced.
func (c *Cloner) Advance(ctx context.Context) (changed bool, err error) {
	switch c.currentPhase() {
	case swapping:
		switch err := c.swap(ctx); {
		case errors.Is(err, ErrMustKeepData):
			c.cfg.Log.Warn("clone_refused", "id", c.current().ID, "error", err)
			return false, c.failAndRemove(err.Error())
		case err != nil:
			return false, fmt.Errorf("replace the server's data with the clone: %w", err)
		}
		c.cfg.Log.Info("clone_installed", "id", c.current().ID)
		return true, c.updateRecord(func(r *record) { r.Phase = adopting })
	case reverting:
		if err := c.revert(ctx); err != nil {
			return false, fmt.Errorf("restore the server's old data: %w", err)
		}
		c.cfg.Log.Warn("clone_rolled_back", "id", c.current().ID, "error", c.current().Error)
		return true, c.updateRecord(func(r *record) { r.Phase = failed })
	}
	return false, nil
}

// swap renames the data directory to its backup name and then moves the clone into its place. The
// clone's directory exists until the last rename. Config.Release is called only after the server
// has stopped, because a running server could still commit errant transactions.
func (c *Cloner) swap(ctx context.Context) error {
	data, old, fresh := c.cfg.Server.DataDir(), c.cfg.Server.DataDir()+oldDataSuffix, c.siblingPath(c.current().Dir)
	// The last rename succeeded before an interruption.
	if !exists(fresh) {
		if !exists(data) {
			return errors.New("both the data directory and the clone are missing")
		}
		return nil
	}
	if err := c.stopServer(ctx); err != nil {
		return err
	}
	// If the data directory is gone, an earlier attempt has released and moved it.
	if exists(data) {
		target := old
		if !c.current().Discard {
			switch err := c.cfg.Release(ctx); {
			case errors.Is(err, ErrSetDataAside):
				target = data + asideSuffix + time.Now().UTC().Format("20060102T150405.000000")
				c.cfg.Log.Warn("data_set_aside", "dir", target, "reason", err, "next", "review it, then delete it")
			case err != nil:
				return err
			}
		}
		// Data retained by an earlier clone is obsolete, because the server has since run on the
		// current data.
		if err := c.remove(old); err != nil {
			return err
		}
		if err := c.rename(data, target); err != nil {
			return err
		}
	}
	// The loss of the old data is recorded before the server can start on the clone.
	if !c.NewShard() {
		if err := c.cfg.BeforeSwap(); err != nil {
			return err
		}
	}
	if err := c.rename(fresh, data); err != nil {
		return err
	}
	return atomicfile.SyncDir(c.siblingPath(""))
}

func (c *Cloner) stopServer(ctx context.Context) error {
	ctx, cancel := c.cfg.Server.WhileWorking(ctx, stopStallLimit)
	defer cancel()
	_, err := c.cfg.Server.Stop(ctx)
	return err
}

// revert undoes the swap. The data directory holds the clone as long as the old directory exists,
// or if there was no old data.
func (c *Cloner) revert(ctx context.Context) error {
	data, old, noOldData := c.cfg.Server.DataDir(), c.cfg.Server.DataDir()+oldDataSuffix, c.current().NoOldData
	if noOldData || exists(old) {
		if err := c.stopServer(ctx); err != nil {
			return err
		}
		if err := c.remove(data); err != nil {
			return err
		}
	}
	if !noOldData && exists(old) {
		if err := c.rename(old, data); err != nil {
			return err
		}
	}
	return atomicfile.SyncDir(c.siblingPath(""))
}

// StartFailed records that the server failed to start on the clone. After maxStarts failures the
// old data is restored. If there was no old data, the clone is removed so that another can start.
func (c *Cloner) StartFailed(cause error) error {
	if c.currentPhase() != adopting || errors.Is(cause, context.Canceled) { // the agent is shutting down
		return nil
	}
	return c.updateRecord(func(r *record) {
		r.Starts++
		r.Error = cause.Error()
		if r.Starts < maxStarts {
			return
		}
		r.Phase, r.NoOldData = reverting, !exists(c.cfg.Server.DataDir()+oldDataSuffix)
		outcome := "its old data was restored"
		if r.NoOldData {
			outcome = "the clone was removed (there was no old data to restore)"
		}
		r.Error = fmt.Sprintf("the server failed to start on the clone %d times, so %s: %v", r.Starts, outcome, cause)
	})
}

// correctPosition corrects the recorded position of a MariaDB clone. On a replica donor, the backup
// reports the applier's position, which can be one transaction behind the committed data. The
// clone's gtid_slave_pos table is exact, because it commits with the data. On a primary donor that
// table is stale and the backup is right. The later position is therefore used. It is idempotent.
func (c *Cloner) correctPosition(ctx context.Context, fl *flavor.Flavor) error {
	res, err := c.cfg.DB.Query(ctx, fl.AppliedQuery())
	if err != nil {
		return err
	}
	r := c.current()
	position, err := MaxPosition(r.Position, res.Text(0, 0))
	if err != nil || position == r.Position {
		return err
	}
	state, err := StateAt(r.State, position)
	if err != nil {
		return err
	}
	c.cfg.Log.Info("clone_position_corrected", "id", r.ID, "reported", r.Position, "actual", position)
	return c.updateRecord(func(r *record) { r.Position, r.State = position, state })
}

// Adopt sets the GTID position of a server that was started on a clone, and clears the replication
// source inherited from the donor. It gives a MariaDB server a new server_id, as a cloned MySQL
// server gets a new UUID. It does nothing unless a clone was just installed.
func (c *Cloner) Adopt(ctx context.Context, fl *flavor.Flavor) error {
	if c.currentPhase() != adopting {
		return nil
	}
	if err := c.checkInstalledEngines(ctx, fl); err != nil {
		return err
	}
	if fl.IsMariaDB() {
		if err := c.correctPosition(ctx, fl); err != nil {
			return fmt.Errorf("determine the clone's position: %w", err)
		}
	}
	if err := c.cfg.DB.Exec(ctx, fl.InitFromClone(c.current().Position, c.current().State)...); err != nil {
		return fmt.Errorf("set the server's position after the clone: %w", err)
	}
	// The ID changes this late, because a rollback needs the old one to identify the server's own
	// writes. A server of a new shard has written nothing that could be lost.
	if fl.IsMariaDB() && !c.NewShard() {
		if err := c.cfg.Renumber(ctx, fl); err != nil {
			return fmt.Errorf("give the server a new server_id after the clone: %w", err)
		}
	}
	inherited := c.current().State
	if !fl.IsMariaDB() {
		res, err := c.cfg.DB.Query(ctx, "SELECT @@GLOBAL.gtid_executed")
		if err != nil {
			return fmt.Errorf("read the clone's position: %w", err)
		}
		inherited = res.Text(0, 0)
	}
	return c.updateRecord(func(r *record) { r.Phase, r.Error, r.Inherited = joining, "", inherited })
}

// Joining reports whether the server runs on a clone and has not been seen replicating yet.
func (c *Cloner) Joining() bool { return c.currentPhase() == joining }

// Joined discards the old data once the server replicates on the clone. Deletion can be slow, so it
// runs in the background. A restarted agent removes any remainder.
func (c *Cloner) Joined() error {
	c.opMu.Lock() // a new clone may supersede this one
	defer c.opMu.Unlock()
	if c.currentPhase() != joining {
		return nil
	}
	old, gone := c.cfg.Server.DataDir()+oldDataSuffix, c.siblingPath(discardedDir)
	// A rename is quick, and separates the slow deletion from the name that the next clone needs.
	if exists(old) {
		if err := c.remove(gone); err != nil {
			return fmt.Errorf("remove the data replaced by an earlier clone: %w", err)
		}
		if err := c.rename(old, gone); err != nil {
			return fmt.Errorf("rename the server's old data for deletion: %w", err)
		}
	}
	if err := c.updateRecord(func(r *record) { r.Phase, r.Inherited = done, "" }); err != nil {
		return err
	}
	c.cfg.Log.Info("clone_done", "id", c.current().ID)
	c.removeReplaced()
	return nil
}

// removeReplaced deletes the discarded data directory in the background.
func (c *Cloner) removeReplaced() {
	dir := c.siblingPath(discardedDir)
	if !exists(dir) {
		return
	}
	go func() {
		if err := os.RemoveAll(dir); err != nil {
			c.cfg.Log.Warn("failed to remove the data replaced by a clone", "dir", dir, "error", err)
		}
	}()
}

func (c *Cloner) rename(from, to string) error {
	if err := c.checkFailpoint(); err != nil {
		return err
	}
	return os.Rename(from, to)
}

func (c *Cloner) remove(dir string) error {
	if err := c.checkFailpoint(); err != nil {
		return err
	}
	return os.RemoveAll(dir)
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	// Only a definite absence counts, because the callers decide from it what to delete.
	return !errors.Is(err, os.ErrNotExist)
}

// flushTree syncs the file system that contains dir, because the backup tools do not fsync their
// files.
func flushTree(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("sync the clone to disk: %w", err)
	}
	defer d.Close()
	if err := unix.Syncfs(int(d.Fd())); err != nil {
		return fmt.Errorf("sync the clone to disk: %w", err)
	}
	return nil
}
