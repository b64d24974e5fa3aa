package shadow

import (
	"context"
	"errors"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/blockers"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
)

// blockNeeded is an errcode.NotOnline that does not apply if writes are blocked during the copy.
type blockNeeded struct{ error }

func (e blockNeeded) Unwrap() error { return e.error }

func needsBlock(reason string) error {
	return blockNeeded{ddl.Refuse(reason + "; the strategy 'atomic --allow-blocking' runs it and blocks writes")}
}

// NeedsBlock reports whether a refusal of CheckCopy applies only to a copy that follows changes.
func NeedsBlock(err error) bool {
	_, is := errors.AsType[blockNeeded](err)
	return is
}

// CheckTable returns errcode.NotOnline if no shadow table can replace the table, whatever the
// statement. It fails with errcode.RecordMissing if there is no such table.
func CheckTable(ctx context.Context, conn *client.Conn, admin blockers.Query, c Change) error {
	_, err := checkTable(ctx, conn, admin, c)
	return err
}

// checkTable also returns the foreign keys of the whole database.
func checkTable(ctx context.Context, conn *client.Conn, admin blockers.Query, c Change) ([]catalog.Reference, error) {
	_, kind, err := conn.QueryAll(ctx, "SELECT table_type, engine FROM information_schema.tables WHERE table_schema = "+
		value.String(c.GetDatabase())+" AND table_name = "+value.String(c.GetTable()))
	if err != nil {
		return nil, err
	}
	if len(kind) == 0 || kind[0][0].String() == "VIEW" {
		return nil, errcode.New(errcode.RecordMissing, "table", c.ClientDatabase()+"."+c.GetTable())
	}
	reasons, err := triggerObstacles(ctx, conn, admin, c)
	if err != nil {
		return nil, err
	}
	if kind[0][0].String() != "BASE TABLE" || kind[0][1].String() != "InnoDB" {
		reasons = append(reasons, "it is not an ordinary InnoDB table")
	}
	all, err := tabledef.Reader(ctx, conn, c.GetDatabase()).ForeignKeys()
	if err != nil {
		return nil, err
	}
	for _, k := range all {
		if k.ChildTable == c.GetTable() && k.ParentDatabase != "" {
			reasons = append(reasons, "foreign key "+k.Name+" refers to another database")
		}
	}
	outside, err := admin(ctx, outsideKeysSQL(c, conn.IsMariaDB()))
	if err != nil {
		return nil, err
	}
	for _, r := range outside {
		if !isGuardKey(r) { // only the cutover has to wait for that
			reasons = append(reasons, "foreign key "+r[0]+" refers to it from another database")
		}
	}
	if len(reasons) > 0 {
		return nil, c.obstacle(strings.Join(reasons, "; "))
	}
	return all, nil
}

func (c Change) obstacle(reason string) error {
	return ddl.Refuse("a copy cannot replace table " + c.GetTable() + ": " + reason)
}

// isGuardKey reports whether a row of outsideKeysSQL is the key of one of the trash's guard tables.
func isGuardKey(row []string) bool {
	database, _, _ := strings.Cut(row[0], "/")
	return trash.IsGuardDatabase(database)
}

// checkUnguarded fails while a guard table refers to the table, because its key would follow the
// rename. A restore looks for the write block after it has created the key, so at least one notices
// the other. After the decision, that can only be the restore.
func (c *Cutover) checkUnguarded(ctx context.Context) error {
	if c.GetDecided() {
		return nil
	}
	outside, err := c.Admin(ctx, outsideKeysSQL(c.Change, c.Conn.IsMariaDB()))
	if slices.ContainsFunc(outside, isGuardKey) {
		return errors.New("a child of table " + c.GetTable() + " is being restored from the trash")
	}
	return err
}

// outsideKeysSQL returns a query for the foreign keys by which other databases refer to the table.
func outsideKeysSQL(c Change, mariaDB bool) string {
	database, table := value.String(c.GetDatabase()), value.String(c.GetTable())
	if !mariaDB {
		return "SELECT CONCAT(constraint_schema, '/', constraint_name) FROM " +
			"information_schema.referential_constraints WHERE unique_constraint_schema = " + database +
			" AND referenced_table_name = " + table + " AND constraint_schema <> " + database + " LIMIT 1000"
	}
	// For that query MariaDB would open every table of the server. InnoDB's own list has the names
	// of the files.
	file := func(name string) string { return "CAST(CONVERT(" + name + " USING filename) AS BINARY)" }
	return "SELECT id FROM information_schema.innodb_sys_foreign WHERE CAST(ref_name AS BINARY) = CONCAT(" +
		file(database) + ", '/', " + file(table) + ") AND CAST(SUBSTRING_INDEX(for_name, '/', 1) AS BINARY) <> " +
		file(database) + " LIMIT 1000"
}

// CheckCopy returns errcode.NotOnline unless rows can be copied between the table and the result of
// CreateShadow. The reverse direction is checked only if revertible is true. See also NeedsBlock.
func CheckCopy(
	ctx context.Context, conn *client.Conn, admin blockers.Query, c Change, l Layout, revertible bool,
) error {
	c = Change{proto.CloneOf(c.SchemaChange)}
	l.Record(c.SchemaChange)
	d, err := readDefinition(ctx, conn, c, c.Target())
	if err != nil {
		return err
	}
	if d.Options.Value("ENGINE") != "InnoDB" {
		return ddl.Refuse("the new definition must use InnoDB")
	}
	p, all, err := checkSwap(ctx, conn, admin, c)
	if err != nil {
		return err
	}
	// A plain statement has no other way to number rows. Otherwise the server can keep the names.
	if c.GetPlain() && l.RenamesChecks && c.Numbering == nil {
		return ddl.Refuse("a copy would change the names of the table's CHECK constraints")
	}
	if err := p.checkFollow(all); err != nil {
		return err
	}
	if _, err := loadRoutes(ctx, conn, p, all); err != nil {
		return err
	}
	if err := checkNumbering(ctx, conn, c, p); err != nil {
		return err
	}
	if revertible {
		reverse := Change{proto.CloneOf(c.SchemaChange)}
		reverse.Generation = new(uint32(2))
		if err := checkRevert(ctx, conn, reverse, p, all); err != nil {
			return err
		}
	}
	return checkZone(ctx, conn, c, p)
}

// checkSwap returns errcode.NotOnline unless the target can take the table's rows, triggers and
// foreign keys. Otherwise it returns a plan without a key, and the keys of the whole database.
func checkSwap(
	ctx context.Context, conn *client.Conn, admin blockers.Query, c Change,
) (*plan, []catalog.Reference, error) {
	all, err := checkTable(ctx, conn, admin, c)
	if err != nil {
		return nil, nil, err
	}
	p, err := loadPlan(ctx, conn, c)
	if err != nil {
		return nil, nil, err
	}
	triggers, err := loadTriggers(ctx, conn, c)
	if err != nil {
		return nil, nil, err
	}
	for _, t := range triggers {
		for _, name := range ddl.TriggerColumns(t.SQL, t.mode()) {
			if p.target.column(name) == nil {
				return nil, nil, c.obstacle("trigger " + t.Name + " uses column " + name +
					", which the other definition lacks; change the trigger first")
			}
		}
	}
	// A server refuses a statement that breaks a child's key. But a child can be newer than the
	// trial, and a revert has no statement.
	for _, k := range all {
		if c.isChildKey(k) && !p.supportsReference(k.ParentColumns) {
			return nil, nil, c.obstacle("foreign key " + k.Name + " of table " + k.ChildTable +
				" does not fit the other definition")
		}
	}
	if err := checkOwnKeys(ctx, conn, c, all); err != nil {
		return nil, nil, err
	}
	return p, all, nil
}

// supportsReference reports whether a foreign key to some columns of the source can refer to the
// target instead.
func (p *plan) supportsReference(referenced []string) bool {
	names := p.targetNames(referenced)
	for i, name := range names {
		from, to := p.source.column(referenced[i]), p.target.column(name)
		if from == nil || to == nil {
			return false
		}
		// Strings may differ in length.
		bothStrings := from.is("char", "varchar", "binary", "varbinary") && from.kind() == to.kind()
		sameNumbers := from.Base == to.Base && from.Unsigned == to.Unsigned
		if from.Collation != to.Collation || !bothStrings && !sameNumbers {
			return false
		}
	}
	return slices.ContainsFunc(p.target.Definition.Indexes, func(x catalog.Index) bool {
		leading := x.Parts[:min(len(x.Parts), len(names))]
		return slices.EqualFunc(leading, names, func(part catalog.IndexPart, name string) bool {
			return part.Prefix == 0 && strings.EqualFold(part.Column, name)
		})
	})
}

// checkOwnKeys returns errcode.NotOnline if other DDL has made it impossible to give the target its
// foreign keys. After the swap, that would keep the table blocked.
func checkOwnKeys(ctx context.Context, conn *client.Conn, c Change, all []catalog.Reference) error {
	_, keys, err := c.foreignKeys()
	if err != nil {
		return err
	}
	for _, k := range keys {
		nameIsTaken := slices.ContainsFunc(all, func(other catalog.Reference) bool {
			isOther := other.ChildTable != c.GetTable() && !helperName.MatchString(other.ChildTable)
			return isOther && strings.EqualFold(other.Name, k.Name)
		})
		switch {
		case nameIsTaken:
			return c.obstacle("another table has a foreign key with the name " + k.Name)
		case len([]rune(k.Name)) > maxNameLength:
			return c.obstacle("the generated name " + k.Name + " is too long")
		case k.refersTo(c.GetTable()):
			continue
		}
		parent, err := tabledef.LoadOne(ctx, conn, c.GetDatabase(), k.ParentTable)
		if err != nil && !errors.Is(err, tabledef.ErrNoTable) {
			return err
		}
		if err != nil || slices.Contains(positions(parent, k.ParentColumns), -1) {
			return c.obstacle("the table or a column to which foreign key " + k.Name + " refers is missing")
		}
	}
	return nil
}

// checkFollow completes the plan, or returns why a stream cannot keep the target current. all has
// the foreign keys of the whole database.
func (p *plan) checkFollow(all []catalog.Reference) error {
	if err := p.follow(); err != nil {
		return err
	}
	_, err := p.findRoutes(all)
	return err
}

// checkNumbering returns an error if the new AUTO_INCREMENT values need a table that does not
// change.
func checkNumbering(ctx context.Context, conn *client.Conn, c Change, p *plan) error {
	column := p.numbered()
	switch {
	case column == nil:
		return nil
	case p.renumbered.to == nil && c.GetNumbering() == migrationv1.Numbering_NUMBERING_EQUAL:
		return needsBlock("the copies of a reference table must give equal values to column " + column.Name)
	case p.renumbered.to == nil:
		return nil
	}
	// A new value must exceed those of all other rows, including the ones that are written later.
	_, rows, err := conn.QueryAll(ctx,
		"SELECT 1 FROM "+aliased(p.source, sourceAlias)+" WHERE "+p.needsNumber()+" LIMIT 1")
	if len(rows) > 0 {
		return needsBlock("rows with NULL or 0 in column " + column.Name + " need new values")
	}
	return err
}

// checkRevert returns errcode.NotOnline unless a stream can keep the source of a plan current after
// the swap. reverse is the change at that time.
func checkRevert(
	ctx context.Context, conn *client.Conn, reverse Change, forward *plan, all []catalog.Reference,
) error {
	// A server computes the column in one definition and ignores what the other has stored, so one
	// of the swaps would lose values.
	for _, x := range forward.mapped {
		if (x.from.Generated == "") != (x.to.Generated == "") {
			return ddl.Refuse("the change could not be reverted, because column " + x.from.Name +
				" is generated in only one of the definitions; set the revert window to 0")
		}
	}
	// The self-references in the record name the table, which then has the other definition.
	source := &table{forward.target.WithName(reverse.GetDatabase(), reverse.GetTable())}
	p, err := newPlan(reverse, source, forward.source)
	if err == nil {
		err = p.checkFollow(all)
	}
	if err == nil {
		_, err = loadRoutes(ctx, conn, p, all)
	}
	if errcode.Has(err, errcode.NotOnline) {
		return ddl.Refuse("the change could not be reverted, because the old definition has no index for the new " +
			"key or cannot follow the new foreign keys; set the revert window to 0")
	}
	return err
}

// checkZone refuses a statement whose result depends on a time zone that the copy cannot use.
func checkZone(ctx context.Context, conn *client.Conn, c Change, p *plan) error {
	_, zone, err := conn.QueryAll(ctx, "SELECT @@system_time_zone")
	if err != nil {
		return err
	}
	submitted := c.GetTimeZone()
	if submitted == "SYSTEM" {
		submitted = zone[0][0].String()
	}
	inUTC := submitted == "+00:00" || submitted == "UTC"
	if p.needsUTC() && p.dependsOnZone() && !inUTC {
		return ddl.Refuse("a table with a TIMESTAMP in its key is copied in UTC; submit the statement with " +
			"time_zone = '+00:00'")
	}
	return nil
}

// check repeats the checks that DDL on other objects can have invalidated during the copy.
func (c *Cutover) check(ctx context.Context) error {
	p, all, err := checkSwap(ctx, c.Conn, c.Admin, c.Change)
	if err != nil {
		return err
	}
	serving, receiving, err := c.foreignKeys()
	if err != nil {
		return err
	}
	for _, name := range ancestors(all, c.GetTable(), append(serving, receiving...)) {
		if helperName.MatchString(name) {
			return ErrParentIsMoving
		}
		if !slices.Contains(c.GetParents(), name) {
			return c.obstacle("a new foreign key lets the changes of table " + name + " cascade towards it")
		}
	}
	if err := c.checkParentNames(all, serving); err != nil || c.GetBlocking() {
		return err
	}
	return p.checkFollow(all)
}

// checkParentNames fails if a key has followed the rename of its parent or of a referenced column.
// The record has the old name, which something else may have taken.
func (c Change) checkParentNames(all []catalog.Reference, recorded []foreignKey) error {
	for _, now := range all {
		k, found := findKey(recorded, now.Name)
		if !found || now.ChildTable != c.GetTable() {
			continue
		}
		if helperName.MatchString(now.ParentTable) {
			return ErrParentIsMoving
		}
		// The columns are unknown if a parent's cutover has replaced the key during the read.
		hasOtherColumns := len(now.ParentColumns) > 0 && !sameNames(now.ParentColumns, k.ParentColumns)
		if !strings.EqualFold(now.ParentTable, k.ParentTable) || hasOtherColumns {
			return c.obstacle("the table or a column to which foreign key " + k.Name + " refers was renamed")
		}
	}
	return nil
}
