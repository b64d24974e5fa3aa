package movement

import (
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// copyDefaultEncryption gives each database that moves to other shards the DEFAULT ENCRYPTION that
// it has on the sources. Its later tables would otherwise be encrypted on only some shards, or on
// none. A database that receives the tables of another keeps its own default.
func (j *Job) copyDefaultEncryption(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	if w.Dry() || move.Imports(m) || move.AcrossDatabases(m) {
		return nil
	}
	parts := move.Parts(m)
	sql := tabledef.DefaultEncryptionSQL
	if len(parts) <= maxPartsReadSingly {
		sql = forEachDatabaseSQL(sql+" WHERE schema_name = ", parts)
	}
	ends := slices.Concat(m.GetSources(), m.GetTargets())
	found, err := j.queryEach(ctx, ends, sql+" ORDER BY 1")
	if err != nil {
		return err
	}
	defaults := map[[2]string]string{}
	for i, rows := range found {
		for _, row := range rows {
			defaults[[2]string{ends[i].GetShard(), row[0]}] = row[1]
		}
	}
	defaultOf := func(e *reshardv1.MovementEnd) string { return defaults[[2]string{e.GetShard(), e.GetDatabase()}] }

	for _, part := range parts {
		for _, target := range part.GetTargets() {
			want, have := defaultOf(part.GetSources()[0]), defaultOf(target)
			if want == "" || have == "" || want == have {
				continue
			}
			if err := j.OnPrimary(ctx, target, func(_ *shards.Primary, conn *client.Conn) error {
				ddlnote.Hide(conn) // a merged binlog has the source's statement
				return ExecAll(ctx, conn, tabledef.SetDefaultEncryptionSQL(target.GetDatabase(), want))
			}); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkStaysEncrypted refuses an existing target table that would hold the rows of an encrypted
// table in the clear.
func checkStaysEncrypted(
	ctx context.Context, from *client.Conn, t *move.Table, to *client.Conn, onTarget *move.Table,
) error {
	isEncrypted, err := tabledef.ReadEncrypted(ctx, from, t.Database, t.Name)
	if err != nil || !isEncrypted || to.IsMariaDB() {
		return err
	}
	if isEncrypted, err = tabledef.ReadEncrypted(ctx, to, onTarget.Database, onTarget.Name); err != nil || isEncrypted {
		return err
	}
	return run.Refused("table %s already exists, and is not encrypted as it is on the sources; "+
		"drop the table on the target", onTarget.Name)
}

// matchesDefinition reports whether a target's definition of a table is the wanted one. The target
// may encrypt a table that the source does not, because of its database's default.
func matchesDefinition(have, want string) bool {
	staysEncrypted := tabledef.IsEncrypted(have) || !tabledef.IsEncrypted(want)
	return have == want || staysEncrypted && tabledef.StripEncryption(have) == tabledef.StripEncryption(want)
}
