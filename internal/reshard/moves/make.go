package moves

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/apply"
	"github.com/pelorusdb/pelorus/internal/move/definition"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/move/feed"
	"github.com/pelorusdb/pelorus/internal/move/index"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/reshard/movable"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
)

// Facts: for each target the tables that were made there, and those that were there without rows.
const factMade, factFound = "made ", "found "

// create are the steps that begin to move rows.
func (j *Job) create() []run.Step {
	return []run.Step{
		{
			Step: workflow.Step{Name: "check", Changes: "nothing: it refuses what can't be moved", ReadOnly: true, Tries: 2},
			Do:   j.check,
		},
		{
			Step: workflow.Step{Name: "announce", Changes: "agents know of the workflow, and run nothing yet", Tries: tries},
			Do:   j.announce, Undo: j.settleDebts,
		},
		{
			Step: workflow.Step{Name: "make tables", Changes: "the targets get the sources' tables, without rows", Tries: tries},
			Do:   j.makeTables, Undo: j.dropMade,
		},
		{
			Step: workflow.Step{Name: "make streams", Changes: "the targets know from where on they follow", Tries: tries},
			Do:   j.makeStreams, Undo: j.dropStreams,
		},
		{
			Step: workflow.Step{Name: "start", Changes: "the sources' agents copy the rows, and then all that changes", Tries: tries},
			Do:   j.start, Undo: j.stop,
		},
	}
}

// check refuses what can't be moved.
func (j *Job) check(ctx context.Context, _ *run.Work) error {
	m, err := j.Front.Plan(ctx)
	if err != nil {
		return err
	}
	return j.allows(ctx, m, m.GetOnDdl())
}

// announce makes the movement known, so that its streams are somebody's from the first one on.
func (j *Job) announce(ctx context.Context, w *run.Work) error {
	m, err := j.Front.Plan(ctx)
	if err != nil {
		return err
	}
	since, err := j.Topo.Announced(ctx)
	if err != nil {
		return err
	}
	all, err := j.Topo.Movements(ctx)
	if err != nil {
		return err
	}
	for _, other := range all {
		if what := move.Conflict(m, other); what != "" && other.GetWorkflow() != j.ID && other.GetState() != reshardv1.MovementState_MOVEMENT_STATE_OWED {
			return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf("workflow %s has the %s: let it end, or cancel it first", other.GetWorkflow(), what)))
		}
		for _, d := range other.GetDebts() {
			if len(d.GetIndex()) > 0 && other.GetWorkflow() != j.ID {
				continue // those tables stay, whoever works beside them
			}
			if slices.ContainsFunc(slices.Concat(m.GetSources(), m.GetTargets()), func(e *reshardv1.MovementEnd) bool { return at(e, d) }) || other.GetWorkflow() == j.ID {
				return errcode.New(errcode.RefusedByState, fmt.Sprintf("%s/%s still has what workflow %s has left there: its agent sees to that once it runs, see `pelorus workflow doctor`",
					d.GetKeyspace(), d.GetShard(), other.GetWorkflow()))
			}
		}
	}
	old, _, err := j.Movement(ctx)
	if err != nil {
		return err
	}
	if old != nil {
		if old.GetLeg() != 1 || !slices.Equal(Names(old.GetSources()), Names(m.GetSources())) || !slices.Equal(Names(old.GetTargets()), Names(m.GetTargets())) {
			return run.NeverHeals(errcode.New(errcode.RefusedByState, "the topology still knows of another movement of this name: see `pelorus workflow doctor`"))
		}
		return nil // an earlier attempt's: nobody else may have its name
	}
	return w.Act(ctx, j.ID, fmt.Sprintf("move %d tables from %d shards to %d", len(m.GetTables()), len(m.GetSources()), len(m.GetTargets())), func(ctx context.Context) error {
		return j.Topo.AnnounceMovement(ctx, m, since, w.Fence()...)
	})
}

// at says whether a debt is one of a shard.
func at(e *reshardv1.MovementEnd, d *reshardv1.Debt) bool {
	return e.GetKeyspace() == d.GetKeyspace() && e.GetShard() == d.GetShard()
}

// forget removes the movement, last of all.
func (j *Job) forget(ctx context.Context, w *run.Work) error {
	m, rev, err := j.Movement(ctx)
	if m == nil || err != nil || m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_OWED { // an earlier workflow's of this name
		return err
	}
	return w.Act(ctx, j.ID, "nothing is moved any more", func(ctx context.Context) error { return j.Topo.DeleteMovement(ctx, j.ID, rev, w.Fence()...) })
}

// start lets the agents copy, and tells them which tables get their indexes afterwards.
func (j *Job) start(ctx context.Context, w *run.Work) error {
	facts := w.Facts()
	return w.Act(ctx, j.ID, "streams are to be running", func(ctx context.Context) error {
		return j.Topo.UpdateMovement(ctx, j.ID, func(m *reshardv1.Movement) (bool, error) {
			for _, e := range m.GetTargets() {
				if !j.EarlyIndexes {
					e.Made, _ = facts.Texts(factMade + e.GetShard())
				}
			}
			m.State = reshardv1.MovementState_MOVEMENT_STATE_RUNNING.Enum()
			return true, nil
		}, w.Fence()...)
	})
}

func (j *Job) startStreams(ctx context.Context, w *run.Work) error {
	return j.set(ctx, w, reshardv1.MovementState_MOVEMENT_STATE_RUNNING)
}

// set changes what agents do. It leaves a movement alone that is gone.
func (j *Job) set(ctx context.Context, w *run.Work, state reshardv1.MovementState) error {
	what := "streams are to be stopped"
	if state == reshardv1.MovementState_MOVEMENT_STATE_RUNNING {
		what = "streams are to be running"
	}
	return w.Act(ctx, j.ID, what, func(ctx context.Context) error {
		err := j.Topo.UpdateMovement(ctx, j.ID, func(m *reshardv1.Movement) (bool, error) {
			if m.GetState() == state {
				return false, nil
			}
			m.State = state.Enum()
			return true, nil
		}, w.Fence()...)
		if errors.Is(err, topo.ErrNotFound) && state == reshardv1.MovementState_MOVEMENT_STATE_STOPPED {
			return nil
		}
		return err
	})
}

// makeTables makes on each target what it lacks. What is made is written down before, so that it is known to whoever removes it.
func (j *Job) makeTables(ctx context.Context, w *run.Work) error {
	m, err := j.known(ctx, w)
	if err != nil || len(m.GetTables()) == 0 {
		return err
	}
	source, err := servers.Find(ctx, j.Topo, m.GetSources()[0].GetKeyspace(), m.GetSources()[0].GetShard())
	if err != nil {
		return err
	}
	from, err := servers.Dial(ctx, source.Tablet, j.Login)
	if err != nil {
		return err
	}
	defer from.Close()
	tables, err := diff.Tables(ctx, from, m.GetSources()[0].GetDatabase(), TableNames(m))
	if err != nil {
		return err
	}
	there := make([]*move.Table, len(tables)) // by the names that they have on the targets
	for i, t := range tables {
		there[i] = t.As("", m.GetTables()[tableOf(m, t)].GetInto())
	}
	made := map[string][]string{}
	for _, e := range m.GetTargets() {
		if made[e.GetShard()], err = j.lacks(ctx, w, e, from, tables, there); err != nil {
			return err
		}
	}
	if w.Dry() {
		for shard, list := range made {
			w.Note(shard, fmt.Sprintf("make %d tables", len(list)))
		}
		return nil
	}
	if err := w.Save(ctx); err != nil {
		return err
	}
	if err := w.Point("tables are written down"); err != nil {
		return err
	}
	definitions, keys, err := j.definitions(ctx, from, tables, there)
	if err != nil {
		return err
	}
	if err := j.noteKeys(ctx, w, keys); err != nil {
		return err
	}
	return j.Each(ctx, w, m.GetTargets(), "make its tables", func(ctx context.Context, at int, p *servers.Primary, conn *client.Conn) error {
		if err := conn.InitDB(ctx, m.GetTargets()[at].GetDatabase()); err != nil {
			return err
		}
		if _, err := conn.Exec(ctx, "SET foreign_key_checks = 0"); err != nil {
			return err
		}
		// Else a TIMESTAMP that has no default gets one. Older releases of MariaDB have it for the whole server only.
		_, err := conn.Exec(ctx, "SET SESSION explicit_defaults_for_timestamp = ON")
		if _, refused := errors.AsType[*wire.MySQLError](err); err != nil && !refused {
			return err
		}
		for _, name := range made[p.Shard.GetName()] {
			if _, err := conn.Exec(ctx, definitions[name]); err != nil {
				return fmt.Errorf("make table %s: %w", name, err)
			}
			// The server decides by itself which keys it keeps as hashes, and may be older than the source.
			if err := movable.Replaceable(ctx, conn, m.GetTargets()[at].GetDatabase(), []string{name}); err != nil {
				return err
			}
		}
		return nil
	})
}

// definitions are the statements that make tables, by their names on the targets, and the keys that are made later, by those on the sources.
func (j *Job) definitions(ctx context.Context, from *client.Conn, tables, there []*move.Table) (definitions, keys map[string]string, err error) {
	definitions, keys = map[string]string{}, map[string]string{}
	for i, t := range tables {
		text, err := definition.Read(ctx, from, t.Database, t.Name)
		if err != nil {
			return nil, nil, err
		}
		text = strings.Replace(index.Collated(text), value.Ident(t.Name), value.Ident(there[i].Name), 1)
		if there[i].Name != t.Name { // a copy beside others, to which nothing ties it
			text = index.Unbound(text)
		}
		if !j.EarlyIndexes {
			keys[t.Name] = index.Later(text)
			text = index.Without(text)
		}
		definitions[there[i].Name] = text
	}
	return definitions, keys, nil
}

// TableNames are the tables that are moved.
func TableNames(m *reshardv1.Movement) []string {
	out := make([]string, len(m.GetTables()))
	for i, t := range m.GetTables() {
		out[i] = t.GetName()
	}
	return out
}

// lacks are the tables that a target does not have, which are to be there as in want. Those that it has must be like the sources', and empty.
func (j *Job) lacks(ctx context.Context, w *run.Work, e *reshardv1.MovementEnd, from *client.Conn, tables, want []*move.Table) (missing []string, err error) {
	err = j.on(ctx, e, func(p *servers.Primary, conn *client.Conn) error {
		there, err := diff.Tables(ctx, conn, e.GetDatabase(), nil)
		if err != nil {
			return err
		}
		made, _ := w.Facts().Texts(factMade + e.GetShard())
		var found []string
		for at, t := range want {
			i := slices.IndexFunc(there, func(o *move.Table) bool { return o.Name == t.Name })
			switch {
			case i < 0:
				missing = append(missing, t.Name)
			case slices.Contains(made, t.Name): // by an earlier attempt, or by somebody else meanwhile
				err := mayTake(ctx, conn, p.Path(), there[i], t)
				if run.Hopeless(err) { // it is somebody else's, which a cancel must leave; any other error says nothing about whose it is
					made = slices.DeleteFunc(made, func(n string) bool { return n == t.Name })
					err = errors.Join(err, w.Set(factMade+e.GetShard(), workflow.Texts(made)))
				}
				if err != nil {
					return err
				}
			case j.Fresh:
				return Taken(p, t.Name)
			default:
				if err := mayTake(ctx, conn, p.Path(), there[i], t); err != nil {
					return err
				}
				if err := sameMembers(ctx, from, tables[at], conn, there[i]); err != nil {
					return fmt.Errorf("%s: %w", p.Path(), err)
				}
				found = append(found, t.Name)
			}
		}
		for _, name := range missing {
			if !slices.Contains(made, name) {
				made = append(made, name)
			}
		}
		return errors.Join(w.Set(factMade+e.GetShard(), workflow.Texts(made)), w.Set(factFound+e.GetShard(), workflow.Texts(found)))
	})
	return missing, err
}

// sameMembers refuses a target's table whose ENUMs and SETs only look like the source's: see package definition.
func sameMembers(ctx context.Context, from *client.Conn, t *move.Table, to *client.Conn, there *move.Table) error {
	want, err := definition.Members(ctx, from, t.Database, t.Name)
	if err != nil {
		return err
	}
	got, err := definition.Members(ctx, to, there.Database, there.Name)
	if err != nil || slices.Equal(got, want) {
		return err
	}
	return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf(
		"table %s is there already, with an ENUM or SET whose members servers print as ?: they are %s, and %s on the sources. Drop it there", there.Name, got, want)))
}

// Taken refuses a target that has a table already.
func Taken(p *servers.Primary, name string) error {
	return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf("%s has a table %s of its own: drop it, or rename one of the two", p.Path(), name)))
}

// mayTake refuses a table that a target has already if it is another one, or has rows.
func mayTake(ctx context.Context, conn *client.Conn, where string, there, want *move.Table) error {
	if err := movable.Followable(ctx, conn, there.Database, []string{there.Name}); err != nil {
		return fmt.Errorf("%s has table %s already: %w", where, want.Name, err)
	}
	if !there.Like(want) {
		return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf("%s has another table %s than the sources: drop it there", where, want.Name)))
	}
	_, rows, err := conn.QueryAll(ctx, "SELECT 1 FROM "+there.String()+" LIMIT 1")
	if err != nil {
		return err
	}
	if len(rows) > 0 {
		return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf("table %s of %s has rows already: a target must be empty", want.Name, where)))
	}
	return nil
}

// maxKeys is how many bytes of a movement's record may be indexes. Tables for which there is no room get those that the source has when they are made.
const maxKeys = 256 << 10

// noteKeys writes down the indexes that are made later, by the sources' tables: these may be altered or gone by then.
func (j *Job) noteKeys(ctx context.Context, w *run.Work, keys map[string]string) error {
	if len(keys) == 0 {
		return nil
	}
	return w.Act(ctx, j.ID, "indexes are written down", func(ctx context.Context) error {
		return j.Topo.UpdateMovement(ctx, j.ID, func(m *reshardv1.Movement) (bool, error) {
			room := maxKeys
			for _, t := range m.GetTables() {
				t.Keys = nil
				if text, ok := keys[t.GetName()]; ok && len(text) <= room {
					t.Keys = &text
					room -= len(text)
				}
			}
			return true, nil
		}, w.Fence()...)
	})
}

// dropMade takes the tables away that this workflow has made, and the rows of those that were empty.
func (j *Job) dropMade(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	return j.Cleanup(ctx, w, m.GetTargets(), "drop the tables that were made", func(ctx context.Context, at int, p *servers.Primary, conn *client.Conn) error {
		made, _ := w.Facts().Texts(factMade + p.Shard.GetName())
		found, _ := w.Facts().Texts(factFound + p.Shard.GetName())
		return apply.Remove(ctx, conn, m.GetTargets()[at].GetDatabase(), made, found)
	})
}

// makeStreams writes into each target from where on it follows each source: from now on, since no row was copied yet.
func (j *Job) makeStreams(ctx context.Context, w *run.Work) error {
	m, err := j.known(ctx, w)
	if err != nil || w.Dry() {
		return err
	}
	positions := make([]gtid.Position, len(m.GetSources()))
	err = j.Each(ctx, w, m.GetSources(), "say where it is", func(ctx context.Context, at int, _ *servers.Primary, conn *client.Conn) (err error) {
		if _, err = servers.Position(ctx, conn, true); err == nil {
			positions[at], err = feed.Position(ctx, conn)
		}
		return err
	})
	if err != nil {
		return err
	}
	return j.putStreams(ctx, w, m, positions, "")
}

// putStreams makes the rows of a movement's streams. Those that are there stay.
func (j *Job) putStreams(ctx context.Context, w *run.Work, m *reshardv1.Movement, positions []gtid.Position, progress string) error {
	into, err := move.StreamsInto(m)
	if err != nil {
		return err
	}
	return j.Each(ctx, w, m.GetTargets(), "know its streams", func(ctx context.Context, at int, p *servers.Primary, conn *client.Conn) error {
		// Replicas whose agents are older have no such table yet. It comes to them by replication.
		for _, table := range []string{move.StreamTable + " (" + move.StreamDefinition + ")", move.DoubtTable + " (" + move.DoubtDefinition + ")"} {
			if _, err := j.AskAdministrator(ctx, p, "CREATE TABLE IF NOT EXISTS "+table); err != nil {
				return err
			}
		}
		for _, source := range into[at] {
			if _, err := conn.Exec(ctx, move.CreateStream(move.StreamID(m, source), 0, positions[source].String(), progress)); err != nil {
				return err
			}
		}
		return nil
	})
}

// MaxAnswer is how many rows AskAdministrator returns at most: who needs all uses AskForAll.
const MaxAnswer = 1000

// AskAdministrator lets the agent of a primary run a statement that the account of streams may not.
func (j *Job) AskAdministrator(ctx context.Context, p *servers.Primary, sql string) ([][]string, error) {
	resp, err := j.Agents.Agent(p.Tablet).ExecuteSql(ctx, connect.NewRequest(&tabletv1.ExecuteSqlRequest{Sql: &sql, MaxRows: proto.Uint32(MaxAnswer)}))
	if err != nil {
		return nil, err
	}
	out := make([][]string, len(resp.Msg.GetRows()))
	for i, r := range resp.Msg.GetRows() {
		for _, v := range r.GetValues() {
			out[i] = append(out[i], string(v.GetText()))
		}
	}
	return out, nil
}

// AskForAll asks as AskAdministrator does, part by part. The query must end with an order that tells all rows apart.
func (j *Job) AskForAll(ctx context.Context, p *servers.Primary) func(query string) ([][]string, error) {
	return func(query string) (out [][]string, err error) {
		for {
			rows, err := j.AskAdministrator(ctx, p, fmt.Sprintf("%s LIMIT %d, %d", query, len(out), MaxAnswer))
			if out = append(out, rows...); err != nil || len(rows) < MaxAnswer {
				return out, err
			}
		}
	}
}

// stop ends all streams for certain: the topology says so first, and then the targets refuse whoever has not heard of it.
func (j *Job) stop(ctx context.Context, w *run.Work) error {
	if err := j.set(ctx, w, reshardv1.MovementState_MOVEMENT_STATE_STOPPED); err != nil {
		return err
	}
	return j.onStreams(ctx, w, "refuse its streams", apply.Stop)
}

func (j *Job) stopStreams(ctx context.Context, w *run.Work) error {
	if err := j.set(ctx, w, reshardv1.MovementState_MOVEMENT_STATE_STOPPED); err != nil {
		return err
	}
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	return j.Each(ctx, w, m.GetTargets(), "refuse its streams", func(ctx context.Context, _ int, _ *servers.Primary, conn *client.Conn) error {
		return forStreams(ctx, conn, m, apply.Stop)
	})
}

// dropStreams removes what the targets remember of their streams.
func (j *Job) dropStreams(ctx context.Context, w *run.Work) error {
	return j.onStreams(ctx, w, "forget its streams", apply.Drop)
}

func (j *Job) onStreams(ctx context.Context, w *run.Work, detail string, do func(ctx context.Context, conn *client.Conn, id string) error) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	return j.Cleanup(ctx, w, m.GetTargets(), detail, func(ctx context.Context, _ int, _ *servers.Primary, conn *client.Conn) error {
		return forStreams(ctx, conn, m, do)
	})
}

// forStreams does something with each stream of a movement into a server, of all its directions.
func forStreams(ctx context.Context, conn *client.Conn, m *reshardv1.Movement, do func(ctx context.Context, conn *client.Conn, id string) error) error {
	_, rows, err := conn.QueryAll(ctx, move.ListStreamsOf(m.GetWorkflow()))
	if err != nil {
		return err
	}
	for _, r := range rows {
		if err := do(ctx, conn, r[0].String()); err != nil {
			return err
		}
	}
	return nil
}
