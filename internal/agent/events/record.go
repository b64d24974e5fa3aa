package events

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// status is the status of an event, as a clause of ALTER EVENT.
type status string

const (
	unknown  status = ""
	enabled  status = "ENABLE"
	disabled status = "DISABLE"
	// replicaSide is the status that an applier gives to every event that it creates or alters.
	replicaSide status = "REPLICA"
)

// name identifies an event. Event names are case-insensitive.
type name struct{ database, event string }

func newName(database, event string) name { return name{database, strings.ToLower(event)} }

// The records are rows of the sidecar table meta.
const (
	recordTable = flavor.Sidecar + ".meta"
	keyPrefix   = "event:"
)

// key returns the name of the event's record, which is limited to 64 bytes.
func (n name) key() string {
	return fmt.Sprintf("%s%x", keyPrefix, sha256.Sum224([]byte(n.database+"\x00"+n.event)))
}

// event is a row of information_schema.EVENTS.
type event struct {
	name name
	// quoted is the qualified name as SQL.
	quoted string
	status status
	// altered is LAST_ALTERED in Unix seconds, which is the same on the primary and its replicas.
	altered string
	// settled is true if that second is over, so that any further ALTER EVENT changes altered.
	settled bool
	// ranSinceAltered is true if the scheduler has started the event since about the time altered.
	ranSinceAltered bool
	// ALTER EVENT overwrites these attributes with the session's.
	definer, charset, collation string
}

// record returns the value of the record that gives this version of the event the status s.
func (e event) record(s status) string { return string(s) + " " + e.altered }

// recorded returns the status in a record, and whether it applies to this version of the event.
func (e event) recorded(record string) (s status, current bool) {
	for _, s := range []status{enabled, disabled, replicaSide} {
		if strings.HasPrefix(record, string(s)+" ") {
			return s, record == e.record(s)
		}
	}
	return unknown, false
}

// alter returns the statement that sets the event's status and keeps its definer.
func (e event) alter(s status) string {
	definer := value.Ident(e.definer)
	if at := strings.LastIndexByte(e.definer, '@'); at >= 0 {
		definer = value.Ident(e.definer[:at])
		if host := e.definer[at+1:]; host != "" { // a MariaDB role has no host
			definer += "@" + value.Ident(host)
		}
	}
	return "ALTER DEFINER = " + definer + " EVENT " + e.quoted + " " + string(s)
}

// startedEarlierSQL returns a query that has a row if e is a one-time event whose time came while
// the previous primary was still committing. A server marks an event before it runs it, and so
// never repeats one after a crash, but that mark is not replicated. The queue of an inert event is.
func (e event) startedEarlierSQL(heartbeatInterval time.Duration) string {
	// The primary may have gone on until its next heartbeat was due.
	end := fmt.Sprintf("(SELECT MAX(ts) FROM %[1]s.heartbeat WHERE term < (SELECT MAX(term) FROM %[1]s.term_marker))"+
		" + INTERVAL %[2]d MICROSECOND", flavor.Sidecar, heartbeatInterval.Microseconds())
	return e.matchSQL("LOCATE(" + value.String(catalog.InertEventStart) + ", EVENT_DEFINITION) <> 1" +
		" AND CONVERT_TZ(EXECUTE_AT, TIME_ZONE, '+00:00') <= " + end)
}

// matchSQL returns a query that has a row if e meets a condition on information_schema.EVENTS.
func (e event) matchSQL(condition string) string {
	return "SELECT 1 FROM information_schema.EVENTS WHERE EVENT_SCHEMA = " + value.String(e.name.database) +
		" AND LOWER(EVENT_NAME) = " + value.String(e.name.event) + " AND (" + condition + ")"
}

// maxEvents limits the events of all databases on a server. Their records still fit into one
// statement.
const maxEvents = 100_000

// ranSinceAlteredSQL gives event.ranSinceAltered. The scheduler can choose an event some time
// before it writes the status, hence the margin. LAST_EXECUTED is in the event's time zone.
const ranSinceAlteredSQL = "LAST_EXECUTED IS NOT NULL AND IFNULL(CONVERT_TZ(LAST_EXECUTED, TIME_ZONE," +
	" @@SESSION.time_zone) >= LAST_ALTERED - INTERVAL 1 MINUTE, TRUE)"

// readEvents lists the events of all databases that match an optional WHERE clause.
func readEvents(ctx context.Context, db *dba.DB, where string) ([]event, error) {
	var out []event
	// MariaDB shows LAST_ALTERED in the session's time zone, in which an hour can occur twice.
	const inUTC = "/*M! SET STATEMENT time_zone = '+00:00' FOR */ "
	err := db.EachRow(ctx, inUTC+"SELECT EVENT_SCHEMA, EVENT_NAME, STATUS, FLOOR(UNIX_TIMESTAMP(LAST_ALTERED)),"+
		" ABS(UNIX_TIMESTAMP() - UNIX_TIMESTAMP(LAST_ALTERED)) > 1, DEFINER, CHARACTER_SET_CLIENT,"+
		" COLLATION_CONNECTION, "+ranSinceAlteredSQL+" FROM information_schema.EVENTS"+where+
		fmt.Sprint(" LIMIT ", maxEvents+1),
		func(row []string) {
			e := event{
				name: newName(row[0], row[1]), status: replicaSide,
				quoted:  value.Ident(row[0]) + "." + value.Ident(row[1]),
				altered: row[3], settled: row[4] == "1", ranSinceAltered: row[8] == "1",
				definer: row[5], charset: row[6], collation: row[7],
			}
			switch row[2] {
			case "ENABLED":
				e.status = enabled
			case "DISABLED":
				e.status = disabled
			}
			out = append(out, e)
		})
	if err != nil {
		return nil, fmt.Errorf("list events: %w", err)
	}
	if len(out) > maxEvents {
		return nil, fmt.Errorf("list events: the server has more than the supported %d", maxEvents)
	}
	return out, nil
}

// allRecords is the condition that selects the records of all events.
const allRecords = "name LIKE '" + keyPrefix + "%'"

// readRecords returns the records that match a condition, by key.
func readRecords(ctx context.Context, db *dba.DB, condition string) (map[string]string, error) {
	records := map[string]string{}
	err := db.EachRow(ctx, "SELECT name, value FROM "+recordTable+" WHERE "+condition,
		func(row []string) { records[row[0]] = row[1] })
	if err != nil {
		return nil, fmt.Errorf("read the recorded status of events: %w", err)
	}
	return records, nil
}

// recordUpdates returns the statements that make the records match the events.
func recordUpdates(events []event, records map[string]string) (statements []string) {
	var rows, obsolete []string
	exists := make(map[string]bool, len(events))
	for _, e := range events {
		key := e.name.key()
		exists[key] = true
		if e.settled && e.status != unknown && records[key] != e.record(e.status) {
			rows = append(rows, "("+value.String(key)+", "+value.String(e.record(e.status))+")")
		}
	}
	for key := range records {
		if !exists[key] {
			obsolete = append(obsolete, value.String(key))
		}
	}
	if len(rows) > 0 {
		statements = append(statements, "REPLACE INTO "+recordTable+" (name, value) VALUES "+strings.Join(rows, ", "))
	}
	// A renamed event needs its old record until it has a new one.
	if len(obsolete) > 0 && !slices.ContainsFunc(events, func(e event) bool { return !e.settled }) {
		statements = append(statements, "DELETE FROM "+recordTable+" WHERE name IN ("+strings.Join(obsolete, ", ")+")")
	}
	return statements
}

// Disable records every event as disabled, on a server that is not primary yet. Its first primary
// term then disables them before it starts the scheduler.
func Disable(ctx context.Context, db *dba.DB) error {
	events, err := readEvents(ctx, db, "")
	if err != nil {
		return err
	}
	for i := range events {
		events[i].status, events[i].settled = disabled, true
	}
	return db.Exec(ctx, recordUpdates(events, nil)...)
}
