package copy

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/feed"
	"github.com/pelorusdb/pelorus/internal/move/gate"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// finish lets Config.Finish do its work while changes are followed, and then says that the copy is complete.
func (c *copier) finish(ctx context.Context) error {
	if c.now.Done {
		return nil
	}
	if c.Finish != nil {
		ctx, cancel := context.WithCancel(ctx)
		ended := make(chan error, 1)
		go func() {
			ended <- c.Finish(ctx)
			c.feed.Wake()
		}()
		var err error
		for over := false; !over && err == nil; {
			select {
			case err = <-ended:
				over = true
			default:
				err = c.follow(ctx)
			}
			if err != nil && !over {
				cancel()
				<-ended
			}
		}
		cancel()
		if err != nil {
			return err
		}
	}
	next := c.now
	next.Done = true
	return c.send(ctx, c.batches(), next)
}

// gather is how long after a few changes the next ones are taken at the earliest. Each load costs every target a durable commit, also one that gets none of its rows: one for each
// of 200 small transactions in a second took a fifth of two processors.
const gather = 20 * time.Millisecond

// follow writes the changes that are there.
func (c *copier) follow(ctx context.Context) error {
	if rest := time.Until(c.gathered); rest > 0 {
		select {
		case <-time.After(rest):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	txns, err := c.feed.Next(ctx)
	if err != nil || len(txns) == 0 {
		return err
	}
	backlog := !few(txns)
	if !backlog {
		c.gathered = time.Now().Add(gather)
	} else if err := c.holdUp(ctx, txns); err != nil {
		return err
	}
	l := c.newLoad()
	for _, run := range c.runs(txns) {
		batches := c.batches()
		if err := c.collect(run, batches, backlog && c.now.Copied); err != nil {
			return c.sendBefore(ctx, batches, err)
		}
		if err := c.add(l, batches, c.now); err != nil {
			return err
		}
	}
	return c.hand(ctx, l)
}

// holdUp tells Config.Backlog of transactions, unless those that change the copied tables are few.
func (c *copier) holdUp(ctx context.Context, txns []feed.Txn[[]Change]) error {
	if c.Backlog == nil || c.within {
		return nil
	}
	own := slices.DeleteFunc(slices.Clone(txns), func(t feed.Txn[[]Change]) bool { return len(t.Rows) == 0 })
	if len(own) == 0 || few(own) {
		return nil
	}
	return c.Backlog(ctx, c.now, own[0].Time)
}

// few says that transactions are no backlog: they are whole, and would not fill the memory if many times as much came.
func few(txns []feed.Txn[[]Change]) bool {
	size := 0
	for i := range txns {
		size += txns[i].Size
	}
	return size < ahead/16 && !txns[len(txns)-1].More
}

// leastRun is from how many changes on they are worth a session of their own: at 20 µs each they take ten times as long as the commit that this costs.
const leastRun = 500

// runs cuts transactions into runs of about as many changes, at most one for each session with a target. It is a single one with statements, or parts of a transaction.
func (c *copier) runs(txns []feed.Txn[[]Change]) [][]feed.Txn[[]Change] {
	left, plain := 0, !c.within
	for _, t := range txns {
		left, plain = left+len(t.Rows), plain && !t.More && len(t.Statements) == 0
	}
	n := left / leastRun
	for _, t := range c.Targets {
		n = min(n, 1+len(t.Lanes))
	}
	var out [][]feed.Txn[[]Change]
	for size, i := 0, 0; plain && n > 1 && i < len(txns)-1; {
		size += len(txns[i].Rows)
		if i++; size >= left/n {
			out, txns = append(out, txns[:i]), txns[i:]
			left, n, size, i = left-size, n-1, 0, 0
		}
	}
	return append(out, txns)
}

// sendBefore sends what was collected before an altered table has ended that, and returns why it ended.
func (c *copier) sendBefore(ctx context.Context, batches [][]*move.Batch, why error) error {
	if !errors.Is(why, ErrAltered) {
		return why
	}
	return cmp.Or(c.send(ctx, batches, c.now), why)
}

// batches makes an empty batch for each table of each target.
func (c *copier) batches() [][]*move.Batch {
	out := make([][]*move.Batch, len(c.Targets))
	for i := range out {
		for _, t := range c.into {
			b := t.NewBatch()
			b.Mingled = len(c.Targets[i].Others) > 0
			out[i] = append(out[i], b)
		}
	}
	return out
}

// collect puts the changes of transactions into the batches of the targets that lack them. Without edits rows are written whole. That must be while a target may lack a row, or have it from a
// later time; and it is worth its cost as long as the stream keeps up, since it mends rows that somebody has changed on a target and that never stand still for a comparison.
func (c *copier) collect(txns []feed.Txn[[]Change], batches [][]*move.Batch, edits bool) error {
	for _, txn := range txns {
		for _, q := range txn.Statements {
			if err := c.statement(q); err != nil {
				if err = c.byPolicy(&txn, q, err); err != nil {
					return err
				}
			}
		}
		for i := range c.Targets {
			if txn.ID.In(c.have[i]) { // it was further than others when this run began
				continue
			}
			for k := range txn.Rows {
				change := &txn.Rows[k]
				var before, after move.Row
				if change.From == i || change.From == everywhere {
					before = change.Before
				}
				if change.To == i || change.To == everywhere {
					after = change.After
				}
				if !edits {
					after = after.Whole()
				}
				batches[i][change.Table].Change(before, after)
			}
		}
		if c.within = txn.More; !c.within {
			c.tally.Add(txn.ID)
		}
		c.now.Changes += uint64(len(txn.Rows))
		c.now.Committed, c.now.Undecided = txn.Time, txn.Undecided
	}
	return nil
}

// harmless statements change neither rows nor definitions of tables, and neither do those about bystanders, whatever these are called.
var (
	harmless   = []string{"ANALYZE", "CHECK", "OPTIMIZE", "GRANT", "REVOKE", "FLUSH"}
	bystanders = []string{"VIEW", "USER", "ROLE", "EVENT", "PROCEDURE", "FUNCTION", "PACKAGE", "LIBRARY", "SERVER", "TABLESPACE", "LOGFILE GROUP", "RESOURCE GROUP", "INSTANCE", "SPATIAL REFERENCE SYSTEM"}
)

// statement refuses statements that may concern the copied tables.
func (c *copier) statement(q feed.Statement) error {
	q.Text = bare(q.Text)
	words := strings.Fields(strings.ToUpper(q.Text))
	if len(words) == 0 || slices.Contains(harmless, words[0]) || gate.IsOwn(q.Text) || counts(words) || account(words) {
		return nil
	}
	if ddl, err := parse.Parse([]byte(q.Text), parse.Mode{}); err == nil {
		if x, ok := ddl.(*parse.DDLStmt); ok && (x.Temporary || idle(x)) {
			return nil
		} else if ok && slices.Contains([]string{"TABLE", "INDEX", "TRIGGER"}, x.Object) && len(x.Tables) > 0 {
			return c.altered(q, x.Tables)
		}
	}
	if len(words) > 2 && words[1] == "OR" && words[2] == "REPLACE" {
		words = slices.Delete(words, 1, 3)
	}
	whole, text := len(words) > 1 && (words[1] == "DATABASE" || words[1] == "SCHEMA"), q.Text
	if words[0] == "CREATE" {
		text = made(q.Text)
	}
	for _, t := range c.Tables {
		here := move.Mentions(text, t.Database)
		if whole && here || !whole && (here || q.Database == t.Database) && move.Mentions(text, t.Name) {
			return fmt.Errorf("%w: %.200s", ErrAltered, q.Text)
		}
	}
	return nil
}

// bare is a statement without its comments, but for those that servers execute.
func bare(text string) string { return blank(text, parse.Mode{}, parse.SlotComment) }

// blank is a statement with spaces in the place of comments or literals.
func blank(text string, mode parse.Mode, kinds ...parse.SlotKind) string {
	_, slots, ok := parse.Fingerprint([]byte(text), mode, nil)
	if !ok {
		return text
	}
	out := []byte(text)
	for _, s := range slots {
		if slices.Contains(kinds, s.Kind) {
			copy(out[s.Start:s.End], bytes.Repeat([]byte(" "), int(s.End-s.Start)))
		}
	}
	return string(out)
}

// idle says that a statement changes no table and no database that is there.
func idle(x *parse.DDLStmt) bool {
	return x.Verb == "CREATE" && x.IfNotExists && !x.OrReplace && (x.Object == "TABLE" || x.Object == "DATABASE") || slices.Contains(bystanders, x.Object)
}

// account says that a statement is SET PASSWORD or SET DEFAULT ROLE; MariaDB's SET STATEMENT .. FOR may have any other in it.
func account(words []string) bool {
	return len(words) > 1 && words[0] == "SET" && (words[1] == "PASSWORD" || words[1] == "DEFAULT")
}

// counts says that a statement only says how a table is to count on, as a switch does: ALTER TABLE name AUTO_INCREMENT = number. Nor does DISABLE KEYS change a table that can be
// copied, which mysqldump writes around its rows as /*!40000 ALTER TABLE name DISABLE KEYS */.
func counts(words []string) bool {
	words = slices.DeleteFunc(slices.Clone(words), func(w string) bool { return w == "/*!40000" || w == "*/" })
	if len(words) < 4 || words[0] != "ALTER" || words[1] != "TABLE" {
		return false
	}
	what := strings.Join(words[3:], " ")
	number, is := strings.CutPrefix(strings.ReplaceAll(what, " ", ""), "AUTO_INCREMENT=")
	return is && strings.Trim(number, "0123456789") == "" || what == "DISABLE KEYS" || what == "ENABLE KEYS"
}

// altered refuses a statement that changes one of the copied tables.
func (c *copier) altered(q feed.Statement, tables []parse.TableName) error {
	for _, t := range c.Tables {
		for _, other := range tables {
			if strings.EqualFold(other.Name.Name, t.Name) && strings.EqualFold(cmp.Or(other.Schema.Name, q.Database), t.Database) {
				return fmt.Errorf("%w: %.200s", ErrAltered, q.Text)
			}
		}
	}
	return nil
}

// made is what a CREATE statement may change of what is there: of a table its name, since OR REPLACE may stand before it, of things that are no tables nothing, and else the whole
// text: an index or a trigger is one of a table.
func made(text string) string {
	words := strings.Fields(text)
	for i, w := range words {
		switch strings.ToUpper(w) {
		case "VIEW", "FUNCTION", "PROCEDURE", "EVENT", "USER", "ROLE", "SEQUENCE":
			return ""
		case "INDEX", "TRIGGER":
			return text
		case "TABLE":
			for _, name := range words[i+1:] {
				if !slices.Contains([]string{"IF", "NOT", "EXISTS"}, strings.ToUpper(name)) {
					name, _, _ = strings.Cut(name, "(")
					return name
				}
			}
		}
	}
	return text
}
