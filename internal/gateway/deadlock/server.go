package deadlock

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// announcement is what a gateway shows in a server's process list, as a comment in the statements
// of its detector.
type announcement struct {
	Gateway uint64   `json:"gateway"`
	Round   uint64   `json:"round"`
	Waiters []waiter `json:"waiters"`
}

const (
	commentStart, commentEnd = "/* pelorus waits ", " */ "
	// maxComment keeps a statement within the 64 KB that the process list shows.
	maxComment = 56 << 10
)

// label identifies the statements of one round. It is short enough for innodb_trx to show it.
func (a *announcement) label() string {
	return fmt.Sprintf("%s%x.%x ", commentStart, a.Gateway, a.Round)
}

// comment encodes the announcement. If it is too long, the youngest waiters are omitted.
func (a announcement) comment() string {
	for {
		text, _ := json.Marshal(a) // it has only numbers and strings
		if encoded := base64.RawURLEncoding.EncodeToString(text); len(encoded) <= maxComment {
			return a.label() + encoded + commentEnd
		}
		a.Waiters = a.Waiters[:len(a.Waiters)/2]
	}
}

// parseAnnouncement decodes the comment at the start of a statement.
func parseAnnouncement(statement string) (a announcement, ok bool) {
	rest, found := strings.CutPrefix(statement, commentStart)
	rest, _, ended := strings.Cut(rest, commentEnd)
	_, encoded, _ := strings.Cut(rest, " ")
	text, err := base64.RawURLEncoding.DecodeString(encoded)
	if !found || !ended || err != nil {
		return a, false
	}
	err = json.Unmarshal(text, &a)
	return a, err == nil
}

// observation is the result of one round on one server.
type observation struct {
	announcements []announcement // read before waits
	waits         []wait
}

// errStale means that the server answered from an old copy of its transaction list. It refreshes
// that copy only when it has not been read for 100 ms.
var errStale = errors.New("information_schema.innodb_trx is not current, because another client reads it too often")

// Only the gateways' account can announce waiters.
const selectAnnouncements = "SELECT INFO FROM information_schema.PROCESSLIST WHERE USER = " +
	"SUBSTRING_INDEX(CURRENT_USER(), '@', 1) AND INFO LIKE '" + commentStart + "%'"

// sleepSQL returns a statement that sleeps for a fraction of the time until the server's clock
// reaches the next multiple of the period.
func sleepSQL(fraction float64) string {
	return fmt.Sprintf("DO SLEEP(%f * (%f - MOD(UNIX_TIMESTAMP(NOW(6)), %[2]f)))", fraction, period.Seconds())
}

// AwaitTurnSQL returns a statement that ends when the detectors read innodb_trx. Readers that run
// it first cannot keep the server from refreshing that table, however many they are.
func AwaitTurnSQL() string { return sleepSQL(1) }

// observe announces the waiters until the server's clock reaches the next multiple of the period,
// and then reads the lock waits. All gateways thus read them together, which lets the server
// refresh its copy in between. The others' announcements are read at the given fraction of the
// wait, when they are likely to be sleeping.
func observe(ctx context.Context, c *client.Conn, server string, a announcement, at float64) (o observation, _ error) {
	fl, _, err := flavor.Detect(c.ServerVersion())
	if err != nil {
		return o, err
	}
	comment := a.comment()
	sleep := func(fraction float64) string { return comment + sleepSQL(fraction) }
	c.Prepend(comment + "START TRANSACTION WITH CONSISTENT SNAPSHOT") // lists this connection in innodb_trx
	c.Prepend(sleep(at))
	_, rows, err := c.QueryAll(ctx, comment+selectAnnouncements)
	if err != nil {
		return o, err
	}
	for _, row := range rows {
		if other, ok := parseAnnouncement(row[0].String()); ok && other.Gateway != a.Gateway {
			o.announcements = append(o.announcements, other)
		}
	}
	c.Prepend(sleep(1))
	_, rows, err = c.QueryAll(ctx, comment+selectWaits(fl))
	if _, endErr := c.Exec(ctx, comment+"ROLLBACK"); cmp.Or(err, endErr) != nil {
		return o, cmp.Or(err, endErr)
	}
	o.waits, err = parseWaits(rows, server, c.ConnectionID(), a.label())
	return o, err
}

// selectWaits returns a query with a row for each transaction (trx, ID, connection, requested lock,
// locked rows, statement) and for each wait (wait, requesting ID, blocking ID, requested lock).
func selectWaits(fl *flavor.Flavor) string {
	waits := "SELECT 'wait', REQUESTING_ENGINE_TRANSACTION_ID, BLOCKING_ENGINE_TRANSACTION_ID, " +
		"CAST(REQUESTING_ENGINE_LOCK_ID AS BINARY), 0, '' FROM performance_schema." + fl.LockWaitsTable()
	if fl.LockWaitsTable() == "" {
		waits = "SELECT 'wait', requesting_trx_id, blocking_trx_id, CAST(requested_lock_id AS BINARY), 0, '' " +
			"FROM information_schema.innodb_lock_waits"
	}
	return "(SELECT 'trx', trx_id, trx_mysql_thread_id, CAST(trx_requested_lock_id AS BINARY), trx_rows_locked, " +
		"CAST(LEFT(trx_query, 64) AS BINARY) FROM information_schema.innodb_trx) UNION ALL (" + waits +
		" LIMIT " + strconv.Itoa(maxWaits) + ")"
}

// maxWaits limits the waits read from one server. A queue of n transactions has n²/2 of them.
const maxWaits = 50_000

// parseWaits decodes the result of selectWaits. The row of the connection self must show label.
func parseWaits(rows [][]client.Value, server string, self uint32, label string) (waits []wait, _ error) {
	type request struct{ trx, lock string }
	requesters, holders, current := map[request][]Conn{}, map[string][]Conn{}, false
	blockers := map[request]map[string]int{}
	for _, row := range rows {
		r := request{row[1].String(), row[3].String()}
		if row[0].String() == "wait" {
			if blockers[r] == nil {
				blockers[r] = map[string]int{}
			}
			blockers[r][row[2].String()]++
			continue
		}
		id, _ := strconv.ParseUint(row[2].String(), 10, 64) // 0 for a transaction without a connection
		c := Conn{server, uint32(id)}
		// The server's copy is current only if it shows this connection with this round's label.
		current = current || c.ID == self && strings.HasPrefix(row[5].String(), label)
		requesters[r] = append(requesters[r], c)
		// A transaction that has locked no rows and requests no lock cannot block another.
		if row[4].String() != "0" || r.lock != "" {
			holders[r.trx] = append(holders[r.trx], c)
		}
	}
	if !current {
		return nil, errStale
	}
	for r, counts := range blockers {
		for trx, n := range counts {
			// MariaDB gives all transactions that have only shared locks the ID 0. They are
			// identified only if all of them must be blockers.
			if n < len(holders[trx])*len(requesters[r]) {
				continue
			}
			for _, from := range requesters[r] {
				for _, to := range holders[trx] {
					if from != to {
						waits = append(waits, wait{from, to, r.lock + " " + trx})
					}
				}
			}
		}
	}
	return waits, nil
}
