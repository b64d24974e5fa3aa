package suggest

import (
	"fmt"
	"slices"

	"github.com/dustin/go-humanize"
)

const (
	// By default a table is large from largeBytes on. A smaller one is large if it has largeRows
	// and largeShare of the database, because shards relieve the home only by taking such tables.
	largeBytes, largeRows, largeShare = 1 << 30, 5_000, 0.05
	// growthDays is how far ahead the observed growth counts.
	growthDays = 30
	// Below meaningfulBytes, the size of a database is mostly that of its tables' empty pages.
	meaningfulBytes = 64 << 20
	// maxRowBytes limits the size of a future row. A nearly empty table has a whole page per row.
	maxRowBytes = 1 << 10
)

// expected returns the rows and bytes that the table will have after growthDays.
func (t *table) expected() (rows, bytes float64) {
	added := max(t.rowsPerDay, 0) * growthDays
	rowBytes := float64(t.size.Bytes) / float64(max(t.size.Rows, 1))
	if t.size.Rows < largeRows {
		rowBytes = min(rowBytes, maxRowBytes)
	}
	return float64(t.size.Rows) + added, float64(t.size.Bytes) + added*rowBytes
}

// findLarge decides which tables should be sharded, and sets their shares.
func (p *problem) findLarge(in Input) {
	allRows := 1.0 // avoids a division by zero
	allBytes := 1.0
	for _, t := range p.tables {
		rows, bytes := t.expected()
		allRows += rows
		allBytes += bytes
	}
	for _, t := range p.tables {
		rows, bytes := t.expected()
		t.share = rows / allRows
		if allBytes > meaningfulBytes {
			t.share = (t.share + bytes/allBytes) / 2
		}
		t.isNamed = slices.Contains(in.Tables, t.def.Name)

		var isLarge bool
		switch {
		case in.MinBytes > 0:
			isLarge = bytes >= float64(in.MinBytes)
		case len(in.Tables) == 0:
			isLarge = bytes >= largeBytes || rows >= largeRows && t.share >= largeShare
		}
		switch {
		case t.isNamed:
			t.large = "You named this table."
		case isLarge && t.rowsPerDay >= 1:
			t.large = fmt.Sprintf(
				"It grows by about %.0f rows a day, and in %d days will have %s, or %.0f%% of the data.",
				t.rowsPerDay, growthDays, humanize.IBytes(uint64(bytes)), 100*t.share)
		case isLarge:
			t.large = fmt.Sprintf("It has about %d rows in %s, or %.0f%% of the data.", t.size.Rows,
				humanize.IBytes(uint64(bytes)), 100*t.share)
		}
	}
}
