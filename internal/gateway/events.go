package gateway

import (
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/events"
	"github.com/pelorusdb/pelorus/internal/gateway/logins"
	"github.com/pelorusdb/pelorus/internal/gateway/meta"
	"github.com/pelorusdb/pelorus/internal/gateway/session"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/schema/eventqueue"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// runEvents starts the executions of inert events until acceptCtx is done. Like the statements of
// clients, they can then go on until ctx is done.
func (g *gateway) runEvents(ctx, acceptCtx context.Context) {
	events.Run(acceptCtx, events.Config{
		Targets: g.targets, HasEvents: g.code.HasEvents, Log: g.log,
		Execute: func(database string, e *eventqueue.Execution) error {
			if err := g.executeEvent(ctx, database, e); err != nil {
				return backend.QuoteError(err, rowdata.Hide)
			}
			return nil
		},
	})
}

// executeEvent runs an event in a session of its definer, which the process list shows and KILL
// ends like any other.
func (g *gateway) executeEvent(ctx context.Context, database string, e *eventqueue.Execution) error {
	user, host, _ := strings.Cut(e.Event.Definer, "@")
	// Any other account of a server may merely have the name of a user.
	account := meta.FindDefiner(g.accounts.All(), grant.Name{User: user, Host: host}, g.targets.Current())
	if account == nil || !strings.HasPrefix(user, flavor.UserAccountPrefix) {
		return fmt.Errorf("its definer %s is no user; run `pelorus schema apply --reassign-definers`", e.Event.Definer)
	}
	if err := g.checkRegistered(ctx, database, e); err != nil {
		return err
	}
	near, far := net.Pipe()
	defer near.Close()
	addr := &logins.InternalAddr{Account: account.Name, ID: account.ID, IsDefiner: true}
	conn := &session.EventConn{Conn: internalConn{far, addr}, Execution: e}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		defer g.recoverPanic(conn)
		session.Serve(ctx, ctx, conn, g.shared)
	}()
	login := client.Config{User: account.Name.User, Database: database, DeprecateEOF: true}
	if _, err := client.NewConn(ctx, near, login); err != nil {
		return fmt.Errorf("log in as %s: %w", account.Name.User, err)
	}
	// A write to a pipe blocks until it is read. The session closes its end after the event.
	_, _ = io.Copy(io.Discard, near)
	<-ended
	return conn.Err
}

// checkRegistered refuses an execution that only the queue of its server vouches for.
func (g *gateway) checkRegistered(ctx context.Context, database string, e *eventqueue.Execution) error {
	const timeout = 15 * time.Second
	ctx, cancel := g.topo.WithTimeout(ctx, timeout, 2)
	defer cancel()
	return g.code.StartEvent(ctx, database, e.Event, e.TimeZone, g.shared.MariaDB, time.Now())
}
