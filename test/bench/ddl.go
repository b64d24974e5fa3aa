package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"text/tabwriter"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// ddlRepeats is how often each round runs the statements, which take only milliseconds.
const ddlRepeats = 5

// ddlPlace is where the DDL benchmark creates its table.
type ddlPlace struct {
	Name string `json:"name"`
	// Millis has the durations of the steps, by their names.
	Millis map[string]timings `json:"milliseconds"`

	target, clause string
	setup          []string
	conn           *client.Conn
}

// ddlStep is a statement. One without a name only prepares the next.
type ddlStep struct{ name, sql string }

// ddlSteps returns the life of a table that is created with a clause such as SHARD BY.
func ddlSteps(clause string) []ddlStep {
	create := "CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY, a INT) " + clause
	const fill = "INSERT INTO t (id) VALUES (1), (4)"
	return []ddlStep{
		{"CREATE TABLE", create}, {"ADD COLUMN", "ALTER TABLE t ADD b INT"},
		{"CREATE INDEX", "CREATE INDEX b ON t (b)"}, {"TRUNCATE", "TRUNCATE t"}, {"DROP TABLE", "DROP TABLE t"},
		{"", create}, {"", fill}, {"TRUNCATE, two rows", "TRUNCATE t"},
		{"", fill}, {"DROP TABLE, two rows", "DROP TABLE t"},
	}
}

// runDDLBench compares DDL on a small table, in each kind of database, with one server.
func runDDLBench(ctx context.Context, cfg *config, w io.Writer) error {
	dir, err := os.MkdirTemp("", "pelorus-bench-")
	if err != nil {
		return fmt.Errorf("create the cluster directory: %w", err)
	}
	defer os.RemoveAll(dir)
	bin, err := filepath.Abs(cfg.pelorus)
	if err != nil {
		return err
	}
	b, err := newFixture(ctx, &config{Flavor: cfg.Flavor}, bin, dir)
	if b != nil {
		defer b.close(w)
	}
	if err != nil {
		return err
	}

	places := []*ddlPlace{
		{Name: "one server", target: targetDirect},
		{Name: "compact", target: targetShards, setup: []string{"CREATE DATABASE tenant", "USE tenant"}},
		{Name: "first database, unsharded", target: targetShards},
		{Name: "sharded", target: targetShards, clause: "SHARD BY (id)"},
	}
	for _, p := range places {
		if p.conn, err = b.target(p.target).dial(ctx); err != nil {
			return fmt.Errorf("%s: %w", p.Name, err)
		}
		defer p.conn.Close()
		if err := p.conn.ExecAll(ctx, p.setup...); err != nil {
			return fmt.Errorf("%s: %w", p.Name, err)
		}
		p.Millis = map[string]timings{}
	}
	for range cfg.Rounds * ddlRepeats {
		for _, p := range places {
			if err := p.measure(ctx); err != nil {
				return err
			}
		}
	}
	if err := printDDL(w, places); err != nil {
		return err
	}
	_, err = saveJSON(cfg.out, time.Now().UTC().Format("ddl-20060102-150405.json"), places)
	return err
}

// measure runs the steps once.
func (p *ddlPlace) measure(ctx context.Context) error {
	for _, step := range ddlSteps(p.clause) {
		durations := p.Millis[step.name]
		if _, err := durations.query(ctx, p.conn, step.sql); err != nil {
			return fmt.Errorf("%s: %s: %w", p.Name, step.sql, err)
		}
		if step.name != "" {
			p.Millis[step.name] = durations
		}
	}
	return nil
}

// printDDL prints the medians, and their ratios to those of the first place.
func printDDL(w io.Writer, places []*ddlPlace) error {
	fmt.Fprintln(w, "Median milliseconds (ratio to one server). The goal on an empty table is a ratio of at most 3.")
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, p := range places {
		fmt.Fprint(table, "\t", p.Name)
	}
	for _, step := range ddlSteps("") {
		if step.name == "" {
			continue
		}
		fmt.Fprint(table, "\n", step.name)
		for _, p := range places {
			millis := median(p.Millis[step.name])
			fmt.Fprintf(table, "\t%.1f (%.1f)", millis, millis/median(places[0].Millis[step.name]))
		}
	}
	fmt.Fprintln(table)
	return table.Flush()
}
