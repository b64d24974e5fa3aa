package onlineddl

import (
	"context"
	"errors"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// keepCopies sets the shadow tables aside if a cancel has --keep-data. The record must outlive it
// on all shards, because agents drop the shadow tables that have none.
func (j *job) keepCopies(ctx context.Context, w *run.Work) error {
	args := new(reshardv1.CancelArgs)
	if _, err := w.CancelArgs(args); err != nil || !args.GetKeepData() {
		return err
	}
	record, _, err := j.Topo.SchemaChange(ctx, j.ID)
	if errors.Is(err, topo.ErrNotFound) { // nothing was copied, or an earlier attempt has kept it
		return nil
	}
	if err != nil {
		return err
	}
	c, unique := shadow.Change{SchemaChange: record}, j.NoteID()
	for _, member := range c.Members() {
		w.Warn(fmt.Sprintf("any rows copied from %s stay on the servers in %s.%s, an incomplete copy; drop it "+
			"on the primaries if it is not needed", member.GetTable(), c.GetDatabase(), member.KeptName(unique)))
	}
	if w.Dry() {
		return nil
	}
	err = j.eachLocked(ctx, c, func(group shadow.Group) error {
		if err := j.DropStreams(ctx, group[0].Conn); err != nil {
			return err
		}
		return group.Each(ctx, func(member *shadow.Cutover, ctx context.Context) error {
			w.Progress()
			return member.Keep(ctx, unique)
		})
	})
	if err != nil {
		return fmt.Errorf("keep the copied rows: %w; the step will be retried, or repeat the cancel with "+
			"--keep-data=false to give up the rows on that shard", err)
	}
	return nil
}
