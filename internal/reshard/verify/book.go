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
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/workflow"

	"google.golang.org/protobuf/proto"
)

// Facts of a comparison, for who shows it.
const (
	// FactRows is how many rows were compared, each time that one was.
	FactRows = "rows"
	// FactWrong is how many rows are not as they should be, FactRestless how many changed too fast to be compared.
	FactWrong, FactRestless = "wrong_rows", "restless_rows"
	// FactSkipped is how many tablets and tables could not be compared.
	FactSkipped = "not_compared"

	// FactRounds is how often all has been compared, of a comparison that goes on.
	FactRounds = "rounds"

	// These are only for who goes on: the part of the work that is under way, its bookmark, the first of the wrong rows, and
	// what was not compared.
	factAt, factAfter, factNamed, factReasons = "at", "after", "named", "reasons"
	// Who reigned when the shard under way was begun, and what was known before it.
	factPrimary, factBefore = "primary", "before"
)

// errOtherTables says that a table may have got a name that had been passed already.
var errOtherTables = errors.New("tables were made, renamed or dropped meanwhile, so one with a new name may be left out")

// finding is a row that is not as it should be.
type finding struct{ table, row, tablet string }

const separator = "\t"

func (f finding) String() string { return f.table + separator + clip(f.row) + separator + f.tablet }

// memory is what a book needs of run.Work.
type memory interface {
	Facts() workflow.Facts
	Set(name string, v *workflowv1.Value) error
	Save(ctx context.Context) error
	Explain(e *workflowv1.Evidence)
}

// book is what is known so far, as the workflow remembers it.
type book struct {
	work            memory
	at              string
	primary         string
	before          counts
	mark            bookmark
	rows            int64
	wrong, restless int64
	// named are findings as text.
	named, skipped []string
	saved          time.Time
}

// bookmark is how far the part under way is.
type bookmark struct {
	// After is the last row that was dealt with, and Order the KeyDigest of its table.
	After move.Place `json:"after,omitempty"`
	Order uint64     `json:"order"`
	// Before was known when the part was begun.
	Before counts `json:"before"`
	// Tables is a digest of the names of the shard's tables; "" if nobody knows them.
	Tables string `json:"tables"`
}

// counts are what was known before a shard or a part: rows, wrong and restless ones, and how many findings and reasons there were.
type counts [5]int64

func (b *book) counts() counts {
	return counts{b.rows, b.wrong, b.restless, int64(len(b.named)), int64(len(b.skipped))}
}

// forget takes back what has become known since.
func (b *book) forget(was counts) {
	b.rows, b.wrong, b.restless, b.named, b.skipped = was[0], was[1], was[2], b.named[:was[3]], b.skipped[:was[4]]
}

// reign begins a shard, or goes on with it. If another reigns by now all of it is done again: who was the primary until then has not been compared with anybody.
// Other tables are no reason for that, or it would never end where some come and go all the time.
func (b *book) reign(shard, alias, tables string) {
	key := shard + " " + alias
	switch {
	case b.primary == key && b.mark.Tables != "":
		if b.mark.Tables != tables {
			b.skip(shard, errOtherTables)
		}
		b.mark.Tables = tables
		return
	case strings.HasPrefix(b.primary, shard+" "):
		b.forget(b.before)
		b.at, b.mark = shard, bookmark{}
	case b.passed(shard):
		return // it is done
	}
	b.primary, b.before, b.mark.Tables = key, b.counts(), tables
}

// open reads what earlier attempts have left.
func open(w memory) *book {
	f := w.Facts()
	b := &book{work: w, saved: time.Now()}
	var begun bool
	if b.at, begun = f.Text(factAt); !begun { // what was counted is that of the round before
		return b
	}
	b.primary, _ = f.Text(factPrimary)
	if before, ok := f.Data(factBefore); ok {
		_ = json.Unmarshal(before, &b.before) // this package has written it
	}
	if mark, ok := f.Data(factAfter); ok && json.Unmarshal(mark, &b.mark) != nil {
		b.mark = bookmark{} // the shard is done again
	}
	b.rows, _ = f.Number(FactRows)
	b.wrong, _ = f.Number(FactWrong)
	b.restless, _ = f.Number(FactRestless)
	b.named, _ = f.Texts(factNamed)
	b.skipped, _ = f.Texts(factReasons)
	return b
}

// begin says whether a part of the work is still to be done, and behind which row. Parts come in the order of their names. One whose table has got another order is done again.
func (b *book) begin(part string, order uint64) (after move.Place, todo bool) {
	switch {
	case b.passed(part):
		return nil, false
	case part == b.at && order == b.mark.Order:
		return b.mark.After, true
	case part == b.at && b.mark.After != nil:
		reasons := b.skipped // they are not the part's
		b.forget(b.mark.Before)
		b.skipped = reasons
	}
	b.at, b.mark = part, bookmark{Order: order, Before: b.counts(), Tables: b.mark.Tables}
	return nil, true
}

// passed says that an earlier attempt has come further than this part.
func (b *book) passed(part string) bool { return part < b.at }

// note writes down what has come of some rows, the last of which is at after.
func (b *book) note(ctx context.Context, after move.Place, rows, restless uint64, wrong []finding) error {
	if b.mark.After = after; after == nil { // the part is done
		b.at += "\x00"
	}
	b.rows, b.restless = b.rows+int64(rows), b.restless+int64(restless)
	b.wrong += int64(len(wrong))
	for _, f := range wrong[:min(max(0, maxNamed-len(b.named)), len(wrong))] {
		b.named = append(b.named, f.String())
	}
	if time.Since(b.saved) < saveEvery {
		return nil
	}
	return b.save(ctx)
}

// skip writes down what can't be compared.
func (b *book) skip(what string, why error) {
	line := fmt.Sprintf("%s: %v", what, why)
	if len(b.skipped) < maxNamed && !slices.Contains(b.skipped, clip(line)) {
		b.skipped = append(b.skipped, clip(line))
	}
}

func clip(s string) string {
	const most = 200
	if len(s) > most {
		s = strings.ToValidUTF8(s[:most], "") + "..."
	}
	return s
}

func (b *book) set() error {
	before, err := json.Marshal(b.before)
	if err != nil {
		return err
	}
	mark, err := json.Marshal(b.mark) // a key's bytes need not be UTF-8, as those of a text must
	if err != nil {
		return err
	}
	for name, v := range map[string]*workflowv1.Value{
		factPrimary: workflow.Text(b.primary), factBefore: workflow.Data(before), FactSkipped: workflow.Number(int64(len(b.skipped))),
		factAt: workflow.Text(b.at), factAfter: workflow.Data(mark), FactRows: workflow.Number(b.rows), FactWrong: workflow.Number(b.wrong),
		FactRestless: workflow.Number(b.restless), factNamed: workflow.Texts(b.named), factReasons: workflow.Texts(b.skipped),
	} {
		if err := b.work.Set(name, v); err != nil {
			return err
		}
	}
	return nil
}

// save makes what is known outlive this node.
func (b *book) save(ctx context.Context) error {
	b.saved = time.Now()
	if err := b.set(); err != nil {
		return err
	}
	return b.work.Save(ctx)
}

// close leaves the result.
func (b *book) close(scope string) error {
	if err := b.set(); err != nil {
		return err
	}
	for _, name := range []string{factAt, factAfter, factNamed, factReasons, factPrimary, factBefore} {
		if err := b.work.Set(name, nil); err != nil {
			return err
		}
	}
	b.work.Explain(b.result(scope))
	return nil
}

// result says for people what came of it.
func (b *book) result(scope string) *workflowv1.Evidence {
	e := &workflowv1.Evidence{Problem: proto.String("no_difference"), Scope: &scope, Unknown: b.skipped}
	words := fmt.Sprintf("%d rows were compared, and all are as they should be", b.rows)
	if b.restless > 0 {
		e.Problem = proto.String("not_all_compared")
		words = fmt.Sprintf("%d rows were looked at, and no difference was found", b.rows)
	}
	if len(b.skipped) > 0 {
		e.Problem = proto.String("not_all_compared")
		words += "; what is named below could not be compared"
	}
	if b.wrong > 0 {
		e.Problem = proto.String("rows_differ")
		words = fmt.Sprintf("%d rows were compared, and %d are not as they should be", b.rows, b.wrong)
		if int(b.wrong) > len(b.named) {
			words += fmt.Sprintf(", of which the first %d are named", len(b.named))
		}
	}
	if b.restless > 0 {
		words += fmt.Sprintf("; %d changed too fast to be compared", b.restless)
	}
	e.Decision = &words
	for _, text := range b.named {
		f := strings.SplitN(text, separator, 3)
		if len(f) == 3 {
			e.Observations = append(e.Observations, &workflowv1.Observation{Fact: &f[0], Value: &f[1], Source: &f[2]})
		}
	}
	return e
}
