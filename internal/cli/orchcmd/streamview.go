package orchcmd

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

const (
	// barWidth is how many characters a full bar has.
	barWidth = 24
	// plainStep is how much further a copy must be, in percent, before a line is written where lines can't be drawn anew.
	plainStep = 10
)

// streamLines are the streams of a workflow, one line for each, and one for the table that it copies.
func streamLines(streams []*controlv1.ShardStream) []string {
	longest := 0
	for _, s := range streams {
		longest = max(longest, len(s.GetShard()))
	}
	var out []string
	for _, s := range streams {
		out = append(out, fmt.Sprintf("%-*s  %s", longest, s.GetShard(), streamWords(s)))
		if st := s.GetStatus(); st.GetTable() != "" {
			rows := st.GetTableRows()
			out = append(out, fmt.Sprintf("%*s  %s  %d of about %d in table %s", longest, "", bar(part(rows, st.GetTableTotalRows())), rows, max(rows, st.GetTableTotalRows()), st.GetTable()))
		}
	}
	return out
}

// streamWords says how a stream is.
func streamWords(s *controlv1.ShardStream) string {
	st := s.GetStatus()
	switch {
	case s.GetError() != "":
		return "unknown: " + s.GetError()
	case st.GetError() != "":
		return "stands still: " + st.GetError()
	case st == nil || st.Copied == nil:
		return "begins"
	case st.GetCopied() && st.GetWaitsFor() != "":
		return "waits for " + st.GetWaitsFor()
	case st.GetCopied() && st.Lag == nil:
		return fmt.Sprintf("follows, %d changes so far", st.GetChanges())
	case st.GetCopied():
		return fmt.Sprintf("follows, %s behind, %d changes so far", st.GetLag().AsDuration().Round(time.Millisecond), st.GetChanges())
	case st.GetIndexing():
		return bar(100) + fmt.Sprintf("  %d rows; the targets make their indexes", st.GetRows())
	}
	return copyWords(st)
}

func copyWords(st *tabletv1.StreamStatus) string {
	total := max(st.GetTotalRows(), st.GetRows())
	out := bar(percent(st)) + fmt.Sprintf("  %d of about %d rows", st.GetRows(), total)
	if st.Bytes != nil {
		out += fmt.Sprintf(" (%.1f MB)", float64(st.GetBytes())/1e6)
	}
	if rate := st.GetRowsPerSecond(); rate >= 1 {
		left := time.Duration(float64(total-st.GetRows()) / rate * float64(time.Second))
		out += fmt.Sprintf(", %.0f/s, about %s left", rate, left.Round(time.Second))
	}
	if st.GetWaitsFor() != "" {
		out += "; waits for " + st.GetWaitsFor()
	}
	return out
}

// percent is how much is copied. The number of all rows is an estimate, so it is not 100 before the copy has ended.
func percent(st *tabletv1.StreamStatus) int { return part(st.GetRows(), st.GetTotalRows()) }

func part(rows, total uint64) int { return int(min(99, 100*rows/max(1, rows, total))) }

func bar(percent int) string {
	full := barWidth * percent / 100
	return fmt.Sprintf("[%s%s] %3d %%", strings.Repeat("#", full), strings.Repeat(".", barWidth-full), percent)
}

// live shows lines that change: drawn anew on a terminal, written again elsewhere once there is enough news.
type live struct {
	w     io.Writer
	drawn int
	said  string
}

// show shows lines; news sums up what makes them worth writing again.
func (l *live) show(lines []string, news string) {
	if !isTerminal(l.w) {
		if news != l.said {
			l.said = news
			fmt.Fprintln(l.w, strings.Join(lines, "\n"))
		}
		return
	}
	columns, _ := size(l.w)
	var b strings.Builder
	if l.drawn > 0 {
		fmt.Fprintf(&b, "\x1b[%dA", l.drawn)
	}
	for _, line := range lines {
		b.WriteString("\r" + cut(line, columns) + eraseLine + "\n")
	}
	b.WriteString(eraseUp)
	l.drawn = len(lines)
	_, _ = io.WriteString(l.w, b.String()) // whoever does not see it any more misses nothing
}

// streamNews sums streams up: what stage each is in, and how far, in steps.
func streamNews(streams []*controlv1.ShardStream) string {
	var b strings.Builder
	for _, s := range streams {
		st := s.GetStatus()
		fmt.Fprintf(&b, "%s %s %v %v %d %s;", s.GetError(), st.GetError(), st.GetCopied(), st.GetIndexing(), percent(st)/plainStep, st.GetWaitsFor())
	}
	return b.String()
}
