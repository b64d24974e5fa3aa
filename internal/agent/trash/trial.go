package trash

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/agent/objects"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// A server keeps triggers and foreign keys that it would refuse to create: a trigger can name a
// column that has been renamed, and a parent can have been replaced with another type of key. So
// before the agent drops a dependent that must come back, it has the server create that dependent
// on empty tables in a database of their own.

// trialDatabase exists only during a call of tryDependents.
func trialDatabase(r *tabletv1.TrashRecord) string { return holdingDatabase(r) + "_trial" }

// tryDependents returns a refusal unless the server can create the dependents d of the table live
// again, exactly as they are. It changes no table outside the trial database of r.
func (c server) tryDependents(
	ctx context.Context, r *tabletv1.TrashRecord, live table, d *tabletv1.TableDependents,
) error {
	if len(d.GetTriggers())+len(d.GetKeys()) == 0 {
		return nil
	}
	database := trialDatabase(r)
	drop := unseen + "DROP DATABASE IF EXISTS " + value.Ident(database)
	if err := c.write(ctx, drop, unseen+"CREATE DATABASE "+value.Ident(database)); err != nil {
		return err
	}
	err := c.tryTriggers(ctx, database, live, d.GetTriggers())
	for _, key := range d.GetKeys() {
		if err == nil {
			err = c.tryKey(ctx, database, key)
		}
	}
	dropErr := c.write(ctx, drop)
	return cmp.Or(err, dropErr)
}

func (c server) tryTriggers(ctx context.Context, database string, live table, triggers []*stored.Object) error {
	if len(triggers) == 0 {
		return nil
	}
	collation, err := c.collationOf(ctx, live.database)
	if err != nil {
		return err
	}
	// The text of a trigger can qualify its own name and that of its table.
	destination := stored.Destination{
		From: live.database, To: database, Names: map[string]bool{strings.ToLower(live.name): true},
	}
	request := &tabletv1.ApplyObjectsRequest{TriggerTables: []string{live.name}}
	for _, trigger := range triggers {
		switch {
		case trigger.Sql == nil:
			return errcode.Refused("trigger %s cannot be read: %s", trigger.GetName(), trigger.GetProblem())
		// To create it again, the agent would have to change the default of the user's database.
		case trigger.GetDatabaseCollation() != collation:
			return errcode.Refused("trigger %s has an earlier collation of its database", trigger.GetName())
		}
		destination.Names[strings.ToLower(trigger.GetName())] = true
		request.Create = append(request.Create, destination.Translate(trigger, trigger.GetDefiner()))
	}
	err = c.write(ctx, unseen+"ALTER DATABASE "+value.Ident(database)+" COLLATE "+value.String(collation),
		likeSQL(live, table{database, live.name}))
	if err != nil {
		return err
	}
	if err := (objects.Database{DB: c.pool, Name: database, IsHidden: true}).Apply(ctx, request, c.log); err != nil {
		return fmt.Errorf("the triggers of table %s could not be created again: %w", live, err)
	}
	return nil
}

// tryKey adds a foreign key between empty tables like its child and its parent. A key to the real
// parent would keep other sessions from dropping that parent.
func (c server) tryKey(ctx context.Context, database string, key *tabletv1.KeptForeignKey) error {
	child, trialChild, trialParent := childOf(key), table{database, "child"}, table{database, "parent"}
	clause, err := parseKey(string(key.GetClause()))
	if err != nil {
		return err
	}
	parent := table{cmp.Or(clause.parent.database, child.database), clause.parent.name}
	parentType, err := c.typeOf(ctx, parent)
	if err != nil {
		return err
	}
	statements := []string{
		"DROP TABLE IF EXISTS " + trialChild.sql() + ", " + trialParent.sql(), likeSQL(child, trialChild),
	}
	if parent == child {
		trialParent = trialChild
	} else if parentType != "" { // without foreign_key_checks, a parent can be missing
		statements = append(statements, likeSQL(parent, trialParent))
	}
	if err := c.write(ctx, statements...); err != nil {
		return err
	}
	before, err := c.existingDefinition(ctx, trialChild)
	if err != nil {
		return err
	}
	wanted := clause.head + value.Ident(trialParent.name) + clause.tail
	if err := c.write(ctx, unseen+"ALTER TABLE "+trialChild.sql()+" ADD "+wanted); err != nil {
		return fmt.Errorf("foreign key %s of table %s could not be created again: %w", key.GetName(), child, err)
	}
	after, err := c.existingDefinition(ctx, trialChild)
	if err != nil {
		return err
	}
	created := keysOf(trialChild, after, anyParent)
	isSameKey := len(created) == 1 && string(created[0].GetClause()) == wanted
	// A server builds an index for a key whose own has been dropped.
	hasNewIndex := len(after.Elements) > len(before.Elements)+1
	if !isSameKey || hasNewIndex {
		return errcode.Refused("foreign key %s would change table %s if it were created again", key.GetName(), child)
	}
	return nil
}

// keyClause is the clause of a foreign key, divided at the name of its parent.
type keyClause struct {
	head, tail string
	// parent has no database if it is in that of the child.
	parent table
}

func parseKey(clause string) (keyClause, error) {
	const prefix = "CREATE TABLE t ("
	def, err := ddl.ParseDefinition(prefix + clause + ")")
	if err != nil {
		return keyClause{}, errcode.Refused("a foreign key cannot be read: %v", err)
	}
	keys := parse.ElementsOf[*parse.ForeignKeyDef](def.Elements)
	// The clause can come from another shard, and ALTER TABLE would run whatever else it has.
	isWhole := len(def.Elements) == 1 && len(keys) == 1 && keys[0].End == len(prefix)+len(clause)
	if !isWhole || !parse.IsUnambiguous([]byte(clause), parse.Mode{MariaDB: true}) {
		return keyClause{}, errcode.Refused("%.100q is not one foreign key", clause)
	}
	parent := keys[0].Parent
	return keyClause{
		head: clause[:parent.Start-len(prefix)], tail: clause[parent.End-len(prefix):],
		parent: table{parent.Schema.Name, parent.Name.Name},
	}, nil
}

// collationOf returns the default collation of a database.
func (c server) collationOf(ctx context.Context, database string) (string, error) {
	r, err := c.Query(ctx, "SELECT DEFAULT_COLLATION_NAME FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = "+
		value.String(database), 1)
	if err != nil {
		return "", err
	}
	return r.Text(0, 0), nil
}
