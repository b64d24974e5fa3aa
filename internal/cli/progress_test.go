package cli

import (
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

func TestProgressInALog(t *testing.T) {
	for duration, want := range map[time.Duration][2]int{
		9 * time.Second: {0, 0}, time.Minute: {6, 6}, 24 * time.Hour: {288, 350},
	} {
		testenv.Bubble(t, func(t *testing.T) {
			var log strings.Builder
			line := (&app{Err: &log}).startProgress()
			for range duration / time.Second {
				must(t, retry.Sleep(t.Context(), time.Second))
				line.update(time.Now().String(), "")
			}
			line.end()
			if n := strings.Count(log.String(), "\n"); n < want[0] || n > want[1] ||
				strings.Contains(log.String(), "\r") {
				t.Errorf("%v gave %d lines, want %v:\n%.200q", duration, n, want, log.String())
			}
		})
	}
}

func TestProgressOnATerminal(t *testing.T) {
	var screen strings.Builder
	line := (&app{Err: &screen}).startProgress()
	line.redraws = true
	line.update("1", "")
	line.update("2", "full\x1b")
	line.update("3", "full\x1b")
	line.end()
	if got := strings.ReplaceAll(screen.String(), "\r"+eraseLine, "|"); got != "|1|2; full?\n|3; full?|" {
		t.Errorf("got %q", got)
	}
}

func TestRateMeter(t *testing.T) {
	var m rateMeter
	for _, c := range []struct {
		second  int64
		counter string
		done    uint64
		want    string
	}{
		{0, "a", 100, "11% of about 900 rows"},
		{10, "a", 200, "22% of about 900 rows, 10/s, 1m10s left"},
		{60, "a", 300, "33% of about 900 rows, 2/s, 5m0s left"}, // the fast start no longer counts
		{61, "a", 0, "0% of about 900 rows"},
		{62, "b", 450, "50% of about 900 rows"},
		{63, "b", 950, "99% of about 950 rows, 500/s"},
	} {
		if got := m.read(time.Unix(c.second, 0), c.counter, c.done, 900).String(); got != c.want {
			t.Errorf("at %d s: %q, want %q", c.second, got, c.want)
		}
	}
}

func TestSummarizeStreams(t *testing.T) {
	copying := func(rate float64) *controlv1.ShardStream {
		return &controlv1.ShardStream{Status: &tabletv1.StreamStatus{
			Copied: new(false), Rows: new(uint64(100)), TotalRows: new(uint64(400)), RowsPerSecond: &rate,
		}}
	}
	for want, other := range map[string]*controlv1.ShardStream{
		"copying, 25% of about 800 rows, 110/s, 30s left|": copying(10),
		"copying, 25% of about 800 rows, 100/s|":           copying(0),
		"copying, 100 rows, 100/s|80-: unknown: down":      {Shard: new("80-"), Error: new("down")},
	} {
		if text, problem := summarizeStreams([]*controlv1.ShardStream{copying(100), other}); text+"|"+problem != want {
			t.Errorf("got %q and %q, want %q", text, problem, want)
		}
	}
}
