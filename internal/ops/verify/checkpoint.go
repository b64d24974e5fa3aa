package verify

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// Keys of the workflow facts that a verification records.
const (
	// FactRows counts row comparisons. A row counts each time it is compared.
	FactRows = "rows"
	// FactWrong counts the rows that differ or are misplaced. FactUnverified counts those that
	// changed too fast to be compared.
	FactWrong, FactUnverified = "wrong_rows", "unverified_rows"
	// FactSkipped counts the tablets and tables that could not be compared.
	FactSkipped = "not_compared"
	// FactRepaired counts the entries that were added to global indexes. FactOrphans estimates the
	// entries that no row needs, which do no harm.
	FactRepaired, FactOrphans = "repaired_entries", "orphaned_entries"

	// FactRounds counts the completed rounds of a continuous verification.
	FactRounds = "rounds"

	// These keys are used only to resume. They hold the current unit, its cursor, the first
	// findings and the reasons for skipped work.
	factUnit, factCursor, factFindings, factReasons = "unit", "cursor", "findings", "reasons"
	// factPrimary and factBefore hold the primary and the counts at the start of the current shard.
	factPrimary, factBefore = "primary", "before"
)

// errTablesChanged indicates that a table may have been given a name that the scan has already
// passed.
var errTablesChanged = errors.New("tables were created, renamed or dropped during the verification, so a table with " +
	"a new name may have been skipped")

// finding is a row that differs or is misplaced.
type finding struct{ table, row, tablet string }

const separator = "\t"

func (f finding) String() string {
	return f.table + separator + f.row + separator + f.tablet
}

// factStore is the part of run.Work that a checkpoint needs.
type factStore interface {
	Facts() workflow.Facts
	Set(name string, v *workflowv1.Value) error
	Save(ctx context.Context) error
	Explain(e *workflowv1.Evidence)
	Seal(text rowdata.Text) string
	SealCheckpoint(data []byte) []byte
	OpenCheckpoint(data []byte) ([]byte, bool)
}

// checkpoint is the progress of a verification, as stored in the workflow. The work is divided into
// units, each of one table on one tablet.
type checkpoint struct {
	work              factStore
	unit              string
	primary           string
	beforeShard       counts
	cursor            unitCursor
	rows              int64
	wrong, unverified int64
	// findings holds encoded findings, and skipped the reasons for skipped work.
	findings, skipped []string
	saved             time.Time
	// skips counts the calls to skip in this attempt, including those that are not listed.
	skips int
}

// unitCursor is the progress within the current unit.
type unitCursor struct {
	// After is the key of the last processed row. KeyDigest is the move.Table.KeyDigest for which
	// it is valid.
	After     move.Key `json:"after,omitempty"`
	KeyDigest uint64   `json:"key_digest"`
	// Before holds the counts at the start of the unit.
	Before counts `json:"before"`
	// Tables is the result of tablesDigest, or "" if that is unknown.
	Tables string `json:"tables"`
	// Restarts counts how often the shard has been restarted.
	Restarts int `json:"restarts,omitempty"`
}

// counts holds the numbers of compared, wrong and unverified rows, of findings and of skip reasons.
type counts [5]int64

func (c *checkpoint) counts() counts {
	return counts{c.rows, c.wrong, c.unverified, int64(len(c.findings)), int64(len(c.skipped))}
}

// restoreCounts discards the results recorded since saved was taken.
func (c *checkpoint) restoreCounts(saved counts) {
	c.rows = saved[0]
	c.wrong = saved[1]
	c.unverified = saved[2]
	c.findings = c.findings[:saved[3]]
	c.skipped = c.skipped[:saved[4]]
}

// maxRestartsForTables limits the restarts of a shard whose set of tables has changed. Otherwise a
// verification might never finish where tables are created and dropped constantly.
const maxRestartsForTables = 3

// beginShard starts or resumes a shard. It restarts the shard if the primary has changed, because
// the former primary has not been compared as a replica. It also restarts it if the set of tables
// has changed, because a table may now have a name that the scan has passed.
func (c *checkpoint) beginShard(shard, alias, tables string) {
	key := shard + " " + alias
	restartsForTables := c.cursor.Tables != tables && c.cursor.Restarts < maxRestartsForTables
	switch {
	case c.primary == key && c.cursor.Tables != "" && !restartsForTables:
		if c.cursor.Tables != tables {
			c.skip(shard, errTablesChanged)
		}
		c.cursor.Tables = tables
		return
	case strings.HasPrefix(c.primary, shard+" "):
		c.restoreCounts(c.beforeShard)
		c.unit, c.cursor = shard, unitCursor{Restarts: c.cursor.Restarts + 1}
	case c.passed(shard):
		return // already finished
	default:
		c.cursor.Restarts = 0
	}
	c.primary, c.beforeShard, c.cursor.Tables = key, c.counts(), tables
}

// loadCheckpoint loads the progress of earlier attempts.
func loadCheckpoint(w factStore) *checkpoint {
	f := w.Facts()
	c := &checkpoint{work: w, saved: time.Now()}
	var begun bool
	if c.unit, begun = f.Text(factUnit); !begun { // any counts belong to the previous round
		return c
	}
	c.primary, _ = f.Text(factPrimary)
	if before, ok := f.Data(factBefore); ok {
		_ = json.Unmarshal(before, &c.beforeShard) // written by this package
	}
	if sealed, ok := f.Data(factCursor); ok {
		cursor, opened := w.OpenCheckpoint(sealed)
		if !opened || json.Unmarshal(cursor, &c.cursor) != nil {
			c.cursor = unitCursor{} // restart the shard
		}
	}
	c.rows, _ = f.Number(FactRows)
	c.wrong, _ = f.Number(FactWrong)
	c.unverified, _ = f.Number(FactUnverified)
	c.findings, _ = f.Texts(factFindings)
	c.skipped, _ = f.Texts(factReasons)
	return c
}

// beginUnit reports whether a unit still needs to be processed, and after which key. Units must be
// processed in name order. A unit is restarted if its table's key has changed.
func (c *checkpoint) beginUnit(unit string, keyDigest uint64) (after move.Key, todo bool) {
	switch {
	case c.passed(unit):
		return nil, false
	case unit == c.unit && keyDigest == c.cursor.KeyDigest:
		return c.cursor.After, true
	case unit == c.unit && c.cursor.After != nil:
		reasons := c.skipped // not specific to the unit
		c.restoreCounts(c.cursor.Before)
		c.skipped = reasons
	}
	c.unit = unit
	c.cursor.After, c.cursor.KeyDigest, c.cursor.Before = nil, keyDigest, c.counts()
	return nil, true
}

// passed reports whether the verification is already past unit.
func (c *checkpoint) passed(unit string) bool { return unit < c.unit }

// record adds the results for a chunk that ends at after.
func (c *checkpoint) record(ctx context.Context, after move.Key, rows, unverified uint64, wrong []finding) error {
	c.cursor.After = after
	if after == nil { // the unit is finished
		c.unit += "\x00"
	}
	c.rows += int64(rows)
	c.unverified += int64(unverified)
	c.wrong += int64(len(wrong))
	for _, f := range wrong[:min(max(0, maxListedFindings-len(c.findings)), len(wrong))] {
		c.findings = append(c.findings, f.String())
	}
	if time.Since(c.saved) < checkpointInterval {
		return nil
	}
	return c.save(ctx)
}

// skip records why something could not be compared.
func (c *checkpoint) skip(scope string, cause error) {
	c.skips++
	line := fmt.Sprintf("%s: %v", scope, cause)
	if len(c.skipped) < maxListedFindings && !slices.Contains(c.skipped, prose.Clip(line, 200)) {
		c.skipped = append(c.skipped, prose.Clip(line, 200))
	}
}

func (c *checkpoint) setFacts() error {
	before, err := json.Marshal(c.beforeShard)
	if err != nil {
		return err
	}
	cursor, err := json.Marshal(c.cursor) // stored as data, because keys may not be valid UTF-8
	if err != nil {
		return err
	}
	cursor = c.work.SealCheckpoint(cursor)
	for name, v := range map[string]*workflowv1.Value{
		factPrimary: workflow.Text(c.primary), factBefore: workflow.Data(before),
		FactSkipped: workflow.Number(int64(len(c.skipped))),
		factUnit:    workflow.Text(c.unit), factCursor: workflow.Data(cursor), FactRows: workflow.Number(c.rows),
		FactWrong:      workflow.Number(c.wrong),
		FactUnverified: workflow.Number(c.unverified), factFindings: workflow.Texts(c.findings),
		factReasons: workflow.Texts(c.skipped),
	} {
		if err := c.work.Set(name, v); err != nil {
			return err
		}
	}
	return nil
}

// save persists the checkpoint so that another control node can resume from it.
func (c *checkpoint) save(ctx context.Context) error {
	c.saved = time.Now()
	if err := c.setFacts(); err != nil {
		return err
	}
	return c.work.Save(ctx)
}

// finish stores the result and clears the resume state.
func (c *checkpoint) finish(scope string) error {
	if err := c.setFacts(); err != nil {
		return err
	}
	for _, name := range []string{factUnit, factCursor, factFindings, factReasons, factPrimary, factBefore} {
		if err := c.work.Set(name, nil); err != nil {
			return err
		}
	}
	c.work.Explain(c.result(scope))
	return nil
}

// partialResult is result for an attempt that was interrupted. It stays on display during the next.
func (c *checkpoint) partialResult(scope string) *workflowv1.Evidence {
	e := c.result(scope)
	if c.wrong == 0 {
		e.Problem = new("not_all_compared")
		e.Decision = new("no difference in the " + prose.Count(c.rows, "row") +
			" before the last interruption")
	}
	return e
}

// result summarizes the verification for the operator.
func (c *checkpoint) result(scope string) *workflowv1.Evidence {
	e := &workflowv1.Evidence{Problem: new("no_difference"), Scope: &scope, Unknown: c.skipped}
	rowsWere := prose.Count(c.rows, "row") + prose.Pick(c.rows, " was", " were")
	summary := rowsWere + " compared, and " + prose.Pick(c.rows, "it is", "all are") + " correct"
	if c.unverified > 0 {
		e.Problem = new("not_all_compared")
		summary = rowsWere + " checked, and no difference was found"
	}
	if len(c.skipped) > 0 {
		e.Problem = new("not_all_compared")
		summary += "; the items listed below could not be compared"
	}
	if c.wrong > 0 {
		e.Problem = new("rows_differ")
		summary = fmt.Sprintf("%s compared, and %d %s", rowsWere, c.wrong,
			prose.Pick(c.wrong, "differs or is misplaced", "differ or are misplaced"))
		if int(c.wrong) > len(c.findings) {
			summary += fmt.Sprintf(", of which the first %s listed",
				prose.Pick(len(c.findings), "is", fmt.Sprint(len(c.findings), " are")))
		}
	}
	if c.unverified > 0 {
		summary += fmt.Sprintf("; %d changed too fast to be compared", c.unverified)
	}
	e.Decision = &summary
	for _, text := range c.findings {
		f := strings.SplitN(text, separator, 3)
		if len(f) == 3 {
			e.Observations = append(e.Observations, &workflowv1.Observation{Fact: &f[0], Value: &f[1], Source: &f[2]})
		}
	}
	return e
}
