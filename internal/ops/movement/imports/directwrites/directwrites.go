// Package directwrites reads the binlog of an import's source, to find the clients that write there
// without a gateway. See docs/design/import.md.
package directwrites

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

const (
	// maxWriters limits the writers of a record, and maxTables the tables of each.
	maxWriters = 20
	maxTables  = 10
	// maxErrorText limits the stored error, in bytes.
	maxErrorText  = 500
	awaitInterval = 100 * time.Millisecond
)

// Watcher maintains the reshardv1.DirectWrites of imports.
type Watcher struct {
	Topo *topo.Topo
	// Login is the cluster's stream account, whose password decrypts that of the source.
	Login credentials.Login
	Log   *slog.Logger
}

// Run watches the source of one import until ctx is done. It starts at the stored position, or at
// first at the current one. It records a failure and tries again.
func (w Watcher) Run(ctx context.Context, workflow string) {
	log := cmp.Or(w.Log, slog.Default()).With("workflow", workflow)
	backoff := retry.Backoff{Min: 100 * time.Millisecond, Max: 5 * time.Second}
	var rolledBack []tailer.RolledBackRange
	for attempt := 1; retry.Sleep(ctx, backoff.Delay(attempt)) == nil; attempt++ {
		s := &session{Watcher: w, workflow: workflow, log: log, rolledBack: rolledBack}
		err := s.run(ctx)
		if s.hasCaughtUp {
			attempt = 0
			rolledBack = nil
		}
		if rollback, ok := errors.AsType[*tailer.RollbackError](err); ok {
			rolledBack = append(rolledBack, rollback.Ranges...)
			continue
		}
		// An import may have ended, or another watcher may have written the record.
		isExpected := errors.Is(err, errRestart) || errors.Is(err, topo.ErrNotFound) || errors.Is(err, topo.ErrConflict)
		if !isExpected && ctx.Err() == nil {
			s.reportFailure(ctx, err)
		}
	}
}

// Await waits until the record of an import covers the source's binlog as it was at since, and
// returns it. If ctx ends first, the error says why the binlog is not being read.
func Await(ctx context.Context, t *topo.Topo, workflow string, since time.Time) (*reshardv1.DirectWrites, error) {
	var last *reshardv1.DirectWrites
	err := retry.Poll(ctx, awaitInterval, func() (bool, error) {
		rec, _, err := t.DirectWrites(ctx, workflow)
		if err != nil {
			return false, err
		}
		last = rec
		return rec.GetReadAt() != nil && !rec.GetReadAt().AsTime().Before(since), nil
	})
	if err != nil {
		return nil, fmt.Errorf("read the binlog of the source of import %s: %s: %w", workflow,
			cmp.Or(last.GetError(), "its end has not been reached"), err)
	}
	return last, nil
}

// LacksRead reports whether a server is known to lack a transaction that the watcher of an import
// has read from its source. conn is a session of that server.
func LacksRead(ctx context.Context, t *topo.Topo, rec *topov1.Import, conn *client.Conn) (bool, error) {
	watched, _, err := t.DirectWrites(ctx, rec.GetWorkflow())
	if err != nil || watched.GetPosition() == "" {
		return false, err
	}
	read, err := gtid.Parse(flavorOf(rec), watched.GetPosition())
	if err != nil {
		return false, err
	}
	now, err := tailer.Position(ctx, conn)
	return err == nil && now.Contains(read).IsFalse(), err
}

// Describe returns one line about a writer.
func Describe(w *reshardv1.DirectWriter) string {
	const namedTables = 3
	return fmt.Sprintf("%s wrote %s in %s, last at %s", w.GetClient(), prose.List(w.GetTables(), namedTables),
		prose.Count(w.GetTransactions(), "transaction"), w.GetLastAt().AsTime().Format(time.DateTime+" MST"))
}

// write is a direct transaction.
type write struct {
	id      tailer.ID
	client  string
	isEvent bool
	tables  []string
	// at is by the clock of this process.
	at time.Time
}

// find returns the index of the writer that a write belongs to, or -1.
func find(rec *reshardv1.DirectWrites, w write, afterSwitch bool) int {
	return slices.IndexFunc(rec.GetWriters(), func(writer *reshardv1.DirectWriter) bool {
		return writer.GetClient() == w.client && writer.GetAfterSwitch() == afterSwitch
	})
}

// add counts a write. The writers are sorted by their last write.
func add(rec *reshardv1.DirectWrites, w write, afterSwitch bool) {
	writer := &reshardv1.DirectWriter{
		Client: &w.client, IsEvent: &w.isEvent, AfterSwitch: &afterSwitch, FirstAt: timestamppb.New(w.at),
	}
	if i := find(rec, w, afterSwitch); i >= 0 {
		writer = rec.Writers[i]
		rec.Writers = slices.Delete(rec.Writers, i, i+1)
	}
	writer.Transactions = new(writer.GetTransactions() + 1)
	if w.at.After(writer.GetLastAt().AsTime()) {
		writer.LastAt = timestamppb.New(w.at)
	}
	for _, table := range w.tables {
		writer.Tables = withName(writer.Tables, table)
	}
	if len(rec.GetWriters()) == maxWriters {
		// Writes after a switch are missing from the keyspace, so their report is dropped last.
		isHarmless := func(other *reshardv1.DirectWriter) bool { return !other.GetAfterSwitch() }
		i := max(0, slices.IndexFunc(rec.GetWriters(), isHarmless))
		rec.Writers = slices.Delete(rec.Writers, i, i+1)
	}
	rec.Writers = append(rec.Writers, writer)
}

// moveAfterSwitch corrects a write that was counted before the switch had been recorded.
func moveAfterSwitch(rec *reshardv1.DirectWrites, w write) {
	if i := find(rec, w, false); i >= 0 {
		rec.Writers[i].Transactions = new(rec.Writers[i].GetTransactions() - 1)
		if rec.Writers[i].GetTransactions() == 0 {
			rec.Writers = slices.Delete(rec.Writers, i, i+1)
		}
	}
	add(rec, w, true)
}

// withName appends a name to a list that lacks it, unless the list has maxTables.
func withName(list []string, name string) []string {
	if len(list) >= maxTables || slices.Contains(list, name) {
		return list
	}
	return append(list, name)
}
