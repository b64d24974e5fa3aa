package shards

import (
	"context"
	"errors"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// Login returns the address of a tablet's server, and the password that an account of the cluster
// has there.
func Login(t *topov1.Tablet, login credentials.Login) client.Config {
	return client.Config{Addr: topo.ServerAddr(t), User: login.User, Password: login.On(t).Secret()}
}

// Dial opens a session on a tablet's server, initialized with move.SessionSQL and ddlnote.Sign.
func Dial(ctx context.Context, t *topov1.Tablet, login credentials.Login) (*client.Conn, error) {
	if source := t.GetSourceOf().GetImport().GetSource(); source != nil {
		return external.Dial(ctx, source, login, client.Config{InitSQL: move.SessionSQL()})
	}
	cfg := Login(t, login)
	cfg.InitSQL = move.SessionSQL()
	cfg.LocalFiles = true
	conn, err := client.DialReserved(ctx, cfg)
	if err == nil {
		ddlnote.Sign(conn)
	}
	return conn, err
}

// errReadOnly indicates that a primary is read-only. It may have been demoted, in which case its
// position is stale.
var errReadOnly = errors.New("the primary is read-only")

// ServerState returns the flavor and state of a server.
func ServerState(ctx context.Context, conn *client.Conn) (*flavor.Flavor, flavor.State, error) {
	fl, _, err := flavor.Detect(conn.ServerVersion())
	if err != nil {
		return nil, flavor.State{}, err
	}
	columns, rows, err := conn.QueryAll(ctx, fl.StateQuery())
	if err != nil {
		return fl, flavor.State{}, fmt.Errorf("read a server's state: %w", err)
	}
	state := map[string]string{}
	for i, c := range columns {
		if len(rows) == 1 && !rows[0][i].IsNull() {
			state[c.Name] = rows[0][i].String()
		}
	}
	return fl, fl.ParseState(state), nil
}

// ExecutedPosition returns the executed GTID position of a server. If requireWritable is true, it
// returns errReadOnly for a read-only server.
func ExecutedPosition(ctx context.Context, conn *client.Conn, requireWritable bool) (gtid.Position, error) {
	fl, st, err := ServerState(ctx, conn)
	switch {
	case err != nil:
		return gtid.Position{}, err
	case requireWritable && st.ReadOnly != nil && *st.ReadOnly:
		return gtid.Position{}, errReadOnly
	case st.Executed == nil:
		return gtid.Position{}, errcode.New(errcode.EvidenceMissing, "which GTID position the server has executed")
	}
	return gtid.Parse(fl.Kind(), *st.Executed)
}
