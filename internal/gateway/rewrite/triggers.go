package rewrite

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// originalBody returns an expression for information_schema.TRIGGERS.ACTION_STATEMENT without the
// wrapper of an inert trigger. ok is false for any other column.
func (w *rewriter) originalBody(x *parse.ColumnRef) (_ string, ok bool) {
	isBody := w.queriesTriggers && !w.v.KeepsInertBodies && strings.EqualFold(x.Name.Name, "ACTION_STATEMENT")
	// Only a spread database has inert triggers, as it has index tables.
	if !isBody || w.v.HasIndexTables == nil || !w.v.HasIndexTables() {
		return "", false
	}
	without := func(text, part string) string {
		return fmt.Sprintf("INSERT(%[1]s, LOCATE(%[2]s, %[1]s), %[3]d, '')", text, quoted(part), len(part))
	}
	// A server keeps the comments around a body, so the suffix is searched from the end.
	suffix := []byte(catalog.InertSuffix)
	slices.Reverse(suffix)
	body := string(x.Text(w.sql))
	original := without("REVERSE("+without(body, catalog.InertPrefix)+")", string(suffix))
	return fmt.Sprintf("IF(LOCATE(%s, %s) > 0, REVERSE(%s), %[2]s)", quoted(catalog.InertPrefix), body, original), true
}

// quoted returns a literal that is right in every sql_mode, for a text without backslashes.
func quoted(text string) string { return "'" + strings.ReplaceAll(text, "'", "''") + "'" }
