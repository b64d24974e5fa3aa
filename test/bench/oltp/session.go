package oltp

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// session keeps the first error, after which it sends nothing and returns zero values. A
// transaction thus reads as a list of statements. Arguments are formatted without escaping, because
// the workloads generate no quotes or backslashes.
type session struct {
	ctx  context.Context
	conn *client.Conn
	err  error
}

func (s *session) failf(format string, args ...any) {
	if s.err == nil {
		s.err = fmt.Errorf(format, args...)
	}
}

func (s *session) exec(format string, args ...any) wire.OK {
	if s.err != nil {
		return wire.OK{}
	}
	sql := fmt.Sprintf(format, args...)
	ok, err := s.conn.Exec(s.ctx, sql)
	if err != nil {
		s.failf("%.200s: %w", sql, err)
	}
	return ok
}

// change runs a statement that must change exactly one row.
func (s *session) change(format string, args ...any) wire.OK {
	ok := s.exec(format, args...)
	if s.err == nil && ok.Affected != 1 {
		s.failf("%.200s: changed %d rows instead of one", fmt.Sprintf(format, args...), ok.Affected)
	}
	return ok
}

// each calls f for each row of a query, without keeping the rows in memory.
func (s *session) each(sql string, f func(record)) {
	if s.err != nil {
		return
	}
	rows, err := s.conn.Query(s.ctx, sql)
	if err == nil {
		for rows.Next() {
			r := make(record, len(rows.Values()))
			for i, v := range rows.Values() {
				r[i] = string(v)
			}
			f(r)
		}
		err = rows.Close()
	}
	if err != nil {
		s.failf("%.200s: %w", sql, err)
	}
}

func (s *session) rows(format string, args ...any) (list []record) {
	s.each(fmt.Sprintf(format, args...), func(r record) { list = append(list, r) })
	return list
}

// row runs a query that must return exactly one row.
func (s *session) row(format string, args ...any) record {
	list := s.rows(format, args...)
	if len(list) != 1 {
		s.failf("%.200s: returned %d rows instead of one", fmt.Sprintf(format, args...), len(list))
		return nil
	}
	return list[0]
}

// record is a row as text. NULL and the columns of a nil record read as "" or 0.
type record []string

func (r record) text(i int) string {
	if i >= len(r) {
		return ""
	}
	return r[i]
}

func (r record) number(i int) int {
	n, _ := strconv.Atoi(r.text(i)) // 0 for NULL
	return n
}

// cents returns a hundred times a number with at most two decimals. It is exact up to 10^13.
func (r record) cents(i int) int {
	f, _ := strconv.ParseFloat(r.text(i), 64) // 0 for NULL
	return int(math.Round(f * 100))
}

// money formats cents that are not negative as a decimal literal.
func money(cents int) string { return fmt.Sprintf("%d.%02d", cents/100, cents%100) }

// batch inserts rows with multi-row statements.
type batch struct {
	s    *session
	into string // the table, and optionally its columns
	rows []string
}

// batchRows keeps a statement of the widest rows at about 300 KB.
const batchRows = 500

func (b *batch) add(format string, args ...any) {
	b.rows = append(b.rows, "("+fmt.Sprintf(format, args...)+")")
	if len(b.rows) == batchRows {
		b.flush()
	}
}

func (b *batch) flush() {
	if len(b.rows) > 0 {
		b.s.exec("INSERT INTO %s VALUES %s", b.into, strings.Join(b.rows, ", "))
	}
	b.rows = b.rows[:0]
}

// between returns a uniform random number from low to high, inclusive.
func between(rng *rand.Rand, low, high int) int { return low + rng.IntN(high-low+1) }

// chance returns true with a probability that is given in percent.
func chance(rng *rand.Rand, percent int) bool { return rng.IntN(100) < percent }

func randomString(rng *rand.Rand, alphabet string, length int) string {
	b := make([]byte, length)
	for i := range b {
		b[i] = alphabet[rng.IntN(len(alphabet))]
	}
	return string(b)
}

// alphanumeric returns from low to high random letters and digits.
func alphanumeric(rng *rand.Rand, low, high int) string {
	const alphabet = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"
	return randomString(rng, alphabet, between(rng, low, high))
}
