package coderegistry

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// A server can queue an event as often as it likes. Gateways therefore run one execution for each
// interval that has begun since the schedule was defined. They do not know the times within those
// intervals, because STARTS and AT are expressions that only the server has evaluated.

// These are in seconds. The tolerance of a schedule covers the shorter months.
const (
	minute = 60
	hour   = 60 * minute
	day    = 24 * hour
	month  = 30 * day
)

const (
	// maxBacklog limits the unused intervals that count. A server's queue keeps ten executions.
	maxBacklog = 11
	// shortestShared is the shortest interval whose executions are counted in etcd, and thus for
	// all gateways. More frequent events would load it too much.
	shortestShared = minute
	countTimeout   = 3 * time.Second
)

// schedule is the part of a version that says how often an event may run.
type schedule struct {
	// Every is the interval in seconds, or 0 for a one-time event.
	Every int64 `json:"every,omitempty"`
	// Since is the time of the ON SCHEDULE clause in Unix nanoseconds, and also identifies it.
	Since    int64 `json:"since,omitempty"`
	Disabled bool  `json:"disabled,omitempty"`
}

// schedule returns the one that a statement with an ON SCHEDULE clause defines now.
func (st Statement) schedule() schedule {
	s := schedule{Since: time.Now().UnixNano(), Disabled: DisablesEvent(st.Tree)}
	if clause := st.Tree.Stored.Schedule; clause != nil && clause.Every != nil {
		s.Every = secondsOf(parse.Lexemes(st.SQL, st.Mode).Within(clause.Every.Span), st.SQL, clause.Every.Unit)
	}
	return s
}

// secondsOf returns the length of EVERY with its value and unit. For a value that only a server can
// compute, that is the shortest possible one.
func secondsOf(tokens parse.Cursor, sql []byte, unit string) (seconds int64) {
	const shortest = 1
	factors := map[string][]int64{
		"SECOND": {1}, "MINUTE": {minute}, "HOUR": {hour}, "DAY": {day}, "WEEK": {7 * day}, "MONTH": {month},
		"QUARTER": {3 * month}, "YEAR": {12 * month}, "YEAR_MONTH": {12 * month, month},
		"DAY_HOUR": {day, hour}, "DAY_MINUTE": {day, hour, minute}, "DAY_SECOND": {day, hour, minute, 1},
		"HOUR_MINUTE": {hour, minute}, "HOUR_SECOND": {hour, minute, 1}, "MINUTE_SECOND": {minute, 1},
	}[strings.TrimPrefix(unit, "SQL_TSI_")]
	text := tokens.At(1).Value
	if tokens.At(1).Kind == parse.LexNumber {
		text = string(tokens.At(1).Text(sql))
	}
	fields := strings.FieldsFunc(text, func(r rune) bool { return strings.ContainsRune(" :-", r) })
	if len(tokens) != 3 || len(fields) > len(factors) {
		return shortest
	}
	factors = factors[len(factors)-len(fields):] // a value can lack its leading fields
	for i, field := range fields {
		n, err := strconv.ParseUint(field, 10, 32)
		if err != nil {
			return shortest
		}
		seconds += int64(n) * factors[i]
	}
	return max(seconds, shortest)
}

// covers reports whether an event with the other schedule runs no more often than with s.
func (s schedule) covers(other schedule) bool {
	isAsRare := other.Every == 0 || s.Every != 0 && other.Every >= s.Every
	return isAsRare && (other.Disabled || !s.Disabled)
}

// tolerance returns by how many seconds an execution may precede its interval. Clocks differ, and
// daylight saving time takes up to an hour from an interval that does not divide the hour.
func (s schedule) tolerance() int64 {
	const rounding = 2
	if hour%s.Every == 0 {
		return rounding + s.Every/2
	}
	return rounding + max(s.Every/2, min(s.Every, hour))
}

// runs has the start of the last used interval in Unix seconds, by schedule.Since.
type runs map[int64]int64

// take uses the next interval of a schedule, if that has begun.
func (r runs) take(s schedule, now int64) bool {
	last, hasRun := r[s.Since]
	if s.Disabled || s.Every == 0 && hasRun {
		return false
	}
	next := min(time.Unix(0, s.Since).Unix(), now)
	if hasRun {
		latest := now + s.tolerance()
		next = last + s.Every
		if last > latest+hour { // the clock has been set back
			next = now
		}
		if next > latest {
			return false
		}
	}
	r[s.Since] = max(next, now-maxBacklog*s.Every)
	return true
}

// forget removes the schedules that a record no longer has. It leaves a few, because the record may
// be older than they are.
func (r runs) forget(record []version) {
	if len(r) > len(record)+maxVersions {
		maps.DeleteFunc(r, func(since, _ int64) bool {
			return !slices.ContainsFunc(record, func(v version) bool { return v.Since == since })
		})
	}
}

func runsKey(key string) string { return topo.EventRunsRange + strings.TrimPrefix(key, topo.CodeRange) }

// StartEvent is Check for an execution that a server has queued, which it also counts. It refuses
// one that the event's recorded schedule does not call for.
func (r *Registry) StartEvent(
	ctx context.Context, database string, event *catalog.Routine, timeZone string, isMariaDB bool, now time.Time,
) error {
	key, reported := keyOf(database, catalog.Event, event.Name), reportOfRoutine(event, timeZone, isMariaDB)
	start := func(record []byte) bool {
		for _, v := range slices.Backward(reported.matches(record)) {
			isShared := v.Every == 0 || v.Every >= shortestShared
			isDue := r.takeOwn(key, record, v.schedule, now)
			if isDue && (!isShared || r.takeShared(ctx, key, record, v.schedule, now)) {
				return true
			}
		}
		return false
	}
	if start(r.Copy()[key]) {
		return nil
	}
	// The copy may lack a record that another process has just written.
	kv, err := read(ctx, r.topo, key)
	if err != nil || start(kv.Value) {
		return err
	}
	if !reported.isIn(kv.Value) {
		return errcode.New(errcode.UnregisteredCode, "event "+database+"."+event.Name)
	}
	return errcode.Refused("event %s.%s is not due by the schedule that was defined through Pelorus; repeat any "+
		"change to its schedule or status through a gateway, or else check the host of its database's home",
		database, event.Name)
}

// takeOwn counts an execution in this process.
func (r *Registry) takeOwn(key string, record []byte, s schedule, now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.runs[key] == nil {
		r.runs[key] = runs{}
	}
	r.runs[key].forget(decode(record))
	return r.runs[key].take(s, now.Unix())
}

// takeShared counts an execution in etcd. It returns true if that is down, because events must go
// on. Each gateway then keeps to the schedule by itself.
func (r *Registry) takeShared(ctx context.Context, key string, record []byte, s schedule, now time.Time) bool {
	ctx, cancel := r.topo.WithTimeout(ctx, countTimeout, 2)
	defer cancel()
	for {
		kv, err := read(ctx, r.topo, runsKey(key))
		if err != nil {
			return true
		}
		shared := runs{}
		_ = json.Unmarshal(kv.Value, &shared) // the key is missing before the first execution
		shared.forget(decode(record))
		if !shared.take(s, now.Unix()) {
			return false
		}
		value, _ := json.Marshal(shared) // this type always encodes
		isUnchanged := []topo.Cmp{{Key: kv.Key, Revision: kv.ModRevision}}
		_, err = r.topo.Txn(ctx, isUnchanged, []topo.Op{{Key: kv.Key, Value: value}})
		if !errors.Is(err, topo.ErrConflict) {
			return true
		}
	}
}
