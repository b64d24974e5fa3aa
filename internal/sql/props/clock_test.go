package props

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

func TestMaySeeTimePass(t *testing.T) {
	const stamp = "UPDATE t SET at = NOW()"
	for body, want := range map[string]bool{
		stamp:                      false,
		"BEGIN " + stamp + "; END": false,
		"BEGIN DECLARE x INT DEFAULT 1; DECLARE y CHAR(2); " + stamp + "; END":   false,
		"BEGIN DECLARE x INT DEFAULT (1); DELETE FROM t; DELETE FROM u; END":     false,
		"BEGIN DELETE FROM t; " + stamp + "; END":                                true,
		"BEGIN DECLARE x DATETIME DEFAULT CURRENT_TIMESTAMP; DELETE FROM t; END": true,
		"BEGIN DECLARE EXIT HANDLER FOR 1062 " + stamp + "; DELETE FROM t; END":  true,
		"BEGIN DELETE FROM t; SELECT @@session.timestamp; END":                   true,
		"BEGIN DELETE FROM t; SELECT DEFAULT(at) FROM t; END":                    true,
		"WHILE NOW() < '2030-01-01' DO DELETE FROM t LIMIT 1; END WHILE":         true,
	} {
		if got := (Env{}).maySeeTimePass(nil, &catalog.Routine{Body: body}); got != want {
			t.Errorf("%s: got %v, want %v", body, got, want)
		}
	}
}
