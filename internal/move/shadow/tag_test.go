package shadow

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
)

// A stream that skipped a client's TRUNCATE would bring the rows back at the cutover.
func TestIsOwnStatement(t *testing.T) {
	c := Change{SchemaChange: &migrationv1.SchemaChange{Id: new("1a")}}
	for text, want := range map[string]bool{
		c.tag() + "TRUNCATE t":                            true,
		feedComment("ALTER") + c.tag() + "RENAME TABLE":   true,
		" " + c.tag() + "TRUNCATE t":                      false,
		"TRUNCATE t " + c.tag():                           false,
		"ALTER TABLE t COMMENT ' */ " + c.tag() + "'":     false,
		"/* pelorus:change 1b */ ALTER TABLE t ADD a INT": false,
	} {
		if got := c.isOwnStatement(text); got != want {
			t.Errorf("%s is the change's own: %t, want %t", text, got, want)
		}
	}
}
