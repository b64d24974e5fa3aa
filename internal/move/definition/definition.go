// Package definition reads the statement that makes a table, so that it makes the same table again.
//
// SHOW CREATE TABLE does not quite say it. Servers print ? for what three bytes of UTF-8 can't hold in the members of ENUM and SET, and MariaDB does so in defaults too; the bytes of a
// binary default it prints as they are, although they are no text. Both print six digits of a FLOAT, and go through Unicode, where some character sets have two codes for one letter. Such
// values are asked for one by one here.
//
// It changes nothing that outlives its session, and does not fit a definition to another server.
package definition

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

const (
	quotedName = "`(?:[^`]|``)*`"
	quotedText = `'(?:[^'\\]|\\.|'')*'`
	// probe is the temporary table, and probeKey its key: servers may be set to refuse tables without one.
	probe, probeKey = "_pelorus_probe", "_pelorus_n"
	// errNoColumn is the servers' answer to a default or a constraint that names a column which is not there.
	errNoColumn = 1054
)

var (
	// columns finds those that may have such values: name, type, members, and the default if that is a plain literal. It passes over whatever else is quoted.
	columns = regexp.MustCompile(`(?s)\n  (` + quotedName + `) (enum|set|float|(?:var)?char|(?:var)?binary)(?:\(((?:` + quotedText + `|[^')])*)\))?` +
		`(?:[^'\n` + "`" + `]* DEFAULT (` + quotedText + `|-?[0-9][0-9.e+-]*))?|` + quotedName + `|` + quotedText)
	members = regexp.MustCompile(`(?s)x?` + quotedText)
	// ambiguous finds the character sets whose letters may come back from Unicode as other bytes.
	ambiguous = regexp.MustCompile(`(CHARACTER SET |CHARSET=)(cp932|sjis|ujis|eucjpms|big5|gb|euckr|armscii8|tis620)`)
)

// gap is a literal in a definition that may not say its value.
type gap struct {
	from, to int
	// column is quoted. number is what gives it the value of a member, and DEFAULT for its default.
	column, number string
	// float says that it is a number, and not bytes.
	float bool
}

// gaps finds them, in their order.
func gaps(definition string) (out []gap) {
	wary := ambiguous.MatchString(definition)
	note := func(g gap) {
		literal := definition[g.from:g.to]
		lossy := strings.Contains(literal, "?") || !utf8.ValidString(literal) || wary && utf8.RuneCountInString(literal) < len(literal)
		if g.float {
			lossy = strings.ContainsAny(literal, "123456789")
		}
		if lossy {
			out = append(out, g)
		}
	}
	for _, at := range columns.FindAllStringSubmatchIndex(definition, -1) {
		if at[2] < 0 {
			continue
		}
		column, kind, list := definition[at[2]:at[3]], definition[at[4]:at[5]], max(0, at[6])
		for i, m := range members.FindAllStringIndex(definition[list:max(0, at[7])], -1) {
			number := uint64(i + 1)
			if kind == "set" {
				number = 1 << i
			}
			note(gap{from: list + m[0], to: list + m[1], column: column, number: strconv.FormatUint(number, 10)})
		}
		if at[8] >= 0 {
			note(gap{from: at[8], to: at[9], column: column, number: "DEFAULT", float: kind == "float"})
		}
	}
	return out
}

// Read returns the definition of a table. The session must be prepared by move.Session and be in no transaction; where a value has to be asked for, its account must be allowed to make
// temporary tables in the database.
func Read(ctx context.Context, conn *client.Conn, database, table string) (string, error) {
	name, text, err := show(ctx, conn, database, table)
	if err != nil {
		return "", err
	}
	for _, g := range slices.Backward(gaps(text)) {
		var exact string
		if g.float {
			exact, err = askFloat(ctx, conn, name, g.column, text[g.from:g.to])
		} else {
			exact, err = ask(ctx, conn, value.Ident(database)+"."+probe, name, g)
		}
		if err != nil {
			return "", fmt.Errorf("ask what %q stands for in column %s of %s: %w", text[g.from:g.to], g.column, name, err)
		}
		text = text[:g.from] + exact + text[g.to:]
	}
	return text, nil
}

// Members returns exact literals for those members of a table's ENUMs and SETs that are printed with a question mark, in their order. The session must be as for Read.
func Members(ctx context.Context, conn *client.Conn, database, table string) (out []string, err error) {
	name, text, err := show(ctx, conn, database, table)
	if err != nil {
		return nil, err
	}
	for _, g := range gaps(text) {
		if g.number == "DEFAULT" || !strings.Contains(text[g.from:g.to], "?") {
			continue
		}
		exact, err := ask(ctx, conn, value.Ident(database)+"."+probe, name, g)
		if err != nil {
			return nil, fmt.Errorf("ask for the members of column %s of %s: %w", g.column, name, err)
		}
		out = append(out, exact)
	}
	return out, nil
}

// show returns a table's name for statements, and what the server prints as its definition.
func show(ctx context.Context, conn *client.Conn, database, table string) (name, text string, err error) {
	name = value.Ident(database) + "." + value.Ident(table)
	_, rows, err := conn.QueryAll(ctx, "SHOW CREATE TABLE "+name)
	if err != nil {
		return "", "", fmt.Errorf("read the definition of %s: %w", name, err)
	}
	return name, rows[0][1].String(), nil
}

// ask returns an exact literal of a value, by putting it into a temporary table that has the same column.
func ask(ctx context.Context, conn *client.Conn, temporary, table string, g gap) (literal string, err error) {
	create := "CREATE TEMPORARY TABLE " + temporary + " (" + probeKey + " INT PRIMARY KEY) SELECT 0 AS " + probeKey + ", "
	_, err = conn.Exec(ctx, create+g.column+" FROM "+table+" LIMIT 0")
	if answer, ok := errors.AsType[*wire.MySQLError](err); ok && answer.Errno == errNoColumn {
		var all string
		if all, err = allColumns(ctx, conn, table); err == nil {
			_, err = conn.Exec(ctx, create+all+" FROM "+table+" LIMIT 0")
		}
	}
	if err != nil {
		return "", err
	}
	defer func() {
		_, dropped := conn.Exec(ctx, "DROP TEMPORARY TABLE "+temporary)
		err = errors.Join(err, dropped)
	}()
	const unchecked = "/*M! SET STATEMENT check_constraint_checks = 0 FOR */ " // only MariaDB takes a column's constraint along
	if _, err := conn.Exec(ctx, unchecked+"INSERT INTO "+temporary+" ("+probeKey+", "+g.column+") VALUES (0, "+g.number+")"); err != nil {
		return "", err
	}
	_, rows, err := conn.QueryAll(ctx, "SELECT HEX("+g.column+") FROM "+temporary)
	if err != nil {
		return "", err
	}
	if len(rows) != 1 || rows[0][0].IsNull() {
		return "", errors.New("the server does not say it")
	}
	return "x'" + rows[0][0].String() + "'", nil
}

// allColumns lists a table's columns for a SELECT, whose * leaves out the invisible ones.
func allColumns(ctx context.Context, conn *client.Conn, table string) (string, error) {
	_, rows, err := conn.QueryAll(ctx, "SHOW COLUMNS FROM "+table)
	names := make([]string, len(rows))
	for i, row := range rows {
		names[i] = value.Ident(row[0].String())
	}
	return strings.Join(names, ", "), err
}

// askFloat returns all digits of a default, which a temporary table would not get. Servers say it only beside a row: of an empty table it returns what was printed.
func askFloat(ctx context.Context, conn *client.Conn, table, column, printed string) (literal string, err error) {
	_, rows, err := conn.QueryAll(ctx, "SELECT DEFAULT("+column+") * 1e0 FROM "+table+" LIMIT 1")
	if err != nil || len(rows) == 0 || rows[0][0].IsNull() {
		return printed, err
	}
	return rows[0][0].String(), nil
}
