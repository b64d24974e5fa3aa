package session

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/binlogdump"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// dumpGraceTime is how long a dump that must end may take to send its error. A consumer that has
// stopped reading would otherwise keep it until the write timeout.
const dumpGraceTime = 2 * time.Second

// comRegisterReplica handles COM_REGISTER_SLAVE.
func (s *Session) comRegisterReplica(payload []byte) error {
	registration, err := binlogdump.ParseRegistration(payload)
	if err != nil {
		return s.badInput(err)
	}
	// A replica retries a refused registration, but reports the error of a dump and stops. Only a
	// missing privilege is therefore reported here, as by a server.
	if log, err := s.binlog.ChooseForDump(); errcode.Has(err, errcode.PrivilegeNeeded) {
		s.audit.begin("REGISTER REPLICA", log.Keyspace, fmt.Sprint("server ID ", registration.ServerID))
		return s.fail(err)
	}
	s.registration = &registration
	return s.sendOK()
}

// userVariable returns the value of a user variable as text, and false if it is NULL.
func (s *Session) userVariable(name string) (string, bool) {
	return rewrite.LiteralText(s.vars.User()[name], s.back.Mode)
}

// comBinlogDump handles COM_BINLOG_DUMP and COM_BINLOG_DUMP_GTID. As on a server, the session ends
// with the dump.
func (s *Session) comBinlogDump(payload []byte) error {
	command, err := binlogdump.ParseCommand(payload)
	if err != nil {
		return s.badInput(err)
	}
	settings := binlogdump.ReadSettings(s.userVariable)
	log, err := s.binlog.ChooseForDump()
	s.audit.begin("BINLOG DUMP", log.Keyspace, describeDump(command, settings))
	if err != nil {
		return s.fail(err)
	}
	// No statement can follow, so nothing would ever release the session's locks and connections.
	s.back.Reset()

	ctx, end := context.WithCancelCause(s.back.WaitContext())
	defer end(nil)
	stopClosing := context.AfterFunc(ctx, func() {
		time.AfterFunc(dumpGraceTime, func() { _ = s.conn.socket.Close() })
	})
	defer stopClosing()
	defer services{s}.KillOnHangUp()()
	consumer := &binlogdump.Consumer{
		Keyspace: log.Keyspace, ServerID: command.ServerID, UUID: settings.UUID, Registration: s.registration, End: end,
	}
	defer s.shared.Consumers.Add(consumer)()

	err = s.shared.Binlogs.Send(ctx, binlogdump.Dump{
		Log: log, Command: command, Settings: settings, Conn: s.resp.Conn, Memory: &s.back.Memory,
		Consumer: &binlogv1.Consumer{
			User: &s.user.login.User, Address: new(s.conn.socket.RemoteAddr().String()), Gateway: &s.shared.Name,
			ConnectionId: &s.id, ServerId: &command.ServerID,
		},
		Started: func() { s.audit.end(nil) },
		Check:   func() error { return s.checkDump(log) },
	})
	if err == nil {
		return errors.Join(s.resp.EOF(), errQuit)
	}
	if !s.conn.killed.Load() {
		s.log.Info("binlog dump ended", "user", s.user.login.User, "keyspace", log.Keyspace, "error", err)
	}
	_ = s.flushErr(err) // the connection may be what has failed
	return errQuit
}

// checkDump returns an error if a running dump must end.
func (s *Session) checkDump(log binlogdump.Log) error {
	// The consumer connects again, to a gateway that stays.
	if s.conn.drain.begun.Load() {
		return errcode.New(errcode.GatewayShutdown)
	}
	if s.shared.Targets.Current().Binlogs[log.Keyspace].GetUuid() != log.Record.GetUuid() {
		return errcode.New(errcode.NoBinlog, "keyspace "+log.Keyspace)
	}
	account, err := s.user.auth.Current()
	if err == nil && !account.Grants.On(log.Keyspace, "").Has(grant.ReplicationSlave) {
		err = errcode.New(errcode.PrivilegeNeeded, grant.ReplicationSlave.String())
	}
	if err != nil {
		s.audit.begin("BINLOG DUMP", log.Keyspace, "ended while running")
	}
	return s.shared.accountError(err)
}

// describeDump returns the detail of a dump's audit entry.
func describeDump(c binlogdump.Command, s binlogdump.Settings) string {
	switch {
	case c.Executed != nil:
		return fmt.Sprintf("server ID %d after %.200q", c.ServerID, c.Executed.String())
	case s.State != nil:
		return fmt.Sprintf("server ID %d after %.200q", c.ServerID, *s.State)
	}
	return fmt.Sprintf("server ID %d at %.80q:%d", c.ServerID, c.File, c.Offset)
}
