package soak

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// articles is the number of rows in the table of Pages.
const articles = 500

// Pages reads pages of a cross-shard join with a prepared statement, and sends every parameter as a
// string. Article n costs n tenths, and refers to article n/2. It also runs a report with the
// plan for large tables.
func (clients) Pages(s *soak) client {
	const pageSize = 10
	s.createSharded("article", "id bigint PRIMARY KEY, related bigint NOT NULL, price decimal(10,2) NOT NULL")
	var rows []string
	for id := range articles {
		rows = append(rows, fmt.Sprintf("(%d, %d, %d / 10)", id, id/2, id))
	}
	s.setUp(s.gateways[0], "INSERT INTO article VALUES "+strings.Join(rows, ", "))

	tripled := func(tenths int) float64 {
		// MySQL gives the parameter the type of the price. MariaDB converts a string to DOUBLE, in
		// which three times 0.1 is not 0.3.
		if s.Flavor == servers.MariaDB {
			return float64(tenths) / 10 * 3
		}
		return float64(3*tenths) / 10
	}
	const query = "SELECT a.id, b.price * ? FROM article a JOIN article b ON b.id = a.related " +
		"ORDER BY a.id LIMIT ? OFFSET ?"
	l := s.repeat("articles", 1, time.Second, func(ctx context.Context, rng *rand.Rand, _, n int) error {
		offset := pick(rng, 0, rng.IntN(articles-pageSize))
		page, err := queryRows(ctx, s.gateways[n%len(s.gateways)], query,
			"3", strconv.Itoa(pageSize), strconv.Itoa(offset))
		if err != nil {
			return err
		}
		var want, got []string
		for id := offset; id < offset+pageSize; id++ {
			want = append(want, fmt.Sprint(id, " ", tripled(id/2)))
		}
		for _, row := range page {
			id, text, _ := strings.Cut(row, "\t")
			price, err := strconv.ParseFloat(text, 64)
			if err != nil {
				return fmt.Errorf("%w: article %s: %w", errWrong, id, err)
			}
			got = append(got, fmt.Sprint(id, " ", price))
		}
		if !slices.Equal(got, want) {
			return fmt.Errorf("%w: the page at offset %d is %q, want %q", errWrong, offset, got, want)
		}

		const report = "SELECT SQL_BIG_RESULT COUNT(DISTINCT a.id), SUM(a.id - 2 * b.id) " +
			"FROM article a JOIN article b ON b.id = a.related"
		totals, err := queryRows(ctx, s.gateways[n%len(s.gateways)], report)
		if err != nil {
			return err
		}
		if !slices.Equal(totals, []string{fmt.Sprintf("%d\t%d", articles, articles/2)}) {
			return fmt.Errorf("%w: the report on the articles is %q", errWrong, totals)
		}
		return nil
	})
	return client{progress: l.progress, check: l.check}
}
