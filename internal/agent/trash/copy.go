package trash

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file copies a table. Nothing in it changes the original.

const (
	// smallBytes is the size up to which the agent prefers a copy to a rename. Such a copy takes
	// about as long as the DDL statements that a rename needs.
	smallBytes = 4 << 20
	// maxCopiedBytes limits the copy of a table that cannot be renamed safely. The copy is one
	// transaction, which delays the replicas, and gateways hold the table's writes meanwhile.
	maxCopiedBytes = 256 << 20
)

// sizeOf returns the bytes of a table's rows and indexes, and an estimate of its rows. They are 0
// if its engine reports none.
func (c server) sizeOf(ctx context.Context, t table) (bytes, rows uint64, _ error) {
	// The statistics of a table that has just been filled can be those of an empty one.
	if _, err := c.Query(ctx, "ANALYZE NO_WRITE_TO_BINLOG TABLE "+t.sql(), 0); err != nil {
		return 0, 0, err
	}
	size, err := c.Query(ctx, "SELECT DATA_LENGTH + INDEX_LENGTH, TABLE_ROWS FROM information_schema.TABLES "+
		"WHERE TABLE_SCHEMA = "+value.String(t.database)+" AND TABLE_NAME = "+value.String(t.name), 1)
	if err != nil {
		return 0, 0, err
	}
	bytes, _ = strconv.ParseUint(size.Text(0, 0), 10, 64)
	rows, _ = strconv.ParseUint(size.Text(0, 1), 10, 64)
	return bytes, rows, nil
}

// isCopyable reports whether INSERT ... SELECT reproduces a table. It would lose the history of a
// system-versioned table, and would write into the tables behind a MERGE or FEDERATED one.
func (c server) isCopyable(ctx context.Context, t table, def *ddl.Definition) (bool, error) {
	tableType, err := c.typeOf(ctx, t)
	engine := strings.ToLower(def.Options.Value("ENGINE"))
	return tableType == "BASE TABLE" && slices.Contains([]string{"innodb", "myisam", "aria"}, engine), err
}

// columns describes the columns of a table.
type columns struct {
	// assignable has the quoted names of those that an INSERT can assign.
	assignable []string
	// hasStored is true if one is a stored generated column.
	hasStored bool
}

func (c server) columnsOf(ctx context.Context, t table) (columns, error) {
	var found columns
	err := c.EachRow(ctx, "SELECT COLUMN_NAME, COALESCE(GENERATION_EXPRESSION, '') <> '', EXTRA LIKE 'STORED%' "+
		"FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = "+value.String(t.database)+
		" AND TABLE_NAME = "+value.String(t.name)+" ORDER BY ORDINAL_POSITION", func(row []string) {
		if isGenerated := row[1] == "1"; !isGenerated {
			found.assignable = append(found.assignable, value.Ident(row[0]))
		}
		found.hasStored = found.hasStored || row[2] == "1"
	})
	return found, err
}

// copyTable replaces to with a copy of from, which has the definition def. The copy has no triggers
// and no foreign keys.
func (c server) copyTable(ctx context.Context, from, to table, def *ddl.Definition) error {
	if _, err := c.createLike(ctx, from, to, def); err != nil {
		return err
	}
	columns, err := c.columnsOf(ctx, to)
	if err != nil {
		return err
	}
	// See hasRows for the index hint.
	return c.write(ctx, fmt.Sprintf("INSERT INTO %s (%s) SELECT %[2]s FROM %s USE INDEX ()",
		to.sql(), strings.Join(columns.assignable, ", "), from.sql()))
}

// createLike replaces to with an empty table like from, which has the definition def. It returns
// the new table's definition, which lacks the foreign keys.
//
// The server copies the definition, because SHOW CREATE TABLE loses information. For example, it
// prints an ENUM member with a four-byte character as a question mark.
func (c server) createLike(ctx context.Context, from, to table, def *ddl.Definition) (*ddl.Definition, error) {
	if err := c.write(ctx, "DROP TABLE IF EXISTS "+to.sql(), likeSQL(from, to)); err != nil {
		return nil, err
	}
	created, err := c.existingDefinition(ctx, to)
	if err != nil {
		return nil, err
	}
	defaults, err := c.floatDefaultClauses(ctx, from, def)
	if err != nil {
		return nil, err
	}
	clauses := slices.Concat(keepIndexClauses(def), c.checkNameClauses(def, created), defaults)
	if def.Counter() > 0 {
		clauses = append(clauses, fmt.Sprint("AUTO_INCREMENT = ", def.Counter()))
	}
	// MySQL encrypts the copy of an unencrypted table if that is the default of its database.
	if created.Options.Value("ENCRYPTION") == "Y" && def.Options.Value("ENCRYPTION") != "Y" {
		clauses = append(clauses, "ENCRYPTION = 'N'")
	}
	if len(clauses) == 0 {
		return created, nil
	}
	if err := c.write(ctx, unseen+"ALTER TABLE "+to.sql()+" "+strings.Join(clauses, ", ")); err != nil {
		return nil, err
	}
	return c.existingDefinition(ctx, to)
}

func likeSQL(from, to table) string {
	return unseen + "CREATE TABLE " + to.sql() + " LIKE " + from.sql()
}

// checkNameClauses returns the ALTER TABLE clauses that give a table the original names of its
// CHECK constraints, which MySQL's CREATE TABLE ... LIKE replaces. MySQL cannot rename a
// constraint, so the clauses create them again from their text. There are no clauses if that text
// may have lost characters, because the right condition matters more than the right name.
func (c server) checkNameClauses(original, created *ddl.Definition) []string {
	var wanted, present, clauses []string
	for _, check := range c.checksWithSharedNames(created) {
		present = append(present, created.Through(check))
		clauses = append(clauses, "DROP CHECK "+value.Ident(check.Name.Name))
	}
	for _, check := range c.checksWithSharedNames(original) {
		text := original.Through(check)
		if mayHaveLostCharacters(text) {
			return nil
		}
		wanted = append(wanted, text)
		clauses = append(clauses, "ADD "+text)
	}
	if slices.Equal(wanted, present) {
		return nil
	}
	return clauses
}

// mayHaveLostCharacters reports whether a part of the output of SHOW CREATE TABLE has the question
// mark that a server prints for a character outside its system character set.
func mayHaveLostCharacters(text string) bool { return strings.Contains(text, "?") }

// keepIndexClauses returns the ALTER TABLE clauses that protect the indexes which a server has
// generated for the foreign keys in def. Adding such a key again would replace its index with one
// of another name. Renaming an index makes it an ordinary one.
func keepIndexClauses(def *ddl.Definition) (clauses []string) {
	for _, index := range parse.ElementsOf[*parse.IndexDef](def.Elements) {
		if mayBeGenerated(index, def) {
			name := value.Ident(index.Name.Name)
			clauses = append(clauses, "RENAME INDEX "+name+" TO "+name)
		}
	}
	return clauses
}
