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

// Servers round the default of a FLOAT to six digits in SHOW CREATE TABLE, in CREATE TABLE ... LIKE
// and in every ALTER TABLE. This file keeps the statements of the trash from changing one.

// alter runs ALTER TABLE on t, which has the definition def.
func (c server) alter(ctx context.Context, t table, def *ddl.Definition, clauses ...string) error {
	defaults, err := c.floatDefaultClauses(ctx, t, def)
	if err != nil {
		return err
	}
	return c.write(ctx, unseen+"ALTER TABLE "+t.sql()+" "+strings.Join(slices.Concat(clauses, defaults), ", "))
}

// floatDefaultClauses returns a clause of ALTER TABLE for each FLOAT default of t that differs from
// the number in its definition def.
func (c server) floatDefaultClauses(ctx context.Context, t table, def *ddl.Definition) (clauses []string, _ error) {
	for _, column := range parse.ElementsOf[*parse.ColumnDef](def.Elements) {
		if column.Type.Name != "FLOAT" || column.Default == nil {
			continue
		}
		span := column.Default.Range()
		printed, err := strconv.ParseFloat(strings.Trim(def.Text[span.Start:span.End], "'"), 32)
		if err != nil || printed == 0 { // NULL, expressions and 0 are not rounded
			continue
		}
		name := value.Ident(column.Name.Name)
		text, err := c.floatDefault(ctx, t, name)
		if err != nil {
			return nil, fmt.Errorf("read the default of column %s of %s: %w", name, t, err)
		}
		if exact, err := strconv.ParseFloat(text, 32); err == nil && exact != printed {
			clauses = append(clauses, "ALTER "+name+" SET DEFAULT "+text)
		}
	}
	return clauses, nil
}

// floatDefault returns all digits of the default of a column, whose name is quoted.
func (c server) floatDefault(ctx context.Context, t table, column string) (string, error) {
	exact, from := "DEFAULT("+column+") * 1e0", " FROM "+t.sql()+" USE INDEX ()" // see hasRows
	// The second query has a row even if the table is empty.
	for _, rest := range []string{from + " LIMIT 1", ", COUNT(*)" + from} {
		r, err := c.Query(ctx, "SELECT "+exact+rest, 1)
		if err != nil {
			return "", err
		}
		if text := r.Text(0, 0); text != "" {
			return text, nil
		}
	}
	// For a NOT NULL column of an empty table, MariaDB evaluates DEFAULT() only in an INSERT. This
	// one overflows before it has a row, and so fires no trigger either.
	if err := c.Exec(ctx, "SET @exact = NULL"); err != nil {
		return "", err
	}
	err := c.Exec(ctx, fmt.Sprintf("INSERT INTO %s (%s) VALUES ((@exact := %s) + EXP(1000 + RAND()))",
		t.sql(), column, exact))
	if !isRefusal(err) {
		return "", err
	}
	r, err := c.Query(ctx, "SELECT @exact", 1)
	if err != nil {
		return "", err
	}
	return r.Text(0, 0), nil
}
