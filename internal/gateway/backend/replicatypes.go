package backend

import (
	"context"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// checkReplicaTypes returns errcode.ReplicaLacksDDL if the statement combines rows by a type of the
// catalog that ep lacks. It covers the differences that the columns of a result do not show. It
// sends nothing once the replica is known to have the definitions.
func (r *Statement) checkReplicaTypes(ctx context.Context, sh *discovery.Shard, ep *discovery.Endpoint) error {
	combinesRows := r.plan != nil && r.plan.Fast == nil && r.plan.Class == plan.Read
	if !combinesRows || !r.b.mayLackDDL(ep) {
		return nil
	}
	_, onlyConcatenates := r.plan.Root.(*plan.Route)
	for _, qualified := range r.plan.Tables {
		database, table, _ := strings.Cut(qualified, ".")
		db, def := r.snap.Databases[database], r.snap.Catalog.Table(database, table)
		isOnShard := db != nil && def != nil && db.On(sh) != nil
		if !isOnShard || def.View != nil || r.b.cfg.Fence.HasMatch(ep, db, def) {
			continue
		}
		columns, err := r.b.retypedColumns(ctx, db.On(sh), ep, def, onlyConcatenates)
		if err != nil {
			return err
		}
		if i := slices.IndexFunc(columns, r.mayUseColumn); i >= 0 {
			return errcode.New(errcode.ReplicaLacksDDL, ep.Alias, qualified+"."+columns[i])
		}
	}
	return nil
}

// retypedColumns returns the columns of def whose values a replica compares in another way.
func (b *Backend) retypedColumns(
	ctx context.Context, sh *discovery.Shard, ep *discovery.Endpoint, def *catalog.Table, onlyConcatenates bool,
) (columns []string, _ error) {
	applied, err := b.readApplied(ctx, sh, ep)
	if err != nil {
		return nil, err
	}
	asBytes := func(column string) string { return "CAST(CONVERT(" + column + " USING utf8mb4) AS BINARY)" }
	query := "SELECT " + asBytes("COLUMN_NAME") + ", " + asBytes("COLUMN_TYPE") + ", IFNULL(COLLATION_NAME, '') " +
		"FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = " + value.String(def.Name)
	matching := map[int]bool{}
	// A user who reads the table through a view does not see its columns.
	err = b.askReplica(ctx, sh, ep, SharedIdentity, func(c *pool.Conn) error {
		return c.EachRow(ctx, query, func(row []string) {
			switch i := def.ColumnIndex(row[0]); {
			case i < 0:
			case comparesAlike(catalog.ParseType(row[1], row[2]), def.Columns[i].Type):
				matching[i] = true
			case onlyConcatenates && row[2] != "" && def.Columns[i].Collation != "": // both are sent as text
			default:
				columns = append(columns, def.Columns[i].Name)
			}
		})
	})
	if err == nil && len(matching) == len(def.Columns) {
		b.cfg.Fence.NoteMatch(ep, sh.Database, def, applied)
	}
	return columns, err
}

// comparesAlike reports whether a plan for one type sorts and groups the values of an older one.
func comparesAlike(old, planned catalog.Type) bool {
	group := func(t catalog.Type) value.Kind {
		if t.Kind == value.KindUint {
			return value.KindInt
		}
		return t.Kind
	}
	// New members at the end leave the numbers of the others as they are.
	keepsMembers := slices.Equal(old.Values, planned.Values[:min(len(old.Values), len(planned.Values))])
	return keepsMembers && old.Collation == planned.Collation && group(old) == group(planned)
}

// mayUseColumn reports whether the statement may use a column of that name. A cached plan has no
// syntax tree, so any identifier counts, and so does everything that uses columns without a name.
func (r *Statement) mayUseColumn(name string) bool {
	usesView := slices.ContainsFunc(r.plan.Tables, func(qualified string) bool {
		database, table, _ := strings.Cut(qualified, ".")
		def := r.snap.Catalog.Table(database, table)
		return def != nil && def.View != nil
	})
	tokens := parse.Lexemes(r.Original, r.b.Mode)
	for i, token := range tokens {
		isStar := token.Word == "*" && tokens.At(i-1).Word != "("
		if isStar || tokens[i:].Is("NATURAL", "TABLE") || strings.EqualFold(token.Name, name) {
			return true
		}
	}
	return usesView || len(tokens) == 0
}
