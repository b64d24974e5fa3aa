package soak

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

// feedTable is a table that the feed's consumer copies.
type feedTable struct {
	name string
	// columns begins with keyLength columns of the primary key.
	columns   []string
	keyLength int
}

func feedTables() []feedTable {
	return []feedTable{
		{"account", []string{"id", "balance"}, 1},
		{"log", []string{"account", "txn", "side", "amount"}, 3},
	}
}

// feedLine is a line of `pelorus changes`.
type feedLine struct {
	Cursor, Snapshot, Table string
	Before, After           map[string]string
}

// consumer keeps a copy of tables as the guide to the change feed describes.
type consumer struct {
	mu     sync.Mutex
	cursor string
	// loaded is true once the snapshot is done. From then on each change must fit the copy.
	loaded bool
	// rows has each row's columns, separated by tabs, by table and key.
	rows    map[string]map[string]string
	wrong   []error
	lastErr error
}

// Feed copies the bank through the change feed. It must get each change exactly once and in order.
func (clients) Feed(s *soak) client {
	c := &consumer{rows: map[string]map[string]string{}}
	for _, table := range feedTables() {
		c.rows[table.name] = map[string]string{}
	}
	s.feed = c
	var running sync.WaitGroup
	s.t.Cleanup(running.Wait)
	running.Go(func() {
		for s.ctx.Err() == nil {
			err := c.consume(s)
			c.mu.Lock()
			c.lastErr = err
			c.mu.Unlock()
			_ = retry.Sleep(s.ctx, time.Second)
		}
	})
	return client{check: func(s *soak) {
		for _, table := range feedTables() {
			query := fmt.Sprintf("SELECT %s FROM %s", strings.Join(table.columns, ", "), table.name)
			want := s.rows(s.gateways[0], query)
			slices.Sort(want)
			s.WaitFor("the feed's copy of "+table.name, func() error {
				c.mu.Lock()
				defer c.mu.Unlock()
				got := slices.Sorted(maps.Values(c.rows[table.name]))
				if len(c.wrong) == 0 && !slices.Equal(got, want) {
					return fmt.Errorf("its %d rows differ from the table's %d; the feed last ended with: %v",
						len(got), len(want), c.lastErr)
				}
				return nil
			})
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		s.report("change feed", c.wrong)
	}}
}

// consume runs the feed from the last cursor until it is interrupted.
func (c *consumer) consume(s *soak) error {
	args := []string{"changes", "feed", "bank", "--snapshot"}
	for _, table := range feedTables() {
		args = append(args, "--table", table.name+":"+strings.Join(table.columns, ","))
	}
	if c.cursor != "" {
		args = append(args, "--cursor", c.cursor)
	}
	cmd := s.Command(s.ctx, args...)
	var errOut bytes.Buffer
	cmd.Stderr = &errOut
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	var pending []feedLine
	for lines := bufio.NewScanner(out); lines.Scan(); {
		var line feedLine
		err := json.Unmarshal(lines.Bytes(), &line)
		c.mu.Lock()
		switch {
		case err != nil:
			c.wrong = append(c.wrong, fmt.Errorf("%s: %w", lines.Text(), err))
		case line.Cursor != "":
			for _, change := range pending {
				c.apply(change)
			}
			pending = nil
			c.cursor = line.Cursor
			c.loaded = c.loaded || line.Snapshot == "done"
		case line.Table != "":
			pending = append(pending, line)
		}
		c.mu.Unlock()
	}
	return fmt.Errorf("%v: %s", cmd.Wait(), errOut.String())
}

func (c *consumer) apply(change feedLine) {
	tables := feedTables()
	i := slices.IndexFunc(tables, func(t feedTable) bool { return t.name == change.Table })
	if i < 0 {
		c.wrong = append(c.wrong, fmt.Errorf("a change of table %s, which was not selected", change.Table))
		return
	}
	table := tables[i]
	rows := c.rows[table.name]
	split := func(image map[string]string) (key, row string) {
		var values []string
		for _, column := range table.columns {
			values = append(values, image[column])
		}
		return strings.Join(values[:table.keyLength], "\t"), strings.Join(values, "\t")
	}
	if change.Before != nil {
		key, row := split(change.Before)
		if c.loaded && rows[key] != row {
			c.wrong = append(c.wrong, fmt.Errorf("%s: a change replaces %q, but the copy has %q", table.name, row,
				rows[key]))
		}
		delete(rows, key)
	}
	if change.After != nil {
		key, row := split(change.After)
		if _, exists := rows[key]; c.loaded && exists {
			c.wrong = append(c.wrong, fmt.Errorf("%s: %q arrives twice", table.name, row))
		}
		rows[key] = row
	}
}

// catchUp waits until the consumer has passed the present on every shard, as the guide demands
// before old shards are removed.
func (c *consumer) catchUp(s *soak) {
	count := s.rows(s.gateways[1], "SELECT account, COUNT(*) FROM log GROUP BY account")
	s.insist(func() error {
		c.mu.Lock()
		defer c.mu.Unlock()
		copied := map[string]int{}
		for key := range c.rows["log"] {
			account, _, _ := strings.Cut(key, "\t")
			copied[account]++
		}
		for _, row := range count {
			account, text, _ := strings.Cut(row, "\t")
			// One more row proves that the feed has reached the shard that serves the account now.
			if before, _ := strconv.Atoi(text); copied[account] <= before {
				return fmt.Errorf("the feed is behind; it last ended with: %v", c.lastErr)
			}
		}
		return nil
	})
}
