package tabledef

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// Conn is a session on a server.
type Conn interface {
	Exec(ctx context.Context, sql string) (wire.OK, error)
	QueryAll(ctx context.Context, sql string) ([]wire.Column, [][]client.Value, error)
}

// lineBreaks matches line breaks and skips quoted text, which can also contain them.
var lineBreaks = regexp.MustCompile("(?s)'(?:[^'\\\\]|\\\\.)*'|`[^`]*`|\n")

// splitLines splits a definition into one line per column, key and constraint.
func splitLines(definition string) (lines []string) {
	from := 0
	for _, at := range lineBreaks.FindAllStringIndex(definition, -1) {
		if definition[at[0]] == '\n' {
			lines, from = append(lines, definition[from:at[0]]), at[1]
		}
	}
	return append(lines, definition[from:])
}

// StripDeferredIndexes removes the non-unique secondary indexes from a table definition. It keeps
// all indexes if the table has foreign keys or its AUTO_INCREMENT column would be left without a
// key. It also keeps them if there is no unique key, because streams then need them to find rows.
func StripDeferredIndexes(definition string) string {
	lines := splitLines(definition)
	end := slices.IndexFunc(lines, func(l string) bool { return strings.HasPrefix(l, ")") })
	if end < 1 || strings.Contains(definition, "\n  CONSTRAINT ") && strings.Contains(definition, " FOREIGN KEY ") ||
		!keepsAutoIncrementKey(lines[1:end]) || !slices.ContainsFunc(lines, isUniqueKey) {
		return definition
	}
	var rest []string
	for _, l := range lines[1:end] {
		if !isDeferrable(l) {
			rest = append(rest, strings.TrimSuffix(l, ","))
		}
	}
	return lines[0] + "\n" + strings.Join(rest, ",\n") + "\n" + strings.Join(lines[end:], "\n")
}

// unicodeCharset matches a Unicode character set and a following COLLATE keyword, and skips quoted
// text.
var unicodeCharset = regexp.MustCompile("'(?:[^'\\\\]|\\\\.)*'|`[^`]*`|(?:CHARACTER SET " +
	"|CHARSET=)(utf8mb4|utf8mb3|utf8|ucs2|utf16|utf32)\\b(?: COLLATE)?")

// WithExplicitCollations adds the collation wherever a definition names only a Unicode character
// set. Older servers omit their default collation, and defaults have changed. MySQL 5.7 and MariaDB
// releases before late 2022 had a different default for utf8mb4 than the servers that read the
// definition. MariaDB 11.5 changed the default for all Unicode character sets.
func WithExplicitCollations(definition string) string {
	return unicodeCharset.ReplaceAllStringFunc(definition, func(found string) string {
		set := unicodeCharset.FindStringSubmatch(found)[1]
		if set == "" || !strings.HasSuffix(found, set) {
			return found
		}
		return found + " COLLATE " + set + "_general_ci"
	})
}

// StripConstraints removes the constraints from a table definition.
func StripConstraints(definition string) string {
	lines := splitLines(definition)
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

// DeferredIndexes returns the lines that StripDeferredIndexes removes from a definition.
func DeferredIndexes(definition string) string {
	lines := splitLines(definition)
	return strings.Join(slices.DeleteFunc(lines, func(l string) bool { return !isDeferrable(l) }), "\n")
}

func isUniqueKey(line string) bool {
	return strings.HasPrefix(line, "  PRIMARY KEY") || strings.HasPrefix(line, "  UNIQUE KEY")
}

func isDeferrable(line string) bool { return strings.HasPrefix(line, "  KEY ") }

// keepsAutoIncrementKey reports whether the AUTO_INCREMENT column, if any, is the first column of a
// primary or unique key.
func keepsAutoIncrementKey(lines []string) bool {
	for _, l := range lines {
		if !strings.HasPrefix(l, "  `") || !strings.Contains(l, " AUTO_INCREMENT") {
			continue
		}
		name := l[2 : 3+strings.Index(l[3:], "`")+1]
		return slices.ContainsFunc(lines, func(k string) bool {
			return isUniqueKey(k) && strings.Contains(k, "("+name)
		})
	}
	return true
}

// MissingIndexes returns ALTER TABLE clauses that add the deferrable indexes of want that have
// lacks.
func MissingIndexes(want, have string) []string {
	existing := splitLines(have)
	for i := range existing {
		existing[i] = strings.TrimSuffix(existing[i], ",")
	}
	var out []string
	for _, l := range splitLines(want) {
		if l = strings.TrimSuffix(l, ","); isDeferrable(l) && !slices.Contains(existing, l) {
			out = append(out, "ADD "+strings.TrimSpace(l))
		}
	}
	return out
}

// PlanIndexesFromSource returns the statements that add the indexes of the source tables to the
// same tables on a target.
func PlanIndexesFromSource(
	ctx context.Context, from Conn, database string, to Conn, targetDB string, tables []string,
) ([]string, error) {
	keys := make(map[string]string, len(tables))
	for _, name := range tables {
		want, err := rawDefinition(ctx, from, database, name)
		if err != nil {
			return nil, err
		}
		keys[name] = DeferredIndexes(want)
	}
	return PlanIndexes(ctx, to, targetDB, keys)
}

// PlanIndexes returns the statements that add missing indexes on a target. keys maps table names to
// results of DeferredIndexes. Tables that no longer exist are skipped.
func PlanIndexes(ctx context.Context, to Conn, targetDB string, keys map[string]string) ([]string, error) {
	var out []string
	for _, name := range slices.Sorted(maps.Keys(keys)) {
		have, err := rawDefinition(ctx, to, targetDB, name)
		if errno.Is(err, errno.NoSuchTable) {
			continue
		}
		if err != nil {
			return nil, err
		}
		if list := MissingIndexes(keys[name], have); len(list) > 0 {
			out = append(out, "ALTER TABLE "+value.Ident(targetDB)+"."+value.Ident(name)+" "+strings.Join(list, ", "))
		}
	}
	return out, nil
}

// BuildIndexes runs the statements of a plan, which can take hours. Kill finds them by owner.
func BuildIndexes(ctx context.Context, owner string, to Conn, plan []string) error {
	for _, alter := range plan {
		err := Exec(ctx, owner, to, alter)
		if errno.Is(err, errno.OnlineLogTooBig) {
			err = Exec(ctx, owner, to, alter+", LOCK = SHARED")
		}
		if err != nil && !errno.Is(err, errno.DuplicateIndex) { // a crashed earlier attempt may have built the index
			return fmt.Errorf("build indexes (%.100s): %w", alter, err)
		}
	}
	return nil
}

// Exec runs a DDL statement, tagged with owner so that Kill can find it.
func Exec(ctx context.Context, owner string, to Conn, alter string) error {
	_, err := to.Exec(ctx, ownerComment(owner)+alter)
	return err
}

func rawDefinition(ctx context.Context, c Conn, database, name string) (string, error) {
	_, rows, err := c.QueryAll(ctx, "SHOW CREATE TABLE "+value.Ident(database)+"."+value.Ident(name))
	if err != nil {
		return "", fmt.Errorf("read the definition of table %s: %w", name, err)
	}
	return rows[0][1].String(), nil
}

func ownerComment(owner string) string { return "/* " + strings.ReplaceAll(owner, "*/", "") + " */ " }

// Kill kills the running statements that are tagged with owner. The server keeps running DDL after
// its client has disconnected.
func Kill(ctx context.Context, owner string, c *client.Conn) error {
	fl, _, err := flavor.Detect(c.ServerVersion())
	if err != nil {
		return err
	}
	_, rows, err := c.QueryAll(ctx, "SELECT ID FROM information_schema.PROCESSLIST WHERE LEFT(INFO, "+
		fmt.Sprint(len(ownerComment(owner)))+") = "+value.String(ownerComment(owner)))
	if err != nil {
		return fmt.Errorf("list running index builds: %w", err)
	}
	for _, r := range rows {
		var id uint64
		if _, err := fmt.Sscan(r[0].String(), &id); err != nil {
			return fmt.Errorf("parse connection ID: %w", err)
		}
		if _, err := c.Exec(ctx, fl.Kill(id)); err != nil && !errno.Is(err, errno.NoSuchThread) {
			return fmt.Errorf("kill index build: %w", err)
		}
	}
	return nil
}
