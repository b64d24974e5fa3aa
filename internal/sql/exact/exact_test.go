package exact

import (
	"regexp"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// FuzzAppendLiteral checks that no value from a server can escape from its literal. The gateway's
// tests check the round trip on real servers.
func FuzzAppendLiteral(f *testing.F) {
	for _, seed := range []string{
		"1.5", "[19.90, 1e-7]", "1\x00", "'); DROP", `{};"'"`, `{"2": "DECIMAL", "4": "DATE"};[1.50, {"'": "2020-01-01"}]`,
	} {
		f.Add([]byte(seed))
	}
	safe := regexp.MustCompile(`^([\w(), .:+-]|'[0-9a-f .:+-]*')*$`)
	f.Fuzz(func(t *testing.T, v []byte) {
		if encoded, err := FromJSONText(v); err == nil {
			document := catalog.ParseType("json", "")
			if out, err := AppendLiteral(nil, encoded, &document); err == nil && !safe.Match(out) {
				t.Errorf("the JSON text %q became %s", v, out)
			}
		}
		for _, name := range []string{"int", "double", "timestamp(6)", "date", "json", "blob", "enum('a')"} {
			typ := catalog.ParseType(name, "")
			if out, err := AppendLiteral(nil, v, &typ); err == nil && !safe.Match(out) {
				t.Errorf("%s %q became %s", name, v, out)
			}
		}
	})
}
