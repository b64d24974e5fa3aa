package clone

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/pelorusdb/pelorus/internal/durable"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"

	"golang.org/x/sys/unix"
)

// Install lets a copy that is ready take the place of the server's data. It returns when that is recorded; Advance does it. With discard
// nobody is asked any more whether these may go.
func (c *Cloner) Install(id string, discard bool) error {
	c.begin.Lock()
	defer c.begin.Unlock()
	if !c.same(id) {
		return ErrNotReady
	}
	switch c.now() {
	case ready:
		return c.change(func(r *record) { r.Phase, r.Discard = swapping, discard })
	case swapping, adopting, joining, done:
		return nil
	}
	return ErrNotReady
}

// Pending says that the server must not be started, or not be used, before Advance and Adopt have been called.
func (c *Cloner) Pending() bool {
	switch c.now() {
	case swapping, adopting, reverting:
		return true
	}
	return false
}

// Replacing says that the server's own data are still there, and Advance is to end the server and put them aside.
func (c *Cloner) Replacing() bool {
	r := c.current()
	return r.Phase == swapping && exists(c.cfg.Server.DataDir()) && exists(c.beside(r.Dir))
}

// Withdraw gives a copy up that has been told to take the place of the server's data and has not touched them. One that has is
// finished: then there is no way but forward.
func (c *Cloner) Withdraw() error {
	if c.Replacing() {
		return c.keepOwn("the tablet has become its shard's primary")
	}
	return errors.New("the server's data are being replaced, and the tablet is to reign: wait until it follows another primary")
}

// keepOwn gives up a copy that has not touched the server's data. It fails the copy first: nothing may come of one that is removed in part.
func (c *Cloner) keepOwn(why string) error {
	if err := c.change(func(r *record) { r.Phase, r.Error = failed, why }); err != nil {
		return err
	}
	return c.removeCopies()
}

// Advance brings the directories of a copy that is being put in place, or taken back, into order, with the server stopped. The
// server must be started afterwards. It is called again after it was broken off anywhere. changed says whether the server has other data now.
func (c *Cloner) Advance(ctx context.Context) (changed bool, err error) {
	switch c.now() {
	case swapping:
		switch err := c.swap(ctx); {
		case errors.Is(err, ErrKept):
			c.cfg.Log.Warn("clone_refused", "id", c.current().ID, "error", err)
			return false, c.keepOwn(err.Error())
		case err != nil:
			return false, fmt.Errorf("put the copy in the place of the server's data: %w", err)
		}
		c.cfg.Log.Info("clone_installed", "id", c.current().ID)
		return true, c.change(func(r *record) { r.Phase = adopting })
	case reverting:
		if err := c.revert(ctx); err != nil {
			return false, fmt.Errorf("put the server's old data back: %w", err)
		}
		c.cfg.Log.Warn("clone_taken_back", "id", c.current().ID, "error", c.current().Error)
		return true, c.change(func(r *record) { r.Phase = failed })
	}
	return false, nil
}

// swap renames: the data aside, then the copy into their place. The copy's directory is there until the last rename. The data go only after
// the server has ended and they were released: until then it may take what nobody else has.
func (c *Cloner) swap(ctx context.Context) error {
	data, old, fresh := c.cfg.Server.DataDir(), c.cfg.Server.DataDir()+besideOld, c.beside(c.current().Dir)
	if !exists(fresh) {
		if !exists(data) {
			return errors.New("both the data and the copy are missing")
		}
		return nil
	}
	if err := c.endServer(ctx); err != nil {
		return err
	}
	if exists(data) {
		if !c.current().Discard {
			if err := c.cfg.Release(ctx); err != nil {
				return err
			}
		}
		// What an earlier copy left aside is of no use any more: these data have run since.
		if err := c.remove(old); err != nil {
			return err
		}
		if err := c.rename(data, old); err != nil {
			return err
		}
	}
	if err := c.cfg.BeforeSwap(); err != nil {
		return err
	}
	if err := c.rename(fresh, data); err != nil {
		return err
	}
	return durable.FlushDir(c.beside(""))
}

func (c *Cloner) endServer(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, stopTime)
	defer cancel()
	_, err := c.cfg.Server.Stop(ctx)
	return err
}

// revert renames back: as long as old data are aside, or if there were none, those in place are the copy.
func (c *Cloner) revert(ctx context.Context) error {
	data, old, alone := c.cfg.Server.DataDir(), c.cfg.Server.DataDir()+besideOld, c.current().Alone
	if alone || exists(old) {
		if err := c.endServer(ctx); err != nil {
			return err
		}
		if err := c.remove(data); err != nil {
			return err
		}
	}
	if !alone && exists(old) {
		if err := c.rename(old, data); err != nil {
			return err
		}
	}
	return durable.FlushDir(c.beside(""))
}

// StartFailed notes that the server did not start on the copy. After some attempts it gets its old data back; if there were none it has none again,
// and another copy can begin.
func (c *Cloner) StartFailed(cause error) error {
	if c.now() != adopting || errors.Is(cause, context.Canceled) { // it is the agent that ended
		return nil
	}
	return c.change(func(r *record) {
		r.Starts++
		r.Error = cause.Error()
		if r.Starts < maxStarts {
			return
		}
		r.Phase, r.Alone = reverting, !exists(c.cfg.Server.DataDir()+besideOld)
		then := "got its old data back"
		if r.Alone {
			then = "had no data before, so that the copy was removed"
		}
		r.Error = fmt.Sprintf("the server did not start on the copy %d times, and %s: %v", r.Starts, then, cause)
	})
}

// locate corrects where a copy of a MariaDB server is said to be. The backup asks a replica what its applier has finished, which can be
// one transaction less than what is committed and so in the copy; the copy's own table of positions was committed with the data. Of a
// primary that table is old, and the backup is right. It may be repeated.
func (c *Cloner) locate(ctx context.Context, fl *flavor.Flavor) error {
	res, err := c.cfg.DB.Query(ctx, fl.AppliedQuery())
	if err != nil {
		return err
	}
	r := c.current()
	position, err := furthest(r.Position, res.Text(0, 0))
	if err != nil || position == r.Position {
		return err
	}
	state, err := stateAt(r.State, position)
	if err != nil {
		return err
	}
	c.cfg.Log.Info("clone_located", "id", r.ID, "said", r.Position, "is", position)
	return c.change(func(r *record) { r.Position, r.State = position, state })
}

// Adopt tells a server that was started on a copy where it is in its shard's history, and lets it forget whom the donor replicated
// from. It does nothing unless the server was just put on a copy.
func (c *Cloner) Adopt(ctx context.Context, fl *flavor.Flavor) error {
	if c.now() != adopting {
		return nil
	}
	if fl.IsMariaDB() {
		if err := c.locate(ctx, fl); err != nil {
			return fmt.Errorf("find out where the copy is: %w", err)
		}
	}
	if err := c.cfg.DB.Exec(ctx, fl.AdoptCopy(c.current().Position, c.current().State)...); err != nil {
		return fmt.Errorf("tell the server where its new data are: %w", err)
	}
	return c.change(func(r *record) { r.Phase, r.Error = joining, "" })
}

// Joining says that the server runs on a copy and has not been seen to replicate.
func (c *Cloner) Joining() bool { return c.now() == joining }

// Joined gives up the old data, because the server replicates on the copy. Removing them takes as long as the disk pleases, for which nobody
// waits; what is left of them by an agent's end the next one removes.
func (c *Cloner) Joined() error {
	c.begin.Lock() // another copy may take over from this one
	defer c.begin.Unlock()
	if c.now() != joining {
		return nil
	}
	old, gone := c.cfg.Server.DataDir()+besideOld, c.beside(replaced)
	if exists(old) {
		if err := c.remove(gone); err != nil {
			return fmt.Errorf("remove what an earlier copy has replaced: %w", err)
		}
		if err := c.rename(old, gone); err != nil {
			return fmt.Errorf("put the server's old data away: %w", err)
		}
	}
	if err := c.change(func(r *record) { r.Phase = done }); err != nil {
		return err
	}
	c.cfg.Log.Info("clone_done", "id", c.current().ID)
	c.removeReplaced()
	return nil
}

// removeReplaced removes in the background what a copy has replaced.
func (c *Cloner) removeReplaced() {
	dir := c.beside(replaced)
	if !exists(dir) {
		return
	}
	go func() {
		if err := os.RemoveAll(dir); err != nil {
			c.cfg.Log.Warn("what a copy has replaced could not be removed", "dir", dir, "error", err)
		}
	}()
}

func (c *Cloner) rename(from, to string) error {
	if err := c.touch(); err != nil {
		return err
	}
	return os.Rename(from, to)
}

func (c *Cloner) remove(dir string) error {
	if err := c.touch(); err != nil {
		return err
	}
	return os.RemoveAll(dir)
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, os.ErrNotExist)
}

// flushTree writes all of the file system that has the directory to the disk: the tools that made its files flushed none.
func flushTree(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("flush the copy: %w", err)
	}
	defer d.Close()
	if err := unix.Syncfs(int(d.Fd())); err != nil {
		return fmt.Errorf("flush the copy: %w", err)
	}
	return nil
}
