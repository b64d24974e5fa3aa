package agent

import (
	"github.com/pelorusdb/pelorus/internal/agent/inspect"
)

func (a *Agent) newInspector() *inspect.Service {
	return inspect.New(inspect.Config{
		DB: a.db, Audit: a.audit,
		Accounts: []string{a.creds.App.User, a.creds.DBA.User, a.creds.Repl.User, a.creds.Stream.User},
		PID: func() (int, bool) {
			if a.srv == nil { // an adopted server may be on another host
				return 0, false
			}
			p, err := a.srv.Find()
			return p.Pid, err == nil
		},
	})
}
