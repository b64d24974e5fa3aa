package workflow

import (
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
)

// Limits of a large record, which a workflow on many shards needs. See IsLarge.
const (
	// MaxFacts limits the number of facts, and MaxFactBytes the total size of their names and
	// values.
	MaxFacts     = 32 << 10
	MaxFactBytes = 8 << 20
	// MaxReservations leaves room for the record and the lock comparisons in one topology
	// transaction.
	MaxReservations = 4000
	// MaxCompressedBytes limits the facts and reservations after compression. The journal checks
	// it.
	MaxCompressedBytes = PlainFactBytes + PlainReservations*maxReservationBytes
)

// Record size limits. Their sum, maxTotal, stays below the topology's limit of 1 MiB per record.
const (
	// MaxSteps is the maximum number of steps in an operation.
	MaxSteps = 64
	// MaxParts is the number of per-target results kept for a step. Failures take priority.
	MaxParts = 12
	// MaxTries bounds Step.Tries.
	MaxTries = 1000
	// plainFacts, PlainFactBytes and PlainReservations are the limits of a record that is not
	// large. They leave room for four GTID sets of over 100 KB.
	plainFacts          = 256
	PlainFactBytes      = 480 << 10
	PlainReservations   = 80
	maxReservationBytes = 256
	// maxSpecBytes limits a spec. maxArgsBytes limits the arguments of an operation or a cancel.
	maxSpecBytes     = 64 << 10
	maxArgsBytes     = 15 << 10
	maxHistory       = 16
	maxEvidenceBytes = 64 << 10
	// maxFinalFactBytes is the size of the largest fact that a finished workflow keeps.
	maxFinalFactBytes = 1 << 10

	maxName  = 64
	maxText  = 256
	maxError = 512
	// Size of the reason for an interruption, which only one step has.
	maxInterruption = 256
	// Size of the codes, the server error number and the SQLSTATE of an error.
	maxDetail = 32
	// Size of a per-target result: target, detail and error, plus about 40 bytes of tags and
	// duration.
	maxPart = maxName + maxText/2 + maxError/4 + 40
	// Size of a step: its strings and per-target results, plus about 100 bytes of tags, counters
	// and times.
	maxStep = maxName + 2*maxText + maxError + maxDetail + MaxParts*maxPart + 100
	// Size of a history entry: its strings, plus about 40 bytes of tags and times.
	maxEnded = 2*maxName + maxError + maxDetail + 40
	// Size of the fields that occur once: IDs, names, title and the operation's strings.
	maxRest = 8 << 10

	maxTotal = MaxSteps*maxStep + PlainFactBytes + PlainReservations*(maxReservationBytes+4) + maxSpecBytes +
		2*maxArgsBytes +
		maxHistory*maxEnded + maxEvidenceBytes + maxInterruption + maxRest
)

// Compile-time assertion that the total does not exceed 1 MiB.
const _ uint = 1<<20 - maxTotal

// clip shortens s to at most n bytes.
func clip(s string, n int) string { return prose.Clip(printable(s), n) }

// clipError shortens the text of an error to one line of at most n bytes. It keeps the end, where a
// wrapped error and a tool's output have the cause.
func clipError(s string, n int) string { return prose.ClipMiddle(printable(prose.OneLine(s)), n) }

// printable replaces control characters, which could garble a terminal, with spaces.
func printable(s string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r == utf8.RuneError {
			return ' '
		}
		return r
	}, s)
}

// checkRecord returns an error if the record exceeds a limit.
func checkRecord(w *workflowv1.Workflow) error {
	for _, m := range []struct {
		what        string
		size, limit int
	}{
		{"the kind", len(w.GetKind()), maxName},
		{"the spec", proto.Size(w.GetSpec()), maxSpecBytes},
		{"the evidence", proto.Size(w.GetEvidence()), maxEvidenceBytes},
		{"the arguments of " + w.GetOperation().GetName(), proto.Size(w.GetOperation().GetArgs()), maxArgsBytes},
		{"the arguments of the cancel", proto.Size(w.GetCancelling().GetArgs()), maxArgsBytes},
	} {
		if m.size > m.limit {
			return invalidf("workflow %s: %s takes %d bytes, the limit is %d", w.GetId(), m.what, m.size, m.limit)
		}
	}
	if w.GetKind() == "" {
		return invalidf("workflow %s has no kind", w.GetId())
	}
	if len(w.GetReservations()) > MaxReservations {
		return invalidf("workflow %s has %d reservations, the limit is %d", w.GetId(), len(w.GetReservations()),
			MaxReservations)
	}
	for _, c := range w.GetReservations() {
		if c == "" || len(c) > maxReservationBytes || !utf8.ValidString(c) {
			return invalidf("workflow %s: reservation %.40q has %d bytes, must have 1 to %d",
				w.GetId(), c, len(c), maxReservationBytes)
		}
	}
	return checkFacts(w.GetFacts())
}

// IsLarge reports whether a record has so many facts or reservations that it may fit into the
// topology only after compression.
func IsLarge(w *workflowv1.Workflow) bool {
	facts := Facts(w.GetFacts())
	size := facts.Size() + proto.Size(&workflowv1.Workflow{Claims: w.GetClaims()})
	return len(w.GetReservations()) > PlainReservations || len(facts) > plainFacts || size > PlainFactBytes
}

// truncateEvidence returns a copy of e that fits the size limit, so that large evidence never makes
// a recovery fail. It drops the last entries and records how many.
func truncateEvidence(e *workflowv1.Evidence) *workflowv1.Evidence {
	if e == nil {
		return nil
	}
	e = proto.Clone(e).(*workflowv1.Evidence)
	fields := []*string{e.Problem, e.Scope, e.Decision}
	for _, o := range e.GetObservations() {
		fields = append(fields, o.Fact, o.Value, o.Source)
	}
	for _, a := range e.GetAlternatives() {
		fields = append(fields, a.What, a.WhyNot)
	}
	for i := range e.GetUnknown() {
		fields = append(fields, &e.Unknown[i])
	}
	for _, f := range fields {
		if f != nil {
			*f = clip(*f, maxText)
		}
	}
	// Unknowns and alternatives may use at most half of the space.
	const half, room = maxEvidenceBytes / 2, 100
	all := len(e.Observations) + len(e.Unknown) + len(e.Alternatives)
	for len(e.Alternatives) > 0 &&
		proto.Size(&workflowv1.Evidence{Unknown: e.Unknown, Alternatives: e.Alternatives}) > half {
		e.Alternatives = e.Alternatives[:len(e.Alternatives)*3/4]
	}
	for len(e.Unknown) > 0 && proto.Size(&workflowv1.Evidence{Unknown: e.Unknown}) > half {
		e.Unknown = e.Unknown[:len(e.Unknown)*3/4]
	}
	for len(e.Observations) > 0 && proto.Size(e) > maxEvidenceBytes-room {
		e.Observations = e.Observations[:len(e.Observations)*3/4]
	}
	if left := all - len(e.Observations) - len(e.Unknown) - len(e.Alternatives); left > 0 {
		e.Unknown = append(e.Unknown, fmt.Sprintf("%d %s omitted because of the size limit", left,
			prose.Pick(left, "entry", "entries")))
	}
	return e
}

// truncateParts shortens per-target results. If there are too many, it keeps the failures first and
// then the warnings.
func truncateParts(in []*workflowv1.Part) []*workflowv1.Part {
	var all, failed, warnings, others []*workflowv1.Part
	for _, p := range in {
		q := &workflowv1.Part{Target: new(clip(p.GetTarget(), maxName)), Took: p.GetTook()}
		room := maxText / 2
		switch {
		case p.Error != nil:
			q.Error = new(clipError(p.GetError(), maxError/4))
			failed = append(failed, q)
		case p.GetTarget() == WarningTarget:
			room += maxError / 4 // it has no error
			warnings = append(warnings, q)
		default:
			others = append(others, q)
		}
		if p.GetDetail() != "" {
			q.Detail = new(clip(p.GetDetail(), room))
		}
		all = append(all, q)
	}
	if len(all) <= MaxParts {
		return all
	}
	return slices.Concat(failed, warnings, others)[:MaxParts]
}
