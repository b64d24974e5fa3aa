package userlocks

import (
	"regexp"
	"testing"
)

func FuzzFormatXID(f *testing.F) {
	if got, _ := formatXID([]string{"7", "2", "1", "a'\x00"}); got != "x'6127', x'00', 7" {
		f.Errorf("got %s", got)
	}
	f.Add("1", "1", "x")
	harmless := regexp.MustCompile(`^x'[0-9a-f]*', x'[0-9a-f]*', \d+$`)
	f.Fuzz(func(t *testing.T, format, length, data string) {
		if xid, ok := formatXID([]string{format, length, "0", data}); ok && !harmless.MatchString(xid) {
			t.Errorf("got %q", xid)
		}
	})
}
