package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/harness/orders"
)

// joinReport is the result of the joins benchmark. Times are medians in milliseconds.
type joinReport struct {
	Version       string    `json:"version"`
	Lines         int       `json:"line_items"`
	Single        []float64 `json:"single_server_ms"`
	Sharded       []float64 `json:"two_shards_ms"`
	GeometricMean float64   `json:"geometric_mean_ratio"`
	Selective     []float64 `json:"selective_join_ms"` // at a tenth of the size, then at full size
	FirstPage     []float64 `json:"first_page_ms"`     // one server, the same in the best order, two shards
	Refused       int64     `json:"oversized_refused"`
	PeakMB        int       `json:"gateway_peak_mb"`
}

const oversizedClients = 50

// runJoinBench compares cross-shard queries on two shards with a single server.
func runJoinBench(ctx context.Context, cfg *config, w io.Writer) error {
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
	r := &joinReport{Version: b.version, Lines: cfg.lineItems}
	if err := r.measureQueries(ctx, b, cfg.Rounds, w); err != nil {
		return err
	}
	if err := r.measureMemory(ctx, b.target(targetShards)); err != nil {
		return err
	}
	// This comes last, because it replaces two of the tables.
	if err := r.measureFirstPage(ctx, b, cfg.pagedRows, w); err != nil {
		return err
	}
	fmt.Fprintf(w, "%d oversized queries at once: %d refused, gateway peak %d MB\n",
		oversizedClients, r.Refused, r.PeakMB)
	data, err := json.MarshalIndent(r, "", "  ")
	if err = errors.Join(err, os.MkdirAll(cfg.out, 0o755)); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(cfg.out, time.Now().UTC().Format("joins-20060102-150405.json")), data, 0o644)
}

func (t *target) dial(ctx context.Context) (*client.Conn, error) {
	return client.Dial(ctx, client.Config{Addr: fmt.Sprint("127.0.0.1:", t.port), User: t.user, Database: t.db})
}

func loadOrders(ctx context.Context, c *client.Conn, lines int) error {
	for sql := range orders.Load(lines, 1) {
		if _, err := c.Exec(ctx, sql); err != nil {
			return fmt.Errorf("%.40s: %w", sql, err)
		}
	}
	return nil
}

// timings collects durations in milliseconds.
type timings []float64

func (t *timings) query(ctx context.Context, c *client.Conn, sql string) ([][]client.Value, error) {
	began := time.Now()
	_, rows, err := c.QueryAll(ctx, sql)
	*t = append(*t, time.Since(began).Seconds()*1000)
	return rows, err
}

func (t *timings) median() float64 { return slices.Sorted(slices.Values(*t))[len(*t)/2] }

func (r *joinReport) measureQueries(ctx context.Context, b *fixture, rounds int, w io.Writer) error {
	sharded, err := b.target(targetShards).dial(ctx)
	if err != nil {
		return err
	}
	defer sharded.Close()
	for _, lines := range []int{r.Lines / 10, r.Lines} {
		if err := loadOrders(ctx, sharded, lines); err != nil {
			return err
		}
		var t timings
		for i := range 500 {
			if _, err := t.query(ctx, sharded, orders.SelectiveJoin(1+i*7919%(lines/4))); err != nil {
				return err
			}
		}
		r.Selective = append(r.Selective, t.median())
		fmt.Fprintf(w, "selective join with %d line items: %.2f ms\n", lines, t.median())
	}
	single, err := b.target(targetDirect).dial(ctx)
	if err != nil {
		return err
	}
	defer single.Close()
	if err := loadOrders(ctx, single, r.Lines); err != nil {
		return err
	}
	fmt.Fprintln(w, "query  single ms  2 shards ms  ratio")
	var logSum float64
	for i, sql := range orders.Queries() {
		var one, two timings
		for range rounds {
			want, err1 := one.query(ctx, single, sql)
			got, err2 := two.query(ctx, sharded, sql)
			if err := errors.Join(err1, err2); err != nil {
				return fmt.Errorf("query %d: %w", i+1, err)
			}
			if !reflect.DeepEqual(got, want) {
				return fmt.Errorf("query %d: the result differs from that of a single server", i+1)
			}
		}
		r.Single, r.Sharded = append(r.Single, one.median()), append(r.Sharded, two.median())
		ratio := two.median() / one.median()
		logSum += math.Log(ratio)
		fmt.Fprintf(w, "%5d %10.1f %12.1f %6.2f\n", i+1, one.median(), two.median(), ratio)
	}
	r.GeometricMean = math.Exp(logSum / float64(len(r.Single)))
	fmt.Fprintf(w, "geometric mean of the ratios: %.2f\n", r.GeometricMean)
	return nil
}

// measureFirstPage times the first page of a cross-shard join over a table of the given size.
func (r *joinReport) measureFirstPage(ctx context.Context, b *fixture, rows int, w io.Writer) error {
	var conns []*client.Conn
	for _, t := range []*target{b.target(targetDirect), b.target(targetShards)} {
		c, err := t.dial(ctx)
		if err != nil {
			return err
		}
		defer c.Close()
		for sql := range orders.LoadSales(rows) {
			if _, err := c.Exec(ctx, sql); err != nil {
				return fmt.Errorf("%.40s: %w", sql, err)
			}
		}
		conns = append(conns, c)
	}
	// A server may begin with the smaller table and sort the whole join, which would be easy to
	// beat.
	inOrder := strings.Replace(orders.FirstPage, " JOIN ", " STRAIGHT_JOIN ", 1)
	var chosen, one, two timings
	var want [][]client.Value
	for range 3 {
		var err error
		if want, err = chosen.query(ctx, conns[0], orders.FirstPage); err != nil {
			return fmt.Errorf("first page: %w", err)
		}
	}
	// The targets take turns, so that a busy moment of the machine affects both.
	for range 2000 {
		_, err1 := one.query(ctx, conns[0], inOrder)
		got, err2 := two.query(ctx, conns[1], orders.FirstPage)
		if err := errors.Join(err1, err2); err != nil {
			return fmt.Errorf("first page: %w", err)
		}
		if !reflect.DeepEqual(got, want) {
			return errors.New("first page: the result differs from that of a single server")
		}
	}
	r.FirstPage = []float64{chosen.median(), one.median(), two.median()}
	fmt.Fprintf(w, "first page of a join over %d rows: %.2f ms on two shards\n", rows, two.median())
	fmt.Fprintf(w, "  one server, its own plan:      %.2f ms, ratio %.3f\n", chosen.median(),
		two.median()/chosen.median())
	fmt.Fprintf(w, "  one server, join order forced: %.2f ms, ratio %.2f\n", one.median(), two.median()/one.median())
	return nil
}

// measureMemory runs queries that each need all line items, and reads the gateway's peak resident
// size. They are gathered, joined, grouped and deduplicated.
func (r *joinReport) measureMemory(ctx context.Context, t *target) error {
	queries := []string{
		"SELECT note, RANK() OVER (ORDER BY price) AS n FROM line ORDER BY n LIMIT 1",
		"SELECT l.note, p.name FROM line l JOIN product p ON p.id = l.product_id",
		"SELECT price, note, COUNT(*) AS n FROM line GROUP BY price, note ORDER BY n DESC LIMIT 1",
		"SELECT DISTINCT price, note FROM line",
	}
	var refused atomic.Int64
	var g errgroup.Group
	for i := range oversizedClients {
		g.Go(func() error {
			c, err := t.dial(ctx)
			if err != nil {
				return err
			}
			defer c.Close()
			_, err = c.Exec(ctx, queries[i%len(queries)])
			const errnoTooBig, errnoOutOfResources = 1104, 1041
			if my, ok := errors.AsType[*wire.MySQLError](err); ok &&
				(my.Errno == errnoTooBig || my.Errno == errnoOutOfResources) {
				refused.Add(1)
				return nil
			}
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return fmt.Errorf("oversized query: %w", err)
	}
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", t.proxy))
	if err != nil {
		return err
	}
	_, peak, _ := strings.Cut(string(status), "VmHWM:")
	var kib int
	_, err = fmt.Sscan(peak, &kib)
	r.Refused, r.PeakMB = refused.Load(), kib*1024/1_000_000
	return err
}
