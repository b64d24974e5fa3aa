package objects

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/objectdef"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/schema/eventqueue"
	"github.com/pelorusdb/pelorus/internal/schema/unstopped"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
)

// This file deals with the events that gateways run. Requests and responses have their original
// definitions, and only the server has the inert form. See docs/design/scheduled-events.md.

const (
	// executionTimeout limits the wait for the executions that the server has begun itself.
	executionTimeout      = 20 * time.Second
	executionPollInterval = 50 * time.Millisecond
)

// HandEventsOver makes the named events inert, and returns when the server has finished their
// earlier executions. It skips those that are inert or missing. After an error, it gives the events
// their original bodies back, so that the next attempt waits again.
func (d Database) HandEventsOver(ctx context.Context, names []string, log *slog.Logger) error {
	return d.session(ctx, func(c *dba.Conn) (err error) {
		w := &writer{Database: d, conn: c, log: log}
		list, err := objectdef.List(ctx, c.Client(), d.Name, stored.Event)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, w.restoreCollation(ctx)) }()
		var changed []*stored.Object
		for _, o := range list {
			isNamed := func(name string) bool { return strings.EqualFold(name, o.GetName()) }
			if err != nil || !slices.ContainsFunc(names, isNamed) {
				continue
			}
			var hasChanged bool
			if hasChanged, err = w.setInert(ctx, o, true); hasChanged {
				changed = append(changed, o)
			}
		}
		for i := 0; err == nil && i < len(changed); i++ {
			err = d.awaitExecutions(ctx, changed[i])
		}
		for i := 0; err != nil && i < len(changed); i++ {
			if _, undoErr := w.setInert(context.WithoutCancel(ctx), changed[i], false); undoErr != nil {
				err = errors.Join(err, undoErr)
			}
		}
		return err
	})
}

// setInert gives an event one form or the other. A single ALTER EVENT does that, so the scheduler
// starts each execution in exactly one of the forms.
func (w *writer) setInert(ctx context.Context, o *stored.Object, inert bool) (hasChanged bool, _ error) {
	// A one-time event may be gone.
	if err := objectdef.Describe(ctx, w.conn.Client(), o); err != nil || o.Problem != nil || o.GetInert() == inert {
		return false, err
	}
	o.Inert = &inert
	create, err := w.definitionOf(o)
	if err != nil {
		return false, err
	}
	body, _ := ddl.EventBody(create, ddl.ModeOf(o.GetSqlMode(), w.conn.Version()))
	if err := w.useCollation(ctx, o.GetDatabaseCollation()); err != nil {
		return false, err
	}
	err = w.alterEvent(ctx, o, "DO "+string(create[body.Start:]))
	return err == nil, err
}

// definitionOf returns the statement that creates an object on this server.
func (w *writer) definitionOf(o *stored.Object) ([]byte, error) {
	// No gateway polls the source of an import, which has all rows anyway.
	if !o.GetInert() || w.Source != nil {
		return o.GetSql(), nil
	}
	// Only the accounts of users can call the procedure, and gateways have no others.
	if !strings.HasPrefix(o.GetDefiner(), flavor.UserAccountPrefix) {
		return nil, errcode.Refused("gateways cannot take over %s, because its definer is no user; "+
			"run `pelorus schema apply --reassign-definers`", stored.Describe(o))
	}
	mode := ddl.ModeOf(o.GetSqlMode(), w.conn.Version())
	body, ok := ddl.EventBody(o.GetSql(), mode)
	if !ok {
		return nil, errcode.Refused("gateways cannot take over %s, because they cannot parse its definition; "+
			"create it again", stored.Describe(o))
	}
	return ddl.WithInertEvent(o.GetSql(), body, mode, eventqueue.NewID()), nil
}

// awaitExecutions waits for the running executions that may be those of an event. The process list
// has no names of events, and shows the database and the definer of the innermost routine.
func (d Database) awaitExecutions(ctx context.Context, o *stored.Object) error {
	ctx, cancel := context.WithTimeout(ctx, executionTimeout)
	defer cancel()
	// The scheduler may have read the old body without having started its thread.
	if err := retry.Sleep(ctx, executionPollInterval); err != nil {
		return err
	}
	user, _, _ := strings.Cut(o.GetDefiner(), "@")
	query := unstopped.RunningEventsSQL +
		" AND (DB = " + value.String(d.Name) + " OR USER = " + value.String(user) + ")"
	err := retry.Poll(ctx, executionPollInterval, func() (bool, error) {
		var ids []string
		err := d.DB.EachRow(ctx, query, func(row []string) { ids = append(ids, row[0]) })
		// Later executions only add to the queue.
		query = "SELECT ID FROM information_schema.PROCESSLIST WHERE ID IN (" + strings.Join(ids, ", ") + ")"
		return err == nil && len(ids) == 0, err
	})
	if err != nil && ctx.Err() != nil {
		return errcode.Refused("gateways cannot take over %s while the server may be running it; "+
			"try again when no event of its database or its definer is running", stored.Describe(o))
	}
	if err != nil {
		return fmt.Errorf("wait for %s: %w", stored.Describe(o), err)
	}
	return nil
}
