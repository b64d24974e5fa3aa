package blame

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

func minute(n int) time.Time { return time.Unix(int64(n)*60, 0) }

// crash returns a loss at minute n, of a statement that was sent age seconds earlier.
func crash(n, age int) Loss {
	sent := minute(n).Add(-time.Duration(age) * time.Second)
	return Loss{Server: fmt.Sprint("s", n%2), Opened: sent, Sent: sent, Lost: minute(n)}
}

// history parses crashes that are a minute apart and separated by "|". A statement is written as
// user, digest and values, and then flags: familiar, resent, old, or never succeeded again.
func history(text string) (strikes []Strike) {
	for n, running := range strings.Split(text, "|") {
		for word := range strings.FieldsSeq(running) {
			flags := word[3:]
			s := Strike{
				ID: fmt.Sprint(n, word), Subject: Subject{User: word[:1], Digest: uint64(word[1] - '0')},
				Values: uint64(word[2] - '0'), Loss: crash(n, 1+20*strings.Count(flags, "o")),
				Familiar: strings.Contains(flags, "f"), Resent: strings.Contains(flags, "r"),
			}
			if s.Familiar && !strings.Contains(flags, "n") {
				s.Succeeded = s.Sent
			}
			strikes = append(strikes, s)
		}
	}
	return strikes
}

func describe(blocks []Block) string {
	var words []string
	for _, b := range blocks {
		words = append(words, fmt.Sprintf("%s%d%d", b.User, b.Digest, b.Values))
	}
	slices.Sort(words)
	return strings.Join(words, " ")
}

func TestBlocks(t *testing.T) {
	rng := testenv.Rand(t)
	for _, tt := range []struct{ name, history, want string }{
		{"one crash", "a11 a12", ""},
		{"a new digest twice", "a11 | a12", "a10"},
		{"two users once", "a11 | b11", ""},
		{"long apart", "a11" + strings.Repeat("|", 31) + "a11", ""},
		{"writers at failovers", "a11f a12f | a13f a14f | a15f | a16f | a17f", ""},
		{"equal values by chance", "a11f a12f | a11f a13f", ""},
		{"too often for chance", "a11f a12f | a11f a13f | a11f", "a11"},
		{"one bad value", "a11f a12f | a11fr", "a11"},
		{"retried on a new gateway", "a11f | a11", "a11"},
		{"many bad values", "a11f | a11fr | a12f | a12fr | a13f | a13fr", "a10"},
		{"only bad values", "a11fn | a12fn | a13fn", "a10"},
		{"a familiar bystander", "a11o b21f | a11o b21fr", "a10"},
		{"a slow bystander", "a11 b21o | a11 b21o", "a10"},
		{"a wrong choice is corrected", "a11 b21o | a11 b21o | b21o", "b20"},
		{"two culprits", "a11 b21o | a11 b21o | b21o | a11", "a10 b20"},
		{"another tenant varies its digest", "a11 b21o | a31 b21o", ""},
		{"that excuse ends", "a11 b21f | a31 b21f | a41 b21f | a51 b21f", "b21"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			strikes, now := history(tt.history), minute(strings.Count(tt.history, "|"))
			rng.Shuffle(len(strikes), func(i, j int) { strikes[i], strikes[j] = strikes[j], strikes[i] })
			blocks := Blocks(strikes, now)
			if got := describe(blocks); got != tt.want {
				t.Fatalf("blocked %q, want %q", got, tt.want)
			}
			if left := Blocks(strikes, now.Add(BlockTime)); left != nil {
				t.Errorf("%s has not expired", describe(left))
			}
			without := func(ids []string) string {
				isDeleted := func(s Strike) bool { return slices.Contains(ids, s.ID) }
				return describe(Blocks(slices.DeleteFunc(slices.Clone(strikes), isDeleted), now))
			}
			if got := without(Excess(strikes, blocks, len(evidence(blocks)))); got != tt.want {
				t.Errorf("blocked %q without the excess", got)
			}
			if blocks == nil {
				return
			}
			if got := without(Lift(strikes, blocks[0].Name(), now)); got != describe(blocks[1:]) {
				t.Errorf("blocked %q after lifting %s", got, describe(blocks[:1]))
			}
		})
	}
}

func TestMayResend(t *testing.T) {
	first, second := crash(0, 1), crash(1, 1)
	sameHost, noticedLate := first, crash(2, 1)
	sameHost.Server = "other"
	noticedLate.Opened = first.Opened
	for name, tt := range map[string]struct {
		History
		want bool
	}{
		"no failure":      {History{}, true},
		"new":             {History{Crashes: []Loss{first}}, false},
		"familiar":        {History{Familiar: true, Crashes: []Loss{first}}, true},
		"familiar, twice": {History{Familiar: true, Crashes: []Loss{first, second}}, false},
		"one host":        {History{Familiar: true, Crashes: []Loss{first, sameHost}}, true},
		"noticed late":    {History{Familiar: true, Crashes: []Loss{first, noticedLate}}, true},
		"silent":          {History{Silences: []Loss{first}}, true},
		"silent, twice":   {History{Silences: []Loss{first, second}}, false},
	} {
		if got := tt.MayResend(); got != tt.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
