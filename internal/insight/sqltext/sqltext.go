// Package sqltext prepares a statement from a process list for display. Such a text may end
// anywhere, and its sql_mode and character set are unknown.
package sqltext

import (
	"regexp"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

const maxBytes = 1024

// mayHaveSecret matches account and replication statements, and the calls of the commit protocol,
// whose arguments are proofs.
var mayHaveSecret = regexp.MustCompile(`(?i)IDENTIFIED|PASSWORD|_pelorus`)

// Display returns about the first 1,024 bytes of a statement as valid UTF-8. It removes literals
// and comments, unless literals is true and the statement cannot contain a password.
func Display(text string, literals bool) string {
	text = text[:min(len(text), maxBytes)]
	if text == "" || literals && !mayHaveSecret.MatchString(text) {
		return strings.ToValidUTF8(text, "?")
	}
	// Whether a backslash escapes a quote depends on the session. A wrong guess would turn the
	// following strings into names, which are shown.
	certain, _, _ := strings.Cut(text, `\`)
	// A text that ends within a string, a quoted name or a comment cannot be tokenized.
	const maxAttempts = 8
	for range maxAttempts {
		if n, ok := parse.Normalize([]byte(certain), parse.Mode{}); ok {
			if len(certain) < len(text) {
				return n.Text + " ..."
			}
			return n.Text
		}
		certain = certain[:max(0, strings.LastIndexAny(certain, "'\"`/"))]
	}
	return rowdata.Hidden
}
