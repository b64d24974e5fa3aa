package cli

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/security/access"
)

func TestTokenLifetime(t *testing.T) {
	const day = 24 * time.Hour
	for flag, want := range map[string]time.Duration{
		"--role=admin": 90 * day, "--valid-for=7d": 7 * day, "--valid-for=48h": 2 * day, "--valid-for=forever": 0,
	} {
		path := filepath.Join(t.TempDir(), "access.yaml")
		code, out, errOut := run(t, "", "security", "token", "create", "ann", "--access-file", path, flag)
		file, err := access.LoadFile(path)
		if code != 0 || err != nil || len(strings.Fields(out)) != 1 {
			t.Fatalf("%s: exit code %d, %v, output %q, %q", flag, code, err, out, errOut)
		}
		token := file.Tokens[0]
		if want == 0 {
			if !token.Expires.IsZero() {
				t.Errorf("%s: the token expires at %v", flag, token.Expires)
			}
			continue
		}
		lifetime := token.Expires.Sub(token.Created).Round(day)
		if lifetime != want || !strings.Contains(errOut, token.Expires.Format(time.RFC3339)) {
			t.Errorf("%s: the lifetime is %v, and the message %q", flag, lifetime, errOut)
		}
	}
	path := filepath.Join(t.TempDir(), "access.yaml")
	code, _, _ := run(t, "", "security", "token", "create", "ann", "--access-file", path, "--valid-for=0")
	if code == 0 {
		t.Error("a lifetime of 0 was accepted")
	}
}
