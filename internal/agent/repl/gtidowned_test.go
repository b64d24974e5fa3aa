package repl

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

func TestWithoutOwners(t *testing.T) {
	const u, v = "64b0ae4c-e63d-11f1-a94e-02fc00000001", "64b0ae4c-e63d-11f1-a94e-02fc00000002"
	for text, want := range map[string]string{
		"":                             "",
		u + ":5#15:4#14":               u + ":5," + u + ":4",
		u + ":5#15#16,\n" + v + ":7#1": u + ":5," + v + ":7",
		u + ":tag:5#15:other:1#2":      u + ":tag:5," + u + ":other:1",
	} {
		if got := withoutOwners(text); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
	if p, err := gtid.Parse(gtid.MySQL, withoutOwners(u+":5#15:4#14")); err != nil || p.String() != u+":4-5" {
		t.Errorf("%v, %v", p, err)
	}
}
