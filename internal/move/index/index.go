// Package index makes the secondary indexes of a copied table when its rows are there, which takes a server less than to keep them with each row.
//
// It works on definitions as servers print them, and by itself changes nothing but indexes that do not bind what rows may be.
package index

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

const (
	// errTooManyChanges is the servers' answer if a table was written to more than can be remembered while an index was made, errDuplicateKey if the index is there.
	errTooManyChanges, errDuplicateKey = 1799, 1061
	// errNoTable is their answer if a table is not there.
	errNoTable = 1146
)

// Conn is a session on a server.
type Conn interface {
	Exec(ctx context.Context, sql string) (wire.OK, error)
	QueryAll(ctx context.Context, sql string) ([]wire.Column, [][]client.Value, error)
}

// breaks finds the ends of a definition's lines, or passes over what is quoted: names may have them too.
var breaks = regexp.MustCompile("(?s)'(?:[^'\\\\]|\\\\.)*'|`[^`]*`|\n")

// linesOf cuts a definition into lines: one for each column, key and constraint.
func linesOf(definition string) (lines []string) {
	from := 0
	for _, at := range breaks.FindAllStringIndex(definition, -1) {
		if definition[at[0]] == '\n' {
			lines, from = append(lines, definition[from:at[0]]), at[1]
		}
	}
	return append(lines, definition[from:])
}

// Without takes those keys out of a table's definition that only make searches faster. A table with foreign keys keeps all of them, and so does one that would lack the key
// that counts its rows up.
func Without(definition string) string {
	lines := linesOf(definition)
	end := slices.IndexFunc(lines, func(l string) bool { return strings.HasPrefix(l, ")") })
	if end < 1 || strings.Contains(definition, "\n  CONSTRAINT ") && strings.Contains(definition, " FOREIGN KEY ") || !counts(lines[1:end]) {
		return definition
	}
	var rest []string
	for _, l := range lines[1:end] {
		if !later(l) {
			rest = append(rest, strings.TrimSuffix(l, ","))
		}
	}
	return lines[0] + "\n" + strings.Join(rest, ",\n") + "\n" + strings.Join(lines[end:], "\n")
}

// unsaid finds the character sets of Unicode in a definition, and whether a collation follows, or passes over what is quoted.
var unsaid = regexp.MustCompile("'(?:[^'\\\\]|\\\\.)*'|`[^`]*`|(?:CHARACTER SET |CHARSET=)(utf8mb4|utf8mb3|utf8|ucs2|utf16|utf32)\\b(?: COLLATE)?")

// Collated names the collation where a definition has a character set of Unicode alone. Servers leave out what is their default, and MySQL 5.7 and MariaDB before the end of 2022 had another
// one for utf8mb4 than those that read it; MariaDB from 11.5 on has another one for each of them.
func Collated(definition string) string {
	return unsaid.ReplaceAllStringFunc(definition, func(found string) string {
		set := unsaid.FindStringSubmatch(found)[1]
		if set == "" || !strings.HasSuffix(found, set) {
			return found
		}
		return found + " COLLATE " + set + "_general_ci"
	})
}

// Unbound takes the constraints out of a table's definition.
func Unbound(definition string) string {
	lines := linesOf(definition)
	end := slices.IndexFunc(lines, func(l string) bool { return strings.HasPrefix(l, ")") })
	if end < 1 {
		return definition
	}
	var rest []string
	for _, l := range lines[1:end] {
		if !strings.HasPrefix(l, "  CONSTRAINT ") {
			rest = append(rest, strings.TrimSuffix(l, ","))
		}
	}
	return lines[0] + "\n" + strings.Join(rest, ",\n") + "\n" + strings.Join(lines[end:], "\n")
}

// Later are the lines of a definition that Without takes out of it.
func Later(definition string) string {
	lines := linesOf(definition)
	return strings.Join(slices.DeleteFunc(lines, func(l string) bool { return !later(l) }), "\n")
}

func later(line string) bool { return strings.HasPrefix(line, "  KEY ") }

// counts says whether a column that counts rows up, if there is one, stands first in a key that stays.
func counts(lines []string) bool {
	for _, l := range lines {
		if !strings.HasPrefix(l, "  `") || !strings.Contains(l, " AUTO_INCREMENT") {
			continue
		}
		name := l[2 : 3+strings.Index(l[3:], "`")+1]
		return slices.ContainsFunc(lines, func(k string) bool {
			return (strings.HasPrefix(k, "  PRIMARY KEY") || strings.HasPrefix(k, "  UNIQUE KEY")) && strings.Contains(k, "("+name)
		})
	}
	return true
}

// Missing are the keys that Without takes out of one definition and that the other does not have either, as ALTER TABLE takes them.
func Missing(want, have string) []string {
	there := linesOf(have)
	for i := range there {
		there[i] = strings.TrimSuffix(there[i], ",")
	}
	var out []string
	for _, l := range linesOf(want) {
		if l = strings.TrimSuffix(l, ","); later(l) && !slices.Contains(there, l) {
			out = append(out, "ADD "+strings.TrimSpace(l))
		}
	}
	return out
}

// Plan says which statements give tables of one server the keys that the same tables of another have.
func Plan(ctx context.Context, from Conn, database string, to Conn, into string, tables []string) ([]string, error) {
	keys := make(map[string]string, len(tables))
	for _, name := range tables {
		want, err := definition(ctx, from, database, name)
		if err != nil {
			return nil, err
		}
		keys[name] = Later(want)
	}
	return PlanFor(ctx, to, into, keys)
}

// PlanFor says which statements give tables of a server the keys that Later has found for them. A table that is gone needs none.
func PlanFor(ctx context.Context, to Conn, into string, keys map[string]string) ([]string, error) {
	var out []string
	for _, name := range slices.Sorted(maps.Keys(keys)) {
		have, err := definition(ctx, to, into, name)
		if code(err) == errNoTable {
			continue
		}
		if err != nil {
			return nil, err
		}
		if list := Missing(keys[name], have); len(list) > 0 {
			out = append(out, "ALTER TABLE "+value.Ident(into)+"."+value.Ident(name)+" "+strings.Join(list, ", "))
		}
	}
	return out, nil
}

// Build runs the statements of a plan, which may take hours; owner is what End finds them by.
func Build(ctx context.Context, owner string, to Conn, plan []string) error {
	for _, alter := range plan {
		err := Run(ctx, owner, to, alter)
		if code(err) == errTooManyChanges {
			err = Run(ctx, owner, to, alter+", LOCK = SHARED")
		}
		if err != nil && code(err) != errDuplicateKey { // somebody who has died was at it
			return fmt.Errorf("make indexes (%.100s): %w", alter, err)
		}
	}
	return nil
}

// Run runs one statement that alters a table, so that End finds it.
func Run(ctx context.Context, owner string, to Conn, alter string) error {
	_, err := to.Exec(ctx, mark(owner)+alter)
	return err
}

func code(err error) uint16 {
	if answer, ok := errors.AsType[*wire.MySQLError](err); ok {
		return answer.Errno
	}
	return 0
}

func definition(ctx context.Context, c Conn, database, name string) (string, error) {
	_, rows, err := c.QueryAll(ctx, "SHOW CREATE TABLE "+value.Ident(database)+"."+value.Ident(name))
	if err != nil {
		return "", fmt.Errorf("read the definition of table %s: %w", name, err)
	}
	return rows[0][1].String(), nil
}

func mark(owner string) string { return "/* " + strings.ReplaceAll(owner, "*/", "") + " */ " }

// End ends what Build does on a server for an owner: a server goes on with it when whoever has asked for it is gone.
func End(ctx context.Context, owner string, c *client.Conn) error {
	fl, _, err := flavor.Detect(c.ServerVersion())
	if err != nil {
		return err
	}
	_, rows, err := c.QueryAll(ctx, "SELECT ID FROM information_schema.PROCESSLIST WHERE LEFT(INFO, "+fmt.Sprint(len(mark(owner)))+") = "+value.String(mark(owner)))
	if err != nil {
		return fmt.Errorf("look for indexes that are being made: %w", err)
	}
	for _, r := range rows {
		var id uint64
		if _, err := fmt.Sscan(r[0].String(), &id); err != nil {
			return fmt.Errorf("the id of a session: %w", err)
		}
		if _, err := c.Exec(ctx, fl.Kill(id)); err != nil && code(err) != errNoSuchThread {
			return fmt.Errorf("end the making of an index: %w", err)
		}
	}
	return nil
}

// errNoSuchThread is the servers' answer to a KILL that came too late.
const errNoSuchThread = 1094
