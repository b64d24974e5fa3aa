package trash

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/agent/objects"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// This file moves one table. RENAME TABLE refuses to take triggers into another database, and the
// table's foreign keys would go with it. These dependents are therefore detached before a rename
// and attached after it. The keys of the table's children follow the rename, and are then moved
// back, so that the children are never without them. A caller may detach a dependent that must come
// back only after tryDependents has accepted it. Each function can be repeated.

// table names a table on the server.
type table struct{ database, name string }

func (t table) sql() string { return value.Ident(t.database) + "." + value.Ident(t.name) }

func (t table) String() string { return t.database + "." + t.name }

func holdingDatabase(r *tabletv1.TrashRecord) string {
	return trash.HoldingDatabase(r.GetId(), r.GetDatabase().GetName())
}

// spareDatabase has the empty tables that take the place of the kept ones, or have made way for
// them. With a database of its own, such a table has the right names for itself and its
// constraints.
func spareDatabase(r *tabletv1.TrashRecord) string { return holdingDatabase(r) + "_spare" }

func childOf(key *tabletv1.KeptForeignKey) table { return table{key.GetDbName(), key.GetTable()} }

func (c server) isMariaDB() bool {
	f, _, err := flavor.Detect(c.Version())
	return err == nil && f.IsMariaDB()
}

// typeOf returns the TABLE_TYPE of a table, or "" if it does not exist.
func (c server) typeOf(ctx context.Context, t table) (string, error) {
	r, err := c.Query(ctx, "SELECT TABLE_TYPE FROM information_schema.TABLES WHERE TABLE_SCHEMA = "+
		value.String(t.database)+" AND TABLE_NAME = "+value.String(t.name), 1)
	if err != nil {
		return "", err
	}
	return r.Text(0, 0), nil
}

// definition returns nil if a table does not exist or is a view.
func (c server) definition(ctx context.Context, t table) (*ddl.Definition, error) {
	r, err := c.Query(ctx, "SHOW CREATE TABLE "+t.sql(), 1)
	if errno.IsMissingTable(err) || err == nil && r.Columns[0].Name == "View" {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	def, err := ddl.ParseDefinition(r.Text(0, 1))
	if err != nil {
		return nil, errcode.Refused("the definition of table %s cannot be read: %v", t, err)
	}
	return def, nil
}

// existingDefinition is definition for a table that must exist.
func (c server) existingDefinition(ctx context.Context, t table) (*ddl.Definition, error) {
	def, err := c.definition(ctx, t)
	if def == nil && err == nil {
		return nil, errcode.Refused("table %s has disappeared", t)
	}
	return def, err
}

// hasRows is false for a table that does not exist.
func (c server) hasRows(ctx context.Context, t table) (bool, error) {
	// The index hint fails on a view, whose code must not run as the administrator.
	found, err := c.exists(ctx, "SELECT 1 FROM "+t.sql()+" USE INDEX () LIMIT 1")
	if errno.IsMissingTable(err) {
		return false, nil
	}
	return found, err
}

func isNoKey(e parse.TableElement) bool {
	_, isKey := e.(*parse.ForeignKeyDef)
	return !isKey
}

// createSQL returns the statement that creates t with the elements of def that keep accepts.
func createSQL(def *ddl.Definition, t table, keep func(parse.TableElement) bool) string {
	text := def.Filter(keep)
	return text[:def.Name.Start] + t.sql() + text[def.Name.End:]
}

// childrenIn returns the tables with foreign keys that refer to a table of a database, by the name
// of the parent in lower case.
func (c server) childrenIn(ctx context.Context, database string) (map[string][]table, error) {
	query := "SELECT DISTINCT parent_table, child_database, child_table FROM " +
		flavor.KeysInto(database, c.isMariaDB())
	children := map[string][]table{}
	return children, c.EachRow(ctx, query, func(row []string) {
		parent := strings.ToLower(row[0])
		children[parent] = append(children[parent], table{row[1], row[2]})
	})
}

// keysOf returns the foreign keys in the definition of child whose parents match.
func keysOf(child table, def *ddl.Definition, matches func(parent table) bool) (keys []*tabletv1.KeptForeignKey) {
	for _, key := range parse.ElementsOf[*parse.ForeignKeyDef](def.Elements) {
		if matches(table{cmp.Or(key.Parent.Schema.Name, child.database), key.Parent.Name.Name}) {
			keys = append(keys, &tabletv1.KeptForeignKey{
				DbName: &child.database, Table: &child.name, Name: new(key.Name.Name), Clause: []byte(def.Through(key)),
			})
		}
	}
	return keys
}

func anyParent(table) bool { return true }

// dependents reads the dependents of t, whose definition is def. children is a result of
// childrenIn.
func (c server) dependents(
	ctx context.Context, t table, def *ddl.Definition, children map[string][]table,
) (*tabletv1.TableDependents, error) {
	t.name = def.Name.Name.Name // as the server spells it
	names, err := c.triggerNames(ctx, t)
	if err != nil {
		return nil, err
	}
	names = slices.DeleteFunc(names, move.IsReplaceTrigger)
	isWriteBlock := func(name string) bool { return strings.HasPrefix(name, reserved.WriteBlockPrefix) }
	if slices.ContainsFunc(names, isWriteBlock) {
		return nil, errcode.Refused("a workflow blocks writes to table %s", t)
	}
	d := &tabletv1.TableDependents{Keys: keysOf(t, def, anyParent)}
	if len(names) > 0 {
		if d.Triggers, err = (objects.Database{DB: c.pool, Name: t.database}).ReadTriggers(ctx, t.name); err != nil {
			return nil, err
		}
	}
	for _, child := range children[strings.ToLower(t.name)] {
		childDef, err := c.definition(ctx, child)
		if err != nil {
			return nil, err
		}
		if childDef != nil && child != t {
			d.Keys = append(d.Keys, keysOf(child, childDef, func(parent table) bool { return parent == t })...)
		}
	}
	return d, nil
}

func (c server) triggerNames(ctx context.Context, t table) (names []string, _ error) {
	return names, c.EachRow(ctx, "SELECT TRIGGER_NAME FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA = "+
		value.String(t.database)+" AND EVENT_OBJECT_TABLE = "+value.String(t.name),
		func(row []string) { names = append(names, row[0]) })
}

// detach drops the dependents d of t. It leaves the keys of children that are also in staying,
// because clients may be writing those children.
func (c server) detach(ctx context.Context, t table, d, staying *tabletv1.TableDependents) error {
	keys := slices.DeleteFunc(slices.Clone(d.GetKeys()), func(key *tabletv1.KeptForeignKey) bool {
		return childOf(key) != t && slices.Contains(staying.GetKeys(), key)
	})
	if err := c.setKeys(ctx, keys, false); err != nil {
		return err
	}
	// A migration's trigger is not saved, but it too would keep the table in its database.
	names, err := c.triggerNames(ctx, t)
	if err != nil {
		return err
	}
	names = slices.DeleteFunc(names, func(name string) bool { return !move.IsReplaceTrigger(name) })
	for _, trigger := range d.GetTriggers() {
		names = append(names, trigger.GetName())
	}
	for _, name := range names {
		if err := c.write(ctx, unseen+"DROP TRIGGER IF EXISTS "+table{t.database, name}.sql()); err != nil {
			return err
		}
	}
	return nil
}

// attach creates those dependents of t that are missing. It leaves out the ones that the server
// refuses, because no further attempt could succeed. It logs their definitions, and returns a
// message about each.
func (c server) attach(ctx context.Context, t table, d *tabletv1.TableDependents) (lost []string, _ error) {
	giveUp := func(object string, definition []byte, cause error) {
		c.log.Error("dependent_not_created", "table", t.String(), "object", object, "sql", string(definition),
			"error", cause)
		lost = append(lost, fmt.Sprintf("%s could not be created again: %v", object, cause))
	}
	for child, keys := range byChild(d.GetKeys()) {
		// After a refusal to add a key, the next statements find out which it is.
		if err := c.redirectKeys(ctx, child, t, keys); err != nil && !isRefusal(err) {
			return nil, err
		}
	}
	err := c.setKeys(ctx, d.GetKeys(), true)
	if isRefusal(err) {
		for _, key := range d.GetKeys() {
			if err := c.setKeys(ctx, []*tabletv1.KeptForeignKey{key}, true); isRefusal(err) {
				giveUp("foreign key "+key.GetName()+" of table "+key.GetTable(), key.GetClause(), err)
			} else if err != nil {
				return nil, err
			}
		}
	} else if err != nil {
		return nil, err
	}
	err = c.attachTriggers(ctx, t, d.GetTriggers(), giveUp)
	return lost, err
}

// redirectKeys makes those of a child's keys refer to parent again that have followed a table into
// the trash. No server can change a key in one statement, so the child is locked meanwhile.
func (c server) redirectKeys(ctx context.Context, child, parent table, keys []*tabletv1.KeptForeignKey) error {
	def, err := c.definition(ctx, child)
	if err != nil || def == nil {
		return err
	}
	locked := []table{child}
	followed := keysOf(child, def, func(other table) bool {
		isInTrash := trash.IsHoldingDatabase(other.database)
		// MySQL locks both parents to change a key, and MariaDB neither.
		if isInTrash && !c.isMariaDB() && !slices.Contains(locked, other) {
			locked = append(locked, other)
		}
		return isInTrash
	})
	keys = slices.DeleteFunc(slices.Clone(keys), func(key *tabletv1.KeptForeignKey) bool {
		return !hasKey(followed, key)
	})
	if len(keys) == 0 {
		return nil
	}
	if !c.isMariaDB() {
		locked = append(locked, parent)
	}
	var clauses []string
	for _, t := range locked {
		clauses = append(clauses, t.sql()+" WRITE")
	}
	// The server refuses the lock if a trigger of the child is broken, which also keeps clients
	// from writing it. MySQL also does if the parent's database is being dropped, which leaves the
	// child without any parents.
	if err := c.Exec(ctx, "LOCK TABLES "+strings.Join(clauses, ", ")); err != nil && !isRefusal(err) {
		return err
	}
	if err = c.setKeys(ctx, keys, false); err == nil {
		err = c.setKeys(ctx, keys, true)
	}
	return cmp.Or(c.Exec(ctx, "UNLOCK TABLES"), err)
}

func hasKey(list []*tabletv1.KeptForeignKey, key *tabletv1.KeptForeignKey) bool {
	return slices.ContainsFunc(list, func(other *tabletv1.KeptForeignKey) bool {
		return other.GetName() == key.GetName()
	})
}

func byChild(keys []*tabletv1.KeptForeignKey) map[table][]*tabletv1.KeptForeignKey {
	grouped := map[table][]*tabletv1.KeptForeignKey{}
	for _, key := range keys {
		grouped[childOf(key)] = append(grouped[childOf(key)], key)
	}
	return grouped
}

// attachTriggers is the part of attach for triggers.
func (c server) attachTriggers(
	ctx context.Context, t table, triggers []*stored.Object, giveUp func(string, []byte, error),
) error {
	if len(triggers) == 0 {
		return nil
	}
	database := objects.Database{DB: c.pool, Name: t.database, IsHidden: true}
	present, err := database.ReadTriggers(ctx, t.name)
	if err != nil || firstMissing(triggers, present) < 0 {
		return err
	}
	var wanted []*stored.Object
	// A client may have added a trigger since the others were read.
	for _, trigger := range slices.Concat(triggers, present) {
		switch {
		case hasTrigger(wanted, trigger):
		case trigger.Sql == nil:
			giveUp(stored.Describe(trigger), nil, errors.New(trigger.GetProblem()))
		default:
			wanted = append(wanted, trigger)
		}
	}
	// All are created again, because their order is that of their creation.
	for len(wanted) > 0 {
		request := &tabletv1.ApplyObjectsRequest{TriggerTables: []string{wanted[0].GetTable()}, Create: wanted}
		refusal := database.Apply(ctx, request, c.log)
		if !isRefusal(refusal) {
			return refusal
		}
		if present, err = database.ReadTriggers(ctx, t.name); err != nil {
			return err
		}
		refused := firstMissing(wanted, present)
		if refused < 0 {
			return nil
		}
		giveUp(stored.Describe(wanted[refused]), wanted[refused].GetSql(), refusal)
		wanted = slices.Concat(wanted[:refused], wanted[refused+1:])
	}
	return nil
}

func hasTrigger(list []*stored.Object, trigger *stored.Object) bool {
	return slices.ContainsFunc(list, func(o *stored.Object) bool { return o.GetName() == trigger.GetName() })
}

// firstMissing returns the index of the first wanted trigger that is not present, or -1.
func firstMissing(wanted, present []*stored.Object) int {
	return slices.IndexFunc(wanted, func(o *stored.Object) bool { return !hasTrigger(present, o) })
}

// setKeys adds or drops foreign keys where that is necessary. It skips children that do not exist.
func (c server) setKeys(ctx context.Context, keys []*tabletv1.KeptForeignKey, wanted bool) error {
	for child, own := range byChild(keys) {
		def, err := c.definition(ctx, child)
		if err != nil {
			return err
		}
		if def == nil {
			continue
		}
		present := keysOf(child, def, anyParent)
		var clauses []string
		for _, key := range own {
			isPresent := hasKey(present, key)
			if wanted && !isPresent {
				if _, err := parseKey(string(key.GetClause())); err != nil {
					return err
				}
				clauses = append(clauses, "ADD "+string(key.GetClause()))
			} else if !wanted && isPresent {
				clauses = append(clauses, "DROP FOREIGN KEY "+value.Ident(key.GetName()))
			}
		}
		if len(clauses) == 0 {
			continue
		}
		if !wanted {
			clauses = append(clauses, keepIndexClauses(def)...)
		}
		if err := c.alter(ctx, child, def, clauses...); err != nil {
			return err
		}
	}
	return nil
}

// mayBeGenerated reports whether an index has exactly the columns of a foreign key.
func mayBeGenerated(index *parse.IndexDef, def *ddl.Definition) bool {
	if slices.Contains([]string{"PRIMARY", "UNIQUE"}, index.Kind) {
		return false
	}
	return slices.ContainsFunc(parse.ElementsOf[*parse.ForeignKeyDef](def.Elements), func(k *parse.ForeignKeyDef) bool {
		return slices.EqualFunc(index.Parts, k.Columns, func(part parse.KeyPart, column parse.Ident) bool {
			return part.Column.Name == column.Name
		})
	})
}

// exchangeSQL returns the statement that moves live to out, and in to its place.
func exchangeSQL(live, out, in table) string {
	return "RENAME TABLE " + live.sql() + " TO " + out.sql() + ", " + in.sql() + " TO " + live.sql()
}

// bringBack moves a kept table to live, which is missing or empty, and attaches the dependents. tag
// starts the statements that change the rows of live. If that has got rows, both tables stay where
// they are and the error is errcode.RestoreNameTaken. lost is the result of attach.
func (c server) bringBack(
	ctx context.Context, r *tabletv1.TrashRecord, name string, live table, d *tabletv1.TableDependents, tag string,
) (lost []string, _ error) {
	kept, spare := table{holdingDatabase(r), name}, table{spareDatabase(r), name}
	keptType, err := c.typeOf(ctx, kept)
	if err != nil {
		return nil, err
	}
	liveType, err := c.typeOf(ctx, live)
	switch {
	case err != nil, keptType == "":
	case liveType == "":
		err = c.write(ctx, tag+"RENAME TABLE "+kept.sql()+" TO "+live.sql())
		// For example, a foreign key of another type refers to the name.
		if isRefusal(err) {
			return nil, errcode.New(errcode.RestoreNameTaken, "table "+live.String(), "the server says: "+err.Error())
		}
		if err != nil {
			return nil, err
		}
	default:
		err = c.write(ctx, unseen+"CREATE DATABASE IF NOT EXISTS "+value.Ident(spare.database),
			"DROP TABLE IF EXISTS "+spare.sql())
		if err == nil {
			err = c.detach(ctx, live, d, d)
		}
		if err == nil {
			err = c.write(ctx, tag+exchangeSQL(live, spare, kept))
		}
	}

	// No lock can span the rename on MariaDB, so only this shows that no row has arrived before it.
	var hasDisplacedRows bool
	if err == nil && liveType != "SEQUENCE" {
		hasDisplacedRows, err = c.hasRows(ctx, spare)
	}
	if hasDisplacedRows {
		err = cmp.Or(c.write(ctx, tag+exchangeSQL(live, kept, spare)),
			errcode.New(errcode.RestoreNameTaken, "table "+live.String(), "it has new rows"))
	}
	// This also follows a failure, which may have come after the dependents were detached.
	lost, attachErr := c.attach(ctx, live, d)
	return lost, cmp.Or(attachErr, err)
}
