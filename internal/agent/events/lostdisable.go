package events

// A server's scheduler notes an event's status when it chooses the event, and writes that status
// back with LAST_EXECUTED. If ALTER EVENT ... DISABLE commits in between, the event stops running
// but shows as enabled, and a restart or a failover would start it again. On MySQL, that interval
// includes the statement's wait for a semi-sync ACK. The binlog still has the statement, so this
// file uses it to find such a lost DISABLE.

import (
	"context"
	"errors"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// mayHaveLostDisable reports whether the scheduler may have overwritten the status of e. The agent
// records an enabled event only after it has ruled that out.
func (e event) mayHaveLostDisable(records map[string]string) bool {
	return e.status == enabled && e.ranSinceAltered && records[e.name.key()] != e.record(enabled)
}

// findLostDisables returns those of the events that the binlog's last statement about their status
// has disabled.
func (m *Manager) findLostDisables(ctx context.Context, doubtful []*event) (lost []*event, _ error) {
	if len(doubtful) == 0 {
		return nil, nil
	}
	traces, err := m.searchBinlog(ctx, doubtful)
	for i, t := range traces {
		if t.done && t.status == disabled {
			lost = append(lost, doubtful[i])
		}
	}
	return lost, err
}

// repeatLostDisables disables those of the events again whose DISABLE was lost.
func (m *Manager) repeatLostDisables(ctx context.Context, doubtful []*event) error {
	lost, err := m.findLostDisables(ctx, doubtful)
	if err != nil {
		for _, e := range doubtful {
			e.status = unknown // a record would end the doubt, so this pass must not write one
		}
		return err
	}
	for _, e := range lost {
		m.cfg.Log.Warn("event_disabled_again", "name", e.quoted,
			"reason", "the server's scheduler has overwritten the status that ALTER EVENT had set")
		err = errors.Join(err, m.restore(ctx, e, disabled))
	}
	return err
}

// Disabled returns a function that reports whether the named event of a database is disabled, even
// if the server shows it as enabled. database is the name on the server. Disabled changes nothing,
// but searches the binlog if an event has been altered in the last few seconds.
func (m *Manager) Disabled(ctx context.Context, database string) (func(event string) bool, error) {
	events, err := readEvents(ctx, m.cfg.DB, " WHERE EVENT_SCHEMA = "+value.String(database))
	if err != nil {
		return nil, err
	}
	keys := []string{"''"} // the list must not be empty
	for _, e := range events {
		keys = append(keys, value.String(e.name.key()))
	}
	records, err := readRecords(ctx, m.cfg.DB, "name IN ("+strings.Join(keys, ", ")+")")
	if err != nil {
		return nil, err
	}
	isDisabled := map[string]bool{}
	var doubtful []*event
	for i, e := range events {
		isDisabled[e.name.event] = e.status == disabled
		if e.mayHaveLostDisable(records) {
			doubtful = append(doubtful, &events[i])
		}
	}
	lost, err := m.findLostDisables(ctx, doubtful)
	if err != nil {
		return nil, err
	}
	for _, e := range lost {
		isDisabled[e.name.event] = true
	}
	return func(event string) bool { return isDisabled[newName(database, event).event] }, nil
}
