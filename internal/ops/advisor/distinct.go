package advisor

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/suggest"
)

// countInIndex reads at most maxWindows windows of windowRows index entries.
const maxWindows, windowRows = 64, 1000

// countInIndex returns a lower bound for the different values of a column, or 0 if no usable index
// starts with it. read returns the first column of a query's rows.
//
// The first rows of a table can all have one value in the first column of its primary key, or in a
// column that grows with it. Each window therefore starts after the last value of the one before,
// and finds a new value however many rows the others have.
func countInIndex(
	ctx context.Context, read func(context.Context, string) ([]string, error), def *catalog.Table, c *catalog.Column,
) (distinct int64, _ error) {
	at := slices.IndexFunc(def.Indexes, func(x catalog.Index) bool {
		isOrdered := x.Type == "BTREE" && !x.Invisible
		return isOrdered && x.Parts[0].Prefix == 0 && strings.EqualFold(x.Parts[0].Column, c.Name)
	})
	if at < 0 {
		return 0, nil
	}
	// The server writes the last value as a literal that no sql_mode or character set can alter.
	literal := "CONCAT('x''', HEX(MAX(v)), '''')"
	switch c.Kind {
	case value.KindInt, value.KindUint, value.KindDecimal:
		literal = "MAX(v)"
	}
	condition := "IS NOT NULL"
	for window := 0; window < maxWindows && distinct < suggest.ManyValues; window++ {
		// Like move.NoView, the index hint makes the server refuse a view of that name.
		rows, err := read(ctx, fmt.Sprintf("SELECT CONCAT_WS(' ', COUNT(*), COUNT(DISTINCT v), %s) FROM "+
			"(SELECT %s AS v FROM %s FORCE INDEX (%s) WHERE %[2]s %[5]s ORDER BY 1 LIMIT %d) _plr_sample",
			literal, value.Ident(c.Name), value.Ident(def.Name), value.Ident(def.Indexes[at].Name), condition,
			windowRows))
		if err != nil {
			return 0, err
		}
		fields := strings.Fields(strings.Join(rows, ""))
		if len(fields) < 2 {
			return 0, errors.New("the server returned no counts")
		}
		distinct += number(fields[1])
		if number(fields[0]) < windowRows {
			break
		}
		// The column may have become a string since its definition was read.
		last := fields[len(fields)-1]
		if !plainLiteral.MatchString(last) {
			return 0, errors.New("its type has changed; repeat the command")
		}
		condition = "> " + last
	}
	return distinct, nil
}

var plainLiteral = regexp.MustCompile(`^(-?[0-9]+|x'[0-9A-F]*')$`)
