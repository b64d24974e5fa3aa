package trash

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/objects"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// errNeedsRename is the refusal of a request that allows only copies.
var errNeedsRename = errors.New("a table must be renamed, and its writes have not been stopped")

// KeepTables implements the API.
func (s *Service) KeepTables(
	ctx context.Context, req *connect.Request[tabletv1.KeepTablesRequest],
) (*connect.Response[tabletv1.KeepTablesResponse], error) {
	wanted := req.Msg.GetRecord()
	mayRename := !req.Msg.GetOnlyCopies()
	err := s.change(ctx, wanted.GetDatabase().GetName(), func(ctx context.Context, c server) error {
		r, err := c.load(ctx, wanted.GetId(), wanted.GetDatabase().GetName())
		if err == nil && r == nil {
			r = wanted
			adjustExpiry(r, time.Now())
			err = admit(s.recentSummaries(), r.GetUser())
			if err == nil {
				err = c.describe(ctx, r, !req.Msg.GetSkipForeignKeyChecks())
			}
			if err == nil && !mayRename && slices.ContainsFunc(r.GetTables(), isRenamed) {
				return errNeedsRename
			}
			if err == nil {
				err = c.save(ctx, r)
			}
		}
		// A repeated call can arrive after the statement has run, and must not copy its result.
		if err != nil || r.GetComplete() {
			return err
		}
		if err := c.begin(ctx, r); err != nil {
			return err
		}
		for _, t := range r.GetTables() {
			if err := c.keepTable(ctx, r, t, mayRename); err != nil {
				return err
			}
		}
		r.Complete = new(true)
		return c.save(ctx, r)
	})
	needsRename := errors.Is(err, errNeedsRename)
	if needsRename || isRefusal(err) {
		refusal := &tabletv1.KeepTablesResponse{Refusal: new(err.Error()), NeedsRename: &needsRename}
		return connect.NewResponse(refusal), nil
	}
	return connect.NewResponse(new(tabletv1.KeepTablesResponse)), err
}

// isRenamed reports whether the agent keeps a table by taking it away from its database.
func isRenamed(t *tabletv1.KeptTable) bool { return t.GetHasRows() && !t.GetIsCopy() }

// describe completes the tables of a new record, which have only names. It leaves out those that
// the statement will not remove: missing ones, views, and with checksKeys the parents of others.
func (c server) describe(ctx context.Context, r *tabletv1.TrashRecord, checksKeys bool) error {
	database := r.GetDatabase().GetDbName()
	children, err := c.childrenIn(ctx, database)
	if err != nil {
		return err
	}
	var described []*tabletv1.KeptTable
	for _, t := range r.GetTables() {
		live := table{database, t.GetName()}
		def, err := c.definition(ctx, live)
		var hasRows bool
		if def != nil {
			t.Name = new(def.Name.Name.Name)
			t.Definition = []byte(def.Text)
			if t.Dependents, err = c.dependents(ctx, live, def, children); err == nil {
				hasRows, err = c.hasRows(ctx, live)
			}
		}
		var defaults []string
		if def != nil && err == nil && !hasRows {
			defaults, err = c.floatDefaultClauses(ctx, live, def)
		}
		// An empty table is kept too if its text is not enough to create it again.
		needsTable := def != nil && mayHaveLostCharacters(def.Text) || len(defaults) > 0
		t.HasRows = new(hasRows || needsTable)
		if t.GetHasRows() && err == nil {
			err = c.chooseMethod(ctx, r, t, def)
		}
		switch {
		// One damaged table must not cost a database its other tables.
		case isRefusal(err) && r.GetKind() == trash.DropDatabase:
			t.Problem = new(err.Error())
			t.HasRows = new(false)
		case err != nil:
			return err
		case def == nil:
			continue
		}
		described = append(described, t)
	}

	// Children in another database of the statement have records of their own.
	isRemoved := func(child table) bool {
		if child.database != database {
			return len(r.GetDatabases()) > 1
		}
		return slices.ContainsFunc(described, func(t *tabletv1.KeptTable) bool { return t.GetName() == child.name })
	}
	r.Tables = slices.DeleteFunc(slices.Clone(described), func(t *tabletv1.KeptTable) bool {
		return checksKeys && slices.ContainsFunc(t.GetDependents().GetKeys(), func(key *tabletv1.KeptForeignKey) bool {
			return !isRemoved(childOf(key))
		})
	})
	// MySQL then drops none of the tables.
	if len(r.GetTables()) < len(described) && r.GetKind() == trash.DropTable && !c.isMariaDB() {
		r.Tables = nil
	}
	return nil
}

// chooseMethod measures a table, and decides whether to try a copy or a rename first.
func (c server) chooseMethod(
	ctx context.Context, r *tabletv1.TrashRecord, t *tabletv1.KeptTable, def *ddl.Definition,
) error {
	live := table{r.GetDatabase().GetDbName(), t.GetName()}
	bytes, rows, err := c.sizeOf(ctx, live)
	if err != nil {
		return err
	}
	t.Bytes = &bytes
	t.Rows = &rows
	// A rename of such a table has nothing to put back, so a copy could only be slower.
	if r.GetKind() == trash.DropDatabase && len(staying(r, t).GetKeys()) == 0 {
		return nil
	}
	if err := c.decideMayCopy(ctx, live, t); err != nil {
		return err
	}
	columns, err := c.columnsOf(ctx, live)
	// A copy computes stored columns again, and their values can depend on the writer's time zone.
	prefersCopy := bytes <= smallBytes && !columns.hasStored
	t.IsCopy = new(t.GetMayCopy() && prefersCopy)
	return err
}

// decideMayCopy sets MayCopy of the record t of a table. t must have its definition and size.
func (c server) decideMayCopy(ctx context.Context, live table, t *tabletv1.KeptTable) error {
	def, err := ddl.ParseDefinition(string(t.GetDefinition()))
	if err != nil {
		return err
	}
	isCopyable, err := c.isCopyable(ctx, live, def)
	if err != nil {
		return err
	}
	hasRoom := t.GetBytes() <= smallBytes || t.GetBytes() <= maxCopiedBytes && !c.isShort
	t.MayCopy = new(isCopyable && hasRoom)
	return nil
}

// staying returns the dependents of a table that must exist after the agent has kept it. DROP TABLE
// can still fail, so that is all of them. DROP DATABASE has been decided, and leaves only the keys
// of children in other databases.
func staying(r *tabletv1.TrashRecord, t *tabletv1.KeptTable) *tabletv1.TableDependents {
	if r.GetKind() != trash.DropDatabase {
		return t.GetDependents()
	}
	outside := slices.DeleteFunc(slices.Clone(t.GetDependents().GetKeys()), func(key *tabletv1.KeptForeignKey) bool {
		return key.GetDbName() == r.GetDatabase().GetDbName()
	})
	return &tabletv1.TableDependents{Keys: outside}
}

// begin creates the holding database, unless it exists. It precedes all changes of live tables.
func (c server) begin(ctx context.Context, r *tabletv1.TrashRecord) error {
	name := holdingDatabase(r)
	exists, err := c.exists(ctx, "SELECT 1 FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = "+value.String(name))
	// A statement that will be refused must leave no marker.
	if err != nil || exists || len(r.GetTables()) == 0 {
		return err
	}
	marker := trash.Marker(r.GetDatabase().GetDbName(), r.GetStatement())
	return c.write(ctx, marker+"CREATE DATABASE "+value.Ident(name))
}

// keepTable puts the rows of a table into the holding database. If the server refuses the chosen
// method, it tries the other one.
func (c server) keepTable(ctx context.Context, r *tabletv1.TrashRecord, t *tabletv1.KeptTable, mayRename bool) error {
	if !t.GetHasRows() {
		return nil
	}
	live, kept := table{r.GetDatabase().GetDbName(), t.GetName()}, table{holdingDatabase(r), t.GetName()}
	refusal := c.useMethod(ctx, r, t)
	// DROP DATABASE considers a copy only now, which saves queries for each of its tables.
	if isRefusal(refusal) && t.MayCopy == nil {
		if err := c.decideMayCopy(ctx, live, t); err != nil {
			return err
		}
	}
	if !isRefusal(refusal) || !t.GetMayCopy() {
		return refusal
	}
	if !mayRename {
		return errNeedsRename
	}
	if t.GetIsCopy() {
		// Once the record says that the table is renamed, a kept table counts as the original.
		if err := c.write(ctx, "DROP TABLE IF EXISTS "+kept.sql()); err != nil {
			return err
		}
	} else {
		// No trial predicts every refusal of the rename itself. MariaDB refuses it for a foreign
		// key that it no longer shows, for example. A copy is possible until the table has moved.
		if keptType, err := c.typeOf(ctx, kept); err != nil || keptType != "" {
			return cmp.Or(err, refusal)
		}
		// An earlier call may have been interrupted after it had detached the dependents.
		if _, err := c.attach(ctx, live, staying(r, t)); err != nil {
			return err
		}
	}
	t.IsCopy = new(!t.GetIsCopy())
	if err := c.save(ctx, r); err != nil {
		return err
	}
	return c.useMethod(ctx, r, t)
}

// useMethod copies or renames a table, as its record says.
func (c server) useMethod(ctx context.Context, r *tabletv1.TrashRecord, t *tabletv1.KeptTable) error {
	if err := c.prepare(ctx, r, t); err != nil || t.GetIsCopy() {
		return err
	}
	return c.rename(ctx, r, t)
}

// prepare does the part of a table's method that leaves the table alone. For a copy, that is all of
// it. For a rename, it shows that everything that stays can be put back.
func (c server) prepare(ctx context.Context, r *tabletv1.TrashRecord, t *tabletv1.KeptTable) error {
	live := table{r.GetDatabase().GetDbName(), t.GetName()}
	kept, spare := table{holdingDatabase(r), t.GetName()}, table{spareDatabase(r), t.GetName()}
	def, err := ddl.ParseDefinition(string(t.GetDefinition()))
	if err != nil {
		return err
	}
	if t.GetIsCopy() {
		return c.copyTable(ctx, live, kept, def)
	}
	if keptType, err := c.typeOf(ctx, kept); err != nil || keptType != "" {
		return err
	}
	if err := c.tryDependents(ctx, r, live, staying(r, t)); err != nil || r.GetKind() == trash.DropDatabase {
		return err
	}
	if err := c.checkUnstoppedCode(ctx, live); err != nil {
		return err
	}
	if err := c.write(ctx, unseen+"CREATE DATABASE IF NOT EXISTS "+value.Ident(spare.database)); err != nil {
		return err
	}
	// The empty table keeps the counter. It is the user's statement that resets it.
	created, err := c.createLike(ctx, live, spare, def)
	// After TRUNCATE, the empty table is the user's table for good.
	if err == nil && r.GetKind() == trash.Truncate && shapeOf(created) != shapeOf(def) {
		return errcode.Refused("the server cannot create an empty table with the definition of %s", live)
	}
	return err
}

// rename moves a table into the holding database after prepare. Unless its database is being
// dropped, the empty table takes its place.
func (c server) rename(ctx context.Context, r *tabletv1.TrashRecord, t *tabletv1.KeptTable) error {
	live := table{r.GetDatabase().GetDbName(), t.GetName()}
	kept, spare := table{holdingDatabase(r), t.GetName()}, table{spareDatabase(r), t.GetName()}
	sql := exchangeSQL(live, kept, spare)
	if r.GetKind() == trash.DropDatabase {
		sql = "RENAME TABLE " + live.sql() + " TO " + kept.sql()
	}
	keptType, err := c.typeOf(ctx, kept)
	if err == nil && keptType == "" {
		if err = c.detach(ctx, live, t.GetDependents(), staying(r, t)); err == nil {
			err = c.write(ctx, unseen+sql)
		}
	}
	// Even for DROP TABLE: the keys decide whether the server accepts it, and children keep theirs.
	// This also follows a failure, which may have come after the dependents were detached.
	lost, attachErr := c.attach(ctx, live, staying(r, t))
	if err := cmp.Or(attachErr, err); err != nil || r.GetKind() == trash.DropDatabase {
		return err
	}
	if len(lost) > 0 { // another session has changed a related table since the trial
		return errcode.Refused("%s", strings.Join(lost, "; "))
	}
	// The key of a child that was created since describe has followed the rename. It comes back
	// when the table is returned.
	children, err := c.childrenIn(ctx, kept.database)
	if err == nil && len(children) > 0 {
		return errcode.Refused("table %s has got a new child", live)
	}
	return err
}

// ReturnTables implements the API.
func (s *Service) ReturnTables(
	ctx context.Context, req *connect.Request[tabletv1.ReturnTablesRequest],
) (*connect.Response[tabletv1.ReturnTablesResponse], error) {
	err := s.change(ctx, req.Msg.GetDatabase(), func(ctx context.Context, c server) error {
		r, err := c.load(ctx, req.Msg.GetId(), req.Msg.GetDatabase())
		if err != nil || r == nil {
			return err
		}
		// If this call is interrupted, another KeepTables must keep the returned tables again.
		wasComplete := r.Complete
		r.Complete = new(false)
		if err := c.save(ctx, r); err != nil {
			return err
		}
		r.Complete = wasComplete
		var remaining []*tabletv1.KeptTable
		for _, t := range r.GetTables() {
			isBack, err := c.giveBack(ctx, r, t)
			if err != nil {
				return err
			}
			if !isBack {
				remaining = append(remaining, t)
			}
		}
		r.Tables = remaining
		if len(remaining) > 0 {
			return c.save(ctx, r)
		}
		return c.remove(ctx, r)
	})
	return connect.NewResponse(new(tabletv1.ReturnTablesResponse)), err
}

// giveBack reverses keepTable, however far that has got. It returns false if the table must stay.
func (c server) giveBack(ctx context.Context, r *tabletv1.TrashRecord, t *tabletv1.KeptTable) (bool, error) {
	live := table{r.GetDatabase().GetDbName(), t.GetName()}
	liveType, err := c.typeOf(ctx, live)
	if err != nil || liveType == "" || !isRenamed(t) {
		return liveType != "", err
	}
	// A stream may have read the empty table, so it must see this statement and copy the table
	// again. For a change feed, no row has changed.
	const tag = marker.ChangeComment + marker.KeysChangeID + " */ "
	_, err = c.bringBack(ctx, r, t.GetName(), live, t.GetDependents(), tag) // attach logs what it leaves out
	if errcode.Has(err, errcode.RestoreNameTaken) {
		c.log.Error("table_left_in_trash", "table", live.String(), "id", r.GetId(), "reason",
			"its statement has failed, and the empty table has got rows", "hint",
			"use pelorus undo trash restore --into")
		return false, nil
	}
	return true, err
}

// KeepDatabase moves the tables of a database into the trash, and saves its other objects. wanted
// needs no tables. After an error the call must be repeated, and the database must not be dropped.
// What the server refuses to keep is only a warning, because the drop has been decided.
func (s *Service) KeepDatabase(ctx context.Context, wanted *tabletv1.TrashRecord) (warnings []error, _ error) {
	name := wanted.GetDatabase().GetName()
	var kept *tabletv1.TrashRecord
	err := s.change(ctx, name, func(ctx context.Context, c server) error {
		r, err := c.load(ctx, wanted.GetId(), name)
		if err == nil && r == nil {
			if err = admit(s.recentSummaries(), wanted.GetUser()); err == nil {
				r, err = c.describeDatabase(ctx, wanted)
			}
		}
		kept = r
		if err != nil || r == nil || r.GetComplete() {
			return err
		}
		if err := c.begin(ctx, r); err != nil {
			return err
		}
		for _, t := range r.GetTables() {
			err := c.keepTable(ctx, r, t, true)
			if isRefusal(err) {
				t.Problem = new(err.Error())
				t.HasRows = new(false)
			} else if err != nil {
				return err
			}
			if t.Problem != nil {
				c.log.Error("table_not_kept", "database", name, "table", t.GetName(), "error", t.GetProblem())
			}
		}
		r.Complete = new(true)
		return c.save(ctx, r)
	})
	if isRefusal(err) {
		s.cfg.Log.Error("database_not_kept", "database", name, "error", err)
		return []error{errcode.New(errcode.NotKept, err.Error())}, nil
	}
	for _, t := range kept.GetTables() {
		if t.Problem != nil {
			warnings = append(warnings, errcode.New(errcode.NotKept, "of table "+t.GetName()+": "+t.GetProblem()))
		}
	}
	return warnings, err
}

// describeDatabase completes and saves a new record. It returns nil if there is nothing to keep.
func (c server) describeDatabase(ctx context.Context, r *tabletv1.TrashRecord) (*tabletv1.TrashRecord, error) {
	database := r.GetDatabase().GetDbName()
	err := c.EachRow(ctx, "SHOW FULL TABLES FROM "+value.Ident(database), func(row []string) {
		isInternal := reserved.IsInternalTable(row[0])
		if row[1] != stored.View && !isInternal {
			r.Tables = append(r.Tables, &tabletv1.KeptTable{Name: new(row[0])})
		}
	})
	if errno.Is(err, errno.NoSuchDatabase) {
		return nil, nil
	}
	// With several shards, a missing record means that a part of the rows is lost.
	isNeeded := len(r.GetShards()) > 1 && len(r.GetTables()) > 0
	for i := 0; err == nil && !isNeeded && i < len(r.GetTables()); i++ {
		isNeeded, err = c.hasRows(ctx, table{database, r.Tables[i].GetName()})
		if isRefusal(err) { // describe records it
			err = nil
		}
	}
	if err != nil || !isNeeded {
		return nil, err
	}

	found, err := objects.Database{DB: c.pool, Name: database}.Read(ctx)
	if err != nil {
		return nil, err
	}
	// Triggers belong to their tables. A sequence is kept as a table, which preserves its value.
	r.Objects = slices.DeleteFunc(found.GetObjects(), func(o *stored.Object) bool {
		return o.GetKind() == stored.Trigger || stored.IsSequence(o)
	})
	collation, err := c.collationOf(ctx, database)
	if err := cmp.Or(err, c.describe(ctx, r, false)); err != nil {
		return nil, err
	}
	r.Collation = &collation
	return r, c.save(ctx, r)
}
