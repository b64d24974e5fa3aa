package tailer

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// Position returns the GTID position that contains exactly the transactions visible on the server.
// A tailer can start from it. MariaDB's GTID position includes transactions that are not visible
// yet, so it uses a snapshot position there. For MySQL with gtid_mode = OFF it returns a file
// position (see dump.Files), once all transactions before that are visible.
func Position(ctx context.Context, conn *client.Conn) (gtid.Position, error) {
	if !conn.IsMariaDB() {
		return mysqlPosition(ctx, conn)
	}
	at, err := NewSnapshots(conn).Begin(ctx)
	if err != nil {
		return gtid.Position{}, err
	}
	if _, err := conn.Exec(ctx, "COMMIT"); err != nil {
		return gtid.Position{}, err
	}
	return PositionAt(ctx, conn, at)
}

// PositionAt returns the GTID position of a place in a MariaDB server's own binlog.
func PositionAt(ctx context.Context, conn *client.Conn, at event.Coordinates) (gtid.Position, error) {
	return queryPosition(ctx, conn, gtid.MariaDB, fmt.Sprintf("SELECT BINLOG_GTID_POS('%s', %d)", at.File, at.Offset))
}

func queryPosition(ctx context.Context, conn *client.Conn, flavor gtid.Flavor, query string) (gtid.Position, error) {
	_, rows, err := conn.QueryAll(ctx, query)
	if err != nil {
		return gtid.Position{}, fmt.Errorf("read committed position: %w", err)
	}
	return gtid.Parse(flavor, rows[0][0].String())
}

// ID is the GTID of a transaction: SID and Number on MySQL, Triple on MariaDB.
type ID struct {
	SID    gtid.SID
	Number int64 // 0 on MariaDB
	Triple gtid.Triple
	// End is set for a complete transaction without a GTID. Its Number then stands for a place
	// within it, and End for the place after it. See dump.Files.
	End int64
}

// In reports whether p contains the transaction. On MariaDB it assumes that both belong to the same
// history.
func (id ID) In(p gtid.Position) bool {
	if set, ok := p.Set(); ok {
		return set.Has(id.SID, id.Number)
	}
	if domains, ok := p.Domains(); ok {
		last, known := domains.Last(id.Triple.Domain)
		return known && last.Seq >= id.Triple.Seq
	}
	return false
}

// Tracker accumulates GTIDs into a position without copying the position for each one. Create it
// with NewTracker.
type Tracker struct {
	base      gtid.Position
	intervals map[gtid.SID][]gtid.Interval
	domains   gtid.Domains
}

// NewTracker creates a Tracker that starts at a known position.
func NewTracker(from gtid.Position) *Tracker {
	return &Tracker{base: from, intervals: map[gtid.SID][]gtid.Interval{}}
}

// Add adds a transaction.
func (t *Tracker) Add(id ID) {
	if id.Number == 0 {
		t.domains = t.domains.Add(id.Triple)
		return
	}
	if id.End != 0 { // a file position includes everything before it
		t.intervals[id.SID] = []gtid.Interval{{First: 1, Last: id.End}}
		return
	}
	intervals := t.intervals[id.SID]
	if n := len(intervals); n > 0 && intervals[n-1].Last+1 == id.Number {
		intervals[n-1].Last++
		return
	}
	t.intervals[id.SID] = append(intervals, gtid.Interval{First: id.Number, Last: id.Number})
}

// Position returns the current position.
func (t *Tracker) Position() (gtid.Position, error) {
	if domains, ok := t.base.Domains(); ok {
		for _, last := range t.domains {
			domains = domains.Add(last)
		}
		t.base, t.domains = gtid.FromDomains(domains), nil
		return t.base, nil
	}
	if len(t.intervals) == 0 {
		return t.base, nil
	}
	// Parsing sorts and merges the intervals, which need not have arrived in order.
	var text strings.Builder
	for sid, intervals := range t.intervals {
		fmt.Fprintf(&text, ",%s", sid)
		for _, r := range intervals {
			fmt.Fprintf(&text, ":%d-%d", r.First, r.Last)
		}
	}
	more, err := gtid.ParseSet(text.String())
	if err != nil {
		return gtid.Position{}, fmt.Errorf("build GTID set of the stream: %w", err)
	}
	set, _ := t.base.Set()
	t.base = gtid.FromSet(set.Union(more))
	clear(t.intervals)
	return t.base, nil
}

// String returns the GTID in the server's format.
func (id ID) String() string {
	if id.Number == 0 {
		return id.Triple.String()
	}
	return id.SID.String() + ":" + strconv.FormatInt(id.Number, 10)
}
