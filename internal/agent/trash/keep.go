package trash

import (
	"cmp"
	"context"
	"slices"
	"strconv"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/objects"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/trash"
)

// KeepTables implements the API.
func (s *Service) KeepTables(
	ctx context.Context, req *connect.Request[tabletv1.KeepTablesRequest],
) (*connect.Response[tabletv1.KeepTablesResponse], error) {
	wanted := req.Msg.GetRecord()
	err := s.change(ctx, wanted.GetDatabase().GetName(), func(ctx context.Context, c server) error {
		r, err := c.load(ctx, wanted.GetId(), wanted.GetDatabase().GetName())
		if err == nil && r == nil {
			r = wanted
			if err = c.describe(ctx, r, !req.Msg.GetSkipForeignKeyChecks()); err == nil {
				err = c.save(ctx, r)
			}
		}
		if err == nil {
			err = c.begin(ctx, r)
		}
		if err != nil {
			return err
		}
		for _, t := range r.GetTables() {
			if err := c.replace(ctx, r, t); err != nil {
				return err
			}
		}
		return c.measure(ctx, r)
	})
	if isRefusal(err) {
		return connect.NewResponse(&tabletv1.KeepTablesResponse{Refusal: new(err.Error())}), nil
	}
	return connect.NewResponse(new(tabletv1.KeepTablesResponse)), err
}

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
		t.HasRows = &hasRows
		switch {
		// One damaged table must not cost a database its other tables.
		case isRefusal(err) && r.GetKind() == trash.DropDatabase:
			t.Problem = new(err.Error())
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
	return nil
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

// replace exchanges a table that has rows for an empty one.
func (c server) replace(ctx context.Context, r *tabletv1.TrashRecord, t *tabletv1.KeptTable) error {
	if !t.GetHasRows() {
		return nil
	}
	live := table{r.GetDatabase().GetDbName(), t.GetName()}
	kept, spare := table{holdingDatabase(r), t.GetName()}, table{spareDatabase(r), t.GetName()}
	keptType, err := c.typeOf(ctx, kept)
	if err != nil {
		return err
	}
	if keptType == "" {
		def, err := ddl.ParseDefinition(string(t.GetDefinition()))
		if err != nil {
			return err
		}
		// The empty table keeps the counter. It is the user's statement that resets it.
		err = c.write(ctx, unseen+"CREATE DATABASE IF NOT EXISTS "+value.Ident(spare.database),
			"DROP TABLE IF EXISTS "+spare.sql(), unseen+createSQL(def, spare, isNoKey))
		if err == nil {
			err = c.detach(ctx, live, t.GetDependents())
		}
		if err == nil {
			err = c.write(ctx, unseen+exchangeSQL(live, kept, spare))
		}
		if err != nil {
			return err
		}
	}
	// Even for DROP TABLE: the keys decide whether the server accepts it, and children keep theirs.
	return c.attach(ctx, live, t.GetDependents())
}

// measure stores the sizes of the kept tables.
func (c server) measure(ctx context.Context, r *tabletv1.TrashRecord) error {
	for _, t := range r.GetTables() {
		if !t.GetHasRows() || t.Bytes != nil {
			continue
		}
		// The statistics of a table that has just been filled can be those of an empty one.
		kept := table{holdingDatabase(r), t.GetName()}
		if _, err := c.Query(ctx, "ANALYZE NO_WRITE_TO_BINLOG TABLE "+kept.sql(), 0); err != nil {
			return err
		}
		size, err := c.Query(ctx, "SELECT DATA_LENGTH + INDEX_LENGTH FROM information_schema.TABLES "+
			"WHERE TABLE_SCHEMA = "+value.String(kept.database)+" AND TABLE_NAME = "+value.String(kept.name), 1)
		if err != nil {
			return err
		}
		bytes, _ := strconv.ParseUint(size.Text(0, 0), 10, 64) // an engine may report none
		t.Bytes = &bytes
	}
	return c.save(ctx, r)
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

// giveBack reverses replace, however far that has got. It returns false if the table must stay.
func (c server) giveBack(ctx context.Context, r *tabletv1.TrashRecord, t *tabletv1.KeptTable) (bool, error) {
	live := table{r.GetDatabase().GetDbName(), t.GetName()}
	liveType, err := c.typeOf(ctx, live)
	if err != nil || liveType == "" || !t.GetHasRows() {
		return liveType != "", err
	}
	// A stream may have read the empty table, so it must see this statement and copy the table
	// again. For a change feed, no row has changed.
	const tag = move.ChangeComment + move.KeysChangeID + " */ "
	err = c.bringBack(ctx, r, t.GetName(), live, t.GetDependents(), tag)
	if errcode.Has(err, errcode.RestoreNameTaken) {
		c.log.Error("table_left_in_trash", "table", live.String(), "id", r.GetId(), "reason",
			"its statement has failed, and the empty table has got rows", "hint", "use pelorus trash restore --into")
		return false, nil
	}
	return true, err
}

// KeepDatabase moves the tables of a database into the trash, and saves its other objects. wanted
// needs no tables. After an error the call must be repeated, and the database must not be dropped.
// What the server refuses to keep is logged, because the drop has been decided.
func (s *Service) KeepDatabase(ctx context.Context, wanted *tabletv1.TrashRecord) error {
	name := wanted.GetDatabase().GetName()
	err := s.change(ctx, name, func(ctx context.Context, c server) error {
		r, err := c.load(ctx, wanted.GetId(), name)
		if err == nil && r == nil {
			r, err = c.describeDatabase(ctx, wanted)
		}
		if err != nil || r == nil {
			return err
		}
		if err := c.begin(ctx, r); err != nil {
			return err
		}
		for _, t := range r.GetTables() {
			err := c.moveOut(ctx, r, t)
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
		return c.measure(ctx, r)
	})
	if isRefusal(err) {
		s.cfg.Log.Error("database_not_kept", "database", name, "error", err)
		return nil
	}
	return err
}

// describeDatabase completes and saves a new record. It returns nil if there is nothing to keep.
func (c server) describeDatabase(ctx context.Context, r *tabletv1.TrashRecord) (*tabletv1.TrashRecord, error) {
	database := r.GetDatabase().GetDbName()
	err := c.EachRow(ctx, "SHOW FULL TABLES FROM "+value.Ident(database), func(row []string) {
		isInternal := move.IsHelperTable(row[0]) || catalog.IsIndexTable(row[0])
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
	defaults, err := c.Query(ctx, "SELECT DEFAULT_COLLATION_NAME FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = "+
		value.String(database), 1)
	if err := cmp.Or(err, c.describe(ctx, r, false)); err != nil {
		return nil, err
	}
	r.Collation = new(defaults.Text(0, 0))
	return r, c.save(ctx, r)
}

// moveOut moves a table that has rows into the holding database, and leaves nothing in its place.
func (c server) moveOut(ctx context.Context, r *tabletv1.TrashRecord, t *tabletv1.KeptTable) error {
	if !t.GetHasRows() {
		return nil
	}
	live, kept := table{r.GetDatabase().GetDbName(), t.GetName()}, table{holdingDatabase(r), t.GetName()}
	keptType, err := c.typeOf(ctx, kept)
	if err == nil && keptType == "" {
		if err = c.detach(ctx, live, t.GetDependents()); err == nil {
			err = c.write(ctx, unseen+"RENAME TABLE "+live.sql()+" TO "+kept.sql())
		}
	}
	if err != nil {
		return err
	}
	// As after DROP DATABASE, the children in other databases go on referring to the name.
	outside := slices.DeleteFunc(slices.Clone(t.GetDependents().GetKeys()), func(key *tabletv1.KeptForeignKey) bool {
		return key.GetDbName() == live.database
	})
	if err := c.setKeys(ctx, outside, true); isRefusal(err) {
		c.log.Error("foreign_key_lost", "parent", live.String(), "error", err)
	} else if err != nil {
		return err
	}
	return nil
}
