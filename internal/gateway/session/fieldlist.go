package session

import (
	"bytes"
	"context"
	"errors"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// comFieldList forwards COM_FIELD_LIST, which clients use for name completion. The server returns a
// table's columns and their defaults.
func (s *Session) comFieldList(payload []byte) error {
	if s.back.Route.Scope.Database == "" {
		return s.fail(errcode.New(errcode.NoDatabase))
	}
	// The database may have been revoked since USE. The server checks the grants on the table.
	if db := s.back.Route.Scope.Database; !s.mayUse(db) {
		return s.fail(errcode.New(errcode.DatabaseDenied, s.user.login.User, db))
	}
	// Without its database, the command would describe the table of another one.
	if db := s.back.Route.Scope.Database; s.back.Route.Snapshot().Databases[db] == nil && !route.SystemSchema(db) {
		return s.fail(errcode.New(errcode.NoSuchDatabase, db))
	}
	if table, _, _ := bytes.Cut(payload[1:], []byte{0}); reserved.IsIndexTable(string(table)) {
		return s.fail(errcode.New(errcode.ForbiddenObject, rewrite.Sidecar))
	}
	var clientErr error // error on the client connection
	err := s.back.WithKeyspaceConn(func(_ context.Context, c *pool.Conn) error {
		s.buf.out = append(s.buf.out[:0], payload...)
		err := s.sendPacket(c)
		if err == nil {
			err = s.forwardDetached(c, wire.ResponseFieldList)
		}
		lost, ok := errors.AsType[*backend.ConnLostError](err)
		if !ok {
			// The response was forwarded, or the client's connection has failed. Neither allows an
			// ERR packet.
			clientErr = err
			return nil
		}
		c.Discard()
		return errcode.Wrap(errcode.ServerLost, lost.Err, c.Pool().Addr())
	})
	if err != nil {
		return s.fail(err)
	}
	return clientErr
}
