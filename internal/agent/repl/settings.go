package repl

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// This file keeps flavor.RequiredSettings on a running server. The option file does not suffice:
// an operator can run SET GLOBAL, and an upgraded agent finds a server that an older one started.

// KeepSettings corrects the settings that a managed server can change while it runs, and records
// the others for WrongSettings. It changes nothing on an adopted server, whose owner configures it.
func (r *Repl) KeepSettings(ctx context.Context) error {
	if err := r.correctGlobalSettings(ctx); err != nil {
		return err
	}
	if r.hasStaleSessions.Load() {
		if err := r.endStaleSessions(ctx); err != nil {
			return err
		}
		r.hasStaleSessions.Store(false)
	}
	return nil
}

// WrongSettings describes the settings that KeepSettings could not correct. It returns nil before
// the first check, and otherwise a text that is empty if all are right.
func (r *Repl) WrongSettings() *string { return r.wrongSettings.Load() }

func (r *Repl) correctGlobalSettings(ctx context.Context) error {
	isolation := r.fl.DefaultIsolation()
	settings := append(r.fl.RequiredSettings(), isolation)
	columns := make([]string, len(settings))
	for i, s := range settings {
		columns[i] = "@@GLOBAL." + s.Name
	}
	current, err := r.db.Query(ctx, "SELECT "+strings.Join(columns, ", "))
	if err != nil {
		return fmt.Errorf("read the server's settings: %w", err)
	}
	var wrong []string
	for i, s := range settings {
		has := current.Text(0, i)
		isSafeLevel := s.Name == isolation.Name && has != flavor.ReadUncommitted
		switch {
		case s.IsMetBy(has), isSafeLevel:
			continue
		case r.adopted || s.Change == flavor.AtRestart:
			wrong = append(wrong, s.Problem(has))
			continue
		}
		// These come first, because the statement may take effect even if its response is lost.
		if s.Change == flavor.AtLogin {
			r.hasStaleSessions.Store(true)
			r.hasStaleApplier.Store(true)
		}
		switch err := r.db.Exec(ctx, "SET GLOBAL "+s.Name+" = "+value.String(s.Value)); {
		case err == nil:
			r.log.Warn("setup_restored", "reason", s.Problem(has))
		case errno.Of(err) != 0: // a refusal must not keep the server from its role
			wrong = append(wrong, fmt.Sprintf("%s (%v)", s.Problem(has), err))
		default:
			return fmt.Errorf("restore %s: %w", s.Name, err)
		}
	}
	r.wrongSettings.Store(new(strings.Join(wrong, "; ")))
	return nil
}

// endStaleSessions ends the sessions of gateways and streams, which may have begun while a setting
// was wrong. A server does not show another session's values, so it ends them all. Their open
// transactions fail, as at a failover.
func (r *Repl) endStaleSessions(ctx context.Context) error {
	r.db.Reset()
	sessions, err := r.db.Query(ctx, r.fl.SessionsQuery(append([]string{r.streamUser}, r.apps...)))
	if err != nil {
		return fmt.Errorf("list the sessions that may have a wrong setting: %w", err)
	}
	for i := range sessions.Rows {
		id, _ := strconv.ParseUint(sessions.Text(i, 0), 10, 64)
		if err := r.db.Exec(ctx, r.fl.Kill(id)); err != nil && !errno.Is(err, errno.NoSuchThread) {
			return fmt.Errorf("end session %d, which may have a wrong setting: %w", id, err)
		}
	}
	return nil
}

// RenewApplier restarts the applier if KeepSettings has corrected a setting that its threads took
// at their start. They write the binlog that readers use after a promotion.
func (r *Repl) RenewApplier(ctx context.Context) error {
	if !r.hasStaleApplier.Load() {
		return nil
	}
	rs, isReplica, err := r.status(ctx)
	if err != nil {
		return err
	}
	if isReplica && text(rs.Applier) == "Yes" {
		// MariaDB discards its relay log when a thread starts while both are stopped.
		if text(rs.Receiver) != "Yes" {
			return nil
		}
		if err := r.db.Exec(ctx, r.fl.StopApplier(), r.fl.StartApplier()); err != nil {
			return fmt.Errorf("restart the applier, which may have a wrong setting: %w", err)
		}
	}
	r.hasStaleApplier.Store(false)
	return nil
}
