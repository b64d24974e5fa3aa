package events

// An event is completed if it has no execution left. A server can keep such an event in its
// scheduler's queue if it is enabled with ALTER EVENT, or if it completes while the scheduler is
// off. The server cannot order it there, and may then run it again or stop running all other
// events. This file finds completed events, so that the agent can keep them disabled.

import (
	"context"
	"errors"
	"fmt"
	"strings"
)

// The units of EVERY. A server counts the first kind in seconds and the second in calendar months.
var (
	fixedUnits = []string{
		"SECOND", "MINUTE", "HOUR", "DAY", "WEEK",
		"DAY_HOUR", "DAY_MINUTE", "DAY_SECOND", "HOUR_MINUTE", "HOUR_SECOND", "MINUTE_SECOND",
	}
	calendarUnits = []string{"MONTH", "QUARTER", "YEAR", "YEAR_MONTH"}
)

// completedSQL returns a condition on information_schema.EVENTS. It holds for a one-time event that
// this server has started, and for a recurring event whose last execution is no longer ahead. That
// includes the next second, because the server decides a moment after the agent.
func completedSQL() string {
	return "LAST_EXECUTED >= EXECUTE_AT OR CONVERT_TZ(" + lastExecutionSQL() + ", TIME_ZONE, '+00:00')" +
		" <= UTC_TIMESTAMP() + INTERVAL 1 SECOND"
}

// lastExecutionSQL returns an expression for the time of a recurring event's last execution, in
// the event's time zone. It is NULL without ENDS.
func lastExecutionSQL() string {
	seconds := intervalSQL("SECOND", fixedUnits)
	lastFixed := "ENDS - INTERVAL (TIMESTAMPDIFF(SECOND, STARTS, ENDS) MOD " + seconds + ") SECOND"

	// TIMESTAMPDIFF would count no month from January 31 to February 28, although the event runs on
	// both days. Only the month of ENDS counts here, so the execution in it may be after ENDS.
	months := intervalSQL("MONTH", calendarUnits)
	intervals := "PERIOD_DIFF(EXTRACT(YEAR_MONTH FROM ENDS), EXTRACT(YEAR_MONTH FROM STARTS)) DIV " + months
	candidate := fmt.Sprintf("STARTS + INTERVAL (%s * %s) MONTH", intervals, months)
	previous := fmt.Sprintf("STARTS + INTERVAL ((%s - 1) * %s) MONTH", intervals, months)
	lastCalendar := fmt.Sprintf("IF(%[1]s <= ENDS, %[1]s, %[2]s)", candidate, previous)

	return fmt.Sprintf("COALESCE(%s, %s, ENDS)", lastFixed, lastCalendar)
}

// intervalSQL returns an expression for the length of an event's interval in the unit result. It
// is NULL unless the interval has one of the given units.
func intervalSQL(result string, units []string) string {
	const origin = "TIMESTAMP '2000-01-01 00:00:00'"
	// INTERVAL_VALUE has quotes if it has several fields.
	const value = "TRIM(BOTH '''' FROM INTERVAL_VALUE)"
	var cases strings.Builder
	for _, unit := range units {
		fmt.Fprintf(&cases, " WHEN '%[1]s' THEN %[2]s + INTERVAL %[3]s %[1]s", unit, origin, value)
	}
	return fmt.Sprintf("TIMESTAMPDIFF(%s, %s, CASE INTERVAL_FIELD%s END)", result, origin, cases.String())
}

// disableCompleted disables the events that have completed while the scheduler was off.
func (m *Manager) disableCompleted(ctx context.Context) error {
	read, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	completed, err := readEvents(read, m.cfg.DB, " WHERE STATUS = 'ENABLED' AND ("+completedSQL()+")")
	for i := range completed {
		err = errors.Join(err, m.restore(ctx, &completed[i], disabled))
	}
	return err
}
