package agent

import (
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/agent/statefile"
)

// checkRelayLog records whether the relay log may have lost transactions since the server last ran.
// A replica sends its ACK without flushing the log, so the log survives a crash of the server but
// not necessarily one of the host. Call it before each start, because the server then adds a file
// to the log, and for a server that is already running.
func (a *Agent) checkRelayLog(d desiredState, running bool) error {
	state, boot := a.stateFile.State(), a.hostMonitor.BootID()
	if running && state.BootID == boot {
		return nil
	}
	if reason := a.relayLogDamage(state, boot, running); reason != "" {
		bound := ""
		if view, _ := a.shardView(); view != nil && d.Primary == a.cfg.Alias {
			if elected := view.Shard.GetPromotionPosition(); elected.GetTerm() == d.Term {
				bound = elected.GetPosition()
			}
		}
		if err := repl.RecordRelayLogLoss(a.stateFile, a.srv.Binary().Flavor, bound); err != nil {
			return err
		}
		a.log.Warn("relay_log_unreliable", "reason", reason)
	}
	synced := !running && a.srv.SyncsRelayLog()
	if state.BootID == boot && state.RelayLogSynced == synced {
		return nil // do not wait for the disk
	}
	return a.stateFile.Update(func(s *statefile.State) {
		s.BootID, s.RelayLogSynced, s.ServerStartTime = boot, synced, ""
	})
}

// relayLogDamage returns why the relay log may be incomplete, or "" if it is reliable.
func (a *Agent) relayLogDamage(state statefile.State, boot string, running bool) string {
	stoppedMariaDB := !running && a.srv.IsMariaDBReplica()
	if _, err := a.srv.RelayLogs(); stoppedMariaDB && err != nil {
		return err.Error()
	}
	switch {
	case state.RelayLogSynced || a.srv.RelayLogClosed():
	case state.BootID == "":
		// No boot was recorded: the state file is new, or the host reports none.
		if stoppedMariaDB {
			return "it is unknown whether the host has restarted since the server crashed"
		}
	case state.BootID != boot:
		return "the host restarted before the server had flushed its relay log"
	}
	return ""
}
