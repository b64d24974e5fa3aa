package shadow

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/blockers"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// trigger is a trigger of the application, as SHOW CREATE TRIGGER describes it.
type trigger struct {
	Name string `json:"name"`
	// SQL is the CREATE TRIGGER statement, in Charset. It names the definer.
	SQL       []byte `json:"sql"`
	SQLMode   string `json:"sql_mode"`
	Charset   string `json:"charset"`
	Collation string `json:"collation"`

	definer, databaseCollation string
}

// listTriggers returns the names and definers of a table's triggers, in the order in which they
// run. It omits write blocks.
func listTriggers(ctx context.Context, conn *client.Conn, c Change, table string) (out []trigger, _ error) {
	_, rows, err := conn.QueryAll(ctx, "SELECT trigger_name, definer FROM information_schema.triggers WHERE "+
		c.triggersOf(table)+" AND NOT "+flavor.HasPrefixSQL("trigger_name", move.SchemaChangeBlockPrefix)+
		" ORDER BY action_timing, event_manipulation, action_order")
	for _, r := range rows {
		out = append(out, trigger{Name: r[0].String(), definer: r[1].String()})
	}
	return out, err
}

// triggersOf returns the condition on information_schema.triggers for one table.
func (c Change) triggersOf(table string) string {
	return "event_object_schema = " + value.String(c.GetDatabase()) + " AND event_object_table = " + value.String(table)
}

// loadTriggers is like listTriggers for the changed table, and adds the definitions.
func loadTriggers(ctx context.Context, conn *client.Conn, c Change) ([]trigger, error) {
	list, err := listTriggers(ctx, conn, c, c.GetTable())
	if err != nil {
		return nil, err
	}
	for i := range list {
		t := &list[i]
		_, rows, err := conn.QueryAll(ctx, "SHOW CREATE TRIGGER "+c.qualified(t.Name))
		if err != nil {
			return nil, fmt.Errorf("read trigger %s: %w", t.Name, err)
		}
		t.SQLMode = rows[0][1].String()
		t.SQL = []byte(rows[0][2].String())
		t.Charset = rows[0][3].String()
		t.Collation = rows[0][4].String()
		t.databaseCollation = rows[0][5].String()
	}
	return list, nil
}

func (t trigger) mode() parse.Mode {
	return parse.Mode{Version: parse.AnyVersion}.WithSQLMode(t.SQLMode)
}

// settingsSQL returns the statement that gives a session the settings under which t.SQL must run.
func (t trigger) settingsSQL() string {
	return "SET sql_mode = " + value.String(t.SQLMode) + ", collation_connection = " + value.String(t.Collation) +
		", character_set_client = " + value.String(t.Charset)
}

// withDatabaseRenamed returns t.SQL with another name wherever it qualifies an object by a
// database.
func (t trigger) withDatabaseRenamed(from, to string) []byte {
	var edits parse.Edits
	tokens := parse.Lexemes(t.SQL, t.mode())
	for i, token := range tokens {
		isQualifier := tokens.At(i+1).Word == "." && tokens.At(i-1).Word != "."
		if isQualifier && token.Name == from && from != to {
			edits.Replace(token.Span, value.Ident(to))
		}
	}
	return edits.Apply(nil, t.SQL)
}

// usesDatabaseCollation reports whether the trigger may declare a string variable without a
// character set. Such a variable keeps the default that the database had when the trigger was
// created.
func (t trigger) usesDatabaseCollation() bool {
	textTypes := []string{"CHAR", "CHARACTER", "VARCHAR", "TINYTEXT", "TEXT", "MEDIUMTEXT", "LONGTEXT", "ENUM"}
	tokens := parse.Lexemes(t.SQL, t.mode())
	var inDeclaration, isText, hasCharset bool
	for i, token := range tokens {
		next := tokens.At(i + 1).Word
		switch {
		case token.Word == "DECLARE":
			inDeclaration = true
			isText = false
			hasCharset = false
		case !inDeclaration:
		case token.Word == ";":
			if isText && !hasCharset {
				return true
			}
			inDeclaration = false
		case token.Word == "CHARSET", token.Word == "CHARACTER" && next == "SET":
			hasCharset = true
		case slices.Contains(textTypes, token.Word), token.Word == "SET" && next == "(":
			isText = true
		}
	}
	return false
}

// triggerObstacles returns why the table's triggers cannot be created again as they are.
func triggerObstacles(
	ctx context.Context, conn *client.Conn, admin blockers.Query, c Change,
) (reasons []string, _ error) {
	triggers, err := loadTriggers(ctx, conn, c)
	if err != nil || len(triggers) == 0 {
		return nil, err
	}
	_, rows, err := conn.QueryAll(ctx, "SELECT default_collation_name FROM information_schema.schemata WHERE "+
		"schema_name = "+value.String(c.GetDatabase()))
	if err != nil {
		return nil, err
	}
	// Only an account with MySQL's SYSTEM_USER may name such an account as a definer.
	systemUsers, err := admin(ctx, "SELECT REPLACE(grantee, '''', ''), CURRENT_USER() FROM "+
		"information_schema.user_privileges WHERE privilege_type = 'SYSTEM_USER'")
	if err != nil {
		return nil, err
	}
	isSystemUser := func(account string) bool {
		return slices.ContainsFunc(systemUsers, func(r []string) bool { return r[0] == account })
	}
	for _, t := range triggers {
		switch {
		case isSystemUser(t.definer) && !isSystemUser(systemUsers[0][1]):
			reasons = append(reasons, "the definer of trigger "+t.Name+" has SYSTEM_USER; "+
				"run `pelorus schema apply --reassign-definers`")
		case ddl.MixesCharsets(t.SQL, t.mode(), t.Charset):
			reasons = append(reasons, "trigger "+t.Name+" cannot be copied, because "+ddl.MixedCharsetsProblem+"; "+
				ddl.MixedCharsetsFix)
		// Changing the database's default meanwhile would affect concurrent CREATE TABLE
		// statements.
		case t.databaseCollation != rows[0][0].String() && t.usesDatabaseCollation():
			reasons = append(reasons, "the variables of trigger "+t.Name+" have the collation "+t.databaseCollation+
				", which is no longer the database's; create the trigger again")
		}
	}
	return reasons, nil
}

// moveTriggers drops the triggers of the table that has served, and creates them on the table that
// serves now. Their names are unique in the database, so both cannot exist at once.
func (c *Cutover) moveTriggers(ctx context.Context, d *dependents) error {
	stale, err := listTriggers(ctx, c.Conn, c.Change, d.Previous)
	if err != nil || len(stale)+len(d.Triggers) == 0 {
		return err
	}
	conn, err := c.DialAdmin(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	admin := *c
	admin.Conn = conn
	if err := admin.initSession(ctx); err != nil {
		return err
	}
	ddlnote.Hide(conn)
	var drops, creates []string
	for _, t := range stale {
		drops = append(drops, "DROP TRIGGER IF EXISTS "+c.qualified(t.Name))
	}
	// A new trigger runs after the existing ones, so an attempt that continues keeps the order.
	for _, t := range d.Triggers {
		creates = append(creates, t.settingsSQL(), string(t.SQL))
	}
	if err := admin.whileWritable(ctx, d.Previous, drops); err != nil {
		return err
	}
	return admin.whileWritable(ctx, d.Table, creates)
}

// whileWritable is like withTable for the administrator's session, which ignores read_only on
// MariaDB. A fence waits for the table's lock, so no statement can become an errant transaction.
func (c *Cutover) whileWritable(ctx context.Context, table string, statements []string) error {
	if len(statements) == 0 {
		return nil
	}
	return c.withTable(ctx, table, true, func() error {
		_, rows, err := c.Conn.QueryAll(ctx, "SELECT CONCAT(@@read_only) IN ('0', 'OFF')")
		if err != nil {
			return err
		}
		if rows[0][0].String() != "1" {
			return errors.New("the server has become read-only")
		}
		return c.execTriggerDDL(ctx, statements)
	})
}
