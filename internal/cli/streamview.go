package cli

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

const (
	// barWidth is the width of a progress bar in characters.
	barWidth = 24
	// plainStepPercent is the progress between two updates when the output is not a terminal.
	plainStepPercent = 10
)

// streamLines formats one line per stream, plus lines for the tables that the stream is copying and
// the tablet that it reads.
func streamLines(m *reshardv1.Movement, streams []*controlv1.ShardStream) []string {
	longest := 0
	for _, s := range streams {
		longest = max(longest, len(s.GetShard()))
	}
	var out []string
	for _, s := range streams {
		out = append(out, fmt.Sprintf("%-*s  %s", longest, s.GetShard(), formatStream(s)))
		if st := s.GetStatus(); st.GetTable() != "" {
			rows := st.GetTableRows()
			out = append(out, fmt.Sprintf("%*s  %s  %d of about %d in table %s",
				longest, "", progressBar(cappedPercent(rows, st.GetTableTotalRows())), rows,
				max(rows, st.GetTableTotalRows()), st.GetTable()))
		}
		for _, r := range s.GetStatus().GetRecopies().GetList() {
			state := fmt.Sprintf("is being copied again, %s so far", prose.Count(r.GetRows(), "row"))
			if r.GetSuspended() {
				state = "is suspended until it is copied again"
			}
			out = append(out, fmt.Sprintf("%*s  table %s %s: %s", longest, "", r.GetTable(), state, r.GetReason()))
		}
		if origin := formatRowOrigin(m, s); origin != "" {
			out = append(out, fmt.Sprintf("%*s  %s", longest, "", origin))
		}
	}
	return out
}

// formatRowOrigin says which tablet supplies the copied rows of a stream. It returns "" if there is
// nothing to say.
func formatRowOrigin(m *reshardv1.Movement, s *controlv1.ShardStream) string {
	st := s.GetStatus()
	if st == nil || st.Copied == nil {
		return ""
	}
	wantsReplica := len(move.ReplicaTypes(m)) > 0
	recopying := slices.ContainsFunc(st.GetRecopies().GetList(), func(r *tabletv1.TableRecopy) bool {
		return !r.GetSuspended()
	})
	reading := recopying || !st.GetCopied() && !st.GetIndexing()
	switch {
	case st.ReadsFrom == nil && wantsReplica:
		return "the agent of " + s.GetTablet() + " does not report which tablet it reads"
	case !reading && wantsReplica && st.ReplicaRows != nil:
		return "copied " + prose.Count(st.GetReplicaRows(), "row") + " from replicas"
	case !reading || st.GetReadsFrom() == "":
		return ""
	case st.GetReadsFrom() != s.GetTablet():
		return "reading from the replica " + st.GetReadsFrom()
	case st.GetNoReplicaReason() != "":
		return "reading from the primary " + st.GetReadsFrom() + "; no replica is usable: " + st.GetNoReplicaReason()
	}
	return "reading from the primary " + st.GetReadsFrom()
}

// adaptationLines describes how a movement has adapted to its sources, and what it still waits for.
func adaptationLines(m *reshardv1.Movement) (out []string) {
	for _, t := range m.GetTables() {
		switch r := t.GetRecopy(); {
		case r.GetRebuilds():
			out = append(out, "the result is being rebuilt and keeps its last rows until then: "+r.GetReason())
		case r != nil:
			out = append(out, fmt.Sprintf("a new copy of table %s was needed: %s", t.GetName(), r.GetReason()))
		}
	}
	// An import lists its databases with its source.
	if n := len(m.GetDatabases()); n > 0 && m.GetKind() != move.KindImport {
		_, tables := move.CountUserTables(m)
		out = append(out, fmt.Sprintf("also moves %s with %s", prose.Count(n, "other database"),
			prose.Count(tables, "table")))
	}
	if dropped := m.GetDroppedTables(); len(dropped) > 0 {
		out = append(out, "dropped on the source and no longer moved: "+strings.Join(dropped, ", "))
	}
	for _, name := range slices.Sorted(maps.Keys(m.GetObstacles())) {
		out = append(out, fmt.Sprintf("%s cannot be copied yet: %s", move.DescribeID(name), m.GetObstacles()[name]))
	}
	if m.GetReadsRestored() != "" {
		out = append(out,
			"replica reads were routed back to the shards that take writes, because "+m.GetReadsRestored())
	}
	return out
}

// formatStream describes the state of a stream.
func formatStream(s *controlv1.ShardStream) string {
	st := s.GetStatus()
	switch {
	case s.GetCondition().GetState() == workflow.Paused:
		return workflow.Paused
	case s.GetError() != "":
		return "unknown: " + s.GetError()
	case st.GetErrorPermanent():
		return "failed: " + st.GetError()
	case st.GetError() != "":
		return "stalled: " + st.GetError()
	case s.GetCondition().GetState() == workflow.Stalled:
		return "stalled: waiting for " + st.GetWaitsFor()
	case st == nil || st.Copied == nil:
		return "starting"
	case (st.GetCopied() || st.GetIndexing()) && st.GetWaitsFor() != "":
		return "waiting for " + st.GetWaitsFor()
	case st.GetCopied() && st.Lag == nil:
		return fmt.Sprintf("replicating, %s so far", prose.Count(st.GetChanges(), "change"))
	case st.GetCopied():
		return fmt.Sprintf("replicating, lag %s, %s so far", st.GetLag().AsDuration().Round(time.Millisecond),
			prose.Count(st.GetChanges(), "change"))
	case st.GetIndexing():
		return progressBar(100) + fmt.Sprintf("  %s; building indexes on the targets", prose.Count(st.GetRows(), "row"))
	}
	return formatCopyProgress(st)
}

func formatCopyProgress(st *tabletv1.StreamStatus) string {
	total := max(st.GetTotalRows(), st.GetRows())
	out := progressBar(copyPercent(st)) + fmt.Sprintf("  %d of about %s", st.GetRows(), prose.Count(total, "row"))
	if st.Bytes != nil {
		out += " (" + humanize.IBytes(st.GetBytes()) + ")"
	}
	if rate := st.GetRowsPerSecond(); rate >= 1 {
		left := time.Duration(float64(total-st.GetRows()) / rate * float64(time.Second))
		out += fmt.Sprintf(", %.0f/s, about %s left", rate, left.Round(time.Second))
	}
	if st.GetWaitsFor() != "" {
		out += "; waiting for " + st.GetWaitsFor()
	}
	return out
}

// copyPercent returns the progress of a copy. It is capped at 99 because the total row count is an
// estimate.
func copyPercent(st *tabletv1.StreamStatus) int {
	return cappedPercent(st.GetRows(), st.GetTotalRows())
}

func cappedPercent(rows, total uint64) int { return int(min(99, 100*rows/max(1, rows, total))) }

func progressBar(percent int) string {
	full := barWidth * percent / 100
	return fmt.Sprintf("[%s%s] %3d %%", strings.Repeat("#", full), strings.Repeat(".", barWidth-full), percent)
}

// liveView displays changing lines. It redraws them in place on a terminal, and otherwise prints
// them again after each significant change.
type liveView struct {
	w       io.Writer
	drawn   int
	lastKey string
}

// show displays lines. If the output is not a terminal, it prints them only when key has changed.
func (l *liveView) show(lines []string, key string) {
	if !isTerminal(l.w) {
		if key != l.lastKey {
			l.lastKey = key
			fmt.Fprintln(l.w, strings.Join(lines, "\n"))
		}
		return
	}
	columns, _ := terminalSize(l.w)
	var b strings.Builder
	if l.drawn > 0 {
		fmt.Fprintf(&b, "\x1b[%dA", l.drawn)
	}
	for _, line := range lines {
		b.WriteString("\r" + truncateLine(line, columns) + eraseLine + "\n")
	}
	b.WriteString(eraseBelow)
	l.drawn = len(lines)
	_, _ = io.WriteString(l.w, b.String()) // progress output is best effort
}

// streamProgressKey returns a string that changes whenever a stream changes state or advances by
// plainStepPercent.
func streamProgressKey(streams []*controlv1.ShardStream) string {
	var b strings.Builder
	for _, s := range streams {
		st := s.GetStatus()
		fmt.Fprintf(&b, "%s %s %v %v %d %s %s;", s.GetError(), st.GetError(), st.GetCopied(), st.GetIndexing(),
			copyPercent(st)/plainStepPercent, st.GetWaitsFor(), st.GetReadsFrom())
		for _, r := range st.GetRecopies().GetList() {
			fmt.Fprintf(&b, "%s %v;", r.GetTable(), r.GetSuspended())
		}
	}
	return b.String()
}
