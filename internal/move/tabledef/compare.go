package tabledef

import (
	"context"
	"crypto/sha256"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// incidentalText matches the parts of a definition that can differ between equal tables, and skips
// quoted text. They are the next AUTO_INCREMENT value and a character set that the following
// collation implies, which MySQL prints only if the original statement named either.
var incidentalText = regexp.MustCompile("(?s)" + quotedText + "|" + quotedName +
	`| AUTO_INCREMENT=\d+| CHARACTER SET \w+ COLLATE`)

// Normalized returns the definition of a table without its name and other incidental text, for
// comparisons between servers of the same version. It returns "" if the table does not exist.
func Normalized(ctx context.Context, c Conn, database, table string) (string, error) {
	text, err := rawDefinition(ctx, c, database, table)
	if errno.Is(err, errno.NoSuchTable) {
		return "", nil
	}
	return normalize(text), err
}

func normalize(definition string) string {
	lines := splitLines(definition)
	lines[0] = "CREATE TABLE ("
	return incidentalText.ReplaceAllStringFunc(strings.Join(lines, "\n"), func(found string) string {
		switch {
		case strings.HasPrefix(found, " AUTO_INCREMENT"):
			return ""
		case strings.HasPrefix(found, " CHARACTER SET"):
			return " COLLATE"
		}
		return found
	})
}

// Digest returns a short hash of a result of Normalized.
func Digest(normalized string) string { return fmt.Sprintf("%.12x", sha256.Sum256([]byte(normalized))) }

// Partitioning returns the partition clause of a definition, or "".
func Partitioning(definition string) string {
	lines := splitLines(definition)
	end := slices.IndexFunc(lines, func(l string) bool { return strings.HasPrefix(l, ")") })
	if end < 0 {
		return ""
	}
	return strings.Join(lines[end+1:], "\n")
}
