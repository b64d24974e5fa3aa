package agent

import (
	"context"
	"errors"

	"github.com/pelorusdb/pelorus/internal/agent/binlogs"
	"github.com/pelorusdb/pelorus/internal/agent/cascades"
)

// newCascades creates the component that records the rows which foreign keys change on a primary.
func (a *Agent) newCascades() *cascades.Service {
	return cascades.New(cascades.Config{
		DialReader: a.dialLocal(a.creds.DBA), DialWriter: a.dialLocal(a.creds.Stream), Dir: a.cfg.Dir,
		ReaderID: a.streamer.ReaderID, AdminExec: a.execAsPrimary, Log: a.log,
		Server: func() cascades.Server {
			status, _ := a.hub.Last()
			return cascades.Server{
				Active:    a.isWritablePrimary(),
				DiskShort: binlogs.IsDiskShort(status.GetServer()),
				Counters:  a.reader.DDLCounters(),
			}
		},
	})
}

// execAsPrimary runs a statement as the DBA account, which read_only does not stop on MariaDB. It
// excludes a change of role meanwhile.
func (a *Agent) execAsPrimary(ctx context.Context, statement string) error {
	end, err := a.lockOperation(ctx)
	if err != nil {
		return err
	}
	defer end()
	if !a.isWritablePrimary() {
		return errors.New("the server is no longer the writable primary")
	}
	return a.db.Exec(ctx, statement)
}
