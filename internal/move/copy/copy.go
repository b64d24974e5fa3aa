// Package copy copies tables to other servers while they are written to, without locks and without long snapshots, and keeps the copies up to date from then on.
//
// Parts of the tables are read one after the other, each by several sessions, and each is brought into line with the source's stream of changes: what changed while a part was read counts as the stream
// says, the rest as it was read. So a target is at any moment a part of the source as it was at the stream's position, and unique keys hold. The idea, to bracket each read by two
// positions of the log, is that of Netflix' DBLog (Andreakis and Papapanagiotou, 2020).
//
// It does not make tables, does not decide when the copies take over, and tries nothing again: who runs it again goes on behind the last part that all targets have.
package copy

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/apply"
	"github.com/pelorusdb/pelorus/internal/move/feed"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"

	"golang.org/x/sync/errgroup"
)

// ahead is how much of the stream is kept in memory before it is taken, in bytes as Change.size has them.
const ahead = 8 << 20

// most is how much of the stream may come while a part is read; with more the part is given up, since all of that is kept until it is written. Two such loads may be on their way
// while the next one is collected: 100 MB.
const most = 4 * ahead

// ErrNoKey says that a table has no key by which its rows can be told apart.
var ErrNoKey = errors.New("the table has neither a primary key nor a unique key without NULLs, so it can't be copied while it is written to")

// Copied is the progress of a stream whose rows are all there already, so that only changes are followed.
const Copied = `{"part":0,"table":"","copied":true,"done":true}`

// ErrAltered says that a copied table was changed on the source, or that a statement changed rows there without the log having them.
var ErrAltered = errors.New("a statement on the source can't be followed")

// Succeeds is Copied for a stream into a shard in whose place the source serves now, since a revision of the topology. Who follows the target's log learns by it where to go on.
func Succeeds(since int64) string {
	return strings.TrimSuffix(Copied, "}") + `,"since":` + strconv.FormatInt(since, 10) + "}"
}

// Target is a server that gets a copy.
type Target struct {
	Conn *client.Conn
	// Lanes are further sessions on the same server: with them rows and changes are written on several processors. See apply.Writer.
	Lanes []*client.Conn
	// Stream is the id of its stream, which must be there, see move.CreateStream.
	Stream string
	Range  vindex.KeyRange
	// Unnoted is that of apply.Writer.
	Unnoted bool
	// Dial opens another session there, which is needed with Config.OnDDL ApplyDDL. Others are the ids of the streams from other sources into it.
	Dial   func(ctx context.Context) (*client.Conn, error)
	Others []string
}

// Config says what is copied.
type Config struct {
	// Dial opens a session on the source, prepared by move.Session.
	Dial func(ctx context.Context) (*client.Conn, error)
	// ServerID must be nobody else's; see dump.Config.
	ServerID uint32
	// Hub and Undone are those of feed.Config.
	Hub    *dump.Hub
	Undone []feed.Undone
	// OnDDL says what is done when a table is altered. With any but StopAtDDL, Tables must be described as the targets have them: the source may be ahead.
	OnDDL OnDDL
	// Owner is that of index.End, for statements that alter tables. Waits is told whom one of these waits for; nil for nobody.
	Owner string
	Waits func(whom string)
	// Tables are copied in their order. Who runs the copy again gives the same in the same order.
	Tables []Table
	// Readers is how many chunks of them are read at once at most, each by a session of its own; 0 is one.
	Readers int
	Targets []Target
	// Into is the database on the targets, if that has another name there.
	Into string
	// Epoch is newer than that of whoever copied before.
	Epoch uint64
	// Allowed is called when the streams were taken over, and before anything is written; its error ends the copy. nil allows it.
	Allowed func(ctx context.Context) error
	// Finish is called once all rows are there, while changes are followed; the copy is complete when it returns. nil does nothing.
	Finish func(ctx context.Context) error
	// Pace is called before the first part and after each, and may wait. quiet returns once the copy neither reads nor writes. nil is never to wait.
	Pace func(ctx context.Context, quiet func()) error
	// Backlog is called before many changes are written at once, with the progress before them and the time that the log has for the first, and may wait: no transaction is left open for it. nil is never to wait.
	Backlog func(ctx context.Context, before Progress, logged time.Time) error
	// Told is called after each part and each batch of changes; nil for nobody. An error ends the copy.
	Told func(Progress) error
}

// Progress is how far a copy is.
type Progress struct {
	// Part counts the parts that were copied, Table is the name of the table under way, and After the last row of it that was. Copied says that all rows are there, Done
	// that Config.Finish has done its work too, and only changes follow.
	Part   int        `json:"part"`
	Table  string     `json:"table"`
	After  move.Place `json:"after,omitempty"`
	Copied bool       `json:"copied,omitempty"`
	Done   bool       `json:"done,omitempty"`
	// Descending is that of move.Table, for the order in which After is meant.
	Descending uint64 `json:"descending,omitempty"`
	// Rows were copied, TableRows of them of the table under way. Bytes were read for that, also for rows that are copied a second time.
	Rows      uint64 `json:"rows"`
	Bytes     uint64 `json:"bytes,omitempty"`
	TableRows uint64 `json:"table_rows"`
	// Since is that of Succeeds.
	Since int64 `json:"since,omitempty"`
	// Undecided belongs to the position, see feed.Config.
	Undecided feed.Undecided `json:"undecided,omitempty"`
	// Alterations are each target's own.
	Alterations
	// Changes were followed by this run. Committed is when the newest of them was, by the source's clock.
	Changes   uint64    `json:"-"`
	Committed time.Time `json:"-"`
	// Position is where the targets are in the source's history.
	Position gtid.Position `json:"-"`
}

// copier is a copy under way.
type copier struct {
	Config
	router  *Router
	feed    *feed.Feed[[]Change]
	tally   *feed.Tally
	now     Progress
	writers []*apply.Writer
	outlets []chan *load
	// last is the newest load.
	last *load
	// within says that the rest of the last transaction is still to come.
	within bool
	// into are the tables on the targets.
	into []*move.Table
	// have is where each target was at the beginning: it has these changes.
	have []gtid.Position
	// undecided is what they had with that, all together.
	undecided feed.Undecided
	// alterations are those of each target.
	alterations []Alterations
	// partRows is how many rows the next part is to have.
	partRows int
	// gathered is when the next changes are taken at the earliest.
	gathered time.Time
}

// Run copies, then follows the source, until ctx ends or something fails. Its errors wrap those of packages feed and apply, ErrAltered, ErrAgain, ErrNowhere, or the servers' own.
func Run(ctx context.Context, cfg Config) error {
	c := &copier{Config: cfg}
	for _, t := range cfg.Tables {
		if !t.Copyable() {
			return fmt.Errorf("%s: %w", t, ErrNoKey)
		}
		c.into = append(c.into, t.As(cfg.Into, t.Into))
	}
	source, err := cfg.Dial(ctx)
	if err != nil {
		return fmt.Errorf("copy: %w", err)
	}
	defer source.Close()
	from, err := c.take(ctx, source)
	if err != nil {
		return err
	}
	if cfg.Allowed != nil {
		if err := cfg.Allowed(ctx); err != nil {
			return err
		}
	}
	at, err := c.table()
	if err != nil {
		return err
	}
	if c.now.After != nil && c.now.Descending != c.Tables[at].Descending() { // servers of some releases ignore DESC in a key
		c.now = c.now.anew()
	}
	if err := c.sameHistory(ctx, source); err != nil {
		return err
	}
	_ = source.Close() // it has only read
	if err := c.level(ctx); err != nil {
		return err
	}
	var ranges []vindex.KeyRange
	for _, t := range cfg.Targets {
		ranges = append(ranges, t.Range)
	}
	c.router = NewRouter(cfg.Tables, ranges)
	c.tally = feed.NewTally(from)
	if c.feed, err = feed.Open(ctx, feed.Config[[]Change]{Dial: cfg.Dial, From: from, Undecided: c.now.Undecided, ServerID: cfg.ServerID, Keep: c.router.Keep, Ahead: ahead, Hub: cfg.Hub, Undone: cfg.Undone}); err != nil {
		return fmt.Errorf("copy: %w", err)
	}
	defer c.feed.Close()
	for range c.writers {
		c.outlets = append(c.outlets, make(chan *load, 1))
	}
	work, ctx := errgroup.WithContext(ctx)
	for i, w := range c.writers {
		work.Go(func() error { return c.pour(ctx, i, w) })
		work.Go(func() error { return keep(ctx, w) })
	}
	work.Go(func() error {
		err := c.copyAll(ctx, at)
		if err == nil {
			err = c.finish(ctx)
		}
		for err == nil {
			err = c.follow(ctx)
		}
		return c.halt(ctx, err)
	})
	return work.Wait()
}

// sameHistory refuses a source that lacks what a target has from it: another server reigns there, and the one before had more.
func (c *copier) sameHistory(ctx context.Context, source *client.Conn) error {
	now, err := feed.Position(ctx, source)
	if err != nil {
		return fmt.Errorf("copy: %w", err)
	}
	for i, at := range c.have {
		if now.Contains(at).IsFalse() {
			return fmt.Errorf("the stream %s, for the keys %s: %w", c.Targets[i].Stream, c.Targets[i].Range.Name(), dump.ErrDiverged)
		}
	}
	return nil
}

// level writes down with each target from where all of them go on. Each run cuts parts of its own, so only within one can be told from their numbers who is further.
func (c *copier) level(ctx context.Context) error {
	if len(c.writers) == 1 {
		return nil
	}
	progress, err := c.texts(c.now)
	if err != nil {
		return err
	}
	work, ctx := errgroup.WithContext(ctx)
	for i, w := range c.writers {
		work.Go(func() error { return w.Write(ctx, nil, c.have[i].String(), progress[i]) })
	}
	return work.Wait()
}

// texts are a progress as each target keeps it.
func (c *copier) texts(all Progress) ([]string, error) {
	out := make([]string, len(c.writers))
	for i := range out {
		p := all
		p.Alterations = c.alterations[i]
		if c.have[i].Known() { // it keeps its position, and what belongs to that
			p.Undecided = p.Undecided.Union(c.undecided)
		}
		var err error
		if out[i], err = p.text(); err != nil {
			return nil, err
		}
	}
	return out, nil
}

func (p Progress) text() (string, error) {
	text, err := json.Marshal(p)
	return string(text), err
}

// ReadProgress reads how far a stream into a server is. apply.ErrSuperseded says that it is no more.
func ReadProgress(ctx context.Context, conn *client.Conn, id string) (p Progress, err error) {
	_, rows, err := conn.QueryAll(ctx, move.ReadStream(id))
	if err != nil || len(rows) != 1 {
		return p, fmt.Errorf("ask how far the stream %s is: %w", id, cmp.Or(err, apply.ErrSuperseded))
	}
	return parseProgress(id, rows[0][1].String(), rows[0][2].String())
}

func parseProgress(id, position, text string) (p Progress, err error) {
	if text == "" {
		return p, nil
	}
	if err := json.Unmarshal([]byte(text), &p); err != nil {
		return p, fmt.Errorf("the progress of the stream %s: %w", id, err)
	}
	if p.Altering != nil && p.Altering.At != digest(position) { // it was ignored in the end
		p.Altering = nil
	}
	return p, nil
}

// anew is the progress with which the table under way is copied from its beginning.
func (p Progress) anew() Progress {
	p.Part, p.After, p.Rows, p.TableRows = p.Part+1, nil, p.Rows-p.TableRows, 0
	return p
}

// table is the number of the table under way.
func (c *copier) table() (int, error) {
	if c.now.Table == "" {
		return 0, nil
	}
	for i, t := range c.Tables {
		if t.Name == c.now.Table {
			return i, nil
		}
	}
	return 0, fmt.Errorf("the copy was at table %s, which is none of those that are copied", c.now.Table)
}

// take takes the streams over. It returns the position that all targets have, and leaves the progress of the one that is least far.
func (c *copier) take(ctx context.Context, source *client.Conn) (from gtid.Position, err error) {
	for i, t := range c.Targets {
		w, position, progress, err := apply.Take(ctx, t.Conn, t.Stream, c.Epoch)
		if err != nil {
			return from, err
		}
		family := gtid.MySQL
		if source.IsMariaDB() { // the position is in its history, whatever the target is
			family = gtid.MariaDB
		}
		at, err := gtid.Parse(family, position)
		if err != nil {
			return from, fmt.Errorf("the position of the stream %s: %w", t.Stream, err)
		}
		p, err := parseProgress(t.Stream, position, progress)
		if err != nil {
			return from, err
		}
		if i == 0 || p.Part < c.now.Part {
			c.now = p
		}
		c.undecided = c.undecided.Union(p.Undecided)
		c.now.Undecided = c.undecided
		// All of them follow one history, so that one is behind the other.
		if i == 0 || gtid.Compare(at, from) == gtid.Behind {
			from = at
		}
		w.Lanes, w.Unnoted = t.Lanes, t.Unnoted
		c.writers, c.have = append(c.writers, w), append(c.have, at)
		c.alterations = append(c.alterations, p.Alterations)
	}
	return from, nil
}
