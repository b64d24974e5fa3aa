// Package eventqueue passes the executions of inert events from a server's scheduler to gateways.
//
// An inert event calls Procedure, which counts the execution in the event's row of Table. A gateway
// claims the execution by decrementing that count, and then runs the body. Both changes are
// replicated commits, so no execution starts twice, even across a failover. See
// docs/design/scheduled-events.md.
package eventqueue

import (
	"context"
	"crypto/rand"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

const (
	// Table is the sidecar table with one row for each inert event that has fired in the last day.
	Table = "event_queue"
	// Procedure is the one that catalog.InertEventStart calls.
	Procedure = flavor.Sidecar + ".queue_event"

	table = flavor.Sidecar + "." + Table
	// maxPending limits the executions of an event that wait for a gateway. Further ones are
	// skipped, as are those of a server that is down.
	maxPending = 10
	// maxDelaySeconds is how long after its scheduled time an execution can be queued.
	maxDelaySeconds = 600
)

// NewID returns a random ID for an inert event.
func NewID() (id catalog.EventID) {
	_, _ = rand.Read(id[:]) // it never fails
	return id
}

// Definition returns the parameters and the body of Procedure. Its definer needs the EVENT
// privilege in all databases, and SELECT, INSERT and UPDATE on Table.
//
// Any user can call it, so the arguments only select the event. Everything that it stores comes
// from information_schema, including the time at which the scheduler has last started the event. A
// further call for the same time adds no execution. The procedure does nothing outside an event,
// and commits at once, because a lock on the row would stall the claims of all tenants.
//
// ALTER EVENT makes its user the definer, even if it only disables the event. No execution that
// the scheduler has started before that may get the new definer's privileges.
func Definition() string {
	head := "CONCAT(" + value.String(catalog.InertEventStart) + ", wanted_id, " +
		value.String(catalog.InertEventAfterID) + ")"
	headLength := len(catalog.InertEventStart) + catalog.EventIDLength + len(catalog.InertEventAfterID)
	// A new primary may start a one-time event again, so that counts by its scheduled time.
	// LAST_EXECUTED is a local time, which is ambiguous when daylight saving time ends.
	const due = "IF(EXECUTE_AT IS NULL, UNIX_TIMESTAMP() - TIMESTAMPDIFF(SECOND, LAST_EXECUTED, NOW()), " +
		"TO_SECONDS(EXECUTE_AT))"
	// The caller can set NOW() and the time zone, but not SYSDATE().
	isCurrent := fmt.Sprintf("CAST(TIME_ZONE AS BINARY) = CAST(@@SESSION.time_zone AS BINARY) "+
		"AND ABS(TIMESTAMPDIFF(SECOND, LAST_EXECUTED, NOW())) < %d "+
		"AND ABS(TIMESTAMPDIFF(SECOND, LAST_EXECUTED, SYSDATE())) < %[1]d", maxDelaySeconds)
	return fmt.Sprintf(`(wanted_db VARCHAR(64) CHARACTER SET utf8mb3 COLLATE utf8mb3_bin,
  wanted_definer BLOB, wanted_id VARBINARY(64))
BEGIN
  DECLARE e_name, e_definer, e_mode, e_zone, e_charset, e_collation BLOB;
  DECLARE e_body LONGBLOB;
  DECLARE e_due BIGINT;
  DECLARE e_is_last BOOL;
  DECLARE EXIT HANDLER FOR NOT FOUND BEGIN END;
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN IF e_name IS NOT NULL THEN ROLLBACK; END IF; RESIGNAL; END;
  SELECT EVENT_NAME, DEFINER, CONCAT(SQL_MODE), TIME_ZONE, CHARACTER_SET_CLIENT, COLLATION_CONNECTION,
      SUBSTRING_INDEX(SUBSTRING(EVENT_DEFINITION, %[2]d + 1), '''', 1), %[3]s,
      STATUS = 'DISABLED' OR EXECUTE_AT IS NOT NULL
    INTO e_name, e_definer, e_mode, e_zone, e_charset, e_collation, e_body, e_due, e_is_last
    FROM information_schema.EVENTS
    WHERE EVENT_SCHEMA = wanted_db AND CAST(EVENT_SCHEMA AS BINARY) = CAST(wanted_db AS BINARY)
      AND CAST(LEFT(EVENT_DEFINITION, %[2]d) AS BINARY) = %[1]s AND %[4]s
      AND CAST(DEFINER AS BINARY) = wanted_definer AND USER() LIKE 'event_scheduler@%%'
    ORDER BY CREATED LIMIT 1;
  START TRANSACTION;
  INSERT INTO %[5]s (db, id, name, definer, sql_mode, time_zone, client_charset, connection_collation,
      body, due, is_last, pending, created_at)
    VALUES (wanted_db, wanted_id, e_name, e_definer, e_mode, e_zone, e_charset, e_collation,
      FROM_BASE64(e_body), e_due, e_is_last, 1, NOW(6))
    ON DUPLICATE KEY UPDATE pending = LEAST(IF(definer = e_definer, pending, 0) + (due <> e_due), %[6]d),
      due = e_due, name = e_name,
      definer = e_definer, sql_mode = e_mode, time_zone = e_zone, client_charset = e_charset,
      connection_collation = e_collation, body = FROM_BASE64(e_body), is_last = e_is_last, created_at = NOW(6);
  COMMIT;
END`, head, headLength, due, isCurrent, table, maxPending)
}

// Entry is an event that has executions in the queue.
type Entry struct {
	// DBName is the name of its database on the server, and ID its catalog.EventID in hexadecimal.
	DBName, ID string
	// Definer is an account of the server, as USER@HOST.
	Definer string

	charset string
}

// key returns the condition that selects the entry's row.
func (e Entry) key() string { return fmt.Sprintf(" WHERE db = x'%x' AND id = x'%x'", e.DBName, e.ID) }

// Pending returns up to 1,000 events that have executions in the queue. They are in random order,
// so that the events of one user cannot keep the others waiting.
func Pending(ctx context.Context, c *client.Conn) (list []Entry, _ error) {
	const query = "SELECT db, id, definer, client_charset FROM " + table +
		" WHERE pending > 0 ORDER BY RAND() LIMIT 1000"
	err := c.EachRow(ctx, query, func(f []string) {
		list = append(list, Entry{DBName: f[0], ID: f[1], Definer: f[2], charset: f[3]})
	})
	return list, err
}

// Execution is an execution that a gateway has claimed.
type Execution struct {
	// Event has the original body, in UTF-8.
	Event    *catalog.Routine
	TimeZone string
}

// Claim takes one execution of an entry from the queue. It returns nil if another gateway has taken
// the last one, or if the event has since been dropped or disabled. After an error, the execution
// may have left the queue, and the caller must not run it. c must be in autocommit mode.
func Claim(ctx context.Context, c *client.Conn, e Entry) (*Execution, error) {
	var claimed *Execution
	isLast := false
	body := "CAST(CONVERT(CONVERT(body USING " + value.Ident(e.charset) + ") USING utf8mb4) AS BINARY)"
	// The caller has chosen the account by this definer.
	isUnchanged := fmt.Sprintf(" AND definer = x'%x' AND client_charset = x'%x' AND pending > 0", e.Definer, e.charset)
	query := "SELECT name, " + body + ", sql_mode, connection_collation, time_zone, is_last FROM " + table
	err := c.EachRow(ctx, query+e.key()+isUnchanged, func(f []string) {
		event := &catalog.Routine{
			Kind: catalog.Event, Name: f[0], Body: f[1], SQLMode: catalog.SettableMode(f[2]), Definer: e.Definer,
			Charsets: catalog.CodeCharsets{Client: e.charset, Connection: value.Word(f[3])},
		}
		claimed = &Execution{Event: event, TimeZone: f[4]}
		isLast = f[5] == "1"
	})
	if err != nil || claimed == nil {
		return nil, err
	}
	// The scheduler itself drops or disables an event after its last execution.
	isWanted := isLast
	if !isWanted {
		// A new primary shows all events as disabled on a replica, until its agent restores them.
		query := fmt.Sprintf("SELECT 1 FROM information_schema.EVENTS WHERE EVENT_SCHEMA = _utf8mb3 x'%x' "+
			"AND (STATUS <> 'DISABLED' OR ENDS IS NOT NULL) "+
			"AND (EVENT_NAME = _utf8mb3 x'%x' OR LOCATE(_utf8mb3 x'%x', EVENT_DEFINITION) > 0)",
			e.DBName, claimed.Event.Name, e.ID)
		if err := c.EachRow(ctx, query, func([]string) { isWanted = true }); err != nil {
			return nil, err
		}
	}
	if !isWanted {
		return nil, c.ExecAll(ctx, "UPDATE "+table+" SET pending = 0"+e.key()+" AND NOT is_last")
	}
	ok, err := c.Exec(ctx, "UPDATE "+table+" SET pending = pending - 1"+e.key()+isUnchanged)
	if err != nil || ok.Affected == 0 {
		return nil, err
	}
	return claimed, nil
}

// Prune deletes the rows of events that have not fired for a day, with any executions that no
// gateway has claimed by then. Until then, a row keeps a new primary from repeating a one-time
// event.
func Prune(ctx context.Context, c *client.Conn) error {
	return c.ExecAll(ctx, "DELETE FROM "+table+" WHERE created_at < NOW() - INTERVAL 1 DAY LIMIT 10000")
}
