package cli

import (
	"errors"
	"strings"
	"testing"
)

func TestDeprecatedNames(t *testing.T) {
	const former, current = "PELORUS_GATEWAY_HELD_BYTES", "PELORUS_GATEWAY_BUFFER_BYTES"
	type env = map[string]string
	for _, c := range []struct {
		line       string
		env        env
		flag, want string
		warns      bool
	}{
		{"gateway --held-statements 7", nil, "buffer-statements", "7", true},
		{"gateway --held-bytes=1048576", nil, "buffer-bytes", "1MiB", true},
		{"gateway --wait-primary 7s", nil, "buffer-timeout", "7s", true},
		{"tablet --keep-interval 7s", nil, "reconcile-interval", "7s", true},
		{"tablet start --lose-received zone1-1", nil, "accept-data-loss", "true", true},
		{"movetables create --full-speed k.w", nil, "no-throttle", "true", true},
		{"recovery list --cure set_type", nil, "action", "set_type", true},
		{"tablet", env{"PELORUS_TABLET_KEEP_INTERVAL": "7s"}, "reconcile-interval", "7s", true},
		{"gateway", env{"PELORUS_GATEWAY_WAIT_PRIMARY": "7s"}, "buffer-timeout", "7s", true},
		{"gateway", env{former: "1M"}, "buffer-bytes", "1MiB", true},
		{"gateway", env{former: "1M", current: "2M"}, "buffer-bytes", "2MiB", false},
		{"gateway --buffer-bytes 3M", env{former: "1M"}, "buffer-bytes", "3MiB", false},
		{"gateway --held-bytes 3M", env{current: "2M"}, "buffer-bytes", "3MiB", true},
	} {
		var out, errOut strings.Builder
		root := newRoot()
		root.SetOut(&out)
		root.SetErr(&errOut)
		cmd, rest, err := root.Find(strings.Fields(c.line))
		if err != nil {
			t.Fatal(err)
		}
		lookup := func(name string) (string, bool) { v, ok := c.env[name]; return v, ok }
		if err := errors.Join(cmd.ParseFlags(rest), fromEnvironment(cmd, cmd.Name(), lookup)); err != nil {
			t.Fatalf("%+v: %v", c, err)
		}
		if f := cmd.Flag(c.flag); !f.Changed || f.Value.String() != c.want {
			t.Errorf("%+v: got %s, changed %t", c, f.Value, f.Changed)
		}
		if out.Len() > 0 || strings.Contains(errOut.String(), "is deprecated") != c.warns {
			t.Errorf("%+v: stdout %q, stderr %q", c, &out, &errOut)
		}
		if strings.Contains(cmd.UsageString(), "--"+formerFlagNames[c.flag]) {
			t.Errorf("%s: the help shows the former name", c.line)
		}
	}
}

func TestCommandAliases(t *testing.T) {
	for alias, want := range map[string]string{
		"tablet extra": "errant", "recovery allow": "acknowledge", "orchestrator analyze": "analyse",
	} {
		if cmd, _, err := newRoot().Find(strings.Fields(alias)); err != nil || cmd.Name() != want {
			t.Errorf("%s: got %s, %v; want %s", alias, cmd.Name(), err, want)
		}
	}
}
