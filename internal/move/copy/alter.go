package copy

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/apply"
	"github.com/pelorusdb/pelorus/internal/move/feed"
	"github.com/pelorusdb/pelorus/internal/move/index"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"

	"golang.org/x/sync/errgroup"
)

// OnDDL is what is done about a statement that alters or truncates one copied table. Any other one that concerns such a table ends the copy with ErrAltered.
type OnDDL uint8

// The policies.
const (
	// StopAtDDL ends the copy with ErrAltered, when the targets have all that came before.
	StopAtDDL OnDDL = iota
	// ApplyDDL runs it on the targets, and ends the copy with ErrAgain. A target of several sources gets it once, when it has come from each of them.
	ApplyDDL
	// IgnoreDDL passes over it. The first row that does not fit the targets' table any more is ErrAltered.
	IgnoreDDL
)

// ErrAgain says that the targets' table was altered as the source's was: the copy goes on when it is run with the tables as they are now.
var ErrAgain = errors.New("a table was altered on the targets too")

// othersEvery is the pause between two looks whether other sources have come to the same statement.
const othersEvery = 100 * time.Millisecond

// Alterations is what a target remembers of the statements that a stream has brought. They can't commit with its position, so they are written down before.
type Alterations struct {
	// Altered are those that were run, by table.
	Altered map[string]Altered `json:"altered,omitempty"`
	// Altering is the one before which the stream stands; nil if there is none.
	Altering *Altering `json:"altering,omitempty"`
}

// Altered counts the statements that were run on a table, and has the digest of the last one.
type Altered struct {
	Count int    `json:"count"`
	Last  string `json:"last"`
}

// Altering is a statement that may have been run or not.
type Altering struct {
	Table string `json:"table"`
	// At, Statement and Before are digests: of the position before it, of its text, and of the table's definition before anybody has run it.
	At        string `json:"at"`
	Statement string `json:"statement"`
	Before    string `json:"before"`
}

// alteration is a statement that is to be applied. It is an error, since it ends all that goes by the table as it was.
type alteration struct {
	id    feed.ID
	at    time.Time
	query feed.Statement
	// table is its place in the list, text the statement for the targets.
	table int
	text  string
}

func (a *alteration) Error() string { return fmt.Sprintf("%.200s", a.text) }
func (a *alteration) Unwrap() error { return ErrAltered }

// byPolicy says what follows from a statement that concerns a copied table, and was refused for that: nothing, an alteration, or the refusal with the way out.
func (c *copier) byPolicy(txn *feed.Txn[[]Change], q feed.Statement, refusal error) error {
	// The bits of sql_mode, which both families number alike.
	const ansiQuotes, noBackslashEscapes = 1 << 2, 1 << 20
	mode := parse.Mode{ANSIQuotes: q.Session.SQLMode&ansiQuotes != 0, NoBackslashEscapes: q.Session.SQLMode&noBackslashEscapes != 0}
	parsed, _ := parse.Parse([]byte(q.Text), mode)
	x, ok := parsed.(*parse.DDLStmt)
	if !ok || len(x.Tables) != 1 || len(txn.Rows) > 0 || !slices.Contains([]string{"ALTER TABLE", "TRUNCATE TABLE", "CREATE INDEX", "DROP INDEX"}, x.Verb+" "+x.Object) {
		return refusal
	}
	name := x.Tables[0]
	at := slices.IndexFunc(c.Tables, func(t Table) bool {
		return t.Name == name.Name.Name && t.Database == cmp.Or(name.Schema.Name, q.Database)
	})
	switch {
	case at < 0 || c.Tables[at].Into != "":
		return refusal
	case c.OnDDL == IgnoreDDL:
		return nil
	}
	merges := !c.Tables[at].Whole && slices.ContainsFunc(c.Targets, func(t Target) bool { return len(t.Others) > 0 })
	if why := unfit(q.Text, mode, c.Tables[at].Fixed, merges); why != "" {
		return fmt.Errorf("%w (it is never applied, since it %s)", refusal, why)
	}
	if c.OnDDL == StopAtDDL {
		return fmt.Errorf("%w (`resume --on-ddl=apply` runs it on the targets too)", refusal)
	}
	return &alteration{id: txn.ID, at: txn.Time, query: q, table: at, text: q.Text[:name.Start] + c.into[at].String() + q.Text[name.End:]}
}

var (
	quotedName   = regexp.MustCompile("`[^`]*`|\"[^\"]*\"")
	primaryIndex = regexp.MustCompile("(?i)\\b(INDEX|KEY)\\s*[`\"]PRIMARY[`\"]")
	// unfitWords make of a table one that can't be followed, or do something else on each server.
	unfitWords = regexp.MustCompile(`(?i)\b(?:(?:PRIMARY|REFERENCES|AUTO_INCREMENT|SERIAL|VERSIONING|TABLESPACE|IGNORE|CONVERT|(?:DROP|TRUNCATE)\s+PARTITION|NEXT\s+VALUE)\b|` +
		`(?:UUID\w*|SYS_GUID|RAND\w*|SYSDATE|NEXTVAL|\w*USER|CONNECTION_ID|DATABASE)\s*\(|ENGINE\b\s*=?\s*\w*)`)
	// addsTime finds a new column that may be filled with the present time.
	addsTime = regexp.MustCompile(`(?is)\bADD\b.*\bDEFAULT\b.*\b(?:CURRENT_(?:TIME|DATE)|LOCALTIME|UTC_(?:TIME|DATE)|(?:NOW|CURDATE|CURTIME|UNIX_TIMESTAMP)\s*\()`)
	// changed finds the columns that are changed.
	changed = regexp.MustCompile("(?i)\\b(?:CHANGE|MODIFY|DROP|RENAME)\\b\\s*(?:COLUMN\\b\\s*)?(?:IF\\s+EXISTS\\b\\s*)?(?:[`\"]?[^`\"\\s,.]*[`\"]?\\s*\\.\\s*)*[`\"]?([^`\"\\s,.]+)")
)

// unfit says why a statement is not applied; "" if it is. fixed are the columns that must stay as they are; merges says that a target has several sources.
func unfit(text string, mode parse.Mode, fixed []string, merges bool) string {
	text = blank(text, mode, parse.SlotComment, parse.SlotString)
	words := quotedName.ReplaceAllString(primaryIndex.ReplaceAllString(text, "PRIMARY"), " ")
	if merges && addsTime.MatchString(words) {
		return "gives rows the present time, which is another one on each source"
	}
	for _, word := range unfitWords.FindAllString(words, -1) {
		if !strings.HasSuffix(strings.ToUpper(word), "INNODB") {
			return "says " + strings.TrimSpace(word)
		}
	}
	for _, found := range changed.FindAllStringSubmatch(text, -1) {
		if slices.ContainsFunc(fixed, func(name string) bool { return strings.EqualFold(name, found[1]) }) {
			return "changes column " + found[1] + ", by which rows are placed"
		}
	}
	return ""
}

// halt ends a copy for a reason. Before an altered table the targets get all that was sent, so that they stand just before it.
func (c *copier) halt(ctx context.Context, why error) error {
	if !errors.Is(why, ErrAltered) {
		return why
	}
	a, applied := errors.AsType[*alteration](why)
	if applied && c.now.After != nil && c.now.Table == c.Tables[a.table].Name { // its rows may be in another order behind it
		if err := c.send(ctx, c.batches(), c.now.anew()); err != nil {
			return err
		}
	}
	if err := c.written(ctx); err != nil || !applied {
		return cmp.Or(err, why)
	}
	if err := c.alter(ctx, a); err != nil {
		return fmt.Errorf("%.200s: %w", a.text, err)
	}
	return fmt.Errorf("%w: %.200s", ErrAgain, a.text)
}

// alter runs a statement on the targets that lack it. All of them stand just before it or just behind it, so that whoever begins anew meets it first, and needs no definition until then.
func (c *copier) alter(ctx context.Context, a *alteration) error {
	before, err := c.tally.Position()
	if err != nil {
		return err
	}
	c.tally.Add(a.id)
	behind, err := c.tally.Position()
	if err != nil {
		return err
	}
	var work errgroup.Group // one that fails does not end what others have begun
	for i := range c.Targets {
		if !a.id.In(c.have[i]) {
			work.Go(func() error { return c.alterOne(ctx, a, i, before.String(), behind.String()) })
		}
	}
	return work.Wait()
}

// alterOne writes a statement down with one target, waits for its other sources, runs it unless somebody has, and moves the stream from one position to the other.
func (c *copier) alterOne(ctx context.Context, a *alteration, at int, before, behind string) error {
	t, table, now := c.Targets[at], c.into[a.table], c.now
	now.Alterations = c.alterations[at]
	conn, err := t.Dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	if now.Altering == nil {
		was, err := definition(ctx, conn, table)
		if err != nil {
			return err
		}
		now.Altering = &Altering{Table: table.Name, At: digest(before), Statement: digest(strings.Join(strings.Fields(bare(a.text)), " ")), Before: was}
		if err := c.note(ctx, at, before, now); err != nil {
			return err
		}
	}
	if c.Tables[a.table].Whole {
		t.Others = nil
	}
	if _, err := c.meet(ctx, conn, t.Others, now.Alterations); err != nil {
		return err
	}
	// The session that runs it has the lock: a server goes on with it when this process has died.
	if _, rows, err := conn.QueryAll(ctx, move.AloneStream(t.Stream)); err != nil || rows[0][0].String() != "1" {
		return fmt.Errorf("wait for other streams: %w", cmp.Or(err, errors.New("the server did not give the lock")))
	}
	done, err := c.meet(ctx, conn, t.Others, now.Alterations)
	if err != nil {
		return err
	}
	is, err := definition(ctx, conn, table)
	if err != nil {
		return err
	}
	// What leaves the definition as it is, as TRUNCATE does, may be run again: nobody has written to the table since.
	if !done && is == now.Altering.Before {
		if err := c.run(ctx, conn, t.Stream, a); err != nil {
			return err
		}
	}
	now.Altered = maps.Collect(maps.All(now.Altered))
	now.Altered[table.Name], now.Altering = Altered{now.Altered[table.Name].Count + 1, now.Altering.Statement}, nil
	return c.note(ctx, at, behind, now)
}

// note writes a position and a progress to one target.
func (c *copier) note(ctx context.Context, at int, position string, p Progress) error {
	text, err := p.text()
	if err != nil {
		return err
	}
	return c.writers[at].Write(ctx, nil, position, text)
}

// standing is where another stream into a target is, seen from one that stands before a statement.
type standing uint8

const (
	coming standing = iota // it may still come to the statement
	beside                 // it stands before the same
	past                   // it has it behind it
	astray                 // they never meet
)

// stands says where another stream is. shared says whether a table gets rows from both.
func (own Alterations) stands(other Alterations, shared func(table string) bool) standing {
	table, statement := own.Altering.Table, own.Altering.Statement
	ahead := func(table string) int { return other.Altered[table].Count - own.Altered[table].Count }
	switch at := other.Altering; {
	case ahead(table) == 1 && other.Altered[table].Last == statement:
		return past
	case ahead(table) > 0, ahead(table) < -1:
		return astray
	case at == nil, !shared(at.Table):
		return coming
	case ahead(at.Table) == -1 && own.Altered[at.Table].Last == at.Statement: // it is about to find that this was run
		return coming
	case ahead(table) == 0 && at.Table == table && at.Statement == statement:
		return beside
	}
	return astray
}

// meet waits until other streams into a target stand before the same statement as this one, and says whether one of them is behind it already.
func (c *copier) meet(ctx context.Context, conn *client.Conn, others []string, own Alterations) (done bool, err error) {
	table := own.Altering.Table
	shared := func(name string) bool {
		return slices.ContainsFunc(c.Tables, func(t Table) bool { return t.Name == name && !t.Whole })
	}
	for len(others) > 0 {
		other, err := ReadProgress(ctx, conn, others[0])
		if err != nil {
			return false, err
		}
		switch own.stands(other.Alterations, shared) {
		case past:
			return true, nil
		case astray:
			return false, fmt.Errorf("%w: the stream %s has other statements, or the same in another order; alter the targets by hand, and `resume --on-ddl=ignore`", ErrAltered, others[0])
		case beside:
			others = others[1:]
			continue
		}
		if c.Waits != nil {
			c.Waits(fmt.Sprintf("the same change of table %s in the stream %s", table, others[0]))
		}
		select {
		case <-time.After(othersEvery):
		case <-ctx.Done():
			return false, ctx.Err()
		}
	}
	return false, nil
}

// run runs a statement with the settings that it had on the source, if the stream is still this copy's.
func (c *copier) run(ctx context.Context, conn *client.Conn, stream string, a *alteration) error {
	if _, rows, err := conn.QueryAll(ctx, move.HoldStream(stream, c.Epoch)); err != nil || len(rows) != 1 {
		return cmp.Or(err, apply.ErrSuperseded)
	}
	if c.Waits != nil {
		c.Waits(fmt.Sprintf("the targets to run %.100s", a.text))
	}
	// The modes that MySQL 5.7 had and later releases refuse: bits 8 to 17, and 28.
	const removed = 0x3ff<<8 | 1<<28
	was := a.query.Session
	settings := fmt.Sprintf("SET timestamp = %d.%06d3", a.at.Unix(), was.Microseconds) // servers read it as a double, and may cut that off
	if !conn.IsMariaDB() {
		was.SQLMode &^= removed
	}
	if was.HasMode {
		settings += fmt.Sprintf(", sql_mode = %d", was.SQLMode)
	}
	if was.TimeZone != nil {
		settings += ", time_zone = " + value.String(string(was.TimeZone))
	}
	if was.Client != 0 {
		settings += fmt.Sprintf(", character_set_client = %d, collation_connection = %d", was.Client, was.Connection)
	}
	if _, err := conn.Exec(ctx, settings); err != nil {
		return err
	}
	if err := conn.InitDB(ctx, c.into[a.table].Database); err != nil {
		return err
	}
	return index.Run(ctx, c.Owner, conn, a.text)
}

// counter is what changes in a table's definition with its rows.
var counter = regexp.MustCompile(` AUTO_INCREMENT=\d+`)

// definition is the digest of a table's definition.
func definition(ctx context.Context, conn *client.Conn, t *move.Table) (string, error) {
	_, rows, err := conn.QueryAll(ctx, "SHOW CREATE TABLE "+t.String())
	if err != nil {
		return "", err
	}
	return digest(counter.ReplaceAllString(rows[0][1].String(), "")), nil
}

func digest(text string) string { return fmt.Sprintf("%.12x", sha256.Sum256([]byte(text))) }
