package tables

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/move/gate"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/reshard/movable"
	"github.com/pelorusdb/pelorus/internal/reshard/moves"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"google.golang.org/protobuf/proto"
)

func refused(format string, args ...any) error {
	return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf(format, args...)))
}

// Plan implements moves.Front. What it refuses never heals by itself, unless somebody was not reached.
func (j *job) Plan(ctx context.Context) (*reshardv1.Movement, error) {
	sources, err := j.Side(ctx, j.spec.GetSource(), j.spec.GetSourceShards(), true)
	if err != nil {
		return nil, err
	}
	targets, err := j.Side(ctx, j.spec.GetTarget(), j.spec.GetTargetShards(), true)
	if err != nil {
		return nil, err
	}
	if err := j.Able(ctx, sources, targets, j.spec.GetTables()); err != nil {
		return nil, err
	}
	m := &reshardv1.Movement{Workflow: &j.ID, Leg: proto.Uint32(1), State: reshardv1.MovementState_MOVEMENT_STATE_STOPPED.Enum(), FullSpeed: j.spec.FullSpeed}
	m.OnDdl, m.Priority = j.spec.OnDdl, j.spec.Priority
	if m.Sources, err = j.Ends(ctx, sources); err != nil {
		return nil, err
	}
	if m.Targets, err = j.Ends(ctx, targets); err != nil {
		return nil, err
	}
	from, err := j.Document(ctx, j.spec.GetSource())
	if err != nil {
		return nil, err
	}
	to, err := j.Document(ctx, j.spec.GetTarget())
	if err != nil {
		return nil, err
	}
	for i, p := range sources {
		list, err := j.tables(ctx, p, m.GetSources()[i].GetDatabase(), from, to)
		if err != nil {
			return nil, err
		}
		if i == 0 {
			m.Tables = list
		} else if !slices.EqualFunc(m.Tables, list, func(a, b *reshardv1.MovedTable) bool { return a.GetName() == b.GetName() }) {
			return nil, refused("%s has other tables than %s: apply the schema to all shards first", p.Path(), sources[0].Path())
		}
	}
	switch n := len(m.GetTables()); {
	case n == 0:
		return nil, refused("keyspace %s has no tables to move", j.spec.GetSource())
	case n > MaxTables:
		return nil, refused("%d tables are too many to be closed at the same time: name at most %d with --tables, and move the others after them", n, MaxTables)
	}
	if err := j.free(ctx, m); err != nil {
		return nil, err
	}
	if err := j.lookups(ctx, m); err != nil {
		return nil, err
	}
	return m, j.untaken(ctx, targets, m)
}

// untaken refuses targets that have tables of these names: statements for them would be led away.
func (j *job) untaken(ctx context.Context, targets []*servers.Primary, m *reshardv1.Movement) error {
	for i, p := range targets {
		conn, err := servers.Dial(ctx, p.Tablet, j.Login)
		if err != nil {
			return err
		}
		there, err := diff.Tables(ctx, conn, m.GetTargets()[i].GetDatabase(), nil)
		if err := errors.Join(err, conn.Close()); err != nil {
			return err
		}
		for _, t := range there {
			if slices.Contains(moves.TableNames(m), t.Name) {
				return moves.Taken(p, t.Name)
			}
		}
	}
	return nil
}

// lookups refuses vindexes of the side that is to serve whose tables nobody has filled: gateways would not find rows that are there.
func (j *job) lookups(ctx context.Context, m *reshardv1.Movement) error {
	compiled, err := j.deps.VSchema(ctx)
	if err != nil {
		return err
	}
	keyspace := m.GetTargets()[0].GetKeyspace()
	k := compiled.Keyspace(keyspace)
	if k == nil {
		return fmt.Errorf("the keyspace %s is gone", keyspace)
	}
	if err := needed(compiled, m); err != nil {
		return err
	}
	for _, name := range moves.TableNames(m) {
		t := k.Table(name)
		if t == nil {
			continue
		}
		for _, cv := range t.ColumnVindexes {
			if by, ok := cv.Vindex.(vindex.Lookup); ok && cv.Owned && !by.Table().WriteOnly {
				return refused("the lookup vindex %s of table %s.%s does not know the rows that come: empty its table %[4]s, give it the parameter write_only, and after the switch run `pelorus backfill %[2]s.%[1]s`", cv.Name, keyspace, name, by.Table().Name)
			}
		}
	}
	return nil
}

// free refuses tables for which somebody has made routing rules.
func (j *job) free(ctx context.Context, m *reshardv1.Movement) error {
	rules, _, err := j.rules(ctx)
	if err != nil {
		return err
	}
	for _, name := range moves.TableNames(m) {
		if rule := inTheWay(rules, j.spec.GetSource(), j.spec.GetTarget(), name); rule != "" {
			return refused("the routing rule from %s would lead statements past table %s while it is moved: take it away with `pelorus routing-rules apply`", rule, name)
		}
	}
	return nil
}

// tables are those of a source that are to be moved, with what places their rows on either side.
func (j *job) tables(ctx context.Context, p *servers.Primary, database string, from, to *vschema.Document) ([]*reshardv1.MovedTable, error) {
	conn, err := servers.Dial(ctx, p.Tablet, j.Login)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	list, err := diff.Tables(ctx, conn, database, j.spec.GetTables())
	if errors.Is(err, diff.ErrNoTable) {
		return nil, run.NeverHeals(errcode.Wrap(errcode.RefusedByState, err, err.Error()))
	}
	if err != nil {
		return nil, err
	}
	sequence := func(t *move.Table) bool {
		return from.Tables[t.Name].Type == vschema.TypeSequence
	}
	var out []*reshardv1.MovedTable
	var names []string
	var errs []error
	for _, t := range list {
		if sequence(t) {
			if len(j.spec.GetTables()) > 0 {
				errs = append(errs, fmt.Errorf("table %s is a sequence, from which gateways take values where it is: leave it there", t.Name))
			}
			continue
		}
		here, err := moves.Placement(t, j.spec.GetSource(), from)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		there, err := moves.Placement(t, j.spec.GetTarget(), to)
		out, names, errs = append(out, &reshardv1.MovedTable{Name: &t.Name, OnSources: here, OnTargets: there}), append(names, t.Name), append(errs, err)
	}
	if err := errors.Join(errs...); err != nil {
		return nil, refused("%s: %s", p.Path(), strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	if len(names) == 0 {
		return nil, nil
	}
	if err := movable.Followable(ctx, conn, database, names); err != nil {
		return nil, err
	}
	if err := j.used(ctx, p, database, names); err != nil {
		return nil, err
	}
	if err := j.numbered(ctx, conn, database, out, from, to); err != nil {
		return nil, err
	}
	return out, movable.Bound(j.AskForAll(ctx, p), database, out, true)
}

// needed refuses tables that gateways use where they are: those of lookup vindexes, and the homes of reference tables.
func needed(compiled *vschema.Cluster, m *reshardv1.Movement) error {
	from, names := m.GetSources()[0].GetKeyspace(), moves.TableNames(m)
	moved := func(t *vschema.Table) bool {
		return t != nil && t.Keyspace.Name == from && slices.Contains(names, t.Name)
	}
	for _, k := range compiled.Keyspaces() {
		for _, t := range k.Tables() {
			if moved(t.Source) {
				return refused("table %s is the home of the reference table %s: take its `source` out of the vschema of %s first", t.Source, t, k.Name)
			}
			for _, cv := range t.ColumnVindexes {
				if moved(cv.Lookup) {
					return refused("table %s has the rows of the lookup vindex %s of %s, and gateways write them where it is: leave it there", cv.Lookup, cv.Name, t)
				}
			}
		}
	}
	return nil
}

// used refuses tables that something uses which stays, in any database of the server.
func (j *job) used(ctx context.Context, p *servers.Primary, database string, names []string) error {
	const all = "SELECT 'view' AS kind, table_schema AS home, table_name AS name, view_definition AS text FROM information_schema.views" +
		" UNION ALL SELECT LOWER(routine_type), routine_schema, routine_name, COALESCE(routine_definition, '') FROM information_schema.routines" +
		" UNION ALL SELECT 'event', event_schema, event_name, event_definition FROM information_schema.events" +
		" UNION ALL SELECT 'trigger', trigger_schema, trigger_name, action_statement FROM information_schema.triggers WHERE trigger_name NOT LIKE '" + gate.Prefix + "%'"
	rows, err := j.AskForAll(ctx, p)("SELECT * FROM (" + all + ") o WHERE home NOT IN ('sys', 'mysql', 'information_schema', 'performance_schema') ORDER BY 1, 2, 3")
	if err != nil {
		return err
	}
	if r, name := user(rows, database, names); r != nil {
		return refused("%s %s.%s of %s uses table %s, and would not find it any more: drop it, and make it again where the table is then", r[0], r[1], r[2], p.Path(), name)
	}
	return nil
}

// unused refuses to drop tables that something uses which was made since they began to move.
func (j *job) unused(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	if force, err := j.Force(w); force || err != nil { // somebody does not answer
		return err
	}
	return j.Cleanup(ctx, w, m.GetTargets(), "uses these tables no more", func(ctx context.Context, at int, p *servers.Primary, _ *client.Conn) error {
		database := m.GetTargets()[at].GetDatabase()
		if err := j.used(ctx, p, database, moves.TableNames(m)); err != nil {
			return err
		}
		return movable.Bound(j.AskForAll(ctx, p), database, m.GetTables(), false)
	})
}

// user is the first of some objects, each with its kind, database, name and text, that uses one of the tables, and which. From another database they must name this one too.
func user(objects [][]string, database string, names []string) (object []string, table string) {
	for _, o := range objects {
		if o[1] != database && !move.Mentions(o[3], database) {
			continue
		}
		for _, name := range names {
			if move.Mentions(o[3], name) {
				return o, name
			}
		}
	}
	return nil, ""
}

// numbered refuses tables whose new rows would get no number where they go, or several.
func (j *job) numbered(ctx context.Context, conn *client.Conn, database string, list []*reshardv1.MovedTable, from, to *vschema.Document) error {
	counting, err := moves.Counting(ctx, conn, database)
	if err != nil {
		return err
	}
	for _, t := range list {
		name := t.GetName()
		if err := numbers(name, counting[name], from.Tables[name], to.Tables[name], len(j.spec.GetTargetShards())); err != nil {
			return fmt.Errorf("keyspace %s: %w", j.spec.GetTarget(), err)
		}
	}
	return nil
}

// numbers refuses one table: column is the one that counts by itself, "" if none does.
func numbers(name, column string, from, to vschema.TableDoc, shards int) error {
	switch {
	case to.Type == vschema.TypeReference && column != "" && shards > 1:
		return moves.EachCounts(name, column)
	case to.Type == vschema.TypeReference && column == "" && from.AutoIncrement != nil:
		return refused("a sequence gives table %s its %s, and reference tables get nothing from one: let applications give it, and take `auto_increment` out of the vschema of the source", name, from.AutoIncrement.Column)
	case to.AutoIncrement != nil:
	case column != "" && shards > 1:
		return refused("column %s of table %s counts up, and each shard would count by itself: give the table an `auto_increment` with a sequence in the vschema there", column, name)
	case column == "" && from.AutoIncrement != nil:
		return refused("a sequence gives table %s its %s, and nothing would there: give the table an `auto_increment` in the vschema there too", name, from.AutoIncrement.Column)
	}
	return nil
}
