package session

import (
	"net"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/schema/eventqueue"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// EventConn is a connection for Serve whose session reads no commands. After the login, which must
// name the event's definer and database, it runs one execution of a scheduled event and ends.
type EventConn struct {
	net.Conn
	Execution *eventqueue.Execution
	// Err is the outcome, once Serve has returned.
	Err error
}

// runEvent takes the place of Session.loop for an EventConn.
func (h codeHost) runEvent(e *eventqueue.Execution) error {
	s := h.s
	s.back.BeginCommand(len(e.Event.Body))
	defer s.back.EndCommand()
	s.client.Begin("Query", []byte("/* event */ CALL "+value.Ident(e.Event.Name)))
	defer s.client.End()
	if out := h.RunStep(stored.Step{SQL: []byte("SET time_zone = " + rewrite.String(e.TimeZone))}); out.Err != nil {
		return out.Err
	}
	database := s.back.Route.Scope.Database
	schemas, err := h.Catalog(database)
	if err != nil {
		return err
	}
	db := schemas.Database(database)
	if db == nil {
		return errcode.New(errcode.SchemaUnavailable, database)
	}
	env := s.env(s.meta.WithLoadedCatalog(s.back.Route.Snapshot()))
	_, _, err = s.code.Run(stored.Statement{
		Plan:  &plan.Plan{Class: plan.Other, Root: new(plan.Interpret), Env: env},
		Event: &plan.Routine{Database: db, Def: e.Event},
	})
	return err
}
