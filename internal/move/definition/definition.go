// Package definition reads the statement that makes a table, so that it makes the same table again.
//
// SHOW CREATE TABLE does not quite say it. Servers print ? for what three bytes of UTF-8 can't hold in the members of ENUM and SET, and MariaDB does so in defaults too; the bytes of a
// binary default it prints as they are, although they are no text. Such values are asked for one by one here.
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
)

const (
	quotedName = "`(?:[^`]|``)*`"
	quotedText = `'(?:[^'\\]|\\.|'')*'`
	// probe is the temporary table, and probeKey its key: servers may be set to refuse tables without one.
	probe, probeKey = "_pelorus_probe", "_pelorus_n"
)

var (
	// columns finds those that may have such values: name, type, members, and the default if that is a plain text. It passes over whatever else is quoted.
	columns = regexp.MustCompile(`(?s)\n  (` + quotedName + `) (enum|set|(?:var)?char|(?:var)?binary)\(((?:` + quotedText + `|[^')])*)\)` +
		`(?:[^'\n` + "`" + `]* DEFAULT (` + quotedText + `))?|` + quotedName + `|` + quotedText)
	members = regexp.MustCompile(`(?s)x?` + quotedText)
)

// gap is a literal in a definition that may not say its value.
type gap struct {
	from, to int
	// column is quoted. number is what gives it the value of a member, and DEFAULT for its default.
	column, number string
}

// gaps finds them, in their order.
func gaps(definition string) (out []gap) {
	note := func(g gap) {
		if literal := definition[g.from:g.to]; strings.Contains(literal, "?") || !utf8.ValidString(literal) {
			out = append(out, g)
		}
	}
	for _, at := range columns.FindAllStringSubmatchIndex(definition, -1) {
		if at[2] < 0 {
			continue
		}
		column, kind, list := definition[at[2]:at[3]], definition[at[4]:at[5]], at[6]
		for i, m := range members.FindAllStringIndex(definition[list:at[7]], -1) {
			number := uint64(i + 1)
			if kind == "set" {
				number = 1 << i
			}
			note(gap{from: list + m[0], to: list + m[1], column: column, number: strconv.FormatUint(number, 10)})
		}
		if at[8] >= 0 {
			note(gap{from: at[8], to: at[9], column: column, number: "DEFAULT"})
		}
	}
	return out
}

// Read returns the definition of a table. The session must be prepared by move.Session and be in no transaction; where a value has to be asked for, its account must be allowed to make
// temporary tables in the database.
func Read(ctx context.Context, conn *client.Conn, database, table string) (string, error) {
	name := value.Ident(database) + "." + value.Ident(table)
	_, rows, err := conn.QueryAll(ctx, "SHOW CREATE TABLE "+name)
	if err != nil {
		return "", fmt.Errorf("read the definition of %s: %w", name, err)
	}
	text := rows[0][1].String()
	for _, g := range slices.Backward(gaps(text)) {
		exact, err := ask(ctx, conn, value.Ident(database)+"."+probe, name, g)
		if err != nil {
			return "", fmt.Errorf("ask what %s stands for in column %s of %s: %w", strconv.Quote(text[g.from:g.to]), g.column, name, err)
		}
		text = text[:g.from] + "x'" + exact + "'" + text[g.to:]
	}
	return text, nil
}

// ask returns the bytes of a value, in hexadecimal digits, by putting it into a temporary table that has the same column.
func ask(ctx context.Context, conn *client.Conn, temporary, table string, g gap) (digits string, err error) {
	if _, err := conn.Exec(ctx, "CREATE TEMPORARY TABLE "+temporary+" ("+probeKey+" INT PRIMARY KEY) SELECT 0 AS "+probeKey+", "+g.column+" FROM "+table+" LIMIT 0"); err != nil {
		return "", err
	}
	defer func() {
		_, dropped := conn.Exec(ctx, "DROP TEMPORARY TABLE "+temporary)
		err = errors.Join(err, dropped)
	}()
	if _, err := conn.Exec(ctx, "INSERT INTO "+temporary+" ("+probeKey+", "+g.column+") VALUES (0, "+g.number+")"); err != nil {
		return "", err
	}
	_, rows, err := conn.QueryAll(ctx, "SELECT HEX("+g.column+") FROM "+temporary)
	if err != nil {
		return "", err
	}
	if len(rows) != 1 || rows[0][0].IsNull() {
		return "", errors.New("the server does not say it")
	}
	return rows[0][0].String(), nil
}
