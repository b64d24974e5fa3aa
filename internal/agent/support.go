package agent

import (
	"context"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/support"
)

// diagnosticsTimeout keeps a hung server from withholding the logs that would explain the hang.
const diagnosticsTimeout = 3 * time.Second

// serverDiagnostics returns the server's part of a support bundle. It leaves out the process list
// and SHOW ENGINE INNODB STATUS, which quote statements and rows.
func (a *Agent) serverDiagnostics(ctx context.Context, logBytes int) []support.Entry {
	ctx, cancel := context.WithTimeout(ctx, diagnosticsTimeout)
	defer cancel()
	show := func(name, statement string) support.Entry {
		var text strings.Builder
		err := a.db.EachRow(ctx, statement, func(row []string) {
			// Redaction hides a secret option up to the end of its line.
			line := strings.ReplaceAll(strings.Join(row, " = "), "\n", " ")
			text.WriteString(support.Redact(line) + "\n")
		})
		return support.NewEntry(name, text.String(), err)
	}
	entries := []support.Entry{
		show("server-variables.txt", "SHOW GLOBAL VARIABLES"), show("server-status.txt", "SHOW GLOBAL STATUS"),
	}
	if a.srv == nil {
		return append(entries, support.Entry{Name: "server.log", Missing: "the server was adopted"})
	}
	text, err := support.ReadTail(a.srv.ErrorLog(), logBytes)
	return append(entries, support.NewEntry("server.log", support.RedactServerLog(text), err))
}
