package mover

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/apply"
	"github.com/pelorusdb/pelorus/internal/move/gate"
	"github.com/pelorusdb/pelorus/internal/move/index"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/obs"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// tidyEvery is the pause between two looks for what nobody has removed, tidyTime what one may take.
	tidyEvery, tidyTime = 10 * time.Second, time.Minute
	// gateEvery is the same for closed tables while some may be moved, and gateTime for how long a table may be closed that nobody wants closed: who does that for a
	// switch needs less, or has died.
	gateEvery, gateTime = time.Second, 7 * time.Second
	// outdateTries is how often a movement's record is read again that somebody else has changed meanwhile.
	outdateTries, outdateTime = 10, time.Second
)

// tidy removes, while the tablet reigns, what movements into this shard have left, until ctx ends.
func (m *Mover) tidy(ctx context.Context) {
	tick := time.NewTicker(gateEvery)
	defer tick.Stop()
	said, last := "", time.Time{}
	for {
		whole := time.Since(last) >= tidyEvery
		if m.cfg.Reigns() && (whole || m.gates.Load()) {
			if whole {
				last = time.Now()
			}
			said = m.complain(ctx, said, m.tidyOnce(ctx, whole))
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// finish makes the indexes that workflows could not make here, while the tablet reigns, until ctx ends. It may take hours, for which closed tables can't wait.
func (m *Mover) finish(ctx context.Context) {
	for said := ""; sleep(ctx, tidyEvery) == nil; {
		if m.cfg.Reigns() {
			said = m.complain(ctx, said, m.finishOnce(ctx))
		}
	}
}

func (m *Mover) finishOnce(ctx context.Context) error {
	conn, err := m.cfg.Tidy(ctx, move.Session())
	if err != nil {
		return err
	}
	defer conn.Close()
	working, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		for sleep(working, lookEvery) == nil {
			if m.cfg.HandsOver() { // the server becomes read-only only when no index is being made
				stop()
			}
		}
	}()
	return m.payDebts(working, conn, true)
}

// endIndexes ends what a server goes on with, though whoever has asked for it has gone.
func (m *Mover) endIndexes(ctx context.Context, workflow string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), tidyTime)
	defer cancel()
	conn, err := m.cfg.Tidy(ctx, move.Session())
	if err != nil {
		return err
	}
	defer conn.Close()
	return index.End(ctx, workflow, conn)
}

// complain logs an error, unless it is what was said last, and returns what is said by now.
func (m *Mover) complain(ctx context.Context, said string, err error) string {
	if err == nil {
		return ""
	}
	if ctx.Err() == nil && err.Error() != said {
		m.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "leftovers_stay", obs.Err(err))
	}
	return err.Error()
}

func (m *Mover) tidyOnce(ctx context.Context, whole bool) error {
	ctx, cancel := context.WithTimeout(ctx, tidyTime)
	defer cancel()
	conn, err := m.cfg.Tidy(ctx, move.Session())
	if err != nil {
		return err
	}
	defer conn.Close()
	err = m.openTables(ctx, conn)
	if whole {
		err = errors.Join(err, m.payDebts(ctx, conn, false), m.dropStrays(ctx, conn))
	}
	return err
}

// openTables lets applications write again to tables that nobody wants closed any more.
func (m *Mover) openTables(ctx context.Context, conn *client.Conn) error {
	_, rows, err := conn.QueryAll(ctx, gate.ListClosed())
	if err != nil || len(rows) == 0 {
		return err
	}
	// Asked for after the list: what was closed for a switch that has happened since stays closed.
	list, err := m.cfg.Topo.Movements(ctx)
	if err != nil {
		return err
	}
	var failed error
	for _, r := range rows {
		database, table := r[0].String(), r[1].String()
		seconds, err := strconv.Atoi(r[2].String())
		if err != nil {
			return fmt.Errorf("for how long table %s has been closed: %w", table, err)
		}
		if time.Duration(seconds)*time.Second < gateTime || move.Closed(list, m.cfg.Keyspace, m.cfg.Shard, database, table) {
			continue
		}
		// Whoever is at work holds the shard's lock.
		if busy, err := m.cfg.Topo.BeingChanged(ctx, m.cfg.Keyspace, m.cfg.Shard); busy || err != nil {
			return errors.Join(failed, err)
		}
		opened, err := m.openTable(ctx, list, database, table)
		if opened {
			m.cfg.Log.Info("table_opened", "table", database+"."+table, "reason", "no workflow wants it closed")
		}
		failed = errors.Join(failed, err) // those behind it are opened all the same
	}
	return failed
}

// outdate makes sure that nobody lets the other side of a table serve who takes it for closed still: whoever does that depends on the record of what is moved being as it was. It says
// whether that wants the table closed by now.
func (m *Mover) outdate(ctx context.Context, list []*reshardv1.Movement, database, table string) (closed bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, outdateTime) // the table is locked
	defer cancel()
	for _, mv := range list {
		if !slices.ContainsFunc(slices.Concat(mv.GetSources(), mv.GetTargets()), m.here) || !slices.ContainsFunc(mv.GetTables(), func(t *reshardv1.MovedTable) bool { return t.GetName() == table }) {
			continue
		}
		for try := 1; ; try++ {
			now, rev, err := m.cfg.Topo.Movement(ctx, mv.GetWorkflow())
			if errors.Is(err, topo.ErrNotFound) {
				break
			}
			if err != nil {
				return false, err
			}
			if move.Closed([]*reshardv1.Movement{now}, m.cfg.Keyspace, m.cfg.Shard, database, table) {
				return true, nil
			}
			if _, err = m.cfg.Topo.PutMovement(ctx, now, rev); err == nil {
				break
			}
			if !errors.Is(err, topo.ErrConflict) || try == outdateTries {
				return false, err
			}
		}
	}
	return false, nil
}

// openTable opens a table in a session of its own, unless it was closed anew since it was listed. Under its lock nobody closes it.
func (m *Mover) openTable(ctx context.Context, list []*reshardv1.Movement, database, table string) (opened bool, err error) {
	conn, err := m.cfg.Tidy(ctx, move.Session())
	if err != nil {
		return false, err
	}
	defer conn.Close()
	for _, sql := range []string{"SET SESSION lock_wait_timeout = 1", "LOCK TABLES " + value.Ident(database) + "." + value.Ident(table) + " WRITE"} {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return false, fmt.Errorf("open table %s: %w", table, err)
		}
	}
	_, rows, err := conn.QueryAll(ctx, gate.ListClosed())
	if err != nil {
		return false, err
	}
	for _, r := range rows {
		if r[0].String() == database && r[1].String() == table {
			if seconds, err := strconv.Atoi(r[2].String()); err != nil || time.Duration(seconds)*time.Second < gateTime {
				return false, err
			}
			if closed, err := m.outdate(ctx, list, database, table); closed || err != nil {
				return false, err
			}
			return true, apply.Open(ctx, conn, database, table)
		}
	}
	return false, nil
}

// here says whether an end of a movement is this shard.
func (m *Mover) here(e *reshardv1.MovementEnd) bool {
	return e.GetKeyspace() == m.cfg.Keyspace && e.GetShard() == m.cfg.Shard
}

// dropStrays removes the streams that belong to no movement.
func (m *Mover) dropStrays(ctx context.Context, conn *client.Conn) error {
	_, rows, err := conn.QueryAll(ctx, move.ListStreams())
	if err != nil {
		return fmt.Errorf("list the streams into this shard: %w", err)
	}
	for _, r := range rows {
		id := r[0].String()
		workflow, leg, ok := move.ParseStreamID(id)
		if !ok {
			continue // a later release's
		}
		// Asked for each, after the list: a movement is known to the topology before its streams are made.
		now, _, err := m.cfg.Topo.Movement(ctx, workflow)
		if err != nil && !errors.Is(err, topo.ErrNotFound) {
			return err
		}
		if err == nil && now.GetLeg() <= leg {
			continue
		}
		if err := apply.Drop(ctx, conn, id); err != nil {
			return err
		}
		m.cfg.Log.Info("stream_removed", "stream", id, "reason", "no workflow knows it any more")
	}
	return nil
}

// payDebts does what workflows could not do here, because nobody answered: where that is to make indexes, or everywhere else.
func (m *Mover) payDebts(ctx context.Context, conn *client.Conn, indexes bool) error {
	list, err := m.cfg.Topo.Movements(ctx)
	if err != nil {
		return err
	}
	for _, mv := range list {
		if mv.GetState() != reshardv1.MovementState_MOVEMENT_STATE_OWED {
			continue
		}
		for _, d := range mv.GetDebts() {
			if !m.mine(d) || (len(d.GetIndex()) > 0) != indexes {
				continue
			}
			if err := m.pay(ctx, conn, list, mv, d); err != nil {
				return fmt.Errorf("end what %s has left: %w", mv.GetWorkflow(), err)
			}
		}
	}
	return nil
}

// spare says why the tables here are nobody's to remove: the shard serves by now, or its tables are moved by another workflow. A shard that has got single tables has
// served all the time.
func (m *Mover) spare(ctx context.Context, list []*reshardv1.Movement, owner *reshardv1.Movement) (why string, err error) {
	shard, _, err := m.cfg.Topo.Shard(ctx, m.cfg.Keyspace, m.cfg.Shard)
	if err != nil {
		return "", err
	}
	if !move.AcrossKeyspaces(owner) && (shard.GetServing() || shard.GetReads() != nil) {
		return "the shard serves", nil
	}
	for _, other := range list {
		if move.Conflict(owner, other) != "" && other.GetWorkflow() != owner.GetWorkflow() && other.GetState() != reshardv1.MovementState_MOVEMENT_STATE_OWED {
			return "workflow " + other.GetWorkflow() + " moves them", nil
		}
	}
	return "", nil
}

func (m *Mover) mine(d *reshardv1.Debt) bool {
	return d.GetKeyspace() == m.cfg.Keyspace && d.GetShard() == m.cfg.Shard
}

// pay removes streams first, so that nobody fills a table again, then the tables, and then the debt. Tables that stay get their indexes.
func (m *Mover) pay(ctx context.Context, conn *client.Conn, list []*reshardv1.Movement, mv *reshardv1.Movement, d *reshardv1.Debt) error {
	_, rows, err := conn.QueryAll(ctx, move.ListStreams())
	if err != nil {
		return err
	}
	for _, r := range rows {
		if workflow, _, ok := move.ParseStreamID(r[0].String()); ok && workflow == mv.GetWorkflow() {
			if err := apply.Drop(ctx, conn, r[0].String()); err != nil {
				return err
			}
		}
	}
	why, err := m.spare(ctx, list, mv)
	if err != nil {
		return err
	}
	drop, empty := d.GetDrop(), d.GetEmpty()
	var newer []string
	if move.AcrossKeyspaces(mv) {
		// Applications have used this shard all the time. A table that was made since is theirs, and so may be the rows of one that was there.
		if drop, newer, err = older(ctx, conn, d); err != nil {
			return err
		}
		empty = nil
	}
	if why == "" {
		if err := apply.Remove(ctx, conn, d.GetDatabase(), drop, empty); err != nil {
			return err
		}
	}
	if why == "" && len(newer) > 0 {
		return fmt.Errorf("the tables %v were made or changed after that: drop them, or keep them and say `pelorus workflow doctor --fix`", newer)
	}
	keys, _ := move.Keys(mv, d.GetIndex())
	plan, err := index.PlanFor(ctx, conn, d.GetDatabase(), keys)
	if err != nil {
		return err
	}
	if err := index.Build(ctx, mv.GetWorkflow(), conn, plan); err != nil {
		if ctx.Err() != nil {
			err = errors.Join(err, m.endIndexes(ctx, mv.GetWorkflow()))
		}
		return err
	}
	if err := m.cfg.Topo.SettleDebt(ctx, mv.GetWorkflow(), m.cfg.Keyspace, m.cfg.Shard); err != nil {
		return err
	}
	m.cfg.Log.Info("debt_paid", "workflow", mv.GetWorkflow(), "dropped", drop, "emptied", empty, "indexed", d.GetIndex(), "spared", why)
	return nil
}

// older are the tables of a debt that were there when it was written down, newer those that were made later, as far as the server says.
func older(ctx context.Context, conn *client.Conn, d *reshardv1.Debt) (older, newer []string, err error) {
	_, rows, err := conn.QueryAll(ctx, "SELECT table_name, UNIX_TIMESTAMP(create_time) <= "+strconv.FormatInt(d.GetSince().GetSeconds(), 10)+
		" FROM information_schema.tables WHERE table_schema = "+value.String(d.GetDatabase()))
	if err != nil {
		return nil, nil, fmt.Errorf("ask how old the tables are: %w", err)
	}
	for _, r := range rows {
		switch {
		case !slices.Contains(d.GetDrop(), r[0].String()):
		case r[1].String() == "1":
			older = append(older, r[0].String())
		default:
			newer = append(newer, r[0].String())
		}
	}
	return older, newer, nil
}
