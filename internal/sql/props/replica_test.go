package props

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

func TestNeedsPrimary(t *testing.T) {
	for want, bodies := range map[bool][]string{
		false: {"RETURN REPLACE(@a, 'update', '')", "RETURN (SELECT t.share FROM t)"},
		true: {
			"", "BEGIN REPLACE t VALUES (1); RETURN 1; END", "BEGIN CALL p(); RETURN 1; END", "RETURN other.f()",
			"RETURN (SELECT a FROM t FOR UPDATE)", "RETURN (SELECT a FROM t LOCK IN SHARE MODE)", "RETURN nextval(s)",
			"RETURN NEXT VALUE FOR s", "RETURN IS_FREE_LOCK('a')", "RETURN (SELECT 1 FROM `sys`.session)",
		},
	} {
		for _, body := range bodies {
			var f finder
			f.addRoutine(nil, &catalog.Routine{Body: body})
			if f.needsPrimary() != want {
				t.Errorf("%q: want %t", body, want)
			}
		}
	}
}
