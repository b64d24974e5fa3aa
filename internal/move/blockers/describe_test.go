package blockers

import (
	"context"
	"strings"
	"testing"
)

func TestDescribeNeedsEvidence(t *testing.T) {
	const openTables, running, xa, rollbacks = "SHOW OPEN", "SELECT info", "XA RECOVER", "SELECT trx_id"
	for _, tt := range []struct {
		rows     map[string][]string // by the start of the query
		want     string
		byClient bool
	}{
		{nil, "shows no client", false},
		{map[string][]string{openTables: {"shop", "t"}}, "LOCK TABLES", true},
		{map[string][]string{openTables: {"shop", "other"}}, "shows no client", false},
		{
			map[string][]string{openTables: {"shop", "t"}, running: {"CREATE TRIGGER x ON `t`"}}, "shows no client",
			false,
		},
		{map[string][]string{xa: {"1"}}, "1 prepared XA transaction", true},
		{map[string][]string{rollbacks: {"1"}}, "rolling back", true},
	} {
		query := func(_ context.Context, sql string) ([][]string, error) {
			for prefix, row := range tt.rows {
				if strings.HasPrefix(sql, prefix) {
					return [][]string{row}, nil
				}
			}
			return nil, nil
		}
		tables, cause, byClient := Describe(t.Context(), query, "shop", nil, []string{"t"})
		if tables != "t" || !strings.Contains(cause, tt.want) || byClient != tt.byClient {
			t.Errorf("with %v: table %s: %s (by a client: %v)", tt.rows, tables, cause, byClient)
		}
	}
}
