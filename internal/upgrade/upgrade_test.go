package upgrade

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
)

func codeOf(err error) errcode.Code {
	if err == nil {
		return 0
	}
	return errcode.Force(err).Code()
}

func TestAdmit(t *testing.T) {
	for _, c := range []struct {
		binary  Version
		cluster string
		want    errcode.Code
	}{
		{Version{2, 4}, "2.4", 0},
		{Version{2, 4}, "2.3", 0},
		{Version{2, 10}, "2.9", 0},
		{Version{2, 4}, "", 0},
		{Version{2, 3}, "2.4", errcode.BinaryTooOld},
		{Version{2, 9}, "2.10", errcode.BinaryTooOld},
		{Version{2, 9}, "3.0", errcode.BinaryTooOld},
		{Version{2, 5}, "2.3", errcode.BinaryTooNew},
		{Version{3, 4}, "2.4", errcode.BinaryTooNew},
	} {
		if err := Admit(c.binary, Parse(c.cluster)); codeOf(err) != c.want {
			t.Errorf("binary %v in cluster %q: %v", c.binary, c.cluster, err)
		}
	}
}

func TestRequire(t *testing.T) {
	f := Feature{Name: "flying", Since: Version{2, 4}}
	for _, cluster := range []string{"2.4", "2.5", "3.0"} {
		if err := f.Require(Parse(cluster)); err != nil {
			t.Errorf("cluster %s: %v", cluster, err)
		}
	}
	for _, cluster := range []string{"2.3", "", "newest", "9", "2.4.0", "-1.4", "2.99999"} {
		err := f.Require(Parse(cluster))
		if codeOf(err) != errcode.NotFinalized || !strings.Contains(err.Error(), "pelorus cluster upgrade finalize") {
			t.Errorf("cluster %q: %v", cluster, err)
		}
	}
}

// TestFeaturesAreCurrent fails for a feature that can never be active, or that always is.
func TestFeaturesAreCurrent(t *testing.T) {
	for _, f := range Features() {
		if Own().Before(f.Since) {
			t.Errorf("%s needs %v, but this tree is %v", f.Name, f.Since, Own())
		}
		if !Own().Oldest().Before(f.Since) {
			t.Errorf("%s is active in every cluster that this binary runs in; delete it and its checks", f.Name)
		}
	}
}

func TestFinalize(t *testing.T) {
	for _, c := range []struct {
		name, cluster string
		// The releases of a control node, a gateway and an agent.
		releases  [3]string
		target    string
		finalized bool
		blockers  []string
	}{
		{"no upgrade", "2.3", [3]string{"2.3.0", "2.3.1", "2.3.0"}, "2.3", true, nil},
		{"no upgrade, and a tablet is down", "2.3", [3]string{"2.3.0", "2.3.0", ""}, "2.3", true, nil},
		{"ready", "2.3", [3]string{"2.4.0", "2.4.2", "2.4.0"}, "2.4", false, nil},
		{"an old gateway", "2.3", [3]string{"2.4.0", "2.3.9", "2.4.0"}, "2.4", false,
			[]string{"gateway g runs 2.3.9: restart it with release 2.4"}},
		{"an old control node answers", "2.3", [3]string{"2.3.0", "2.3.0", "2.4.0"}, "2.4", false,
			[]string{"control c runs 2.3.0", "gateway g runs 2.3.0"}},
		{"a tablet is down", "2.3", [3]string{"2.4.0", "2.4.0", ""}, "2.4", false,
			[]string{"agent a has not reported its release (it last registered 2.4.0): start its agent"}},
		{"an unreadable release", "2.3", [3]string{"2.4.0", "next", "2.4.0"}, "2.4", false,
			[]string{"gateway g runs next"}},
		{"a lost record", "", [3]string{"2.3.0", "2.3.0", "2.3.0"}, "2.3", false, nil},
		{"a lost record in a mixed cluster", "", [3]string{"2.4.0", "2.4.0", "2.3.0"}, "2.4", false,
			[]string{"agent a runs 2.3.0"}},
		{"never backward", "2.4", [3]string{"2.3.0", "2.3.0", "2.3.0"}, "2.4", true, nil},
	} {
		s := Assess(Parse(c.cluster), []Process{
			{Kind: Control, Name: "c", Release: c.releases[0]}, {Kind: Gateway, Name: "g", Release: c.releases[1]},
			{Kind: Agent, Name: "a", Release: c.releases[2], LastRelease: "2.4.0"},
		})
		if s.Target.String() != c.target || s.Finalized() != c.finalized {
			t.Errorf("%s: the target is %v, and finalized is %v", c.name, s.Target, s.Finalized())
		}
		lines := strings.Split(fmt.Sprint(s.Check()), "\n  ")[1:]
		if len(lines) != len(c.blockers) {
			t.Errorf("%s: %v", c.name, s.Check())
			continue
		}
		for i, want := range c.blockers {
			if !strings.HasPrefix(lines[i], want) {
				t.Errorf("%s: got %q, want %q", c.name, lines[i], want)
			}
		}
	}
}

func TestPending(t *testing.T) {
	features := []Feature{{"active", Version{2, 3}}, {"next", Version{2, 4}}, {"later", Version{2, 5}}}
	s := Assess(Parse("2.3"), []Process{{Release: "2.4.0"}})
	if got := s.Pending(features); len(got) != 1 || got[0].Name != "next" {
		t.Errorf("got %v", got)
	}
}

func TestRestore(t *testing.T) {
	for _, c := range []struct {
		cluster, archived string
		whole             bool
		want              string
		code              errcode.Code
	}{
		{"2.5", "2.5", true, "2.5", 0},
		{"2.5", "2.4", true, "2.4", 0},
		{"2.5", "", true, "2.4", 0},
		{"2.5", "2.3", true, "", errcode.BinaryTooNew},
		{"2.5", "2.3", false, "2.3", 0},
		{"2.4", "2.5", true, "", errcode.NotFinalized},
		{"2.4", "2.5", false, "", errcode.NotFinalized},
	} {
		got, err := Restore(Version{2, 5}, Parse(c.cluster), Parse(c.archived), c.whole)
		if codeOf(err) != c.code || err == nil && got.String() != c.want {
			t.Errorf("%+v: got %v, %v", c, got, err)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add("2.3.0")
	f.Fuzz(func(t *testing.T, text string) {
		_ = OfRelease(text)
		if v, known := Parse(text).Get(); known && Describe(Parse(v.String())) != v.String() {
			t.Errorf("%q is read as %v, which does not survive a round trip", text, v)
		}
	})
}
