package trash

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/agent/objects"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// RestoreTables implements the API.
func (s *Service) RestoreTables(
	ctx context.Context, req *connect.Request[tabletv1.RestoreTablesRequest],
) (*connect.Response[tabletv1.RestoreTablesResponse], error) {
	m, resp := req.Msg, new(tabletv1.RestoreTablesResponse)
	err := s.change(ctx, m.GetDatabase(), func(ctx context.Context, c server) error {
		r, err := c.load(ctx, m.GetId(), m.GetDatabase())
		if err != nil {
			return err
		}
		if m.GetDryRun() && m.Planned != nil {
			r = m.GetPlanned()
		}
		if r == nil || r.GetDiscarded() {
			return errcode.New(errcode.NoSuchDropped, m.GetId())
		}
		// The caller takes a refusal to mean that no table will move later.
		if !m.GetDryRun() && slices.ContainsFunc(r.GetTables(), isUnfinished) {
			if resp.Warnings, err = c.restoreTables(ctx, r); err != nil {
				return err
			}
		}
		if err := c.planRestore(ctx, r, m, resp); err != nil || m.GetDryRun() {
			return err
		}
		// From here on, the agent of any later primary can finish the tables.
		if err := c.save(ctx, r); err != nil {
			return err
		}
		warnings, err := c.restoreTables(ctx, r)
		resp.Warnings = append(resp.Warnings, warnings...)
		if err != nil || m.GetTable() != "" {
			return err
		}
		warnings, err = c.restoreObjects(ctx, r, m.GetDbName(), m.GetDefiners())
		resp.Warnings = append(resp.Warnings, warnings...)
		return err
	})
	return connect.NewResponse(resp), err
}

func liveOf(t *tabletv1.KeptTable) table {
	return table{t.GetDestination().GetDbName(), t.GetDestination().GetTable()}
}

func isUnfinished(t *tabletv1.KeptTable) bool {
	return t.Destination != nil && !t.Destination.GetDone()
}

// planRestore gives the selected tables of r their destinations, unless something is in the way.
func (c server) planRestore(
	ctx context.Context, r *tabletv1.TrashRecord, m *tabletv1.RestoreTablesRequest,
	resp *tabletv1.RestoreTablesResponse,
) error {
	children, err := c.childrenIn(ctx, m.GetDbName())
	if err != nil {
		return err
	}
	taken, err := c.takenNames(ctx, m.GetDbName())
	if err != nil {
		return err
	}
	for _, t := range r.GetTables() {
		live := table{m.GetDbName(), cmp.Or(m.GetInto(), t.GetName())}
		switch {
		case m.GetTable() != "" && t.GetName() != m.GetTable():
			continue
		case t.Problem != nil:
			resp.Warnings = append(resp.Warnings, "table "+t.GetName()+" was not kept: "+t.GetProblem())
			continue
		case t.Destination != nil && liveOf(t) == live:
			continue
		case t.Destination != nil:
			return errcode.New(errcode.DroppedUnavailable, r.GetId(),
				"an interrupted restore has moved rows to "+liveOf(t).String()+"; repeat it with that name")
		}

		def, err := ddl.ParseDefinition(string(t.GetDefinition()))
		if err != nil {
			return err
		}
		t.Destination = &tabletv1.RestoreDestination{DbName: &live.database, Table: &live.name}
		liveType, err := c.typeOf(ctx, live)
		switch {
		case err != nil:
		case liveType != "" && m.GetInto() != "":
			err = errcode.New(errcode.RestoreNameTaken, "table "+t.GetName(), live.String()+" exists")
		case liveType != "":
			resp.Existing = append(resp.Existing, live.name)
			t.Destination.Dependents, err = c.checkReplaceable(ctx, live, def, children)
			if err == nil && t.GetHasRows() {
				err = c.checkDetachable(ctx, r, live, t.Destination.Dependents)
			}
		case m.GetInto() == "": // a copy gets none, since the original may still have their names
			t.Destination.Dependents = ownDependents(r, t, live.database, m.GetDefiners())
			err = c.checkNames(live, def, t.Destination.Dependents, taken)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkReplaceable returns the dependents of an existing table, if the kept one with the definition
// def can take its place without any loss.
func (c server) checkReplaceable(
	ctx context.Context, live table, def *ddl.Definition, children map[string][]table,
) (*tabletv1.TableDependents, error) {
	refuse := func(reason string) error {
		return errcode.New(errcode.RestoreNameTaken, "table "+live.String(), reason)
	}
	current, err := c.definition(ctx, live)
	if err != nil {
		return nil, err
	}
	if current == nil {
		return nil, refuse("a view has its name")
	}
	hasRows, err := c.hasRows(ctx, live)
	switch {
	case err != nil:
		return nil, err
	case hasRows:
		return nil, refuse("it has new rows")
	case shapeOf(current) != shapeOf(def):
		return nil, refuse("it has another definition now")
	}
	return c.dependents(ctx, live, current, children)
}

// checkDetachable refuses to replace a table whose dependents would not survive the rename.
func (c server) checkDetachable(
	ctx context.Context, r *tabletv1.TrashRecord, live table, d *tabletv1.TableDependents,
) error {
	err := c.tryDependents(ctx, r, live, d)
	if isRefusal(err) {
		return errcode.New(errcode.RestoreNameTaken, "table "+live.String(), err.Error())
	}
	return err
}

// shapeOf returns text that is equal for tables that differ only in their foreign keys and
// counters.
func shapeOf(def *ddl.Definition) string {
	withoutKeys, err := ddl.ParseDefinition(def.Filter(isNoKey))
	if err != nil {
		return def.Text
	}
	return withoutKeys.Normalized()
}

// ownDependents returns the triggers and keys of a dropped table, for a database that may have
// another name. Its children have kept their keys, or are restored with them.
func ownDependents(
	r *tabletv1.TrashRecord, t *tabletv1.KeptTable, database string, definers map[string]string,
) *tabletv1.TableDependents {
	d := new(tabletv1.TableDependents)
	for _, key := range t.GetDependents().GetKeys() {
		if childOf(key) == (table{r.GetDatabase().GetDbName(), t.GetName()}) {
			key = proto.CloneOf(key)
			key.DbName = &database
			d.Keys = append(d.Keys, key)
		}
	}
	for _, trigger := range t.GetDependents().GetTriggers() {
		if trigger.Sql != nil { // otherwise attach reports it
			definer := cmp.Or(definers[trigger.GetDefiner()], trigger.GetDefiner())
			trigger = destinationOf(r, database).Translate(trigger, definer)
		}
		d.Triggers = append(d.Triggers, trigger)
	}
	return d
}

// destinationOf describes how stored code changes if it is restored into a database.
func destinationOf(r *tabletv1.TrashRecord, database string) stored.Destination {
	names := map[string]bool{}
	for _, t := range r.GetTables() {
		names[strings.ToLower(t.GetName())] = true
	}
	for _, o := range r.GetObjects() {
		names[strings.ToLower(o.GetName())] = true
	}
	return stored.Destination{From: r.GetDatabase().GetDbName(), To: database, Names: names}
}

// takenNames returns the triggers and constraints of a database, as KIND NAME in lower case.
func (c server) takenNames(ctx context.Context, database string) (map[string]bool, error) {
	name := value.String(database)
	taken := map[string]bool{}
	add := func(row []string) { taken[strings.ToLower(row[0]+" "+row[1])] = true }
	return taken, cmp.Or(
		c.EachRow(ctx, "SELECT 'trigger', TRIGGER_NAME FROM information_schema.TRIGGERS "+
			"WHERE EVENT_OBJECT_SCHEMA = "+name, add),
		c.EachRow(ctx, "SELECT CONSTRAINT_TYPE, CONSTRAINT_NAME FROM information_schema.TABLE_CONSTRAINTS "+
			"WHERE TABLE_SCHEMA = "+name, add))
}

// checkNames refuses a table whose triggers or constraints have lost their names to other tables.
func (c server) checkNames(live table, def *ddl.Definition, d *tabletv1.TableDependents, taken map[string]bool) error {
	var needed []string
	for _, trigger := range d.GetTriggers() {
		needed = append(needed, "trigger "+trigger.GetName())
	}
	for _, key := range d.GetKeys() {
		needed = append(needed, "foreign key "+key.GetName())
	}
	for _, check := range c.checksWithSharedNames(def) {
		needed = append(needed, "check "+check.Name.Name)
	}
	for _, name := range needed {
		if taken[strings.ToLower(name)] {
			return errcode.New(errcode.RestoreNameTaken, "table "+live.String(), "another table has a "+name)
		}
	}
	return nil
}

// checksWithSharedNames returns the CHECK constraints whose names must be unique in a database.
func (c server) checksWithSharedNames(def *ddl.Definition) []*parse.CheckDef {
	if c.isMariaDB() {
		return nil
	}
	return parse.ElementsOf[*parse.CheckDef](def.Elements)
}

// restoreTables moves the tables of r to their destinations, and saves r. It returns a warning for
// each trigger or foreign key that the server refuses. After errcode.RestoreNameTaken, no table is
// left unfinished.
func (c server) restoreTables(ctx context.Context, r *tabletv1.TrashRecord) (warnings []string, _ error) {
	var refusal error
	// A new table can need one of MariaDB's sequences, which all have rows.
	for _, withRows := range []bool{true, false} {
		for _, t := range r.GetTables() {
			if !isUnfinished(t) || t.GetHasRows() != withRows {
				continue
			}
			lost, err := c.restoreTable(ctx, r, t)
			// The table is still in the trash, and the next restore may choose another name.
			if isRefusal(err) {
				if !errcode.Has(err, errcode.RestoreNameTaken) {
					err = errcode.New(errcode.RestoreNameTaken, "table "+t.GetName(), "the server says: "+err.Error())
				}
				refusal = cmp.Or(refusal, err)
				t.Destination = nil
				continue
			}
			if err != nil {
				saveErr := c.save(ctx, r)
				return nil, errors.Join(err, saveErr)
			}
			warnings = append(warnings, lost...)
			t.Destination.Done = new(true)
		}
	}
	return warnings, cmp.Or(c.save(ctx, r), refusal)
}

// restoreTable moves one table to its destination. lost is the result of attach.
func (c server) restoreTable(
	ctx context.Context, r *tabletv1.TrashRecord, t *tabletv1.KeptTable,
) (lost []string, _ error) {
	live, kept := liveOf(t), table{holdingDatabase(r), t.GetName()}
	isRenamed := live.name != t.GetName()
	if t.GetHasRows() {
		def, err := c.definition(ctx, kept)
		if err != nil {
			return nil, err
		}
		if def != nil && isRenamed {
			for _, check := range c.checksWithSharedNames(def) {
				if err := c.alter(ctx, kept, def, "DROP CHECK "+value.Ident(check.Name.Name)); err != nil {
					return nil, err
				}
			}
		}
		// The rows appear without row events, so every reader of the binlog must see the rename.
		return c.bringBack(ctx, r, t.GetName(), live, t.Destination.GetDependents(), "")
	}

	def, err := ddl.ParseDefinition(string(t.GetDefinition()))
	if err != nil {
		return nil, err
	}
	liveType, err := c.typeOf(ctx, live)
	switch {
	case err != nil:
	case liveType == "":
		err = c.write(ctx, createSQL(def, live, func(e parse.TableElement) bool {
			check, _ := e.(*parse.CheckDef)
			return isNoKey(e) && !(isRenamed && slices.Contains(c.checksWithSharedNames(def), check))
		}))
	case def.Counter() > 0: // this shard may have had the highest value
		err = c.alter(ctx, live, def, fmt.Sprint("AUTO_INCREMENT = ", def.Counter()))
	}
	if err != nil {
		return nil, err
	}
	return c.attach(ctx, live, t.Destination.GetDependents())
}

// restoreObjects creates those views, routines and events of a dropped database that database
// lacks. It returns a warning for each that the server refuses.
func (c server) restoreObjects(
	ctx context.Context, r *tabletv1.TrashRecord, database string, definers map[string]string,
) ([]string, error) {
	if r.GetKind() != trash.DropDatabase || len(r.GetObjects()) == 0 {
		return nil, nil
	}
	target := objects.Database{DB: c.pool, Name: database}
	present, err := target.Read(ctx)
	if err != nil {
		return nil, err
	}
	existing := stored.Index(present.GetObjects())
	var warnings []string
	var pending []*stored.Object
	for _, o := range r.GetObjects() {
		if o.Sql == nil {
			warnings = append(warnings, stored.Describe(o)+" was not kept: "+cmp.Or(o.GetProblem(), "it is a package"))
		} else if existing[stored.IDOf(o)] == nil {
			pending = append(pending, o)
		}
	}

	// A view can use a later one, so the refused objects are tried again while any succeeds.
	destination := destinationOf(r, database)
	for {
		var refused []*stored.Object
		var reasons []string
		for _, o := range pending {
			create := []*stored.Object{destination.Translate(o, cmp.Or(definers[o.GetDefiner()], o.GetDefiner()))}
			err := target.Apply(ctx, &tabletv1.ApplyObjectsRequest{Create: create}, c.log)
			// The events of a copy stay disabled, or they would do their work twice.
			shouldRun := err == nil && o.GetEnabled() && destination.From == database
			// The control node has yet to check whether those databases have been sharded since.
			if shouldRun && !o.GetInert() && stored.MayUseOtherDatabases(r.GetObjects(), database) {
				warnings = append(warnings, stored.Describe(o)+" is disabled, because it may use other databases; "+
					"run ALTER EVENT ... ENABLE")
			} else if shouldRun {
				err = target.Apply(ctx, &tabletv1.ApplyObjectsRequest{EventStatus: []*stored.Object{o}}, c.log)
			}
			if isRefusal(err) {
				refused = append(refused, o)
				reasons = append(reasons, err.Error())
			} else if err != nil {
				return nil, err
			}
		}
		if len(refused) == len(pending) {
			return append(warnings, reasons...), nil
		}
		pending = refused
	}
}
