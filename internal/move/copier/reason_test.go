package copier

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/changes/tailer"
)

func TestStatementReasonHidesRows(t *testing.T) {
	for _, text := range []string{
		"INSERT INTO t VALUES (1, 'ann@example.com')", "/* app */ UPDATE t SET mail = 'ann@example.com'",
	} {
		if got := statementReason(tailer.Statement{Text: text}); strings.Contains(got, "ann@") {
			t.Errorf("the reason has a row value: %s", got)
		}
	}
	const alter = "ALTER TABLE t ADD c VARCHAR(10)"
	if got := statementReason(tailer.Statement{Text: alter}); !strings.HasSuffix(got, alter) {
		t.Errorf("the reason lacks the DDL: %s", got)
	}
}
